//! Reads of single messages share the block or WAL entry that holds them.

use laneway_core::ids::{LaneId, Offset};
use laneway_storage::payload::{PayloadOptions, WalBlock};

use super::world::{Op, P, World};

const BATCH: u64 = 50;
const MESSAGES: u64 = 16 * BATCH;
const PAYLOAD_BYTES: u16 = 200;
const VALUES: LaneId = LaneId(77);

/// One copy of the payloads, with room for their headers.
const ONCE: std::ops::Range<u64> = MESSAGES * 200..MESSAGES * 250;

/// Each message of [`VALUES`] is a run of its own in a shared entry, as the arguments of jobs are.
fn world() -> World {
    let mut world = World::new(PayloadOptions::default());
    let push = |lane| Op::Push {
        lane,
        sizes: vec![PAYLOAD_BYTES; BATCH as usize],
    };
    for index in 0..MESSAGES / BATCH {
        world.run(push(0)).unwrap();
        let entry = world.wal.locate(P, index).unwrap();
        let mut at = entry.body_at + 4;
        for offset in index * BATCH..(index + 1) * BATCH {
            let (wall, id, payload) = &world.twin.lanes[&LaneId(0)].messages[offset as usize];
            let bytes = (7 + id.len() + payload.len()) as u32;
            let block = WalBlock {
                segment: entry.segment,
                at,
                bytes,
            };
            world.store.stored(VALUES, Offset(offset), 1, *wall, block);
            at += u64::from(bytes);
        }
    }
    world.store.lane_dropped(LaneId(0));
    // This entry takes the active segment.
    world.run(push(1)).unwrap();
    world.checkpoint(true).unwrap();
    world
}

fn bytes_read(world: &World, work: impl FnOnce()) -> u64 {
    let before = world.vfs.read_bytes();
    work();
    world.vfs.read_bytes() - before
}

fn read_out_of_order(world: &World) {
    let mut reader = world.store.reader();
    for offset in (0..MESSAGES).map(|step| step * 331 % MESSAGES) {
        let found = reader
            .read(VALUES, Offset(offset), Offset(offset + 1), 1)
            .unwrap();
        let found = Vec::from_iter(
            found
                .into_iter()
                .map(|it| (it.wall, it.transaction_id, it.payload)),
        );
        assert_eq!(
            found,
            world.twin.lanes[&LaneId(0)].messages[offset as usize..][..1]
        );
    }
}

#[test]
fn each_entry_and_block_is_read_once() {
    let world = world();
    let in_wal = bytes_read(&world, || read_out_of_order(&world));
    let evacuation = bytes_read(&world, || world.evacuate(false).unwrap());
    assert!(ONCE.contains(&world.store.stats().backlog_live_bytes));
    let in_backlog = bytes_read(&world, || read_out_of_order(&world));
    let all = [in_wal, evacuation, in_backlog];
    assert!(all.iter().all(|bytes| ONCE.contains(bytes)), "{all:?}");
}

#[test]
fn reader_follows_moves_and_deletions() {
    let world = world();
    let mut reader = world.store.reader();
    let mut read = || reader.read(VALUES, Offset(0), Offset(9), u64::MAX).unwrap();
    let before = read();
    assert_eq!(before.len(), 9);
    world.evacuate(false).unwrap();
    assert_eq!(read(), before);
    world.store.head_moved(VALUES, Offset(4));
    assert_eq!(read(), before[4..]);
}
