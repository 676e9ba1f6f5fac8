//! Tests the debug journal: reading back, gaps, torn writes and the size limit.

use std::path::Path;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use laneway_core::command::{Block, Command};
use laneway_core::ids::{LaneId, Offset, PartitionId, QueueId};
use laneway_core::journal::{Position, payload_hash};
use laneway_core::reply::{Reply, StoreChange};
use laneway_core::time::{LeaseTime, Stamps, WallTime};
use laneway_raft::node_id;
use laneway_storage::codec::push_frame;
use laneway_storage::vfs::RealVfs;

use super::*;

const PARTITION: PartitionId = PartitionId(2);

const MIB: u64 = 1024 * 1024;

fn vfs() -> Arc<dyn Vfs> {
    Arc::new(RealVfs)
}

fn open(dir: &Path, bytes_max: u64) -> JournalWriter {
    JournalWriter::open(&vfs(), dir, PARTITION, node_id(7, 1), bytes_max).unwrap()
}

fn tick(writer: &mut JournalWriter, index: u64) {
    writer.applied(Command::Tick, Reply::Ticked, &[], &Bytes::new());
    entry(writer, index);
}

fn entry(writer: &mut JournalWriter, index: u64) {
    let position = Position {
        partition: PARTITION,
        term: 3,
        index,
    };
    let stamps = Stamps {
        lease: LeaseTime(index * 10),
        wall: WallTime(index * 100),
    };
    writer.entry(position, stamps);
}

fn journal(dir: &Path) -> Journal {
    read_journal(vfs(), dir, PARTITION).unwrap()
}

fn indexes(journal: &Journal, from: u64) -> Vec<u64> {
    journal
        .records(from)
        .map(|record| record.unwrap().index)
        .collect()
}

#[test]
fn what_was_applied_is_read_back() {
    let dir = tempfile::tempdir().unwrap();
    assert!(JournalWriter::open(&vfs(), dir.path(), PARTITION, 1, 0).is_none());
    assert_eq!(journal(dir.path()).summary().unwrap().opened, 0);
    let mut writer = open(dir.path(), MIB);
    let mut blob = BytesMut::from("xx");
    push_frame(&mut blob, "t1", None, None, b"{\"n\":1}");
    push_frame(&mut blob, "", None, None, b"2");
    let bytes = u32::try_from(blob.len()).unwrap() - 2;
    let stored = StoreChange::Stored {
        queue: QueueId(1),
        lane: LaneId(9),
        offset_first: Offset(4),
        count: 2,
        block: Block { at: 2, bytes },
        dedup: true,
    };
    entry(&mut writer, 0);
    writer.applied(Command::Tick, Reply::Ticked, &[stored], &blob.freeze());
    entry(&mut writer, 1);
    writer.flush();
    let records: Vec<Record> = journal(dir.path()).records(0).map(Result::unwrap).collect();
    assert!(records[0].commands.is_empty());
    let logged = &records[1].commands[0];
    assert_eq!((&logged.command, &logged.reply), (&Command::Tick, &Reply::Ticked));
    let hashes: Vec<(&str, u64)> = logged
        .stored
        .iter()
        .map(|stored| (&*stored.transaction_id, stored.payload_hash))
        .collect();
    assert_eq!(
        hashes,
        [("t1", payload_hash(b"{\"n\":1}")), ("", payload_hash(b"2"))]
    );
    assert_eq!((records[1].lease_us, records[1].wall_us), (10, 100));
    let summary = journal(dir.path()).summary().unwrap();
    assert!(summary.complete);
    assert_eq!(
        (summary.node, summary.partition, summary.records, summary.opened),
        (7, 2, 2, 1)
    );
}

#[test]
fn restarts_repeat_and_snapshots_leave_gaps() {
    let dir = tempfile::tempdir().unwrap();
    for range in [0..5, 3..8, 20..22] {
        let mut writer = open(dir.path(), MIB);
        for index in range {
            tick(&mut writer, index);
        }
        writer.flush();
    }
    let journal = journal(dir.path());
    let summary = journal.summary().unwrap();
    assert_eq!((summary.first_index, summary.last_index), (Some(0), Some(21)));
    assert_eq!(
        (summary.records, summary.opened, &summary.gaps[..]),
        (12, 3, &[(8, 19)][..])
    );
    assert!(!summary.complete);
    assert_eq!(indexes(&journal, 4), [4, 4, 5, 6, 7, 20, 21]);
}

#[test]
fn torn_ends_are_cut_at_every_byte() {
    let dir = tempfile::tempdir().unwrap();
    let mut writer = open(dir.path(), MIB);
    tick(&mut writer, 0);
    writer.flush();
    let first = file(&folder(dir.path(), PARTITION), 1);
    let whole_bytes = std::fs::metadata(&first).unwrap().len();
    tick(&mut writer, 1);
    writer.flush();
    let whole = std::fs::read(&first).unwrap();
    let mut after = open(dir.path(), MIB);
    tick(&mut after, 1);
    after.flush();
    let at = usize::try_from(whole_bytes).unwrap();
    for end in at..whole.len() {
        std::fs::write(&first, &whole[..end]).unwrap();
        let journal = journal(dir.path());
        assert_eq!(indexes(&journal, 0), [0, 1], "cut at {end}");
        assert_eq!(
            journal.summary().unwrap().torn,
            u64::from(end > at),
            "cut at {end}"
        );
    }
    for at in at..whole.len() {
        let mut changed = whole.clone();
        changed[at] ^= 1;
        std::fs::write(&first, changed).unwrap();
        assert_eq!(indexes(&journal(dir.path()), 0), [0, 1], "changed at {at}");
    }
    // The file was extended, and then power was lost.
    let mut zeros = whole[..at].to_vec();
    zeros.resize(whole.len(), 0);
    std::fs::write(&first, zeros).unwrap();
    assert_eq!(indexes(&journal(dir.path()), 0), [0, 1]);
    // The newest file may just be being written.
    let newest = file(&folder(dir.path(), PARTITION), 2);
    let bytes = std::fs::read(&newest).unwrap();
    std::fs::write(&newest, &bytes[..bytes.len() - 1]).unwrap();
    std::fs::write(&first, &whole).unwrap();
    assert_eq!(journal(dir.path()).summary().unwrap().torn, 0);
}

#[test]
fn full_journal_stays_stopped_until_its_limit_is_raised() {
    let dir = tempfile::tempdir().unwrap();
    let bound = 2_000;
    let mut opened = 0;
    for _ in 0..3 {
        let mut writer = open(dir.path(), bound);
        for index in 0..1_000 {
            tick(&mut writer, index);
            writer.flush();
        }
        let files = numbers(&*vfs(), &folder(dir.path(), PARTITION)).unwrap();
        let bytes: u64 = files
            .iter()
            .map(|number| {
                std::fs::metadata(file(&folder(dir.path(), PARTITION), *number))
                    .unwrap()
                    .len()
            })
            .sum();
        assert!(bytes <= bound, "{bytes}");
        let summary = journal(dir.path()).summary().unwrap();
        assert!(summary.stopped && summary.records > 10, "{summary:?}");
        assert!(opened == 0 || opened == summary.opened, "it grows no more");
        opened = summary.opened;
    }
    let mut writer = open(dir.path(), MIB);
    tick(&mut writer, 1_000);
    writer.flush();
    let summary = journal(dir.path()).summary().unwrap();
    assert!(!summary.stopped, "{summary:?}");
    assert_eq!(
        (summary.last_index, summary.gaps.last().unwrap().1),
        (Some(1_000), 999)
    );
}
