//! Invariant 29: nothing leaks. After the drain no message is leased, no pop waits, no byte is in flight, and
//! the log can be purged.
//!
//! Needs [`Leftovers`] records, taken from each node when everything was drained and no client was left.
//! Undecided: a record that tells of nothing, or one from before the last operation of a client.

use super::evidence::violation;
use super::history::{History, Leftovers, Op};
use super::table::Finding;

pub(super) fn check(history: &History) -> Finding {
    if history.leftovers.is_empty() {
        return Finding::absent("record of leftovers");
    }
    let changes = history
        .operations
        .iter()
        .filter(|operation| !matches!(operation.op, Op::ListDeadLetters { .. } | Op::Drained { .. }));
    let last = changes.map(|operation| operation.returned).max().unwrap_or(0);
    let mut finding = Finding::default();
    for left in &history.leftovers {
        let told = told(left);
        if left.at < last || told.is_empty() {
            let what = format!(
                "node {} was asked at {} while clients worked, or told nothing",
                left.node, left.at
            );
            finding.undecided.push(what);
            continue;
        }
        finding.judged += u64::try_from(told.len()).unwrap_or(u64::MAX);
        for (what, value, most) in told {
            if value > most {
                let what = format!(
                    "node {} still has {value} {what} at {}, of {most} allowed",
                    left.node, left.at
                );
                finding.violations.push(violation(29, &[], what));
            }
        }
    }
    finding
}

/// What the record tells of: its name, how much there is, how much there may be.
fn told(left: &Leftovers) -> Vec<(&'static str, u64, u64)> {
    let mut told = Vec::new();
    let of_nothing = [
        ("messages under leases", left.leased),
        ("parked pops", left.parked_pops),
        ("bytes in flight", left.in_flight_bytes),
    ];
    for (what, value) in of_nothing {
        told.extend(value.map(|value| (what, value, 0)));
    }
    if let (Some(bytes), Some(most)) = (left.log_bytes, left.log_bytes_max) {
        told.push(("bytes of log", bytes, most));
    }
    told
}

#[cfg(test)]
mod tests {
    use super::super::history::Record;
    use super::super::story::{Story, assert_sound, numbers, row};
    use super::*;

    const LATE: u64 = 90_000_000;

    fn left(at: u64, leased: u64, log_bytes: u64) -> Record {
        Record::Leftovers(Leftovers {
            at,
            node: 1,
            leased: Some(leased),
            parked_pops: Some(0),
            in_flight_bytes: None,
            log_bytes: Some(log_bytes),
            log_bytes_max: Some(1000),
        })
    }

    #[test]
    fn a_node_with_nothing_left_is_sound() {
        let mut story = Story::new();
        story.push("t0", 0).record(left(LATE, 0, 1000));
        assert_sound(&story);
        assert_eq!(row(&story, 29).judged, 3);
    }

    #[test]
    fn what_is_left_is_found() {
        let mut story = Story::new();
        story.record(left(LATE, 1, 10));
        assert_eq!(numbers(&story), [29]);
        let mut story = Story::new();
        story.record(left(LATE, 0, 1001));
        assert_eq!(numbers(&story), [29]);
    }

    #[test]
    fn a_node_asked_too_early_decides_nothing() {
        let mut story = Story::new();
        story.push("t0", 0).record(left(1, 0, 0));
        assert_eq!(row(&story, 29).undecided, 1);
    }
}
