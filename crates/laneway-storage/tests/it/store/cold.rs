//! Cold backlog files: what a start reads, and index files that are damaged, lost or stale.

use std::collections::BTreeSet;
use std::path::PathBuf;

use laneway_core::ids::{LaneId, Offset};
use laneway_storage::payload::PayloadOptions;
use laneway_storage::vfs::{Crash, Vfs};
use proptest::prelude::*;

use super::payload::{action, push, run};
use super::world::{COLD, OPTIONS, Op, World, cases};
use crate::golden::golden;

fn grow(world: &mut World, lanes: [u8; 3], pushes: usize) {
    for number in 0..pushes {
        world.run(push(lanes[number % 3], 2, 400)).unwrap();
    }
    world.checkpoint(true).unwrap();
    world.evacuate(false).unwrap();
}

fn history(options: PayloadOptions, pushes: usize) -> World {
    let mut world = World::new(options);
    grow(&mut world, [0, 1, 2], pushes);
    world
}

fn files(world: &World, ending: &str) -> Vec<PathBuf> {
    let paths = world.vfs.files().into_iter().map(|(path, _)| path);
    paths
        .filter(|path| path.to_string_lossy().ends_with(ending))
        .collect()
}

fn contents(world: &World, ending: &str) -> Vec<(Vec<u8>, PathBuf)> {
    let paths = files(world, ending).into_iter();
    paths.map(|path| (world.vfs.read(&path).unwrap(), path)).collect()
}

fn put_back(world: &World, saved: &[(Vec<u8>, PathBuf)]) {
    for (bytes, path) in saved {
        drop(world.vfs.remove(path));
        world.vfs.create(path).unwrap().write_at(bytes, 0).unwrap();
    }
}

proptest! {
    #![proptest_config(cases(100))]

    #[test]
    fn store_with_cold_files_agrees_with_its_twin(
        actions in prop::collection::vec(action(), 1..120),
        runs_in_memory_max in prop::sample::select(vec![1, 40, 120]),
        may_spill in any::<bool>(),
    ) {
        run(history(PayloadOptions { runs_in_memory_max, may_spill, ..COLD }, 60), actions);
    }
}

#[test]
fn start_after_a_power_loss_reads_no_history() {
    let world = history(COLD, 300);
    // A start that read any of this would fail, or report the damage.
    let intact = [contents(&world, ".backlog"), contents(&world, ".index")].concat();
    for (bytes, path) in intact.iter().filter(|(_, path)| !path.ends_with("list.index")) {
        world.vfs.corrupt(path, bytes.len() - 40, b"damage");
    }
    let indexes = files(&world, ".index");
    assert!((2..=5).contains(&indexes.len()), "index files are merged");
    let world = world.crash(Crash::Synced);
    assert_eq!(world.lanes_to_check, Some(BTreeSet::new()));
    assert_eq!(world.store.damaged(), []);
    let stats = world.store.stats();
    assert!(stats.runs_in_memory < 20 && stats.runs_in_rows == 0, "{stats:?}");
    put_back(&world, &intact);
    world.reopen().check();
}

#[test]
fn cold_lanes_leave_memory_and_keep_their_sizes() {
    let [cold, warm] = [COLD, OPTIONS].map(|options| {
        let mut world = history(options, 200);
        grow(&mut world, [3; 3], 40);
        world.run(Op::Trim { lane: 1, count: 50 }).unwrap();
        world
    });
    let stats = cold.store.stats();
    assert_eq!((stats.lanes_in_memory, stats.runs_in_rows), (1, 0));
    for &lane in cold.twin.lanes.keys() {
        let measure = |World { store, .. }: &World| {
            let fits = store.fits(lane, Offset(55), Offset(80), 3000);
            let bytes = store.bytes(lane, Offset(0), Offset(70));
            (
                store.retained_bytes(lane),
                fits,
                bytes,
                store.stamp_near(lane, Offset(60)),
            )
        };
        assert_eq!(measure(&cold), measure(&warm), "lane {lane}");
    }
}

#[test]
fn cold_file_moves_to_rows_while_it_is_consumed_and_then_goes() {
    let mut world = history(COLD, 100).reopen();
    world.run(Op::Trim { lane: 0, count: 3 }).unwrap();
    world.store.compact().unwrap();
    assert!(world.store.stats().runs_in_rows > 0);
    world.check();
    for lane in 0..3 {
        world.run(Op::Trim { lane, count: 200 }).unwrap();
    }
    world.store.compact().unwrap();
    assert!(files(&world, ".backlog").is_empty() && files(&world, ".index").is_empty());
}

#[test]
fn store_that_may_not_spill_writes_no_row_and_still_frees_memory_and_files() {
    let options = PayloadOptions {
        may_spill: false,
        ..COLD
    };
    let mut world = history(options, 100).reopen();
    for lane in 0..3 {
        world.run(Op::Trim { lane, count: 3 }).unwrap();
        grow(&mut world, [0, 1, 2], 10);
        world.store.compact().unwrap();
        let stats = world.store.stats();
        assert!(stats.runs_in_memory < 20 && stats.runs_in_rows == 0, "{stats:?}");
        world.check();
    }
    for lane in 0..3 {
        world.run(Op::Trim { lane, count: 250 }).unwrap();
    }
    world.store.compact().unwrap();
    assert!(files(&world, ".backlog").is_empty());
}

#[test]
fn damaged_index_file_gives_no_wrong_message_and_is_rebuilt() {
    let mut world = history(COLD, 60);
    let read = |world: &World| -> Vec<_> {
        let lanes = world.twin.lanes.keys();
        lanes
            .map(|lane| world.store.read(*lane, Offset(0), Offset(99), u64::MAX).ok())
            .collect()
    };
    let expected = read(&world);
    let intact = contents(&world, ".index");
    for (bytes, path) in &intact {
        for at in (0..bytes.len()).step_by(bytes.len() / laneway_rig::cases(7, 40)) {
            put_back(&world, &intact);
            world.vfs.corrupt(path, at, &[bytes[at] ^ 1]);
            world = world.reopen();
            let found = read(&world);
            assert_eq!(
                found == expected,
                path.ends_with("list.index"),
                "{path:?} at {at}"
            );
            assert!(
                found
                    .iter()
                    .zip(&expected)
                    .all(|(found, right)| found.is_none() || found == right)
            );
            world.store.compact().unwrap();
            assert!(
                read(&world) == expected && world.store.damaged().is_empty() && !world.store.is_unreadable()
            );
        }
    }
}

#[test]
fn lost_or_outdated_index_files_are_rebuilt_at_the_start() {
    let mut world = history(COLD, 60);
    let outdated = contents(&world, ".index");
    world.run(Op::Drop { lane: 0 }).unwrap();
    world.run(Op::Trim { lane: 1, count: 20 }).unwrap();
    grow(&mut world, [0, 1, 2], 40);
    world.store.compact().unwrap();
    put_back(&world, &outdated);
    for lost in [".index", "list.index"] {
        world = world.reopen();
        world.check();
        world.store.compact().unwrap();
        world.vfs.remove(&files(&world, lost)[0]).unwrap();
    }
    let world = world.reopen();
    assert_eq!(world.store.stats().runs_in_rows, 0);
    world.check();
}

#[test]
fn index_of_other_files_with_the_same_numbers_is_not_used() {
    let mut other = World::new(COLD);
    grow(&mut other, [0, 2, 4], 60);
    let world = history(COLD, 60);
    put_back(&world, &contents(&other, ".index"));
    world.reopen().check();
}

#[test]
fn lost_cold_file_is_noticed_at_every_start() {
    let mut world = history(COLD, 100);
    world.vfs.remove(&files(&world, ".backlog")[1]).unwrap();
    for _ in 0..2 {
        world = world.reopen();
        assert_eq!(world.lanes_to_check, None);
        assert!(world.store.first_gap(LaneId(0), Offset(0), Offset(60)).is_some());
        world.store.compact().unwrap();
    }
}

#[test]
fn lost_segment_is_noticed_beside_cold_files() {
    let mut world = history(COLD, 60);
    for _ in 0..60 {
        world.run(push(0, 2, 400)).unwrap();
    }
    world.checkpoint(true).unwrap();
    assert!(world.wal.release_segment(world.wal.segments()[1].id).unwrap());
    assert_eq!(world.reopen().lanes_to_check, Some([LaneId(0)].into()));
}

#[test]
fn index_files_are_golden() {
    let all = contents(&history(COLD, 20), ".index").into_iter();
    golden(
        "index-v1.bin",
        &all.flat_map(|(bytes, _)| bytes).collect::<Vec<u8>>(),
    );
}
