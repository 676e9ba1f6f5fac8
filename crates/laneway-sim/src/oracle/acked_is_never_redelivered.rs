//! Invariants 12 to 14: cursors move forward only; what was settled is never delivered to that group again; a
//! cursor never passes what nobody settled. All of that from one seek to the next: where a seek took the
//! group is rule 20, of which a part is judged here.

use super::Violation;
use super::evidence::{AckFact, DeliveryFact, Era, Evidence, GroupKey, Moves, QUEUE_MODE, violation};

/// From `at` on the cursor is bounded by `offset`.
#[derive(Clone, Copy, Debug)]
struct Bound {
    at: u64,
    offset: u64,
    op: usize,
}

/// Up to each moment: the highest bound, and the highest of those by other operations.
struct Rising(Vec<(u64, Bound, Option<Bound>)>);

impl Rising {
    fn new(mut bounds: Vec<Bound>) -> Self {
        bounds.sort_by_key(|bound| bound.at);
        let mut rising: Vec<(u64, Bound, Option<Bound>)> = Vec::new();
        for bound in bounds {
            let next = match rising.last() {
                None => (bound.at, bound, None),
                Some((_, best, other)) if bound.op == best.op => (
                    bound.at,
                    if bound.offset > best.offset { bound } else { *best },
                    *other,
                ),
                Some((_, best, _)) if bound.offset > best.offset => (bound.at, bound, Some(*best)),
                Some((_, best, other)) => {
                    let other = other
                        .filter(|other| other.offset >= bound.offset)
                        .unwrap_or(bound);
                    (bound.at, *best, Some(other))
                }
            };
            rising.push(next);
        }
        Self(rising)
    }

    /// The highest bound before `moment`, but for those by the operation `op`.
    fn before(&self, moment: u64, op: usize) -> Option<Bound> {
        let count = self.0.partition_point(|(at, ..)| *at < moment);
        let (_, best, other) = self.0.get(count.checked_sub(1)?)?;
        if best.op == op { *other } else { Some(*best) }
    }
}

/// A group's history on a lane, from one seek to the next.
struct Walk<'e, 'a> {
    evidence: &'e Evidence<'a>,
    to: GroupKey<'a>,
    moves: &'e Moves,
    /// In the order in which they were begun.
    acks: Vec<&'e AckFact<'a>>,
    /// Deliveries under `auto_ack`.
    auto: Vec<&'e DeliveryFact<'a>>,
}

pub(super) fn check(evidence: &Evidence<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (to, delivered) in &evidence.deliveries_to {
        let delivered = delivered.iter().map(|&at| &evidence.deliveries[at]);
        let acks = evidence.acks_of.get(to).into_iter().flatten();
        let mut walk = Walk {
            evidence,
            to: *to,
            moves: evidence.moves_of(*to),
            acks: acks.map(|&at| &evidence.acks[at]).collect(),
            auto: delivered.filter(|fact| fact.auto_ack).collect(),
        };
        walk.acks.sort_by_key(|ack| ack.invoked);
        for era in evidence.eras(*to) {
            walk.redelivered(&era, &mut violations);
            walk.passed(&era, &mut violations);
        }
    }
    violations
}

impl Walk<'_, '_> {
    fn redelivered(&self, era: &Era<'_, '_>, violations: &mut Vec<Violation>) {
        let settled = Rising::new(self.surely_settled(era));
        for fact in &era.facts {
            let offset = fact.message.offset;
            if let Some(bound) = settled.before(fact.invoked, fact.op)
                && offset < bound.offset
                && !self.moves.back_between(fact.invoked, fact.returned, offset)
            {
                let what = format!("{:?} got {offset} again, settled up to {}", self.to, bound.offset);
                violations.push(violation(14, &[bound.op, fact.op], what));
            }
        }
    }

    /// What was settled since the seek before, by answers that came.
    fn surely_settled(&self, era: &Era<'_, '_>) -> Vec<Bound> {
        let since = era.since.map(|seek| seek.until);
        let last = era.facts.iter().map(|fact| fact.invoked).max().unwrap_or(0);
        let first = self.acks.partition_point(|ack| Some(ack.invoked) <= since);
        let meanwhile = self.acks[first..].iter().take_while(|ack| ack.invoked < last);
        // The answer to a repeat may tell of what was settled before the seek.
        let acks = meanwhile.filter(|ack| {
            ack.settled_at_least > 0 && since.is_none_or(|since| self.evidence.begun(ack) > since)
        });
        let acked = acks.map(|ack| Bound {
            at: ack.returned,
            offset: ack.settled_at_least,
            op: ack.op,
        });
        let auto = era.facts.iter().filter(|fact| fact.auto_ack).map(|fact| Bound {
            at: fact.returned,
            offset: fact.message.offset + 1,
            op: fact.op,
        });
        acked.chain(auto).collect()
    }

    fn passed(&self, era: &Era<'_, '_>, violations: &mut Vec<Violation>) {
        if self.evidence.may_have_lost(self.to) {
            return;
        }
        let Some(start) = self.start(era) else { return };
        let possible = Rising::new(self.maybe_settled(era));
        let first = era.facts.iter().min_by_key(|fact| fact.returned);
        let first = first.map(|fact| fact.op);
        let mut last_op = None;
        for fact in &era.facts {
            // Only the first message of each answer stands at the cursor.
            if last_op.replace(fact.op) == Some(fact.op) {
                continue;
            }
            let settled = possible.before(fact.returned, fact.op).map(|bound| bound.offset);
            let settled = settled.filter(|settled| *settled > start);
            let sought = self.moves.reach_between(fact.invoked, fact.returned);
            let limit = settled.unwrap_or(start).max(sought);
            if fact.message.offset > limit {
                let went_on = fact.message.offset;
                // The first answer after a seek shows where that went.
                let (rule, mut operations) = match era.since {
                    Some(seek) if settled.is_none() && first == Some(fact.op) => (20, vec![seek.op]),
                    _ => (13, Vec::new()),
                };
                operations.push(fact.op);
                let what = format!("{:?} went on at {went_on}, but nobody settled {limit}", self.to);
                violations.push(violation(rule, &operations, what));
            }
        }
    }

    /// Where the group stood at most when the era began; `None` when the history does not tell.
    fn start(&self, era: &Era<'_, '_>) -> Option<u64> {
        let drained = self.evidence.drained_of(self.to.lane.queue);
        let from_beginning =
            self.to.group == QUEUE_MODE || drained.iter().any(|drained| drained.group == self.to.group);
        match era.since {
            Some(seek) => Some(seek.most),
            None if from_beginning => Some(0),
            None if self.moves.is_empty() => era.facts.iter().map(|fact| fact.message.offset).min(),
            None => None,
        }
    }

    /// What may have been settled since the seek before was begun.
    fn maybe_settled(&self, era: &Era<'_, '_>) -> Vec<Bound> {
        let since = era.since.map_or(0, |seek| seek.from);
        let last = era.facts.iter().map(|fact| fact.returned).max().unwrap_or(0);
        let acks = self.acks.iter().take_while(|ack| ack.invoked < last);
        let acked = acks.filter(|ack| ack.may_act_after(since)).map(|ack| Bound {
            at: ack.invoked,
            offset: ack.settled_at_most,
            op: ack.op,
        });
        let auto = self.auto.iter().filter(|fact| fact.returned >= since);
        let auto = auto.map(|fact| Bound {
            at: fact.invoked,
            offset: fact.message.offset + 1,
            op: fact.op,
        });
        acked.chain(auto).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::story::{Story, assert_sound, numbers};

    #[test]
    fn each_batch_begins_at_the_first_unsettled_message() {
        let mut story = Story::new();
        story
            .push("t0", 0)
            .push("t1", 1)
            .push("t2", 2)
            .pop("L1", &[0, 1, 2])
            .complete_some("L1", &["t0"]);
        story
            .fail("L1", &["t1"])
            .pop("L2", &[1, 2])
            .ack_unknown("L2", &["t1"])
            .wait(super::super::story::LEASE_US);
        story.pop("L3", &[2]).complete("L3", &["t2"]).drained();
        assert_sound(&story);
    }

    #[test]
    fn a_settled_message_delivered_again_is_found() {
        let mut story = Story::new();
        story
            .push("t0", 0)
            .push("t1", 1)
            .pop("L1", &[0, 1])
            .complete("L1", &["t1"])
            .pop("L2", &[1]);
        assert_eq!(numbers(&story), [14]);
    }

    #[test]
    fn a_message_that_nobody_settled_is_not_passed() {
        let mut story = Story::new();
        story
            .push("t0", 0)
            .push("t1", 1)
            .pop("L1", &[0])
            .fail("L1", &["t0"])
            .pop("L2", &[1]);
        story.complete("L2", &["t1"]).drained();
        assert!(numbers(&story).contains(&13));
    }

    #[test]
    fn auto_ack_settles_at_once() {
        let mut story = Story::new();
        story
            .push("t0", 0)
            .push("t1", 1)
            .auto_pop(&[0])
            .auto_pop(&[1])
            .drained();
        assert_sound(&story);
        let mut story = Story::new();
        story.push("t0", 0).auto_pop(&[0]).auto_pop(&[0]);
        assert_eq!(numbers(&story), [14]);
    }

    #[test]
    fn what_was_settled_since_a_seek_does_not_come_again() {
        let mut story = Story::new();
        story.push("t0", 0).push("t1", 1).push("t2", 2);
        story.pop("L1", &[0, 1, 2]).complete("L1", &["t2"]).seek(0);
        story.pop("L2", &[0, 1]).complete("L2", &["t1"]).pop("L3", &[2]);
        assert_sound(&story);
        story.fail("L3", &["t2"]).pop("L4", &[1, 2]);
        assert_eq!(numbers(&story), [14]);
    }

    #[test]
    fn an_answer_that_was_kept_over_a_seek_settles_nothing_anew() {
        let mut story = Story::new();
        story.push("t0", 0).push("t1", 1).pop("L1", &[0, 1]);
        story.complete("L1", &["t1"]).seek(0).complete("L1", &["t1"]);
        story.pop("L2", &[0, 1]).complete("L2", &["t1"]).drained();
        assert_sound(&story);
    }

    #[test]
    fn a_message_that_nobody_settled_since_a_seek_is_not_passed() {
        let mut story = Story::new();
        story.push("t0", 0).push("t1", 1).push("t2", 2);
        story.pop("L1", &[0, 1, 2]).complete("L1", &["t2"]).seek(0);
        story.pop("L2", &[0]).complete("L2", &["t0"]).pop("L3", &[2]);
        assert_eq!(numbers(&story), [13]);
    }
}
