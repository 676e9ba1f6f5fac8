use super::*;
use crate::slots::Split;

const OTHER: &str = "other";

/// Offset 0 is a dead letter of [`GROUP`], which has replayed it for itself as offset 2. Offsets 1 and 3 are
/// for all.
fn replayed() -> (Driver, LaneId) {
    let mut driver = Driver::new();
    driver.register(OTHER, GroupStart::Beginning);
    let lane = driver.push("a", 2);
    assert!(matches!(fail_and_replay(&mut driver, lane), Reply::Replayed(_)));
    driver.push("a", 1);
    (driver, lane)
}

fn fail(driver: &mut Driver, lane: LaneId) -> ReplayDeadLetter {
    driver.claim(1, 1, 1);
    driver.ack(lane, Some(1), &[(AckStatus::DeadLetter, 0)]);
    ReplayDeadLetter {
        request: None,
        id: driver.machine.dead_letters(None).next().unwrap().id,
        block: Block::default(),
    }
}

fn fail_and_replay(driver: &mut Driver, lane: LaneId) -> Reply {
    let replay = fail(driver, lane);
    driver.apply(Command::ReplayToGroup(replay))
}

/// Consumes all that a group can get, and returns the offsets.
fn drain(driver: &mut Driver, group: &str) -> Vec<u64> {
    let claim = Claim {
        group: group.to_owned(),
        auto_ack: true,
        ..claim_by(9)
    };
    std::iter::from_fn(|| driver.claim_with(claim.clone()).pop())
        .flat_map(|batch| batch.offset_first.0..batch.batch_end.0)
        .collect()
}

#[test]
fn only_the_failed_group_gets_its_replay() {
    let (mut driver, lane) = replayed();
    assert_eq!(drain(&mut driver, GROUP), [1, 2, 3]);
    assert_eq!(drain(&mut driver, OTHER), [0, 1, 3]);
    driver.register("late", GroupStart::Beginning);
    assert_eq!(drain(&mut driver, "late"), [0, 1, 3]);
    driver.apply(Command::Seek(Seek {
        request: None,
        queue: QUEUE,
        group: OTHER.to_owned(),
        lane: None,
        to: SeekTo::Offsets(vec![(lane, Offset(2))]),
    }));
    assert_eq!(drain(&mut driver, OTHER), [3]);
    assert_eq!(driver.machine.queue_counts(QUEUE).pending, 0);
}

#[test]
fn a_group_at_the_tail_neither_wakes_nor_lags() {
    let mut driver = Driver::new();
    driver.register(OTHER, GroupStart::Beginning);
    let lane = driver.push("a", 1);
    drain(&mut driver, OTHER);
    fail_and_replay(&mut driver, lane);
    assert_eq!(driver.effects, [ready(GROUP, lane)]);
    let other = driver.machine.group(lane, OTHER).unwrap();
    assert_eq!((other.cursor, other.consumed), (Offset(2), 1));
}

#[test]
fn a_leased_group_skips_the_replay_when_it_acks() {
    let mut driver = Driver::new();
    driver.register(OTHER, GroupStart::Beginning);
    let lane = driver.push("a", 1);
    let group = OTHER.to_owned();
    driver.claim_with(Claim {
        group: group.clone(),
        ..claim_by(5)
    });
    fail_and_replay(&mut driver, lane);
    let ack = ack_of(lane, Some(5), &[(AckStatus::Completed, 0)]);
    driver.ack_with(Ack { group, ..ack });
    assert_eq!(driver.machine.group(lane, OTHER).unwrap().cursor, Offset(2));
    assert_eq!(driver.machine.ready_lanes(QUEUE, OTHER), 0);
}

#[test]
fn a_lapsed_lease_does_not_make_a_foreign_replay_claimable() {
    let mut driver = Driver::new();
    driver.register(OTHER, GroupStart::Beginning);
    let lane = driver.push("a", 1);
    driver.claim_with(Claim {
        group: OTHER.to_owned(),
        ..claim_by(5)
    });
    fail_and_replay(&mut driver, lane);
    driver.apply(Command::Trim(Trim {
        queue: QUEUE,
        completed_only: false,
        lanes: vec![(lane, Offset(1))],
    }));
    let lapsed = Stamps {
        lease: driver.machine.next_lease_deadline().unwrap(),
        ..driver.machine.stamps()
    };
    assert!(!driver.machine.claimable(QUEUE, OTHER, Some(lane), lapsed));
    driver.push("a", 1);
    assert!(driver.machine.claimable(QUEUE, OTHER, Some(lane), lapsed));
}

#[test]
fn a_replay_for_a_deleted_group_is_rejected() {
    let mut driver = Driver::new();
    let lane = driver.push("a", 1);
    let replay = fail(&mut driver, lane);
    driver.apply(Command::DeleteGroup(DeleteGroup {
        queue: QUEUE,
        group: GROUP.to_owned(),
        version: driver.next_version(),
    }));
    assert_eq!(
        driver.apply_idle(Command::ReplayToGroup(replay)),
        Reply::Refused(Refusal::GroupUnknown)
    );
}

#[test]
fn the_address_is_deleted_with_its_message() {
    let (mut driver, lane) = replayed();
    for (head, rows) in [(2, 1), (3, 0)] {
        driver.apply(Command::Trim(Trim {
            queue: QUEUE,
            completed_only: false,
            lanes: vec![(lane, Offset(head))],
        }));
        assert_eq!(driver.machine.tables.addressees.len(), rows);
        assert_eq!(driver.machine.group(lane, OTHER).unwrap().cursor, Offset(3));
    }
    let (mut driver, _) = replayed();
    driver.delete_queue(QUEUE);
    driver.apply(Command::Sweep(Sweep { rows_max: 9 }));
    assert!(driver.machine.tables.addressees.is_empty());
}

#[test]
fn the_address_moves_with_its_lane_in_a_split() {
    let split = Split {
        initial: 4,
        child: PartitionId(7),
    };
    let name = (0..1000)
        .map(|number| number.to_string())
        .find(|name| split.table().owner(Slot::of(QUEUE, name)) == split.child)
        .unwrap();
    let mut driver = Driver::new();
    driver.register(OTHER, GroupStart::Beginning);
    let lane = driver.push(&name, 1);
    fail_and_replay(&mut driver, lane);
    let child = super::split::fork(&mut driver.machine, split);
    assert!(driver.machine.tables.addressees.is_empty());
    driver.machine = child;
    assert_eq!(drain(&mut driver, OTHER), [0]);
    assert_eq!(drain(&mut driver, GROUP), [1]);
}
