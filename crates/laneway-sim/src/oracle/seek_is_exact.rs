//! Invariant 20: a seek is exact: it moves the group on every lane that was meant, the group gets the whole
//! range from there on, and no other group is moved.
//!
//! Needs seeks. Where one ends is told by the messages that surely were there before it, those that came
//! after it, and the stamps in message ids. Judged on every lane on which a group got something after a seek:
//! nothing comes from below its target until the next one (beyond it nothing is passed: told by the walk of
//! rule 13), and a drained group got all that is above the target of the last one, once more if need be. That
//! other groups stay where they are is rules 12 to 14, which excuse nobody but who was sought.

use std::collections::BTreeSet;

use super::evidence::{Evidence, GroupKey, PushFate, violation};
use super::table::Finding;

pub(super) fn check(evidence: &Evidence<'_>) -> Finding {
    let mut finding = Finding::default();
    wrong_count(evidence, &mut finding);
    for to in evidence.moves.keys() {
        came_from_below(evidence, *to, &mut finding);
    }
    range_not_whole(evidence, &mut finding);
    if finding.judged == 0 {
        return Finding::absent("seek");
    }
    finding
}

/// A seek tells on how many lanes it moved the group: all that there are, or the one.
fn wrong_count(evidence: &Evidence<'_>, finding: &mut Finding) {
    for seek in &evidence.seeks {
        let Some(told) = seek.told else { continue };
        finding.judged += 1;
        let (least, most) = seek.lanes;
        if !(least..=most).contains(&told) {
            let what = format!("a seek moved the group on {told} lanes, but there were {least} to {most}");
            finding.violations.push(violation(20, &[seek.op], what));
        }
    }
}

fn came_from_below<'a>(evidence: &Evidence<'a>, to: GroupKey<'a>, finding: &mut Finding) {
    for era in evidence.eras(to) {
        let Some(seek) = era.since else { continue };
        finding.judged += 1;
        let moves = evidence.moves_of(to);
        for fact in era.facts {
            let offset = fact.message.offset;
            if offset < seek.least && !moves.back_between(fact.invoked, fact.returned, offset) {
                let what = format!("{to:?} was sought to {}, but got {offset}", seek.least);
                finding.violations.push(violation(20, &[seek.op, fact.op], what));
            }
        }
    }
}

/// Leases end with a seek, so what is above its target can only be settled by getting it after that.
fn range_not_whole(evidence: &Evidence<'_>, finding: &mut Finding) {
    let mut got: BTreeSet<(GroupKey<'_>, u64)> = BTreeSet::new();
    for fact in &evidence.deliveries {
        let last = evidence.moves_of(fact.to).done().last();
        if last.is_some_and(|last| fact.returned >= last.from) {
            got.insert((fact.to, fact.message.offset));
        }
    }
    for push in &evidence.pushes {
        let PushFate::Stored { offset, .. } = push.fate else {
            continue;
        };
        for drained in evidence.drained_of(push.lane.queue) {
            let (lane, group) = (push.lane, drained.group);
            let to = GroupKey { lane, group };
            let Some(last) = evidence.moves_of(to).done().last() else {
                continue;
            };
            let excused = || evidence.may_have_lost(to) || offset < evidence.unmet_below(to);
            if !got.contains(&(to, offset)) && !excused() {
                let what = format!(
                    "{to:?} was sought to {} at most, but never got {offset} after that",
                    last.most
                );
                let operations = [last.op, push.op, drained.op];
                finding.violations.push(violation(20, &operations, what));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::history::{Outcome, Reply, SeekTo};
    use super::super::story::{Story, assert_sound, numbers, row};

    fn settled() -> Story {
        let mut story = Story::new();
        story.push("t0", 0).push("t1", 1).push("t2", 2);
        story.pop("L1", &[0, 1, 2]).complete("L1", &["t2"]);
        story
    }

    #[test]
    fn a_group_goes_on_where_it_was_sought_to() {
        let mut story = settled();
        story.seek(1).pop("L2", &[1, 2]).complete("L2", &["t2"]).drained();
        assert_sound(&story);
        assert_eq!(row(&story, 20).judged, 2);
        let mut story = Story::new();
        story.push("t0", 0).push("t1", 1).pop("L1", &[0]).seek_end();
        story
            .push("t2", 2)
            .pop("L2", &[2])
            .complete("L2", &["t2"])
            .drained();
        assert_sound(&story);
    }

    #[test]
    fn a_group_that_goes_on_elsewhere_was_not_sought_exactly() {
        let mut story = settled();
        story.seek(0).pop("L2", &[1, 2]);
        assert_eq!(numbers(&story), [20]);
        let mut story = settled();
        story.seek(1).pop("L2", &[0, 1, 2]);
        assert_eq!(numbers(&story), [20]);
        let mut story = Story::new();
        story.push("t0", 0).push("t1", 1).seek_end().pop("L1", &[1]);
        assert_eq!(numbers(&story), [20]);
    }

    #[test]
    fn a_group_that_does_not_get_the_whole_range_was_not_sought_exactly() {
        let mut story = settled();
        story.seek(1).pop("L2", &[1]).complete("L2", &["t1"]).drained();
        assert_eq!(numbers(&story), [18, 20]);
        let mut story = settled();
        story.seek(0).drained();
        assert_eq!(numbers(&story), [18, 20]);
    }

    #[test]
    fn a_seek_that_moves_another_group_is_found() {
        let mut story = settled();
        story.as_group("h").pop("L2", &[0, 1, 2]).complete("L2", &["t2"]);
        story.as_group("g").seek(0).as_group("h").pop("L3", &[0]);
        assert_eq!(numbers(&story), [14]);
    }

    #[test]
    fn a_seek_that_tells_of_other_lanes_than_there_are_is_found() {
        let mut story = settled();
        story.seek_with(SeekTo::End, Outcome::Ok(Reply::Sought(2)));
        assert_eq!(numbers(&story), [20]);
        let mut story = settled();
        story.seek_with(SeekTo::End, Outcome::Ok(Reply::Sought(0)));
        assert_eq!(numbers(&story), [20]);
    }

    #[test]
    fn a_seek_of_unknown_outcome_moved_the_group_or_did_not() {
        let mut story = settled();
        story.seek_unknown(1).push("t3", 3).pop("L2", &[3]);
        assert_sound(&story);
        let mut story = settled();
        story.seek_unknown(1).push("t3", 3).pop("L2", &[1, 2, 3]);
        assert_sound(&story);
        let mut story = settled();
        story.seek_unknown(1).push("t3", 3).pop("L2", &[0, 1, 2, 3]);
        assert_eq!(numbers(&story), [14], "it did not go that far");
    }

    #[test]
    fn attempts_under_one_request_id_are_one_seek() {
        let mut story = settled();
        story.seek_unknown(1).requested("r").pop("L2", &[1, 2]);
        // The answer is that of the first attempt, which ended the first lease only.
        story.seek(1).requested("r").complete("L2", &["t2"]).drained();
        assert_sound(&story);
        let mut story = settled();
        story.seek_unknown(1).requested("r").seek(1).requested("r");
        story.pop("L2", &[1, 2]).fail("L2", &["t1"]).pop("L3", &[2]);
        assert_eq!(numbers(&story), [13]);
    }

    #[test]
    fn histories_without_a_seek_are_not_judged() {
        assert!(!row(&settled(), 20).was_judged());
    }
}
