//! The disk space and memory that a log takes.

use laneway_storage::vfs::Crash;
use laneway_storage::wal::WalOptions;

use super::support::*;

const LARGE: WalOptions = WalOptions {
    segment_bytes: 6 << 20,
    ..SMALL
};

#[test]
fn new_log_is_small_and_takes_entries_larger_than_its_first_files() {
    let mut node = Node::new(LARGE).reopen(LARGE).unwrap();
    assert_eq!(node.vfs.used_bytes(), (8 << 20) + NEWEST_BYTES);
    // The small entries make the writer fill zeros ahead.
    let sizes = [5 << 20, 10, 10, 300 << 10, 10, 1 << 20, 10];
    let entries: Vec<_> = (0..)
        .zip(sizes)
        .map(|(index, bytes)| entry(index, 1, bytes))
        .collect();
    for entry in &entries {
        node.append(P0, vec![entry.clone()]);
    }
    let mib: Vec<_> = node
        .wal
        .segments()
        .iter()
        .map(|segment| segment.file_bytes >> 20)
        .collect();
    assert_eq!(mib, [4, 6, 4]);
    node.vfs.crash(Crash::Synced);
    assert!(node.reopen(LARGE).unwrap().dump()[&P0].entries == entries);
}

#[test]
fn idle_log_keeps_one_spare_segment() {
    let mut node = Node::new(SMALL);
    for index in 0..60 {
        node.append(P0, vec![entry(index, 1, 1000)]);
    }
    node.purge(P0, 59).unwrap();
    let released = node.release_all();
    node.wal.trim_spares();
    assert!(released > 2 && node.wal.stats().segments_free == released as u64);
    (0..20).for_each(|_| node.wal.trim_spares());
    assert_eq!(node.vfs.used_bytes(), 2 * SMALL.segment_bytes + NEWEST_BYTES);
}

#[test]
fn recycled_segment_is_not_filled_with_zeros_again() {
    let options = WalOptions {
        segment_bytes: 1 << 20,
        ..SMALL
    };
    let mut node = Node::new(SMALL).reopen(options).unwrap();
    let mut next = 0;
    // Starts a segment, and returns the disk operations of 40 small appends to it.
    let mut small_appends = |node: &mut Node| {
        node.append(P0, vec![entry(next, 1, 500 << 10)]);
        let before = node.vfs.operations();
        for index in next + 1..=next + 40 {
            node.append(P0, vec![entry(index, 1, 8 << 10)]);
        }
        let operations = node.vfs.operations() - before;
        next += 41;
        node.purge(P0, next - 1).unwrap();
        node.release_all();
        operations
    };
    let (new, recycled) = (
        small_appends(&mut node),
        [(); 2].map(|()| small_appends(&mut node))[1],
    );
    // A write and a sync each.
    assert!(new > 80 && recycled == 80, "{new} and {recycled}");
}

#[test]
fn evicted_entries_stay_readable() {
    let mut node = Node::new(SMALL);
    let entries = [entry(0, 1, 10), entry(1, 1, 10)];
    node.append(P0, entries[..1].to_vec());
    let one = node.wal.stats().cached_bytes;
    node.wal.append(P0, entries[1..].to_vec(), callback().0);
    node.wal.evict_before(P0, 2);
    assert_eq!(node.wal.stats().cached_bytes, one, "the unwritten entry stays");
    assert_eq!(node.wal.read(P0, 0..2, u64::MAX).unwrap(), entries);
}
