//! Invariant 26: power loss of a minority, and of all nodes at once, breaks none of the other rules.
//!
//! Needs [`Fault`]s of the kind `power_loss`, and a drain after the last of them. It is a statement over the
//! other rules: each message whose push was answered before a loss must be there afterwards (rule 1 asks the
//! drained groups), and any other violation between something from before a loss and something from after it
//! is one of this rule too.
//!
//! Undecided: nothing was drained after a loss.

use super::Violation;
use super::evidence::{Evidence, PushFate, violation};
use super::history::{Fault, FaultKind, Op};
use super::table::Finding;
use super::times::faults_of;

pub(super) fn check(evidence: &Evidence<'_>, found: &[Violation]) -> Finding {
    let losses = faults_of(evidence.history, FaultKind::PowerLoss);
    if losses.is_empty() {
        return Finding::absent("power loss");
    }
    let mut finding = Finding::default();
    let drained = drained_queues(evidence);
    let mut stored: Vec<u64> = Vec::new();
    for push in &evidence.pushes {
        let of_queue = drained.iter().filter(|(queue, _)| *queue == push.lane.queue);
        let drained_at = of_queue.map(|(_, at)| *at).max();
        if matches!(push.fate, PushFate::Stored { .. }) && drained_at.is_some() {
            stored.push(push.returned);
        }
    }
    stored.sort_unstable();
    let last_drain = drained.iter().map(|(_, at)| *at).max().unwrap_or(0);
    for loss in &losses {
        if last_drain < loss.from {
            let what = format!("nothing was drained after the power loss at {}", loss.from);
            finding.undecided.push(what);
            continue;
        }
        // Rule 1 has asked for each of them, once for all losses.
        let before = stored.partition_point(|returned| *returned < loss.from);
        finding.judged += u64::try_from(before).unwrap_or(u64::MAX).max(1);
    }
    for broken in found.iter().filter(|broken| broken.invariant <= 25) {
        if let Some(loss) = losses.iter().find(|loss| straddles(evidence, loss, broken)) {
            let what = format!(
                "over the power loss at {} of nodes {:?}: rule {}: {}",
                loss.from, loss.nodes, broken.invariant, broken.what
            );
            finding.violations.push(violation(26, &broken.operations, what));
        }
    }
    finding
}

/// Queues with a drained group, and when it was drained.
fn drained_queues<'a>(evidence: &Evidence<'a>) -> Vec<(&'a str, u64)> {
    let mut drained = Vec::new();
    for operation in evidence.operations {
        if let Op::Drained {
            queue,
            from_beginning: true,
            ..
        } = &operation.op
        {
            drained.push((queue.as_str(), operation.invoked));
        }
    }
    drained
}

/// Whether something of it is from before the loss, and something from after it.
fn straddles(evidence: &Evidence<'_>, loss: &Fault, broken: &Violation) -> bool {
    let operations = || broken.operations.iter().map(|&op| &evidence.operations[op]);
    operations().any(|operation| operation.returned <= loss.from)
        && operations().any(|operation| operation.invoked >= loss.from)
}

#[cfg(test)]
mod tests {
    use super::super::story::{Story, assert_sound, numbers, row};
    use super::*;

    #[test]
    fn what_was_there_before_is_there_after() {
        let mut story = Story::new();
        story.push("t0", 0).fault(FaultKind::PowerLoss, 1, 500, true);
        story.pop("L1", &[0]).complete("L1", &["t0"]).drained();
        assert_sound(&story);
        assert_eq!(row(&story, 26).judged, 1);
    }

    #[test]
    fn a_push_that_is_gone_after_a_power_loss_is_found() {
        let mut story = Story::new();
        story.push("t0", 0).fault(FaultKind::PowerLoss, 1, 500, true);
        story.drained();
        assert!(numbers(&story).contains(&26), "{:?}", numbers(&story));
    }

    #[test]
    fn what_breaks_on_one_side_of_it_is_not_its_fault() {
        let mut story = Story::new();
        story.push("t0", 0).pop("L1", &[0]).ack_refused("L1", &["t0"]);
        story.fault(FaultKind::PowerLoss, 1, 500, true);
        story
            .wait(20_000_000)
            .pop("L2", &[0])
            .complete("L2", &["t0"])
            .drained();
        assert_eq!(numbers(&story), [9]);
    }

    #[test]
    fn a_loss_without_a_drain_after_it_decides_nothing() {
        let mut story = Story::new();
        story.push("t0", 0).fault(FaultKind::PowerLoss, 1, 500, true);
        assert_eq!(row(&story, 26).undecided, 1);
    }
}
