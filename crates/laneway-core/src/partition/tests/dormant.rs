use std::cell::Cell;
use std::collections::BTreeMap;

use super::super::{LaneScan, LoadError, Visit};
use super::checkpoint::{cut, restore};
use super::split::{SPLIT, fork};
use super::*;
use crate::lane_offsets::LaneOffsets;
use crate::partition::LaneSizes;
use crate::rows::{Row, RowKey};

/// Names of different lengths whose lanes share packs.
pub(super) fn names_in_one_slot(count: usize) -> Vec<String> {
    let names = (0..).map(|number| format!("ü{number}"));
    names
        .filter(|name| Slot::of(QUEUE, name) == Slot(3))
        .take(count)
        .collect()
}

fn pack_all(driver: &mut Driver) {
    let lanes = driver.machine.lanes_of(QUEUE).map(|(lane, _)| lane).collect();
    driver.apply(Command::MakeLanesDormant(lanes));
}

fn consume(driver: &mut Driver, group: &str, lanes_max: u16) -> Vec<ClaimedLane> {
    driver.claim_with(Claim {
        group: group.to_owned(),
        lanes_max,
        auto_ack: true,
        ..claim_by(1)
    })
}

#[test]
fn a_push_continues_a_dormant_lane() {
    let mut driver = Driver::new();
    let lane = driver.push("a", 2);
    consume(&mut driver, GROUP, 1);
    pack_all(&mut driver);
    assert_eq!(driver.machine.awake_lanes(), 0);
    assert_eq!(driver.push("a", 1), lane);
    assert_eq!(driver.claim(2, 9, 9), [("a".to_owned(), 2, 3, 1)]);
}

#[test]
fn a_seek_sets_awake_and_dormant_lanes_to_their_packed_offsets() {
    let mut driver = Driver::new();
    let lanes: Vec<_> = names_in_one_slot(300)
        .iter()
        .map(|name| driver.push(name, 2))
        .collect();
    consume(&mut driver, GROUP, 300);
    driver.apply(Command::MakeLanesDormant(lanes[20..].to_vec()));
    let target = |lane: LaneId| Offset(lane.0 % 10);
    let listed: Vec<_> = lanes
        .iter()
        .map(|&lane| (lane, target(lane)))
        .filter(|it| it.1 > Offset(0))
        .collect();
    let seek = Seek {
        request: None,
        queue: QUEUE,
        group: GROUP.to_owned(),
        lane: None,
        to: SeekTo::Offsets(Vec::new()),
    };
    assert_eq!(
        driver.apply(Command::SeekV2(seek, LaneOffsets::of(&listed))),
        Reply::Sought(300)
    );
    for lane in lanes {
        assert_eq!(
            driver.machine.group(lane, GROUP).unwrap().cursor,
            target(lane).min(Offset(2))
        );
    }
}

#[test]
fn a_new_group_wakes_lanes_in_order_as_it_claims_them() {
    let (mut driver, names) = (Driver::new(), names_in_one_slot(300));
    let lanes: Vec<_> = names.iter().map(|name| driver.push(name, 2)).collect();
    consume(&mut driver, GROUP, 300);
    // Out of order, so that a pack is split in its middle.
    driver.apply(Command::MakeLanesDormant(
        (1..300).map(|at| lanes[(at * 7 + 100) % 300]).collect(),
    ));
    assert!(driver.machine.measure_memory() < 300 * 64);
    driver.register("new", GroupStart::Beginning);
    assert_eq!(driver.machine.awake_lanes(), 1);
    assert_eq!(driver.machine.queue_counts(QUEUE).pending, 600);
    for expected in names.chunks(130) {
        let claimed = consume(&mut driver, "new", 130);
        assert!(claimed.iter().map(|lane| &lane.name).eq(expected));
        assert!(
            claimed
                .iter()
                .all(|lane| (lane.offset_first.0, lane.batch_end.0) == (0, 2))
        );
        assert_eq!(driver.machine.awake_lanes(), expected.len());
        pack_all(&mut driver);
    }
    assert_eq!(consume(&mut driver, "new", 1), []);
    assert!(
        names
            .iter()
            .filter_map(|name| driver.machine.lane_id(QUEUE, name))
            .eq(lanes)
    );
    let settled = |lane, _| -> Visit { panic!("lane {lane} is settled") };
    LaneScan::new(None)
        .for_unsettled()
        .step(&driver.machine, 1, settled);
}

#[test]
fn packs_stay_full_when_a_new_group_reads_them() {
    let mut driver = Driver::new();
    for name in names_in_one_slot(520) {
        driver.push(&name, 1);
    }
    pack_all(&mut driver);
    for (group, is_reversed) in [("up", false), ("down", true)] {
        driver.register(group, GroupStart::Beginning);
        for _ in 0..3 {
            let mut lanes: Vec<_> = consume(&mut driver, group, 256)
                .iter()
                .map(|it| it.lane)
                .collect();
            if is_reversed {
                lanes.reverse();
            }
            driver.apply(Command::MakeLanesDormant(lanes));
        }
        let packs = driver.machine.tables.packs.values();
        let lengths: Vec<_> = packs.map(|pack| pack.positions().len()).collect();
        assert_eq!(lengths, [256, 256, 8], "{group}");
    }
}

#[test]
fn sizes_count_each_lane_once_and_measure_a_dormant_one_once() {
    let mut driver = Driver::new();
    let lanes: Vec<_> = (0..1500)
        .map(|number| driver.push(&number.to_string(), 1))
        .collect();
    driver.apply(Command::MakeLanesDormant(lanes[..900].to_vec()));
    let mut sizes = LaneSizes::default();
    let mut sum_and_calls = |machine: &PartitionMachine| {
        let (mut sum, mut next, calls) = (0, Some(LaneId(0)), Cell::new(0));
        while let Some(first) = next {
            let step = sizes.step(machine, QUEUE, first, |lane| {
                calls.set(calls.get() + 1);
                machine.lane(lane).unwrap().tail.0
            });
            sum += step.0;
            next = step.1;
        }
        (sum, calls.get())
    };
    assert_eq!(sum_and_calls(&driver.machine), (1500, 1500));
    driver.push("7", 5);
    pack_all(&mut driver);
    assert_eq!(sum_and_calls(&driver.machine), (1505, 601));
    assert_eq!(sum_and_calls(&driver.machine), (1505, 0));
}

#[test]
fn dormant_lanes_of_a_deleted_queue_are_swept_after_a_split() {
    let mut driver = Driver::new();
    let lane = driver.push(&super::split::name_in(SPLIT.child), 1);
    pack_all(&mut driver);
    driver.delete_queue(QUEUE);
    let mut child = fork(&mut driver.machine, SPLIT);
    assert!(!driver.machine.sweepable());
    let swept = child.apply(Command::Sweep(Sweep { rows_max: 1 }));
    assert_eq!(swept.changes, [StoreChange::LaneDropped { lane }]);
    assert!(!child.sweepable());
}

#[test]
fn a_pack_that_contradicts_other_rows_is_refused() {
    let (mut driver, mut rows) = (Driver::new(), BTreeMap::new());
    let lane = driver.push("a", 1);
    let awake = driver.machine.tables.row(RowKey::Lane(lane));
    pack_all(&mut driver);
    cut(&mut driver.machine, true, 99, &mut rows, &mut |_| {});
    let key = RowKey::LanePack(QUEUE, lane);
    for (changed, row, error) in [
        (RowKey::Lane(lane), awake, LoadError::Lane { lane }),
        (RowKey::Group(QUEUE, 0), None, LoadError::Misfit { key }),
        (RowKey::Slot(lane.slot()), None, LoadError::Misfit { key }),
        (
            key,
            Some(Row::LanePack(Box::default())),
            LoadError::Misfit { key },
        ),
    ] {
        let mut rows = rows.clone();
        rows.remove(&changed);
        rows.extend(row.map(|row| (changed, row)));
        assert_eq!(restore(&rows, Limits::default()).err(), Some(error));
    }
}
