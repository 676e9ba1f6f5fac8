//! Invariant 16: what ends a lease without a failure, its expiry or a `retry`, costs no retry.
//!
//! Judged on each dead letter that was filed sooner than the charged failures allow (a breach of rule 15): if
//! claims of that lane by that group had ended uncharged before, they were charged for. Asked of each lease
//! that nothing was accepted under, and each `retry`.

use super::Violation;
use super::evidence::{AckFact, Evidence, Hold, violation};
use super::history::AckStatus;
use super::table::Finding;

pub(super) fn check(evidence: &Evidence<'_>, found: &[Violation]) -> Finding {
    let expired = evidence.holds.iter().filter(|hold| is_expired(evidence, hold));
    let given_back = evidence.acks.iter().filter(|ack| gives_back(ack));
    let judged = expired.count() + given_back.count();
    if judged == 0 {
        return Finding::absent("lease that ended uncharged");
    }
    let mut finding = Finding {
        judged: u64::try_from(judged).unwrap_or(u64::MAX),
        ..Finding::default()
    };
    for broken in found.iter().filter(|broken| broken.invariant == 15) {
        let filing = evidence
            .acks
            .iter()
            .find(|ack| ack.filed && broken.operations.contains(&ack.op));
        if let Some((filing, uncharged)) =
            filing.and_then(|ack| Some((ack, uncharged_before(evidence, ack)?)))
        {
            let what = format!(
                "{:?} was filed too early, after a claim of it had ended by its time or a retry",
                filing.of
            );
            finding
                .violations
                .push(violation(16, &[uncharged, filing.op], what));
        }
    }
    finding
}

/// Nothing was accepted under the lease, as far as anybody knows.
fn is_expired(evidence: &Evidence<'_>, hold: &Hold<'_>) -> bool {
    evidence
        .acks_under(hold.of, Some(hold.lease_id))
        .all(AckFact::all_refused)
}

fn gives_back(ack: &AckFact<'_>) -> bool {
    let head = ack.head.and_then(|head| head.status);
    ack.known && head == Some(AckStatus::Retry)
}

/// The operation of a claim, or of its end, that cost nothing and came before.
fn uncharged_before(evidence: &Evidence<'_>, filing: &AckFact<'_>) -> Option<usize> {
    let mut given_back = evidence.acks.iter().filter(|ack| gives_back(ack));
    let retry = given_back.find(|ack| ack.of == filing.of && ack.returned < filing.invoked);
    let mut holds = evidence.holds.iter().filter(|hold| hold.of == filing.of);
    let mut expired = || {
        holds.find(|hold| {
            let before = hold.from < filing.invoked && Some(hold.lease_id) != filing.lease_id;
            before && is_expired(evidence, hold)
        })
    };
    retry.map(|ack| ack.op).or_else(|| Some(expired()?.op))
}

#[cfg(test)]
mod tests {
    use super::super::story::{LEASE_US, Story, assert_sound, numbers, row};

    // Stories have a retry limit of 1.

    #[test]
    fn what_ends_uncharged_leaves_the_budget() {
        let mut story = Story::new();
        story.push("t0", 0).pop("L1", &[0]).wait(LEASE_US);
        story.pop("L2", &[0]).give_back("L2", &["t0"]);
        story.pop("L3", &[0]).fail("L3", &["t0"]);
        story.pop("L4", &[0]).file("L4", &["t0"]);
        assert_sound(&story);
        assert_eq!(row(&story, 16).judged, 2);
    }

    #[test]
    fn charged_expiry_is_found() {
        let mut story = Story::new();
        story.push("t0", 0).pop("L1", &[0]).wait(LEASE_US);
        story.pop("L2", &[0]).file("L2", &["t0"]);
        assert_eq!(numbers(&story), [15, 16]);
    }

    #[test]
    fn charged_retry_is_found() {
        let mut story = Story::new();
        story.push("t0", 0).pop("L1", &[0]).give_back("L1", &["t0"]);
        story.pop("L2", &[0]).file("L2", &["t0"]);
        assert_eq!(numbers(&story), [15, 16]);
    }

    #[test]
    fn filing_too_early_for_no_such_reason_is_another_fault() {
        let mut story = Story::new();
        story.push("t0", 0).pop("L1", &[0]).file("L1", &["t0"]);
        assert_eq!(numbers(&story), [15]);
    }
}
