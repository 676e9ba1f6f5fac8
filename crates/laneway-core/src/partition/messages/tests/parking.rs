use super::*;
use crate::parking::{Intervened, MessageAction};
use crate::partition::tests::split::fork;
use crate::slots::Split;

const WEEK_SECONDS: u64 = 7 * 24 * 3600;

fn switch(driver: &mut Driver, parks: bool) {
    let mut patch = QueuePatch::default();
    patch.set_parks(parks);
    let entries = patch.metadata.into_iter();
    let metadata = entries.filter_map(|(key, value)| Some((key, value?))).collect();
    driver.change(SOURCE, |queue| queue.settings.metadata = metadata);
}

/// Fails the next two messages twice, and returns the position of the first.
fn exhaust(driver: &mut Driver) -> Position {
    let mut head = Position::MIN;
    for _ in 0..2 {
        let leased = driver.receive(SOURCE, 2);
        head = leased[0].receipt.position;
        let nack = SettleAction::Nack {
            delay_seconds: None,
            error: Some("boom".into()),
        };
        driver.settle(&leased, nack).unwrap();
    }
    head
}

/// A group of three messages, parked on the first.
fn parked_group() -> (Driver, Position) {
    let mut driver = Driver::new(QueueType::Fifo);
    switch(&mut driver, true);
    driver.send("a", &[0; 3]);
    let head = exhaust(&mut driver);
    (driver, head)
}

/// Offset, error and attempts of each parked group.
fn parked(machine: &PartitionMachine) -> Vec<(u64, &str, u32)> {
    let lanes = machine.parked_lanes(LaneId(0));
    lanes
        .map(|lane| (lane.parked.offset.0, &*lane.parked.error, lane.parked.attempts))
        .collect()
}

fn act(driver: &mut Driver, position: Position, action: MessageAction) -> Intervened {
    match driver.run(SOURCE, Operation::Intervene(vec![(position, action)])) {
        MessageReply::Intervened(results) => results[0],
        other => panic!("{other:?}"),
    }
}

/// Offset and receive count of each message of the next receive.
fn next_batch(driver: &mut Driver) -> Vec<(u64, u32)> {
    let leased = driver.receive(SOURCE, 10).into_iter();
    leased
        .map(|leased| (leased.receipt.position.offset.0, leased.receive_count))
        .collect()
}

fn needs_expiry(driver: &Driver) -> bool {
    let queue = driver.tables().queue(SOURCE).unwrap();
    let cutoff = queue.settings.retention_cutoff(driver.machine.stamps().wall);
    driver.tables().needs_expiry(SOURCE, cutoff)
}

#[test]
fn exhausted_head_parks_only_its_group_until_it_is_resumed() {
    let (mut driver, head) = parked_group();
    assert_eq!(parked(&driver.machine), [(0, "boom", 2)]);
    assert!(!driver.tables().has_dead_letters_due(SOURCE));
    assert_eq!(driver.tables().next_deadline(), None);
    driver.send("b", &[0]);
    assert_eq!(next_batch(&mut driver), [(3, 1)]);
    assert_eq!(act(&mut driver, head, MessageAction::Retry), Intervened::Parked);
    for result in [Intervened::Done, Intervened::Unneeded] {
        assert_eq!(act(&mut driver, head, MessageAction::Resume(None)), result);
    }
    assert_eq!(next_batch(&mut driver), [(0, 1), (1, 1), (2, 1)]);
}

#[test]
fn visibility_timeouts_park_too() {
    let mut driver = Driver::new(QueueType::Fifo);
    switch(&mut driver, true);
    driver.send("a", &[0]);
    for _ in 0..2 {
        driver.receive(SOURCE, 1);
        driver.pass(30);
    }
    assert_eq!(parked(&driver.machine), [(0, "max receives exceeded", 2)]);
}

#[test]
fn removing_the_head_gives_its_batch_fresh_retries_and_happens_once() {
    let dead_letter = MessageAction::DeadLetter {
        target: DLQ,
        block: Block::default(),
    };
    for (action, letters) in [(MessageAction::Delete, 0), (dead_letter, 1)] {
        let (mut driver, head) = parked_group();
        for result in [Intervened::Done, Intervened::HeadMoved] {
            assert_eq!(act(&mut driver, head, action.clone()), result);
        }
        assert_eq!(next_batch(&mut driver), [(1, 1), (2, 1)]);
        assert_eq!(driver.counts(DLQ), [letters, 0, 0]);
    }
}

#[test]
fn message_behind_the_head_can_be_deleted_but_not_dead_lettered() {
    let (mut driver, head) = parked_group();
    let dead_letter = MessageAction::DeadLetter {
        target: DLQ,
        block: Block::default(),
    };
    assert_eq!(
        act(&mut driver, head.successor(), dead_letter),
        Intervened::HeadMoved
    );
    assert_eq!(
        act(&mut driver, head.successor(), MessageAction::Delete),
        Intervened::Done
    );
    assert_eq!(parked(&driver.machine), [(0, "boom", 2)]);
    act(&mut driver, head, MessageAction::Resume(None));
    assert_eq!(next_batch(&mut driver), [(0, 1), (2, 1)]);
}

#[test]
fn retention_spares_a_parked_group_until_it_has_caught_up() {
    let (mut driver, head) = parked_group();
    driver.pass(WEEK_SECONDS);
    assert!(!needs_expiry(&driver), "a parked group makes no work");
    driver.expire(head.lane, Offset(3));
    act(&mut driver, head, MessageAction::Resume(Some("fixed".into())));
    driver.expire(head.lane, Offset(3));
    assert!(driver.machine.has_corrections());

    let request = driver.receive_request(10);
    let MessageReply::Received(received) = driver.run(SOURCE, Operation::Receive(request)) else {
        panic!("nothing was received");
    };
    assert_eq!(
        (received.messages.len(), received.retention_cutoff),
        (3, WallTime(0))
    );
    driver.send("a", &[0]);
    driver.settle(&received.messages, SettleAction::Ack).unwrap();
    assert!(needs_expiry(&driver) && !driver.machine.has_corrections());
}

#[test]
fn switching_on_stops_a_planned_move_and_switching_off_resumes() {
    let mut driver = Driver::new(QueueType::Fifo);
    driver.send("a", &[0; 2]);
    exhaust(&mut driver);
    let planned = driver.plan_dead_letters();
    switch(&mut driver, true);
    assert_eq!(
        driver.run(SOURCE, planned),
        MessageReply::Rejected(Rejection::Outdated)
    );
    assert_eq!(parked(&driver.machine).len(), 1);
    switch(&mut driver, false);
    assert_eq!(
        (parked(&driver.machine), driver.counts(SOURCE)),
        (vec![], [2, 0, 0])
    );
    exhaust(&mut driver);
    driver.dead_letter();
    assert_eq!(driver.counts(DLQ), [2, 0, 0]);
}

#[test]
fn purge_ends_parking() {
    let (mut driver, head) = parked_group();
    assert_eq!(driver.run(SOURCE, Operation::Purge), MessageReply::Purged(3));
    assert_eq!(parked(&driver.machine), []);
    driver.apply(MessageCommand::Trim);
    assert_eq!(driver.tables().parking(head.lane), None);
}

#[test]
fn parked_group_stays_with_its_slot_in_a_split() {
    let (mut driver, head) = parked_group();
    let split = Split {
        initial: 1,
        child: PartitionId(1),
    };
    let child = fork(&mut driver.machine, split);
    let moved = usize::from(split.table().owner(head.lane.slot()) == split.child);
    assert_eq!(
        [parked(&driver.machine).len(), parked(&child).len()],
        [1 - moved, moved]
    );
}

#[test]
fn retry_now_ends_a_backoff_but_not_the_delay_of_a_send() {
    let mut driver = Driver::new(QueueType::Standard);
    driver.send("", &[0, 60]);
    let leased = driver.receive(SOURCE, 10);
    let first = leased[0].receipt.position;
    assert_eq!(act(&mut driver, first, MessageAction::Retry), Intervened::Leased);
    let nack = SettleAction::Nack {
        delay_seconds: Some(60),
        error: None,
    };
    driver.settle(&leased, nack).unwrap();
    assert_eq!(
        act(&mut driver, first.successor(), MessageAction::Retry),
        Intervened::Unneeded
    );
    assert_eq!(act(&mut driver, first, MessageAction::Retry), Intervened::Done);
    assert_eq!(next_batch(&mut driver), [(0, 2)]);
}
