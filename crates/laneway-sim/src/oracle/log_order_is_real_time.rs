//! Invariant 5: what returned before something else was begun stands before it in the log.
//!
//! Needs positions in answers. Of two answers of success, one of which came before the other was asked for,
//! in one partition: the later one's entry has the higher index; what the later one only read was read no
//! earlier than at the earlier one's entry. An index has one term, and terms never fall as indexes grow, in
//! answers and journals together. Positions in the catalog are not judged: answers rest on its rows without
//! an entry of their own. Nor are parts of a transaction, whose one answer would have the entries of all
//! partitions that it touched.
//!
//! Undecided: an answer that must have an entry shows no position, while others do.

use std::collections::BTreeMap;

use laneway_core::ids::{LeaseId, PartitionId};

use super::Violation;
use super::evidence::violation;
use super::history::{History, Op, Operation, Outcome, Reply};
use super::table::Finding;

/// What one answer of success says of its place in one partition.
#[derive(Clone, Copy, Debug)]
struct Placed {
    op: usize,
    invoked: u64,
    returned: u64,
    /// The lowest index that it names ...
    first: u64,
    /// ... and the highest.
    last: u64,
    /// An entry of its own stands at `last`; else it may have read there.
    has_entry: bool,
}

pub(super) fn check(history: &History) -> Finding {
    if history
        .operations
        .iter()
        .all(|operation| operation.positions.is_empty())
    {
        return Finding::absent("position");
    }
    let mut finding = Finding::default();
    let mut partitions: BTreeMap<u16, Vec<Placed>> = BTreeMap::new();
    for (op, operation) in history.operations.iter().enumerate() {
        let Outcome::Ok(reply) = &operation.outcome else {
            continue;
        };
        if operation.positions.is_empty() && operation.transaction.is_none() && must_have_entry(reply) {
            let what = format!("operation {op} was answered without a position");
            finding.undecided.push(what);
        }
        for (partition, placed) in places(op, operation) {
            finding.judged += 1;
            partitions.entry(partition).or_default().push(placed);
        }
    }
    for (partition, placed) in partitions {
        out_of_order(partition, placed, &mut finding.violations);
    }
    finding.violations.extend(terms(history));
    finding
}

/// Whether such an answer cannot be given without an entry of the log.
fn must_have_entry(reply: &Reply) -> bool {
    match reply {
        Reply::Pushed(_) | Reply::Replayed(_) | Reply::DeadLetterDeleted => true,
        Reply::Popped(popped) => !popped.messages.is_empty(),
        Reply::Acked(items) => items.iter().any(|item| item.success),
        Reply::Extended(renewed) => *renewed > 0,
        Reply::Sought(lanes) => *lanes > 0,
        Reply::DeadLetters(_) | Reply::Drained => false,
    }
}

/// The one partition of a pop's lease, if it has one.
fn partition_of_lease(lease_id: &str) -> Option<PartitionId> {
    let lease: LeaseId = lease_id.parse().ok()?;
    Some(lease.partition()).filter(|partition| *partition != PartitionId::CATALOG)
}

fn places(op: usize, operation: &Operation) -> BTreeMap<u16, Placed> {
    let mut places: BTreeMap<u16, Placed> = BTreeMap::new();
    for position in &operation.positions {
        if position.partition == PartitionId::CATALOG {
            continue;
        }
        let placed = places.entry(position.partition.0).or_insert(Placed {
            op,
            invoked: operation.invoked,
            returned: operation.returned,
            first: position.index,
            last: position.index,
            has_entry: false,
        });
        placed.first = placed.first.min(position.index);
        placed.last = placed.last.max(position.index);
    }
    let alone = places.len() == 1;
    let highest = places.keys().next_back().copied();
    for (partition, placed) in &mut places {
        placed.has_entry = match (&operation.op, &operation.outcome) {
            // A pop may have looked at other partitions in vain.
            (Op::Pop { .. }, Outcome::Ok(Reply::Popped(popped))) if !popped.messages.is_empty() => {
                alone || partition_of_lease(&popped.lease_id) == Some(PartitionId(*partition))
            }
            (Op::Push { .. }, _) => true,
            // After a split, partitions are searched in ascending order until one has the dead letter.
            (Op::Replay { .. } | Op::DeleteDeadLetter { .. }, _) => highest == Some(*partition),
            (_, Outcome::Ok(reply)) => must_have_entry(reply) && !matches!(reply, Reply::Popped(_)),
            _ => false,
        };
    }
    places
}

/// Of all that returned before something was begun, the one that reaches furthest must stand before it.
fn out_of_order(partition: u16, mut placed: Vec<Placed>, violations: &mut Vec<Violation>) {
    let mut returned = placed.clone();
    placed.sort_by_key(|it| it.invoked);
    returned.sort_by_key(|it| it.returned);
    let mut before = returned.into_iter().peekable();
    let mut furthest: Option<Placed> = None;
    for later in placed {
        while let Some(earlier) = before.next_if(|earlier| earlier.returned < later.invoked) {
            if furthest.is_none_or(|furthest| earlier.last > furthest.last) {
                furthest = Some(earlier);
            }
        }
        let Some(earlier) = furthest else { continue };
        if later.first < earlier.last || later.has_entry && later.last == earlier.last {
            let what = format!(
                "in partition {partition} an answer came from index {}, but what was asked for after it is at {}",
                earlier.last, later.first
            );
            violations.push(violation(5, &[earlier.op, later.op], what));
        }
    }
}

/// One term for each index, and none lower than that of an index before.
fn terms(history: &History) -> Vec<Violation> {
    let mut seen: Vec<(PartitionId, u64, u64, Option<usize>)> = Vec::new();
    for (op, operation) in history.operations.iter().enumerate() {
        let named = operation.positions.iter();
        seen.extend(named.map(|at| (at.partition, at.index, at.term, Some(op))));
    }
    for (_, journal) in history.journals.partitions() {
        let named = journal.records().map(|record| record.position());
        seen.extend(named.map(|at| (at.partition, at.index, at.term, None)));
    }
    seen.sort_unstable();
    let mut violations = Vec::new();
    for pair in seen.windows(2) {
        let [one, two] = pair else { continue };
        let (same_partition, same_index) = (one.0 == two.0, one.1 == two.1);
        if same_partition && (same_index && one.2 != two.2 || one.2 > two.2) {
            let what = format!(
                "partition {}: index {} has term {}, index {} has term {}",
                one.0, one.1, one.2, two.1, two.2
            );
            let operations: Vec<usize> = one.3.into_iter().chain(two.3).collect();
            violations.push(violation(5, &operations, what));
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::super::story::{Story, assert_sound, numbers, row};

    #[test]
    fn answers_in_the_order_of_the_log_are_sound() {
        let mut story = Story::new();
        story.push("t0", 0).at("0/1/5").push("t1", 1).at("0/1/6");
        // An empty pop reads where the last entry is.
        story.pop_nothing().at("0/1/6");
        story.pop("L1", &[0, 1]).at("0/2/8");
        assert_sound(&story);
        assert_eq!(row(&story, 5).judged, 4);
    }

    #[test]
    fn what_is_asked_later_may_not_stand_before() {
        let mut story = Story::new();
        story.push("t0", 0).at("0/1/6").push("t1", 1).at("0/1/5");
        assert_eq!(numbers(&story), [5]);
        let mut story = Story::new();
        story.push("t0", 0).at("0/1/6").push("t1", 1).at("0/1/6");
        assert_eq!(numbers(&story), [5], "two entries cannot be one");
        let mut story = Story::new();
        story.push("t0", 0).at("0/1/6").pop_nothing().at("0/1/5");
        assert_eq!(numbers(&story), [5], "a stale read");
    }

    #[test]
    fn other_partitions_have_their_own_order() {
        let mut story = Story::new();
        story.push("t0", 0).at("0/1/6").push("t1", 1).at("1/1/2");
        assert_sound(&story);
    }

    #[test]
    fn an_index_has_one_term_and_terms_do_not_fall() {
        let mut story = Story::new();
        story.push("t0", 0).at("0/2/5").push("t1", 1).at("0/1/6");
        assert_eq!(numbers(&story), [5]);
        let mut story = Story::new();
        story.push("t0", 0).at("0/2/5").pop_nothing().at("0/3/5");
        assert_eq!(numbers(&story), [5]);
    }

    #[test]
    fn an_answer_without_its_position_is_undecided() {
        let mut story = Story::new();
        story.push("t0", 0).at("0/2/5").push("t1", 1);
        assert_eq!(row(&story, 5).undecided, 1);
        let mut story = Story::new();
        story.push("t0", 0).push("t1", 1);
        assert!(!row(&story, 5).was_judged());
    }
}
