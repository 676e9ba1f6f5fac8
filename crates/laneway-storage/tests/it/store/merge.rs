//! Merging a checkpoint's deltas. The histories of `payload.rs` and `crash.rs` merge too.

use std::path::Path;

use bytes::Bytes;
use laneway_storage::checkpoint::{CheckpointError, CheckpointStore, DELTAS_MAX, Manifest};
use laneway_storage::dedup::DedupFileName;
use laneway_storage::payload::PayloadCut;
use laneway_storage::vfs::{Crash, SimVfs};

use super::checkpoint::{DIR, Rows, load, names, open};
use super::world::{OPTIONS, Op, World};

/// Enough for a base of several sections.
const STANDING: u32 = 200;

fn key(number: u32) -> Vec<u8> {
    number.to_be_bytes().to_vec()
}

/// Standing rows, of which one changes, one goes, and one comes and goes, between short-lived rows.
fn rows_at(round: u8) -> Rows {
    let mut rows: Rows = (0..STANDING)
        .map(|number| (key(number * 100), vec![7; 1_000]))
        .collect();
    rows.insert(key(0), vec![round]);
    if round >= 3 {
        rows.remove(&key(15_000));
    }
    if round % 2 == 1 {
        rows.remove(&key(100));
    }
    rows.extend((0..20).map(|number| (key(number * 1_100 + u32::from(round) + 1), vec![round; 50])));
    rows
}

fn write(store: &CheckpointStore, before: &Rows, after: &Rows) -> Manifest {
    let full = store.wants_full();
    let mut writer = store.begin(full).unwrap();
    for key in std::collections::BTreeSet::from_iter(before.keys().chain(after.keys())) {
        if after.get(key) != before.get(key).filter(|_| !full) {
            writer.row(key, after.get(key).map(Vec::as_slice)).unwrap();
        }
    }
    writer
        .finish((5, 3, 4), Bytes::from_static(b"members"), vec![DedupFileName(6)])
        .unwrap()
}

fn merge(store: &CheckpointStore) -> Result<bool, CheckpointError> {
    store.merge_deltas(|key| Some(key.to_vec()), &PayloadCut::default())
}

/// A base and all the deltas that it can have. The last one leads to `last`.
fn with_all_deltas(last: &Rows) -> (SimVfs, CheckpointStore) {
    let vfs = SimVfs::new();
    let (store, _) = open(&vfs).unwrap();
    let mut before = Rows::new();
    for after in (0..).map(rows_at).take(DELTAS_MAX).chain([last.clone()]) {
        write(&store, &before, &after);
        before = after;
    }
    (vfs, store)
}

fn assert_opens_with(vfs: &SimVfs, rows: &Rows) -> Manifest {
    let (store, manifest) = open(vfs).unwrap();
    let manifest = manifest.unwrap();
    assert!(load(&store, &manifest).unwrap() == *rows, "the rows differ");
    assert_eq!(
        (manifest.applied, &manifest.membership[..]),
        ((5, 3, 4), &b"members"[..])
    );
    assert_eq!(manifest.dedup, [DedupFileName(6)]);
    assert_eq!(names(vfs).len(), manifest.deltas.len() + 2);
    manifest
}

#[test]
fn standing_rows_are_written_once_and_short_lived_ones_leave_nothing() {
    let vfs = SimVfs::new();
    let (store, _) = open(&vfs).unwrap();
    let base = write(&store, &Rows::new(), &rows_at(0)).base;
    let mut sizes = Vec::new();
    for round in 1..45 {
        if write(&store, &rows_at(round - 1), &rows_at(round)).deltas.len() == DELTAS_MAX {
            assert!(merge(&store).unwrap());
            assert_eq!(store.bytes(), open(&vfs).unwrap().0.bytes());
            sizes.push(store.bytes());
        }
        assert_eq!(assert_opens_with(&vfs, &rows_at(round)).base, base);
    }
    assert_eq!(sizes, sizes[..2].repeat(3));
}

#[test]
fn state_that_has_shrunk_or_grown_by_over_half_gets_a_new_base() {
    let mut grown = rows_at(8);
    grown.insert(key(99), vec![1; 110_000]);
    for rows in [rows_at(8).split_off(&key(11_000)), grown] {
        let (vfs, store) = with_all_deltas(&rows);
        let before = names(&vfs);
        assert!(!merge(&store).unwrap());
        assert!(store.wants_full());
        assert_eq!(names(&vfs), before);
    }
}

#[test]
fn power_loss_at_every_operation_of_a_merge_changes_no_row() {
    let rows = rows_at(8);
    let (vfs, store) = with_all_deltas(&rows);
    let start = vfs.operations();
    assert!(merge(&store).unwrap());
    for at in start..=vfs.operations() {
        for crash in [Crash::Process, Crash::Synced, Crash::Torn { seed: at }] {
            let (vfs, store) = with_all_deltas(&rows);
            vfs.power_off_at(at);
            let merged = merge(&store);
            vfs.crash(crash);
            let deltas = assert_opens_with(&vfs, &rows).deltas.len();
            assert!(deltas == 1 || deltas == DELTAS_MAX && merged.is_err());
        }
    }
}

#[test]
fn corrupt_file_is_not_merged_but_replaced() {
    let (intact, _) = with_all_deltas(&rows_at(8));
    for (path, bytes) in intact.files() {
        if path == Path::new(DIR).join("manifest") {
            continue;
        }
        let (vfs, at) = (intact.fork(), bytes - 40);
        vfs.corrupt(&path, at, &[vfs.peek(&path, at).unwrap() ^ 1]);
        let (store, _) = open(&vfs).unwrap();
        assert!(matches!(merge(&store), Err(CheckpointError::File(_))));
        write(&store, &rows_at(8), &rows_at(9));
        assert_opens_with(&vfs, &rows_at(9));
    }
}

#[test]
fn unsorted_rows_and_a_full_disk_leave_the_deltas() {
    let (vfs, store) = with_all_deltas(&rows_at(8));
    let merged = store.merge_deltas(
        |key| Some(std::cmp::Reverse(key.to_vec())),
        &PayloadCut::default(),
    );
    assert!(matches!(merged, Err(CheckpointError::Row { .. })));
    vfs.set_disk_bytes(Some(vfs.used_bytes() + 100));
    assert!(matches!(merge(&store), Err(CheckpointError::File(error)) if error.is_full()));
    assert_eq!(assert_opens_with(&vfs, &rows_at(8)).deltas.len(), DELTAS_MAX);
}

#[test]
fn merged_delta_locates_the_payloads_of_purged_entries() {
    let mut world = World::new(OPTIONS);
    for round in 0..6 {
        for lane in [0, 1] {
            world
                .run(Op::Push {
                    lane,
                    sizes: vec![40; 3],
                })
                .unwrap();
        }
        world.run(Op::Pin { lane: 1, ahead: 1 }).unwrap();
        world.run(Op::Trim { lane: 1, count: 2 }).unwrap();
        world.checkpoint(false).unwrap();
        assert_eq!(world.merges, u32::from(round >= 2));
        world = world.crash(Crash::Synced);
        world.check();
    }
}
