//! Invariant 18: after the drain each acked push is settled or dead for a drained group: not both, not
//! neither. A seek back lets a message have both fates, one after the other; a seek ahead passes over what is
//! below it.

use std::collections::{BTreeMap, BTreeSet};

use super::Violation;
use super::evidence::{Evidence, GroupKey, LaneKey, PushFate, violation};
use super::history::AckStatus;

/// When a message was filed, at the earliest and at the latest, and the operation that tells.
#[derive(Clone, Copy, Debug)]
struct Filed {
    from: u64,
    until: u64,
    op: usize,
}

type Dead<'a> = BTreeMap<(GroupKey<'a>, u64), Filed>;

pub(super) fn check(evidence: &Evidence<'_>) -> Vec<Violation> {
    let mut dead = Dead::new();
    for fact in &evidence.rows {
        let lane = LaneKey {
            queue: &fact.row.queue,
            lane: &fact.row.lane,
        };
        dead.insert(
            (
                GroupKey {
                    lane,
                    group: &fact.row.group,
                },
                fact.row.offset,
            ),
            Filed {
                from: 0,
                until: fact.returned,
                op: fact.op,
            },
        );
    }
    for ack in evidence.acks.iter().filter(|ack| ack.filed) {
        if let Some(offset) = ack.head.and_then(|head| head.offset) {
            let filed = Filed {
                from: evidence.begun(ack),
                until: ack.returned,
                op: ack.op,
            };
            dead.insert((ack.of, offset), filed);
        }
    }
    let mut violations = both(evidence, &dead);
    violations.extend(neither(evidence, &dead));
    violations.extend(vanished(evidence, &dead));
    violations
}

/// A message named in an accepted completion that counted was not dead-lettered for that group.
fn both(evidence: &Evidence<'_>, dead: &Dead<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    // By a seek between the two.
    let came_again = |of: GroupKey<'_>, offset: u64, from: u64, until: u64, filed: &Filed| {
        let (from, until) = (from.min(filed.from), until.max(filed.until));
        evidence.moves_of(of).back_between(from, until, offset)
    };
    for ack in evidence.acks.iter().filter(|ack| ack.known) {
        for fact in &ack.items {
            let accepted = fact.answer.is_some_and(|answer| answer.success && !answer.noop);
            if let Some(offset) = fact.offset
                && fact.item.status == AckStatus::Completed
                && accepted
                && offset < ack.settled_at_least
                && let Some(filed) = dead.get(&(ack.of, offset))
                && !came_again(ack.of, offset, evidence.begun(ack), ack.returned, filed)
            {
                let what = format!("{offset} of {:?} is both settled and dead", ack.of);
                violations.push(violation(18, &[ack.op, filed.op], what));
            }
        }
    }
    for fact in evidence.deliveries.iter().filter(|fact| fact.auto_ack) {
        if let Some(filed) = dead.get(&(fact.to, fact.message.offset))
            && !came_again(fact.to, fact.message.offset, fact.invoked, fact.returned, filed)
        {
            let what = format!(
                "{} of {:?} is both settled and dead",
                fact.message.offset, fact.to
            );
            violations.push(violation(18, &[fact.op, filed.op], what));
        }
    }
    violations
}

/// Something must have settled what is not dead.
fn neither(evidence: &Evidence<'_>, dead: &Dead<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    let mut lanes: BTreeMap<LaneKey<'_>, BTreeSet<(u64, usize)>> = BTreeMap::new();
    for push in &evidence.pushes {
        if let PushFate::Stored { offset, .. } = push.fate {
            lanes.entry(push.lane).or_default().insert((offset, push.op));
        }
    }
    for (lane, pushed) in lanes {
        for drained in evidence.drained_of(lane.queue) {
            let of = GroupKey {
                lane,
                group: drained.group,
            };
            if evidence.may_have_lost(of) {
                continue;
            }
            let settled = settled_at_most(evidence, of);
            for (offset, op) in &pushed {
                if *offset >= settled && !dead.contains_key(&(of, *offset)) {
                    let what = format!("{offset} of {of:?} is neither settled nor dead after the drain");
                    violations.push(violation(18, &[*op, drained.op], what));
                }
            }
        }
    }
    violations
}

/// A failure settles no other message: what it passes in its batch was completed, or is dead too.
fn vanished(evidence: &Evidence<'_>, dead: &Dead<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    for ack in evidence.acks.iter().filter(|ack| ack.filed) {
        let failed = ack.head.and_then(|head| head.offset);
        let batch = ack
            .lease_id
            .and_then(|lease| evidence.deliveries_under.get(&(ack.of, lease)));
        let listing = evidence.last_listing(ack.of.lane.queue, ack.returned);
        let (Some(failed), Some(batch), Some(listing)) = (failed, batch, listing) else {
            continue;
        };
        if evidence.may_have_lost(ack.of) {
            continue;
        }
        let may_be_completed = |offset: u64| {
            let acks = [ack.lease_id, None]
                .into_iter()
                .filter_map(|lease| evidence.acks_under.get(&(ack.of, lease)));
            acks.flatten()
                .flat_map(|&at| &evidence.acks[at].items)
                .any(|fact| {
                    fact.item.status == AckStatus::Completed
                        && fact.offset.is_none_or(|at| (offset..failed).contains(&at))
                })
        };
        for offset in batch.iter().map(|&at| evidence.deliveries[at].message.offset) {
            if offset < failed && !dead.contains_key(&(ack.of, offset)) && !may_be_completed(offset) {
                let what = format!(
                    "{offset} of {:?} vanished when {failed} was dead-lettered",
                    ack.of
                );
                violations.push(violation(18, &[ack.op, listing], what));
            }
        }
    }
    violations
}

/// Of what the last seek left to the group.
fn settled_at_most(evidence: &Evidence<'_>, of: GroupKey<'_>) -> u64 {
    let moves = evidence.moves_of(of);
    let since = moves.done().last().map_or(0, |last| last.from);
    let acks = evidence.acks_of.get(&of).map_or(&[][..], Vec::as_slice);
    let acks = acks.iter().map(|&at| &evidence.acks[at]);
    let acked = acks
        .filter(|ack| ack.may_act_after(since))
        .map(|ack| ack.settled_at_most);
    let delivered = evidence.deliveries_to.get(&of).map_or(&[][..], Vec::as_slice);
    let auto = delivered
        .iter()
        .map(|&at| &evidence.deliveries[at])
        .filter(|fact| fact.auto_ack && fact.returned >= since);
    let settled = acked.chain(auto.map(|fact| fact.message.offset + 1)).max();
    settled.unwrap_or_default().max(moves.passed_over())
}

#[cfg(test)]
mod tests {
    use super::super::story::{Story, assert_sound, numbers};

    #[test]
    fn settled_and_dead_messages_partition() {
        let mut story = Story::new();
        story
            .push("t0", 0)
            .push("t1", 1)
            .pop("L1", &[0, 1])
            .fail("L1", &["t0"])
            .pop("L2", &[0, 1]);
        story
            .file("L2", &["t0"])
            .pop("L3", &[1])
            .complete("L3", &["t1"])
            .drained()
            .listing(&[(0, "t0", 0)]);
        assert_sound(&story);
    }

    #[test]
    fn a_message_that_is_both_settled_and_dead_is_found() {
        let mut story = Story::new();
        story
            .push("t0", 0)
            .pop("L1", &[0])
            .fail("L1", &["t0"])
            .pop("L2", &[0])
            .fail_unknown("L2", &["t0"]);
        story
            .wait(super::super::story::LEASE_US)
            .pop("L3", &[0])
            .complete("L3", &["t0"]);
        story.listing(&[(0, "t0", 0)]);
        assert_eq!(numbers(&story), [18]);
    }

    #[test]
    fn a_message_that_vanishes_with_a_later_failure_is_found() {
        let mut story = Story::new();
        story
            .push("t0", 0)
            .push("t1", 1)
            .pop("L1", &[0, 1])
            .fail("L1", &["t1"]);
        story
            .pop("L2", &[0, 1])
            .file("L2", &["t1"])
            .listing(&[(1, "t1", 1)]);
        assert_eq!(numbers(&story), [18]);
    }

    #[test]
    fn a_message_that_is_neither_is_found() {
        let mut story = Story::new();
        story
            .push("t0", 0)
            .push("t1", 1)
            .pop("L1", &[0, 1])
            .complete_some("L1", &["t0"])
            .drained();
        assert_eq!(numbers(&story), [18]);
    }

    #[test]
    fn a_seek_lets_a_message_have_one_fate_after_the_other() {
        let mut story = Story::new();
        story.push("t0", 0).pop("L1", &[0]).fail("L1", &["t0"]);
        story.pop("L2", &[0]).file("L2", &["t0"]).seek(0);
        story.pop("L3", &[0]).complete("L3", &["t0"]);
        story.drained().listing(&[(0, "t0", 0)]);
        assert_sound(&story);
        let mut story = Story::new();
        story.push("t0", 0).push("t1", 1).pop("L1", &[0, 1]);
        story.complete("L1", &["t1"]).seek(0).pop("L2", &[0, 1]);
        story.complete_some("L2", &["t0"]).drained();
        assert_eq!(
            numbers(&story),
            [18],
            "what was settled before the seek does not count"
        );
    }
}
