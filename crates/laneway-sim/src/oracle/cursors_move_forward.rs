//! Invariant 12: a group's cursor on a lane moves forward only, but for a seek; over restarts, snapshots and
//! changes of leaders too.
//!
//! Needs journals or positions. Journals: claims of a (lane, group) in the order of the log never begin below
//! an earlier one, or below where the model says the cursor is. Positions: the same of what clients were
//! given, put into the order of the log. That cursors do not go back within one client's sight is rule 14.

use std::collections::BTreeMap;

use laneway_core::ids::{LeaseId, PartitionId};

use super::Violation;
use super::evidence::{Evidence, GroupKey, LaneKey, violation};
use super::history::{Op, Operation, Outcome, Popped, Reply};
use super::table::Finding;
use super::witness::Witness;

pub(super) fn check(evidence: &Evidence<'_>, witness: &Witness<'_>) -> Finding {
    let (violations, answers) = of_answers(evidence);
    let mut finding = Finding {
        judged: witness.claims + answers,
        violations,
        ..Finding::default()
    };
    if finding.judged == 0 {
        return Finding::absent("journal with a claim and no delivery with a position");
    }
    let back = witness.cursors_back.iter();
    finding
        .violations
        .extend(back.map(|what| violation(12, &[], what.clone())));
    finding
}

/// What one answer showed of a lane: its first message there, and between which indexes it was claimed.
#[derive(Clone, Copy, Debug)]
struct Begin {
    first: u64,
    last: u64,
    offset: u64,
    op: usize,
}

/// The partition that an answer came from, when it came from one, and the indexes that it names there.
fn place(operation: &Operation, popped: &Popped) -> Option<(PartitionId, u64, u64)> {
    let lease: Option<LeaseId> = popped.lease_id.parse().ok();
    let of_lease = lease
        .map(LeaseId::partition)
        .filter(|partition| *partition != PartitionId::CATALOG);
    let mut of_partition: BTreeMap<PartitionId, (u64, u64)> = BTreeMap::new();
    for position in &operation.positions {
        if position.partition != PartitionId::CATALOG {
            let span = of_partition
                .entry(position.partition)
                .or_insert((position.index, position.index));
            *span = (span.0.min(position.index), span.1.max(position.index));
        }
    }
    let alone = || {
        of_partition
            .keys()
            .next()
            .copied()
            .filter(|_| of_partition.len() == 1)
    };
    let partition = of_lease.or_else(alone)?;
    let (first, last) = *of_partition.get(&partition)?;
    Some((partition, first, last))
}

fn of_answers(evidence: &Evidence<'_>) -> (Vec<Violation>, u64) {
    let mut begins: BTreeMap<(PartitionId, GroupKey<'_>, usize), Vec<Begin>> = BTreeMap::new();
    for (op, operation) in evidence.operations.iter().enumerate() {
        let (Op::Pop { queue, group, .. }, Outcome::Ok(Reply::Popped(popped))) =
            (&operation.op, &operation.outcome)
        else {
            continue;
        };
        let Some((partition, first, last)) = place(operation, popped) else {
            continue;
        };
        let mut last_lane = None;
        for message in &popped.messages {
            let name = message.lane.as_str();
            if last_lane.replace(name) == Some(name) {
                continue;
            }
            let of = GroupKey {
                lane: LaneKey { queue, lane: name },
                group,
            };
            let seeks_before = evidence.moves_of(of).done_before(operation.invoked);
            let era = (partition, of, seeks_before);
            begins.entry(era).or_default().push(Begin {
                first,
                last,
                offset: message.offset,
                op,
            });
        }
    }
    let (mut violations, mut judged) = (Vec::new(), 0);
    for ((_, of, _), begins) in begins {
        judged += u64::try_from(begins.len()).unwrap_or(u64::MAX);
        went_back(evidence, of, begins, &mut violations);
    }
    (violations, judged)
}

/// Of all answers that stand surely before one, the one that shows the highest offset must not show a higher
/// one.
fn went_back(
    evidence: &Evidence<'_>,
    of: GroupKey<'_>,
    mut begins: Vec<Begin>,
    violations: &mut Vec<Violation>,
) {
    let was_sought = |later: &Begin| {
        let pop = &evidence.operations[later.op];
        evidence
            .moves_of(of)
            .back_between(pop.invoked, pop.returned, later.offset)
    };
    let mut by_last = begins.clone();
    by_last.sort_by_key(|begin| begin.last);
    begins.sort_by_key(|begin| begin.first);
    let mut before = by_last.into_iter().peekable();
    let mut furthest: Option<Begin> = None;
    for later in begins {
        while let Some(earlier) = before.next_if(|earlier| earlier.last < later.first) {
            if furthest.is_none_or(|furthest| earlier.offset > furthest.offset) {
                furthest = Some(earlier);
            }
        }
        if let Some(earlier) = furthest
            && later.offset < earlier.offset
            && !was_sought(&later)
        {
            let what = format!(
                "{of:?} stood at {} at index {}, and at {} at index {}",
                earlier.offset, earlier.last, later.offset, later.first
            );
            violations.push(violation(12, &[earlier.op, later.op], what));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::story::{LEASE_US, Story, assert_sound, numbers, row};

    #[test]
    fn a_group_that_goes_on_or_stays_moves_forward() {
        let mut story = Story::new();
        story.push("t0", 0).at("0/1/5").push("t1", 1).at("0/1/6");
        story
            .pop("L1", &[0])
            .at("0/1/7")
            .complete("L1", &["t0"])
            .at("0/1/8");
        story.pop("L2", &[1]).at("0/1/9").wait(LEASE_US);
        story.pop("L3", &[1]).at("0/1/10");
        assert_sound(&story);
        assert_eq!(row(&story, 12).judged, 3);
    }

    #[test]
    fn a_group_that_gets_again_what_it_had_passed_went_back() {
        let mut story = Story::new();
        story.push("t0", 0).at("0/1/5").push("t1", 1).at("0/1/6");
        story
            .pop("L1", &[0])
            .at("0/1/7")
            .complete("L1", &["t0"])
            .at("0/1/8");
        story.pop("L2", &[1]).at("0/1/9").wait(LEASE_US);
        story.pop("L3", &[0]).at("0/1/10");
        assert_eq!(numbers(&story), [12, 14]);
    }

    #[test]
    fn without_positions_it_is_not_judged() {
        let mut story = Story::new();
        story.push("t0", 0).pop("L1", &[0]);
        assert!(!row(&story, 12).was_judged());
    }

    #[test]
    fn a_group_goes_back_by_a_seek_only() {
        let mut story = Story::new();
        story.push("t0", 0).at("0/1/5").push("t1", 1).at("0/1/6");
        story.pop("L1", &[0, 1]).at("0/1/7");
        story.complete("L1", &["t1"]).at("0/1/8");
        story.seek(0).at("0/1/9").pop("L2", &[0]).at("0/1/10");
        assert_sound(&story);
        story.complete("L2", &["t0"]).at("0/1/11");
        story.pop("L3", &[1]).at("0/1/12").wait(LEASE_US);
        assert_sound(&story);
        story.pop("L4", &[0]).at("0/1/13");
        assert_eq!(numbers(&story), [12, 14]);
    }
}
