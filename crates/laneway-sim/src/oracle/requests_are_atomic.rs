//! Invariant 23: a request is atomic in each lane: of what it pushed there all is stored, one after the
//! other, or nothing.
//!
//! Needs pushes of several messages to one lane. Known ones tell their offsets. Of the others, one message
//! that was delivered tells where the rest must be: another message there, or none where a drained group must
//! have met one, breaks it. Pushes are left out whose transaction ids others use too, that name one twice, or
//! that give one to some messages only: of a repeat parts may be duplicates.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::Violation;
use super::evidence::{Evidence, GroupKey, LaneKey, PushFact, PushFate, REPLAY_PREFIX, violation};
use super::history::{Op, Outcome, PushItem, Reply};
use super::table::Finding;

/// What one or several attempts sent to a lane in one piece.
struct Batch<'a> {
    lane: LaneKey<'a>,
    items: &'a [PushItem],
    op: usize,
}

pub(super) fn check(evidence: &Evidence<'_>) -> Finding {
    let batches = batches(evidence);
    let values = values(evidence);
    let mut finding = Finding::default();
    for batch in &batches {
        finding.judged += 1;
        finding.violations.extend(torn(evidence, batch, &values));
    }
    for (op, operation) in evidence.operations.iter().enumerate() {
        if let Outcome::Ok(Reply::Pushed(answers)) = &operation.outcome {
            let stored: Vec<u64> = answers
                .iter()
                .filter(|answer| !answer.duplicate)
                .map(|it| it.offset)
                .collect();
            if stored.windows(2).any(|pair| pair[1] != pair[0] + 1) {
                let what = format!("one push was stored at {stored:?}");
                finding.violations.push(violation(23, &[op], what));
            }
        }
    }
    if finding.judged == 0 && finding.violations.is_empty() {
        return Finding::absent("push of several messages to one lane");
    }
    finding
}

fn batches<'a>(evidence: &Evidence<'a>) -> Vec<Batch<'a>> {
    // Which different lists of payloads use a transaction id.
    let mut users: HashMap<(LaneKey<'a>, &'a str), BTreeSet<u64>> = HashMap::new();
    let mut batches: BTreeMap<(LaneKey<'a>, Vec<u64>), Batch<'a>> = BTreeMap::new();
    for (op, operation) in evidence.operations.iter().enumerate() {
        let Op::Push { queue, lane, items } = &operation.op else {
            continue;
        };
        let lane = LaneKey { queue, lane };
        let first = items.first().map_or(0, |item| item.payload_hash);
        for item in items {
            if let Some(id) = item.transaction_id.as_deref() {
                users.entry((lane, id)).or_default().insert(first);
            }
        }
        if items.len() > 1 && !matches!(operation.outcome, Outcome::Refused(_)) {
            let payloads = items.iter().map(|item| item.payload_hash).collect();
            batches
                .entry((lane, payloads))
                .or_insert(Batch { lane, items, op });
        }
    }
    let alone = |batch: &Batch<'a>| {
        let ids: Vec<&str> = batch
            .items
            .iter()
            .filter_map(|item| item.transaction_id.as_deref())
            .collect();
        let distinct: BTreeSet<&str> = ids.iter().copied().collect();
        let all_or_none = ids.is_empty() || ids.len() == batch.items.len();
        all_or_none
            && distinct.len() == ids.len()
            && ids.iter().all(|id| users[&(batch.lane, *id)].len() == 1)
    };
    batches.into_values().filter(alone).collect()
}

/// What is known of the lanes' offsets, and where payloads were seen.
struct Values<'a> {
    at: HashMap<(LaneKey<'a>, u64), (u64, usize)>,
    places: HashMap<(LaneKey<'a>, u64), BTreeSet<u64>>,
}

fn values<'a>(evidence: &Evidence<'a>) -> Values<'a> {
    let mut values = Values {
        at: HashMap::new(),
        places: HashMap::new(),
    };
    let mut note = |lane: LaneKey<'a>, offset: u64, payload: u64, op: usize| {
        values.at.entry((lane, offset)).or_insert((payload, op));
        values.places.entry((lane, payload)).or_default().insert(offset);
    };
    for fact in &evidence.deliveries {
        // A dead letter that was replayed is a message of its own.
        if !fact.message.transaction_id.starts_with(REPLAY_PREFIX) {
            note(
                fact.to.lane,
                fact.message.offset,
                fact.message.payload_hash,
                fact.op,
            );
        }
    }
    let stored = evidence.pushes.iter();
    for PushFact {
        lane,
        payload_hash,
        fate,
        op,
        ..
    } in stored
    {
        if let PushFate::Stored { offset, .. } = fate {
            note(*lane, *offset, *payload_hash, *op);
        }
    }
    values
}

fn torn(evidence: &Evidence<'_>, batch: &Batch<'_>, values: &Values<'_>) -> Option<Violation> {
    for (at, item) in (0u64..).zip(batch.items) {
        let Some(seen) = values.places.get(&(batch.lane, item.payload_hash)) else {
            continue;
        };
        for offset in seen {
            let Some(first) = offset.checked_sub(at) else {
                let what = format!("item {at} of a push to {:?} is at {offset}", batch.lane);
                return Some(violation(23, &[batch.op], what));
            };
            for (place, other) in (first..).zip(batch.items) {
                let there = values.at.get(&(batch.lane, place));
                let missed = there.is_none() && must_be_met(evidence, batch.lane, place);
                if missed || there.is_some_and(|(payload, _)| *payload != other.payload_hash) {
                    let what = format!(
                        "payload {} of a push to {:?} is at {offset}, but payload {} is not at {place}: {there:?}",
                        item.payload_hash, batch.lane, other.payload_hash
                    );
                    let mut operations = vec![batch.op];
                    operations.extend(there.map(|(_, op)| *op));
                    return Some(violation(23, &operations, what));
                }
            }
        }
    }
    None
}

/// Whether a drained group must have met whatever is at that offset.
fn must_be_met<'a>(evidence: &Evidence<'a>, lane: LaneKey<'a>, offset: u64) -> bool {
    evidence.drained_of(lane.queue).iter().any(|drained| {
        let to = GroupKey {
            lane,
            group: drained.group,
        };
        !evidence.may_have_lost(to) && offset >= evidence.unmet_below(to)
    })
}

#[cfg(test)]
mod tests {
    use super::super::story::{Story, assert_sound, numbers, row};

    #[test]
    fn a_push_that_is_there_whole_or_not_at_all_is_atomic() {
        let mut story = Story::new();
        story
            .push_batch_unknown(&["t0", "t1"])
            .push_batch_unknown(&["t7", "t8"]);
        story
            .deliver("L1", &[(0, "t0", 0), (1, "t1", 1)])
            .complete("L1", &["t1"])
            .drained();
        assert_sound(&story);
        assert_eq!(row(&story, 23).judged, 2);
    }

    #[test]
    fn half_a_push_is_torn() {
        let mut story = Story::new();
        story.push_batch_unknown(&["t0", "t1"]);
        story
            .deliver("L1", &[(0, "t0", 0)])
            .complete("L1", &["t0"])
            .drained();
        assert_eq!(numbers(&story), [23]);
    }

    #[test]
    fn a_push_with_another_in_between_is_torn() {
        let mut story = Story::new();
        story.push_batch_unknown(&["t0", "t2"]).push("t1", 1);
        story.deliver("L1", &[(0, "t0", 0), (1, "t1", 1), (2, "t2", 2)]);
        assert_eq!(numbers(&story), [23]);
    }

    #[test]
    fn pushes_of_one_message_are_not_judged() {
        let mut story = Story::new();
        story.push("t0", 0);
        assert!(!row(&story, 23).was_judged());
    }
}
