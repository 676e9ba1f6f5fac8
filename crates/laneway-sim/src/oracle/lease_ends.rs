//! Invariant 11: a lease ends. Its messages are claimable again within its deadline, one election and a
//! second, after any number of elections, whether clients ask meanwhile or not.
//!
//! Needs [`LeaseEnd`] records, one for each lease that was left alone and watched, and
//! [`super::history::Promises`] for the length of an election. Time without a quorum (see
//! [`super::history::Fault`]) does not count, and each such time allows for one more election. That a lease
//! does not end early is rule 9.
//!
//! Undecided: the watch ended before the lease had to.

use super::evidence::{Evidence, violation};
use super::history::LeaseEnd;
use super::table::Finding;
use super::times::outages;

/// Grace after a deadline and an election.
const GRACE_US: u64 = 1_000_000;

pub(super) fn check(evidence: &Evidence<'_>) -> Finding {
    let history = evidence.history;
    if history.lease_ends.is_empty() {
        return Finding::absent("watched lease");
    }
    let mut finding = Finding::default();
    let Some(promises) = history.promises else {
        finding
            .undecided
            .push("leases were watched, but no record says how long an election may take".to_owned());
        return finding;
    };
    let outages = outages(history);
    for end in &history.lease_ends {
        let until = end.freed.unwrap_or(end.watched_until).max(end.deadline);
        let (without_quorum, times) = outages.cover(end.deadline, until);
        let late = (until - end.deadline).saturating_sub(without_quorum);
        let allowed = promises
            .election_us
            .saturating_mul(times + 1)
            .saturating_add(GRACE_US);
        match end.freed {
            _ if late > allowed => {
                let what = format!("{} {late} µs after its deadline, of {allowed} allowed", told(end));
                finding.violations.push(violation(11, &[], what));
                finding.judged += 1;
            }
            Some(_) => finding.judged += 1,
            None => {
                let what = format!("{} only {late} µs after its deadline", told(end));
                finding.undecided.push(what);
            }
        }
    }
    finding
}

fn told(end: &LeaseEnd) -> String {
    let word = if end.freed.is_some() {
        "was free"
    } else {
        "was still held when the watch ended"
    };
    format!(
        "lane {} of {} under lease {} of group {} {word}",
        end.lane, end.queue, end.lease_id, end.group
    )
}

#[cfg(test)]
mod tests {
    use super::super::history::{FaultKind, Promises, Record};
    use super::super::story::{Story, assert_sound, numbers, row};
    use super::*;

    const PROMISES: Promises = Promises {
        election_us: 300_000,
        silence_us: 1_000_000,
    };

    fn watched(deadline: u64, freed: Option<u64>, watched_until: u64) -> Record {
        Record::LeaseEnd(LeaseEnd {
            queue: "q".to_owned(),
            lane: "l".to_owned(),
            group: "g".to_owned(),
            lease_id: "L1".to_owned(),
            deadline,
            freed,
            watched_until,
        })
    }

    fn story(watched: Record) -> Story {
        let mut story = Story::new();
        story.record(watched).record(Record::Promises(PROMISES));
        story
    }

    #[test]
    fn a_lease_that_ends_in_its_time_is_sound() {
        let story = story(watched(10_000_000, Some(11_200_000), 11_200_000));
        assert_sound(&story);
        assert_eq!(row(&story, 11).judged, 1);
    }

    #[test]
    fn a_lease_that_ends_late_or_never_is_found() {
        assert_eq!(
            numbers(&story(watched(10_000_000, Some(11_400_000), 11_400_000))),
            [11]
        );
        assert_eq!(numbers(&story(watched(10_000_000, None, 12_000_000))), [11]);
    }

    #[test]
    fn time_without_a_quorum_does_not_count() {
        let mut story = story(watched(10_000_000, Some(15_400_000), 15_400_000));
        assert_eq!(numbers(&story), [11]);
        story.fault_from_to(FaultKind::Kill, 1, 10_000_000, 14_000_000, false);
        assert_sound(&story);
    }

    #[test]
    fn a_watch_that_ended_too_early_decides_nothing() {
        let story = story(watched(10_000_000, None, 10_500_000));
        assert_eq!(row(&story, 11).undecided, 1);
        let mut story = Story::new();
        story.record(watched(10_000_000, Some(10_000_000), 10_000_000));
        assert_eq!(row(&story, 11).undecided, 1, "nobody promised anything");
    }
}
