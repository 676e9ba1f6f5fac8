use bytes::Bytes;

use super::controls::{pass, reload, set};
use super::split::{SPLIT, child_of, name_in};
use super::*;
use crate::controls::{ControlCommand, REASON_EXPIRED};
use crate::parking::*;
use AckStatus::{Completed, DeadLetter, Failed};

/// A queue that parks at the second failure.
fn parking_queue() -> Driver {
    let mut driver = Driver::new();
    driver.put_queue(1, |settings| settings.retry_limit = 1);
    switch(&mut driver, true);
    driver
}

fn switch(driver: &mut Driver, parks: bool) {
    let queue = Box::new(driver.machine.queue(QUEUE).unwrap().clone());
    let version = driver.next_version();
    driver.apply(Command::Controls(ControlCommand::PutParking(
        queue,
        ParkingRow { parks, version },
    )));
}

/// Claims the lane and acknowledges some of its messages.
fn deliver(driver: &mut Driver, lane: LaneId, items: &[(AckStatus, u64)]) {
    driver.claim_lane(1, lane);
    let context = NackContext {
        request_error: Some("boom".to_owned()),
        ..NackContext::default()
    };
    let ack = ack_of(lane, Some(1), items);
    driver.apply(Command::Nack(Nack { ack, context }));
}

fn park(driver: &mut Driver, lane: LaneId, offset: u64) {
    for _ in 0..2 {
        deliver(driver, lane, &[(Failed, offset)]);
    }
}

/// A lane of three messages, parked on the first.
fn parked_lane() -> (Driver, LaneId) {
    let mut driver = parking_queue();
    let lane = driver.push("a", 3);
    park(&mut driver, lane, 0);
    (driver, lane)
}

/// Offset, error and attempts of each parked lane.
fn parked(driver: &Driver) -> Vec<(u64, &str, u32)> {
    let lanes = driver.machine.parked_lanes(LaneId(0));
    lanes
        .map(|lane| (lane.parked.offset.0, &*lane.parked.error, lane.parked.attempts))
        .collect()
}

fn intervention(lane: LaneId, offset: u64, action: LaneAction) -> Command {
    Command::Controls(ControlCommand::Intervene(Intervention {
        lane,
        group: GROUP.to_owned(),
        first: Offset(offset),
        offset: Offset(offset),
        action,
    }))
}

#[track_caller]
fn act(driver: &mut Driver, lane: LaneId, offset: u64, action: LaneAction) {
    let reply = driver.apply(intervention(lane, offset, action));
    assert_eq!(reply, Reply::Intervened(Intervened::Done));
}

#[track_caller]
fn refuse(driver: &mut Driver, lane: LaneId, offset: u64, action: LaneAction, why: Intervened) {
    assert_eq!(
        driver.apply_idle(intervention(lane, offset, action)),
        Reply::Intervened(why)
    );
}

/// Lets retention delete all that it may, and returns the first message left.
fn trim(driver: &mut Driver, lane: LaneId) -> u64 {
    driver.apply(Command::Trim(Trim {
        queue: QUEUE,
        completed_only: false,
        lanes: vec![(lane, Offset(100))],
    }));
    driver.machine.lane(lane).unwrap().head.0
}

fn correction(driver: &Driver, lane: LaneId) -> Option<Bytes> {
    Some(driver.machine.parking(lane, GROUP)?.correction.clone()?.payload)
}

#[test]
fn spent_message_parks_its_lane_for_one_group_until_it_is_resumed() {
    let (mut driver, lane) = parked_lane();
    driver.register("other", GroupStart::Beginning);
    driver.push("a", 1);
    reload(&mut driver);
    assert_eq!(parked(&driver), [(0, "boom", 2)]);
    assert_eq!(driver.machine.dead_letters(None).count(), 0);
    let deliverable = [GROUP, "other"].map(|group| driver.machine.deliverable_messages(lane, group));
    assert_eq!(deliverable, [0, 4]);
    let timers = (
        driver.machine.next_ripening(),
        driver.machine.next_lease_deadline(),
    );
    assert_eq!(timers, (None, None), "a parked lane needs no ticks");
    refuse(&mut driver, lane, 0, LaneAction::Retry, Intervened::Parked);

    act(&mut driver, lane, 0, LaneAction::Resume(None));
    assert_eq!(driver.effects, [ready(GROUP, lane)]);
    refuse(
        &mut driver,
        lane,
        0,
        LaneAction::Resume(None),
        Intervened::Unneeded,
    );
    deliver(&mut driver, lane, &[(Failed, 0)]);
    assert_eq!(parked(&driver), [], "the retries are fresh");
    deliver(&mut driver, lane, &[(Failed, 0)]);
    assert_eq!(parked(&driver), [(0, "boom", 2)]);
}

#[test]
fn lease_expiries_park_the_message_that_crashes_its_worker() {
    // With 0, the claims themselves must notice the expiries.
    for expire_max in [1024, 0] {
        let mut driver = Driver::with_limits(Limits {
            expire_max,
            ..Limits::default()
        });
        switch(&mut driver, true);
        set(&mut driver, |controls| controls.lease_expiry_limit = 1);
        let lane = driver.push("a", 3);
        for lease in 1..8 {
            let claim = Claim {
                lane: Some(lane),
                ..claim_by(lease)
            };
            if driver
                .claim_with(claim)
                .pop()
                .is_some_and(|batch| batch.batch_end.0 == 1)
            {
                driver.ack(lane, Some(lease), &[(Completed, 0)]);
            }
            pass(&mut driver, 10_000);
            reload(&mut driver);
        }
        assert_eq!(parked(&driver), [(1, REASON_EXPIRED, 2)]);
        assert_eq!(driver.machine.exhausted_lanes().count(), 0);
    }
}

#[test]
fn unacknowledged_messages_before_the_failing_one_go_first() {
    let mut driver = parking_queue();
    let lane = driver.push("a", 4);
    park(&mut driver, lane, 2);
    assert_eq!(parked(&driver), []);
    for offset in 0..2 {
        assert_eq!(driver.claim(1, 1, 10)[0].2, offset + 1, "one at a time");
        driver.ack(lane, Some(1), &[(Completed, offset)]);
    }
    park(&mut driver, lane, 2);
    assert_eq!(parked(&driver), [(2, "boom", 2)]);
    assert_eq!(driver.machine.dead_letters(None).count(), 0);
}

#[test]
fn conflating_group_parks_on_the_message_that_it_was_given() {
    let mut driver = parking_queue();
    let lane = driver.push("a", 3);
    for _ in 0..2 {
        driver.claim_lane(1, lane);
        let context = NackContext {
            conflated: true,
            ..NackContext::default()
        };
        let ack = ack_of(lane, Some(1), &[(Failed, 2)]);
        driver.apply(Command::Nack(Nack { ack, context }));
    }
    assert_eq!(parked(&driver), [(2, "Retries exhausted", 2)]);
}

#[test]
fn consumer_can_still_ask_for_a_dead_letter() {
    let mut driver = parking_queue();
    let lane = driver.push("a", 2);
    deliver(&mut driver, lane, &[(DeadLetter, 0)]);
    assert_eq!(
        (driver.machine.dead_letters(None).count(), driver.state(lane).0),
        (1, 1)
    );
}

#[test]
fn retention_spares_a_parked_lane_until_its_group_has_caught_up() {
    let mut driver = parking_queue();
    let lane = driver.push("a", 3);
    driver.ack(lane, None, &[(Completed, 0)]);
    park(&mut driver, lane, 1);
    assert_eq!(trim(&mut driver, lane), 1);
    act(&mut driver, lane, 1, LaneAction::Resume(None));
    driver.push("a", 2);
    driver.ack(lane, None, &[(Completed, 1)]);
    reload(&mut driver);
    assert_eq!(trim(&mut driver, lane), 2);
    driver.ack(lane, None, &[(Completed, 2)]);
    assert_eq!(trim(&mut driver, lane), 5);
}

#[test]
fn correction_lasts_until_its_message_is_settled() {
    let (mut driver, lane) = parked_lane();
    act(&mut driver, lane, 0, LaneAction::Resume(Some("fixed".into())));
    park(&mut driver, lane, 0);
    act(&mut driver, lane, 0, LaneAction::Resume(None));
    reload(&mut driver);
    assert_eq!(correction(&driver, lane).unwrap(), "fixed");
    assert!(driver.machine.has_corrections());
    deliver(&mut driver, lane, &[(Completed, 0)]);
    assert_eq!(correction(&driver, lane), None);
    assert!(!driver.machine.has_corrections());
}

#[test]
fn corrections_are_limited() {
    let mut driver = parking_queue();
    let large = LaneAction::Resume(Some(vec![0; CORRECTION_BYTES_MAX].into()));
    let lanes: Vec<_> = (0..32).map(|name| driver.push(&name.to_string(), 1)).collect();
    for &lane in &lanes {
        park(&mut driver, lane, 0);
    }
    for &lane in &lanes[1..] {
        act(&mut driver, lane, 0, large.clone());
    }
    let reply = driver.apply(intervention(lanes[0], 0, large.clone()));
    assert_eq!(
        (reply, parked(&driver).len()),
        (Reply::Intervened(Intervened::CorrectionsFull), 1)
    );
    act(&mut driver, lanes[1], 0, LaneAction::Skip);
    act(&mut driver, lanes[0], 0, large);
}

#[test]
fn repeated_action_never_reaches_the_next_message() {
    let (mut driver, lane) = parked_lane();
    let dead_letter = LaneAction::DeadLetter {
        transaction_id: "t".to_owned(),
        reason: "boom".to_owned(),
    };
    act(&mut driver, lane, 0, dead_letter.clone());
    assert_eq!(driver.effects, [ready(GROUP, lane)]);
    refuse(&mut driver, lane, 0, dead_letter, Intervened::HeadMoved);
    let letters = driver.machine.dead_letters(None);
    let letters: Vec<_> = letters
        .map(|row| (row.offset.0, &*row.reason, row.retries_used))
        .collect();
    assert_eq!((letters, parked(&driver)), (vec![(0, "boom", 1)], vec![]));

    driver.claim_lane(2, lane);
    act(&mut driver, lane, 1, LaneAction::Skip);
    refuse(&mut driver, lane, 1, LaneAction::Skip, Intervened::HeadMoved);
    assert_eq!(
        (driver.state(lane), driver.is_leased(lane)),
        ((2, 0, 0, 2), false)
    );
    act(&mut driver, lane, 2, LaneAction::Skip);
    refuse(&mut driver, lane, 3, LaneAction::Skip, Intervened::HeadMoved);
}

#[test]
fn retry_now_ends_the_backoff_and_keeps_the_retry_count() {
    let mut driver = Driver::new();
    set(&mut driver, |controls| controls.backoff_ms = 60_000);
    let lane = driver.push("a", 1);
    refuse(&mut driver, lane, 0, LaneAction::Retry, Intervened::Unneeded);
    deliver(&mut driver, lane, &[(Failed, 0)]);
    assert!(!driver.claimable());
    act(&mut driver, lane, 0, LaneAction::Retry);
    assert_eq!(driver.effects, [ready(GROUP, lane)]);
    driver.claim_lane(2, lane);
    refuse(&mut driver, lane, 0, LaneAction::Retry, Intervened::Leased);
    assert_eq!(driver.state(lane), (0, 1, 2, 0));
}

#[test]
fn seek_unparks_and_drops_the_correction() {
    let (mut driver, lane) = parked_lane();
    act(&mut driver, lane, 0, LaneAction::Resume(Some("fixed".into())));
    park(&mut driver, lane, 0);
    driver.apply(Command::Seek(Seek {
        request: None,
        queue: QUEUE,
        group: GROUP.to_owned(),
        lane: None,
        to: SeekTo::Offsets(vec![]),
    }));
    assert!(driver.claimable());
    assert_eq!((correction(&driver, lane), trim(&mut driver, lane)), (None, 0));
}

#[test]
fn purge_deletes_a_parked_message_and_the_lane_goes_on() {
    let (mut driver, lane) = parked_lane();
    driver.apply(Command::Controls(ControlCommand::Purge(
        QUEUE,
        vec![(lane, Offset(1))],
    )));
    assert_eq!(driver.claim(2, 1, 10), [("a".to_owned(), 1, 3, 1)]);
}

#[test]
fn switching_off_resumes_and_the_next_exhaustion_dead_letters() {
    let (mut driver, lane) = parked_lane();
    switch(&mut driver, false);
    assert_eq!(driver.effects, [ready(GROUP, lane)]);
    reload(&mut driver);
    park(&mut driver, lane, 0);
    assert_eq!(
        (driver.machine.dead_letters(None).count(), parked(&driver)),
        (1, vec![])
    );
}

#[test]
fn parking_ends_with_its_group_or_queue() {
    let (mut driver, lane) = parked_lane();
    let (queue, group, version) = (QUEUE, GROUP.to_owned(), driver.next_version());
    driver.apply(Command::DeleteGroup(DeleteGroup {
        queue,
        group,
        version,
    }));
    driver.register(GROUP, GroupStart::Beginning);
    assert!(driver.claimable());

    park(&mut driver, lane, 0);
    driver.delete_queue(QUEUE);
    reload(&mut driver);
    assert_eq!(parked(&driver), []);
    driver.apply(Command::Sweep(Sweep { rows_max: 10 }));
    assert_eq!(driver.machine.tables.controls.keys_after(None).count(), 0);
}

#[test]
fn parked_lane_moves_with_a_split() {
    let mut parent = parking_queue();
    let [kept, moved] = [PARTITION, SPLIT.child].map(|half| parent.push(&name_in(half), 1));
    park(&mut parent, kept, 0);
    park(&mut parent, moved, 0);
    act(&mut parent, moved, 0, LaneAction::Resume(Some("fixed".into())));
    let mut child = child_of(&mut parent);
    let misrouted = parent.apply_idle(intervention(moved, 0, LaneAction::Skip));
    assert_eq!(misrouted, Reply::Refused(Refusal::WrongPartition));
    assert!(!parent.machine.has_corrections());
    park(&mut child, moved, 0);
    assert_eq!(correction(&child, moved).unwrap(), "fixed");
    assert_eq!([parked(&parent).len(), parked(&child).len()], [1, 1]);
}
