//! Invariant 22: groups are isolated, and so are lanes: a stuck or poisoned lane slows no other.
//!
//! Needs [`StuckLane`] records: from when to when the harness kept a lane stuck (for one group or for all),
//! and how long a message of another lane may wait. Each message that was answered to its producer in that
//! time is followed to its first delivery to each group that reads the queue meanwhile. Time without a quorum
//! (see [`super::history::Fault`]) does not count, nor does time in which a consumer of the same group held
//! the message's own lane.
//!
//! Undecided: nothing else was pushed and read in that time.

use std::collections::{BTreeMap, BTreeSet};

use super::evidence::{Evidence, GroupKey, LaneKey, PushFact, PushFate, violation};
use super::history::StuckLane;
use super::table::Finding;
use super::times::{Spans, outages};

pub(super) fn check(evidence: &Evidence<'_>) -> Finding {
    if evidence.history.stuck_lanes.is_empty() {
        return Finding::absent("stuck lane");
    }
    let outages = outages(evidence.history);
    let first = first_deliveries(evidence);
    let mut excused: BTreeMap<GroupKey<'_>, Spans> = BTreeMap::new();
    let mut finding = Finding::default();
    for stuck in &evidence.history.stuck_lanes {
        let before = finding.judged;
        let readers = readers(evidence, stuck);
        for push in &evidence.pushes {
            if push.lane.queue == stuck.queue && (stuck.from..stuck.until).contains(&push.returned) {
                let beside = readers.iter().map(|group| GroupKey {
                    lane: LaneKey { ..push.lane },
                    group,
                });
                // What a group was sought past, or back from, it gets late or never.
                let undisturbed =
                    |to: &GroupKey<'_>| !evidence.may_have_lost(*to) && evidence.moves_of(*to).is_empty();
                for to in beside.filter(|to| !is_stuck(stuck, *to) && undisturbed(to)) {
                    let excused = excused
                        .entry(to)
                        .or_insert_with(|| outages.union(leases(evidence, to)));
                    follow(stuck, push, to, &first, excused, &mut finding);
                }
            }
        }
        if finding.judged == before {
            let what = format!(
                "nothing beside the stuck lane {} of {} was pushed and read from {} to {}",
                stuck.lane, stuck.queue, stuck.from, stuck.until
            );
            finding.undecided.push(what);
        }
    }
    finding
}

/// When the group's consumers certainly held the lane, so that the broker could not deliver more of it.
fn leases<'a>(evidence: &Evidence<'a>, to: GroupKey<'a>) -> Vec<(u64, u64)> {
    let positions = evidence.holds_of.get(&to).into_iter().flatten();
    let holds = positions.map(|&at| &evidence.holds[at]);
    holds.map(|hold| (hold.from, hold.until)).collect()
}

/// When each group first got each message.
type First<'a> = BTreeMap<(GroupKey<'a>, u64), u64>;

fn first_deliveries<'a>(evidence: &Evidence<'a>) -> First<'a> {
    let mut first = First::new();
    for fact in &evidence.deliveries {
        let came = first
            .entry((fact.to, fact.message.offset))
            .or_insert(fact.returned);
        *came = fact.returned.min(*came);
    }
    first
}

/// Groups that were given something of the queue while the lane was stuck.
fn readers<'a>(evidence: &Evidence<'a>, stuck: &StuckLane) -> BTreeSet<&'a str> {
    let facts = evidence.deliveries.iter();
    let of_queue = facts.filter(|fact| fact.to.lane.queue == stuck.queue);
    let meanwhile = of_queue.filter(|fact| (stuck.from..stuck.until).contains(&fact.returned));
    meanwhile.map(|fact| fact.to.group).collect()
}

/// Whether this is what was stuck, rather than what is beside it.
fn is_stuck(stuck: &StuckLane, to: GroupKey<'_>) -> bool {
    to.lane.lane == stuck.lane && stuck.group.as_deref().is_none_or(|group| group == to.group)
}

fn follow(
    stuck: &StuckLane,
    push: &PushFact<'_>,
    to: GroupKey<'_>,
    first: &First<'_>,
    excused: &Spans,
    finding: &mut Finding,
) {
    let PushFate::Stored { offset, .. } = push.fate else {
        return;
    };
    let came = first.get(&(to, offset)).copied();
    let until = came.unwrap_or(stuck.until).max(push.returned);
    let (excused_us, _) = excused.cover(push.returned, until);
    let waited = (until - push.returned).saturating_sub(excused_us);
    let late = waited > stuck.wait_us_max;
    finding.judged += u64::from(came.is_some() || late);
    if late {
        let what = format!(
            "offset {offset} of {to:?} waited {waited} µs, of {} allowed, while lane {} was stuck",
            stuck.wait_us_max, stuck.lane
        );
        finding.violations.push(violation(22, &[push.op], what));
    }
}

#[cfg(test)]
mod tests {
    use super::super::history::{FaultKind, Record};
    use super::super::story::{LEASE_US, Story, assert_sound, numbers, row};
    use super::*;

    fn stuck(lane: &str, group: Option<&str>) -> Record {
        Record::StuckLane(StuckLane {
            queue: "q".to_owned(),
            lane: lane.to_owned(),
            group: group.map(str::to_owned),
            from: 0,
            until: 20_000_000,
            wait_us_max: 2_000_000,
        })
    }

    #[test]
    fn a_lane_that_is_worked_off_beside_a_stuck_one_is_sound() {
        let mut story = Story::new();
        story.push("t0", 0).pop("L1", &[0]).record(stuck("other", None));
        assert_sound(&story);
        assert_eq!(row(&story, 22).judged, 1);
    }

    #[test]
    fn a_lane_that_waits_for_a_stuck_one_is_found() {
        let mut story = Story::new();
        story.push("t0", 0).push("t1", 1).pop("L1", &[0]);
        story.complete("L1", &["t0"]).wait(3_000_000).pop("L2", &[1]);
        story.record(stuck("other", None));
        assert_eq!(numbers(&story), [22]);
    }

    /// Offset 1 waits behind a lease on offset 0.
    fn behind_a_lease() -> Story {
        let mut story = Story::new();
        story.record(stuck("other", None));
        story.push("t0", 0).push("t1", 1).pop("L1", &[0]);
        story
    }

    #[test]
    fn time_under_a_slow_consumers_lease_does_not_count() {
        let mut story = behind_a_lease();
        story.wait(3_000_000).complete("L1", &["t0"]).pop("L2", &[1]);
        assert_sound(&story);
        assert_eq!(row(&story, 22).judged, 2);
    }

    #[test]
    fn an_abandoned_lease_excuses_only_its_own_length() {
        for (after_expiry_us, violated) in [(1_000_000, vec![]), (3_000_000, vec![22])] {
            let mut story = behind_a_lease();
            story.wait(LEASE_US + after_expiry_us).pop("L2", &[0, 1]);
            assert_eq!(numbers(&story), violated);
        }
    }

    #[test]
    fn another_groups_lease_excuses_nothing() {
        let mut story = behind_a_lease();
        story.wait(3_000_000).complete("L1", &["t0"]).pop("L2", &[1]);
        story.as_group("h").pop("L3", &[0, 1]);
        assert_eq!(numbers(&story), [22]);
    }

    #[test]
    fn an_outage_during_a_lease_is_subtracted_once() {
        let mut story = behind_a_lease();
        story.fault(FaultKind::Kill, 1, 3_000_000, false).wait(3_000_000);
        story.complete("L1", &["t0"]).wait(3_000_000).pop("L2", &[1]);
        assert_eq!(numbers(&story), [22]);
    }

    #[test]
    fn the_stuck_lane_itself_may_wait_but_not_for_other_groups() {
        let mut story = Story::new();
        story.push("t0", 0).pop("L1", &[0]).push("t1", 1);
        story.complete("L1", &["t0"]).wait(3_000_000).pop("L2", &[1]);
        story.record(stuck("l", Some("g")));
        assert!(numbers(&story).is_empty());
        let mut story = Story::new();
        story.push("t0", 0).wait(3_000_000).pop("L1", &[0]);
        story.record(stuck("l", Some("another")));
        assert_eq!(numbers(&story), [22]);
    }

    #[test]
    fn nothing_beside_it_decides_nothing() {
        let mut story = Story::new();
        story.record(stuck("other", None));
        assert_eq!(row(&story, 22).undecided, 1);
    }
}
