use super::*;
use AckStatus::{Completed, DeadLetter as Dead, Failed};

/// A leased batch of four in a queue without retries.
fn leased(keeps_dead_letters: bool) -> (Driver, LaneId) {
    let mut driver = Driver::new();
    driver.put_queue(1, |settings| {
        settings.retry_limit = 0;
        settings.dead_letter_queue = keeps_dead_letters;
        settings.dlq_after_max_retries = keeps_dead_letters;
    });
    let lane = driver.push("a", 4);
    driver.claim_lane(1, lane);
    (driver, lane)
}

fn nack(lane: LaneId, items: &[(AckStatus, u64)]) -> Command {
    let context = NackContext {
        unacked: (0..4).map(|at| (Offset(at), format!("t{at}"))).collect(),
        conflated: false,
        request_error: Some("boom".to_owned()),
    };
    Command::Nack(Nack {
        ack: ack_of(lane, Some(1), items),
        context,
    })
}

fn dead(driver: &Driver) -> Vec<(&str, &str)> {
    driver
        .machine
        .dead_letters(None)
        .map(|row| (&*row.transaction_id, &*row.reason))
        .collect()
}

#[test]
fn unacked_messages_are_dead_lettered_with_a_later_failure() {
    let check = |keeps_dead_letters, items: &[(AckStatus, u64)], expected: &[(&str, &str)]| {
        let (mut driver, lane) = leased(keeps_dead_letters);
        driver.apply(nack(lane, items));
        assert_eq!(dead(&driver), expected);
        assert_eq!(driver.changes.len(), expected.len(), "each payload is pinned");
        assert_eq!(driver.state(lane).0, 3);
    };
    let all = [("t0", REASON_UNACKED), ("t1", REASON_UNACKED), ("t2", "boom")];
    check(true, &[(Failed, 2)], &all);
    check(true, &[(Failed, 2), (Completed, 3)], &all);
    check(true, &[(Completed, 0), (Failed, 2)], &all[1..]);
    check(true, &[(Completed, 1), (Failed, 2)], &all[2..]);
    check(false, &[(Dead, 2)], &all);
    check(false, &[(Failed, 2)], &all[..2]);
}

#[test]
fn messages_deleted_by_retention_are_not_dead_lettered() {
    let (mut driver, lane) = leased(true);
    driver.apply(Command::Trim(Trim {
        queue: QUEUE,
        completed_only: false,
        lanes: vec![(lane, Offset(1))],
    }));
    driver.apply(nack(lane, &[(Failed, 2)]));
    assert_eq!(dead(&driver), [("t1", REASON_UNACKED), ("t2", "boom")]);
}

#[test]
fn plain_ack_from_a_stored_log_files_only_the_failed_message() {
    let (mut driver, lane) = leased(true);
    driver.ack(lane, Some(1), &[(Failed, 2)]);
    assert_eq!(dead(&driver), [("t2", "Retries exhausted")]);
}

#[test]
fn without_a_lease_only_the_first_unsettled_message_is_dead_lettered() {
    use AckedItem::{DeadLettered, Done, LeaseInvalid};

    let check = |items: &[(AckStatus, u64)], results: &[AckedItem], cursor, letters: &[(&str, &str)]| {
        let mut driver = Driver::new();
        driver.put_queue(1, |_| {});
        let lane = driver.push("a", 4);
        let reply = driver.apply(Command::NackV2(Nack {
            ack: ack_of(lane, None, items),
            context: NackContext::default(),
        }));
        let expected = Acked {
            items: results.to_vec(),
            lease_released: false,
        };
        assert_eq!(reply, Reply::Acked(expected), "{items:?}");
        assert_eq!((driver.state(lane).0, &dead(&driver)[..]), (cursor, letters));
    };
    let reason = "Retries exhausted";
    check(&[(Dead, 0)], &[DeadLettered], 1, &[("t0", reason)]);
    check(
        &[(Completed, 1), (Dead, 2)],
        &[Done, DeadLettered],
        3,
        &[("t2", reason)],
    );
    check(
        &[(Dead, 0), (Dead, 1)],
        &[DeadLettered, LeaseInvalid],
        1,
        &[("t0", reason)],
    );
    check(&[(Dead, 2)], &[LeaseInvalid], 0, &[]);
    check(
        &[(Completed, 0), (Failed, 1), (Completed, 2)],
        &[Done, LeaseInvalid, Done],
        1,
        &[],
    );
    check(&[(AckStatus::Retry, 0), (Completed, 1)], &[Done, Done], 0, &[]);
}
