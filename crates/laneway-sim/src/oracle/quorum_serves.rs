//! Invariant 28: whenever a quorum is connected, also during a fault, there is soon a leader; then push, pop
//! and ack work, and the backlog drains.
//!
//! Needs [`super::history::Promises`] and [`super::history::Fault`]s with their begin and end. No lane (of a
//! push or an ack), and no group of a queue (of a pop), goes without a success for longer than `silence_us`
//! while it is asked again and again. Time without a quorum does not count, and each such time allows for the
//! promised silence once more. At the end every group that somebody popped for was drained.
//!
//! Undecided: a group was not drained.

use std::collections::{BTreeMap, BTreeSet};

use super::evidence::{Evidence, violation};
use super::history::{Op, Operation, Outcome, Promises};
use super::table::Finding;
use super::times::{Spans, outages};

/// Attempts that are further apart than this part of the silence allowed do not belong together.
const PAUSES: u64 = 4;

/// What is asked for: the verb, the queue, and the lane or the group.
type Target<'a> = (&'static str, &'a str, &'a str);

/// Attempts that failed one after the other.
#[derive(Clone, Copy, Debug)]
struct Dry {
    since: u64,
    /// When the last of them came back.
    until: u64,
    first: usize,
    told: bool,
}

pub(super) fn check(evidence: &Evidence<'_>) -> Finding {
    let Some(promises) = evidence.history.promises else {
        return Finding::absent("promise of service");
    };
    let mut finding = Finding::default();
    silence(evidence, promises, &mut finding);
    not_drained(evidence, &mut finding);
    finding
}

fn target(operation: &Operation) -> Option<Target<'_>> {
    match &operation.op {
        Op::Push { queue, lane, .. } => Some(("push to", queue, lane)),
        Op::Ack { queue, lane, .. } => Some(("ack in", queue, lane)),
        Op::Pop { queue, group, .. } => Some(("pop for", queue, group)),
        Op::Extend { .. }
        | Op::Replay { .. }
        | Op::DeleteDeadLetter { .. }
        | Op::ListDeadLetters { .. }
        | Op::Seek { .. }
        | Op::Drained { .. } => None,
    }
}

fn silence(evidence: &Evidence<'_>, promises: Promises, finding: &mut Finding) {
    let outages = outages(evidence.history);
    let mut order: Vec<usize> = (0..evidence.operations.len()).collect();
    order.sort_by_key(|op| evidence.operations[*op].returned);
    let mut dry: BTreeMap<Target<'_>, Dry> = BTreeMap::new();
    let mut last_ok: BTreeMap<Target<'_>, u64> = BTreeMap::new();
    for op in order {
        let operation = &evidence.operations[op];
        let Some(target) = target(operation) else {
            continue;
        };
        finding.judged += 1;
        if matches!(operation.outcome, Outcome::Ok(_)) {
            last_ok.insert(target, operation.returned);
            dry.remove(&target);
            continue;
        }
        let after = last_ok.get(&target).copied().unwrap_or(0);
        let begins = Dry {
            since: operation.invoked.max(after),
            until: operation.returned,
            first: op,
            told: false,
        };
        let series = dry.entry(target).or_insert(begins);
        // Time in which nobody asks proves nothing.
        if operation.invoked > series.until.saturating_add(promises.silence_us / PAUSES) {
            *series = begins;
        }
        series.until = operation.returned;
        let waited = waited(&outages, series.since, operation.returned);
        if !series.told && waited.0 > promises.silence_us.saturating_mul(waited.1 + 1) {
            series.told = true;
            let (verb, queue, of) = target;
            let what = format!(
                "no {verb} {of} of {queue} succeeded for {} µs with a quorum connected",
                waited.0
            );
            finding.violations.push(violation(28, &[series.first, op], what));
        }
    }
}

/// The time between, without that of outages, and how many of those there were.
fn waited(outages: &Spans, from: u64, until: u64) -> (u64, u64) {
    let (covered, times) = outages.cover(from, until);
    (until.saturating_sub(from).saturating_sub(covered), times)
}

fn not_drained(evidence: &Evidence<'_>, finding: &mut Finding) {
    let mut popped: BTreeSet<(&str, &str)> = BTreeSet::new();
    let mut drained: BTreeSet<(&str, &str)> = BTreeSet::new();
    for operation in evidence.operations {
        match &operation.op {
            Op::Pop { queue, group, .. } => {
                popped.insert((queue, group));
            }
            Op::Drained { queue, group, .. } => {
                drained.insert((queue, group));
            }
            _ => {}
        }
    }
    for (queue, group) in popped.difference(&drained) {
        finding
            .undecided
            .push(format!("group {group} of {queue} was not drained"));
    }
}

#[cfg(test)]
mod tests {
    use super::super::history::{FaultKind, Record};
    use super::super::story::{Story, assert_sound, numbers, row};
    use super::*;

    const PROMISES: Record = Record::Promises(Promises {
        election_us: 300_000,
        silence_us: 1_000_000,
    });

    /// Pushes that fail until `silence_us` have gone by, then one that succeeds.
    fn silent_for(silence_us: u64) -> Story {
        let mut story = Story::new();
        story.record(PROMISES).push("t0", 0);
        for _ in 0..silence_us / 150_000 {
            story.push_unknown("t7").wait(150_000);
        }
        story.push_unknown("t8").push("t1", 1);
        story
    }

    #[test]
    fn a_short_silence_is_allowed() {
        let mut story = silent_for(900_000);
        story.pop("L1", &[0, 1]).complete("L1", &["t1"]).drained();
        assert_sound(&story);
        assert_eq!(row(&story, 28).judged, 11);
    }

    #[test]
    fn a_long_silence_with_a_quorum_is_found() {
        let mut story = silent_for(1_200_000);
        assert_eq!(numbers(&story), [28]);
        story.fault_from_to(FaultKind::Kill, 1, 2000, 1_000_000, false);
        assert!(numbers(&story).is_empty(), "without a quorum nothing is promised");
    }

    #[test]
    fn time_that_nobody_asks_in_is_no_silence() {
        let mut story = Story::new();
        story
            .record(PROMISES)
            .push("t0", 0)
            .wait(30_000_000)
            .push("t1", 1);
        assert_sound(&story);
    }

    #[test]
    fn attempts_far_apart_prove_no_silence() {
        let mut story = Story::new();
        story.record(PROMISES).push("t0", 0);
        story.push_unknown("t7").wait(30_000_000).push_unknown("t8");
        assert!(numbers(&story).is_empty());
    }

    #[test]
    fn a_group_that_nobody_drained_is_undecided() {
        let mut story = Story::new();
        story.record(PROMISES).push("t0", 0).pop("L1", &[0]);
        assert_eq!(row(&story, 28).undecided, 1);
    }

    #[test]
    fn without_promises_it_is_not_judged() {
        let mut story = Story::new();
        story.push_unknown("t7").wait(100_000_000).push_unknown("t8");
        assert!(!row(&story, 28).was_judged());
    }
}
