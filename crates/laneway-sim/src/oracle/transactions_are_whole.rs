//! Invariant 23, across lanes: of a transaction all is done, or nothing.
//!
//! The attempts under one name are one transaction. What it pushed and a group met, or a known answer, proves
//! that it was carried out: then the rest of its messages must be there, and what it acked must not come
//! again. When nothing of what it pushed is there, it cannot have settled anything either.

use std::collections::{BTreeMap, HashMap};

use super::Violation;
use super::evidence::{DeliveryFact, Evidence, GroupKey, LaneKey, violation};
use super::history::{Op, Outcome, Reply};
use super::table::Finding;

/// All attempts at one transaction.
#[derive(Default)]
struct Whole<'a> {
    ops: Vec<usize>,
    /// When the first answer that it is done came.
    known_done: Option<u64>,
    pushed: Vec<(LaneKey<'a>, u64)>,
    /// Which message, under which lease.
    acked: Vec<(GroupKey<'a>, &'a str, &'a str)>,
}

pub(super) fn check(evidence: &Evidence<'_>) -> Finding {
    let mut wholes: BTreeMap<&str, Whole<'_>> = BTreeMap::new();
    for (op, operation) in evidence.operations.iter().enumerate() {
        if let Some(name) = operation.transaction.as_deref() {
            note(wholes.entry(name).or_default(), op, evidence);
        }
    }
    if wholes.is_empty() {
        return Finding::absent("transaction");
    }
    let met = Met::new(evidence);
    Finding {
        judged: u64::try_from(wholes.len()).unwrap_or(u64::MAX),
        violations: wholes.values().filter_map(|whole| met.judge(whole)).collect(),
        ..Finding::default()
    }
}

fn note<'a>(whole: &mut Whole<'a>, op: usize, evidence: &Evidence<'a>) {
    let operation = &evidence.operations[op];
    whole.ops.push(op);
    if matches!(operation.outcome, Outcome::Ok(_)) {
        let returned = operation.returned;
        whole.known_done = Some(whole.known_done.map_or(returned, |known| known.min(returned)));
    }
    match &operation.op {
        Op::Push { queue, lane, items } => {
            let lane = LaneKey { queue, lane };
            let pushed = items.iter().map(|item| (lane, item.payload_hash));
            whole.pushed.extend(pushed);
        }
        Op::Ack {
            queue,
            lane,
            group,
            lease_id: Some(lease),
            items,
            ..
        } => {
            let to = GroupKey {
                lane: LaneKey { queue, lane },
                group,
            };
            let acked = items
                .iter()
                .map(|item| (to, item.transaction_id.as_str(), lease.as_str()));
            whole.acked.extend(acked);
        }
        _ => {}
    }
}

/// What groups met.
struct Met<'e, 'a> {
    evidence: &'e Evidence<'a>,
    /// The first answer with each payload.
    payloads: HashMap<(LaneKey<'a>, u64), (u64, usize)>,
    /// Every delivery of a message to a group.
    deliveries: HashMap<(GroupKey<'a>, &'a str), Vec<&'e DeliveryFact<'a>>>,
}

impl<'e, 'a> Met<'e, 'a> {
    fn new(evidence: &'e Evidence<'a>) -> Self {
        let mut met = Self {
            evidence,
            payloads: HashMap::new(),
            deliveries: HashMap::new(),
        };
        for fact in &evidence.deliveries {
            let key = (fact.to.lane, fact.message.payload_hash);
            let first = met.payloads.entry(key).or_insert((fact.returned, fact.op));
            *first = (fact.returned, fact.op).min(*first);
            let id = fact.message.transaction_id.as_str();
            met.deliveries.entry((fact.to, id)).or_default().push(fact);
        }
        met
    }

    fn judge(&self, whole: &Whole<'a>) -> Option<Violation> {
        let seen = whole.pushed.iter().filter_map(|pushed| self.payloads.get(pushed));
        let seen = seen.min().copied();
        let known = whole.known_done.map(|returned| (returned, whole.ops[0]));
        let Some((done, shown_by)) = known.into_iter().chain(seen).min() else {
            return self.acked_for_nothing(whole);
        };
        let mut operations = whole.ops.clone();
        operations.push(shown_by);
        for (lane, payload) in &whole.pushed {
            if !self.payloads.contains_key(&(*lane, *payload)) && self.would_be_met(*lane) {
                let what =
                    format!("a transaction was carried out, but its payload {payload} is not in {lane:?}");
                return Some(violation(23, &operations, what));
            }
        }
        for (to, id, _) in &whole.acked {
            let again = self.deliveries.get(&(*to, *id)).into_iter().flatten();
            let again = again.copied().find(|fact| fact.invoked > done);
            if let Some(fact) = again.filter(|_| !self.evidence.moves.contains_key(to)) {
                operations.push(fact.op);
                let what = format!("a transaction was carried out, but {id:?}, which it acked, came again");
                return Some(violation(23, &operations, what));
            }
        }
        None
    }

    /// Nothing that it pushed is anywhere. A message that was last delivered under its lease, to a group that
    /// has settled all, was settled by it.
    fn acked_for_nothing(&self, whole: &Whole<'a>) -> Option<Violation> {
        if whole.pushed.is_empty() || !whole.pushed.iter().all(|(lane, _)| self.would_be_met(*lane)) {
            return None;
        }
        for (to, id, lease) in &whole.acked {
            let drained = self.evidence.drained_of(to.lane.queue);
            if !drained.iter().any(|drained| drained.group == to.group)
                || self.evidence.moves.contains_key(to)
            {
                continue;
            }
            let deliveries = self.deliveries.get(&(*to, *id)).into_iter().flatten().copied();
            let other = deliveries.clone().filter(|fact| self.lease_of(fact) != *lease);
            let others_end = other.map(|fact| fact.returned).max().unwrap_or(0);
            // Of claims whose answers were under way at one time either may be the later one.
            let mut own = deliveries.filter(|fact| self.lease_of(fact) == *lease);
            if let Some(fact) = own.find(|fact| fact.invoked > others_end) {
                let mut operations = whole.ops.clone();
                operations.push(fact.op);
                let what = format!("a transaction acked {id:?}, but what it pushed is nowhere");
                return Some(violation(23, &operations, what));
            }
        }
        None
    }

    fn lease_of(&self, fact: &DeliveryFact<'_>) -> &'a str {
        match &self.evidence.operations[fact.op].outcome {
            Outcome::Ok(Reply::Popped(popped)) => &popped.lease_id,
            _ => "",
        }
    }

    /// Whether some group has met everything that is in the lane.
    fn would_be_met(&self, lane: LaneKey<'a>) -> bool {
        self.evidence.drained_of(lane.queue).iter().any(|drained| {
            let to = GroupKey {
                lane,
                group: drained.group,
            };
            !self.evidence.may_have_lost(to) && self.evidence.unmet_below(to) == 0
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::story::{LEASE_US, Story, assert_sound, numbers, row};

    /// A message under a lease, and a transaction of unknown outcome that acks it and pushes two others.
    fn story() -> Story {
        let mut story = Story::new();
        story.push("t0", 0).pop("L1", &[0]);
        story.ack_unknown("L1", &["t0"]).in_transaction("x");
        story.push_unknown("t1").in_transaction("x");
        story.push_unknown("t2").in_transaction("x");
        story
    }

    #[test]
    fn whole_transactions_and_none_at_all_are_sound() {
        let mut done = story();
        done.deliver("L2", &[(1, "t1", 1), (2, "t2", 2)])
            .complete("L2", &["t1", "t2"])
            .drained();
        assert_sound(&done);
        assert_eq!(row(&done, 23).judged, 1);
        let mut dropped = story();
        dropped.wait(10_000_000);
        dropped
            .deliver("L2", &[(0, "t0", 0)])
            .complete("L2", &["t0"])
            .drained();
        assert_sound(&dropped);
    }

    #[test]
    fn half_of_what_it_pushed_is_torn() {
        let mut story = story();
        story
            .deliver("L2", &[(1, "t1", 1)])
            .complete("L2", &["t1"])
            .drained();
        assert!(numbers(&story).contains(&23));
    }

    #[test]
    fn what_it_acked_must_not_come_again() {
        let mut story = story();
        story.wait(10_000_000);
        story
            .deliver("L2", &[(1, "t1", 1), (2, "t2", 2)])
            .complete("L2", &["t1", "t2"]);
        story
            .deliver("L3", &[(0, "t0", 0)])
            .complete("L3", &["t0"])
            .drained();
        assert!(numbers(&story).contains(&23));
    }

    #[test]
    fn answer_that_came_late_is_not_the_last_claim() {
        let mut story = Story::new();
        story.push("t0", 0).wait(LEASE_US + 1_000_000);
        story.deliver("L2", &[(0, "t0", 0)]).complete("L2", &["t0"]);
        story.pop("L1", &[0]).sent_earlier(LEASE_US + 1_000_000);
        story.ack_unknown("L1", &["t0"]).in_transaction("x");
        story.push_unknown("t1").in_transaction("x");
        story.wait(10_000_000).drained();
        assert_sound(&story);
    }

    #[test]
    fn acks_without_the_pushes_are_torn() {
        let mut story = story();
        story.wait(10_000_000).drained();
        assert_eq!(numbers(&story), [23]);
    }
}
