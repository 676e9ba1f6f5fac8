//! Invariant 10: a lease survives a failover. Its holder's ack succeeds under the next leader, and nobody
//! else gets the messages before the deadline.
//!
//! Needs a lease that was surely held when leadership may have changed: a [`super::history::Fault`] begins
//! while it is held, or the ack's position has a higher term than the pop's. It is judged on the leases of
//! which an ack or another's delivery after that moment, and within the lease by its holder's clock, was
//! seen.

use super::Violation;
use super::evidence::{AckFact, Evidence, Hold, violation};
use super::lease_never_ends_early::refused_for_its_lease;
use super::table::Finding;

pub(super) fn check(evidence: &Evidence<'_>) -> Finding {
    let mut changes: Vec<u64> = evidence.history.faults.iter().map(|fault| fault.from).collect();
    changes.sort_unstable();
    let mut finding = Finding::default();
    for hold in &evidence.holds {
        let over_fault = |until: u64| {
            let next = changes.partition_point(|from| *from < hold.from);
            changes.get(next).is_some_and(|from| *from < until)
        };
        for ack in evidence.acks_under(hold.of, Some(hold.lease_id)) {
            let within = ack.invoked >= hold.from
                && ack.returned <= hold.clock_until
                && ack.invoked <= hold.until
                && ack.known;
            if within && (over_fault(ack.invoked) || over_term(evidence, hold, ack)) {
                finding.judged += 1;
                finding.violations.extend(refused(hold, ack));
            }
        }
        if let Some((came, op)) = evidence.next_answer(hold.of, hold.from)
            && came < hold.until
            && over_fault(came)
        {
            finding.judged += 1;
            let what = format!(
                "{:?} was held under {} until {} over a failover, and given to another",
                hold.of, hold.lease_id, hold.until
            );
            finding.violations.push(violation(10, &[hold.op, op], what));
        }
    }
    if finding.judged == 0 {
        return Finding::absent("lease held over a failover");
    }
    finding
}

fn refused(hold: &Hold<'_>, ack: &AckFact<'_>) -> Option<Violation> {
    if !hold.covers(ack) || !refused_for_its_lease(ack) {
        return None;
    }
    let what = format!(
        "lease {} of {:?} should live until {}, also after the failover",
        hold.lease_id, hold.of, hold.until
    );
    Some(violation(10, &[hold.op, ack.op], what))
}

/// Whether another term stands at the ack than at the pop, in one partition.
fn over_term(evidence: &Evidence<'_>, hold: &Hold<'_>, ack: &AckFact<'_>) -> bool {
    let popped = &evidence.operations[hold.op].positions;
    let acked = &evidence.operations[ack.op].positions;
    popped.iter().any(|one| {
        let same = acked.iter().filter(|two| two.partition == one.partition);
        same.into_iter().any(|two| two.term > one.term)
    })
}

#[cfg(test)]
mod tests {
    use super::super::history::FaultKind;
    use super::super::story::{Story, assert_sound, numbers, row};

    #[test]
    fn a_holder_acks_under_the_next_leader() {
        let mut story = Story::new();
        story
            .push("t0", 0)
            .pop("L1", &[0])
            .fault(FaultKind::Kill, 1, 500, true);
        story.complete("L1", &["t0"]);
        assert_sound(&story);
        assert_eq!(row(&story, 10).judged, 1);
        let mut story = Story::new();
        story.push("t0", 0).at("0/1/5").pop("L1", &[0]).at("0/1/6");
        story.complete("L1", &["t0"]).at("0/2/9");
        assert_eq!(row(&story, 10).judged, 1);
    }

    #[test]
    fn a_lease_that_the_next_leader_does_not_know_ended() {
        let mut story = Story::new();
        story
            .push("t0", 0)
            .pop("L1", &[0])
            .fault(FaultKind::Kill, 1, 500, true);
        story.ack_refused("L1", &["t0"]);
        assert_eq!(numbers(&story), [9, 10]);
    }

    #[test]
    fn a_lane_given_away_by_the_next_leader_was_held() {
        let mut story = Story::new();
        story
            .push("t0", 0)
            .pop("L1", &[0])
            .fault(FaultKind::Kill, 1, 500, true);
        story.pop("L2", &[0]);
        assert_eq!(numbers(&story), [7, 9, 10]);
    }

    #[test]
    fn without_a_failover_it_is_not_judged() {
        let mut story = Story::new();
        story.push("t0", 0).pop("L1", &[0]).complete("L1", &["t0"]);
        assert!(!row(&story, 10).was_judged());
    }

    #[test]
    fn a_lease_that_a_seek_ended_need_not_survive() {
        let mut story = Story::new();
        story
            .push("t0", 0)
            .pop("L1", &[0])
            .fault(FaultKind::Kill, 1, 500, true);
        story.seek(0).ack_refused("L1", &["t0"]).pop("L2", &[0]);
        assert_sound(&story);
        assert!(!row(&story, 10).was_judged());
    }
}
