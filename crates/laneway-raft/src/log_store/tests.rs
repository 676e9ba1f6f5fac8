//! Cuts the power at every disk operation, and checks that acknowledged votes and entries survive.

use std::path::PathBuf;

use bytes::Bytes;
use laneway_storage::vfs::{Crash, SimVfs};
use laneway_storage::wal::{WalOptions, WalStep};
use openraft::storage::RaftLogStorageExt;
use tokio::sync::Notify;

use super::*;
use crate::types::{EntryBody, Payload};

const PARTITION: PartitionId = PartitionId(0);

const ROUNDS: u64 = 12;

/// The last vote and entry that the log acknowledged, or that recovery found.
#[derive(Debug, Default, PartialEq, PartialOrd)]
struct Saved {
    vote: Option<Vote>,
    last: Option<LogId>,
}

impl Saved {
    /// Saves votes and entries until the disk fails.
    async fn write_to(mut log: LogStore) -> Self {
        let mut saved = Self::default();
        for term in 1..=ROUNDS {
            let vote = Vote::new(term, 7);
            if log.save_vote(&vote).await.is_err() {
                break;
            }
            saved.vote = Some(vote);
            // In every other term nobody is elected.
            if term % 2 == 1 {
                continue;
            }
            let entries = (0..3).map(|at| Entry {
                log_id: format::log_id((term / 2 * 3 - 3 + at, term, 7)),
                payload: Payload::Normal(EntryBody(Bytes::from(vec![7; 900]))),
            });
            let entries: Vec<Entry> = entries.collect();
            let last = entries.last().map(|entry| entry.log_id);
            if log.blocking_append(entries).await.is_err() {
                break;
            }
            saved.last = last;
        }
        saved
    }

    fn recover_from(vfs: &SimVfs) -> Self {
        let (_, mut recovery) = open(vfs, || ()).expect("a loss of power is no damage");
        let found = recovery.partitions.remove(&PARTITION).unwrap_or_default();
        Self {
            vote: found.vote.map(|vote| format::decode_vote(&vote).unwrap()),
            last: found.last.map(format::log_id),
        }
    }
}

fn open(
    vfs: &SimVfs,
    queued: impl Fn() + Send + Sync + 'static,
) -> Result<(Wal, laneway_storage::wal::WalRecovery), laneway_storage::wal::WalOpenError> {
    let small = WalOptions {
        segment_bytes: 16 * 1024,
        segments_max: 6,
        tail_cache_bytes: 1024,
    };
    Wal::open_undriven(
        Arc::new(vfs.clone()),
        PathBuf::from("/wal"),
        small,
        Box::new(queued),
    )
}

async fn run(vfs: &SimVfs) -> Saved {
    let queued = Arc::new(Notify::new());
    let notifier = Arc::clone(&queued);
    let Ok((wal, _)) = open(vfs, move || notifier.notify_one()) else {
        return Saved::default();
    };
    let (log, _purged) = LogStore::new(wal.clone(), PARTITION, None, None);
    let writing = async {
        loop {
            queued.notified().await;
            while wal.step() == WalStep::Wrote {}
        }
    };
    tokio::select! {
        saved = Saved::write_to(log) => saved,
        () = writing => unreachable!("it has no end"),
    }
}

#[tokio::test]
async fn replay_holds_few_bodies_and_replication_gets_all() {
    const BODY_BYTES: usize = KEPT_BODY_BYTES_MAX / 8;
    let (wal, _) = open(&SimVfs::new(), || ()).unwrap();
    let (mut log, _purged) = LogStore::new(wal.clone(), PARTITION, None, None);
    let entries = (0..10).map(|index| Entry {
        log_id: format::log_id((index, 1, 7)),
        payload: Payload::Normal(EntryBody(Bytes::from(vec![7; BODY_BYTES]))),
    });
    log.append(entries, IOFlushed::noop()).await.unwrap();
    while wal.step() == WalStep::Wrote {}
    let has_body = |entry: &&Entry| matches!(&entry.payload, Payload::Normal(body) if !body.0.is_empty());

    let replayed = log.reader().try_get_log_entries(0..64).await.unwrap();
    assert_eq!(replayed.len(), 10);
    assert_eq!(replayed.iter().filter(has_body).count(), 8);
    let replicated = log.reader().limited_get_log_entries(0, 10).await.unwrap();
    assert_eq!(replicated.iter().filter(has_body).count(), 10);
}

#[tokio::test]
async fn saved_votes_and_entries_survive_power_loss() {
    let dry = SimVfs::new();
    let whole = run(&dry).await;
    assert_eq!(whole.vote, Some(Vote::new(ROUNDS, 7)));
    assert_eq!(whole.last, Some(format::log_id((ROUNDS / 2 * 3 - 1, ROUNDS, 7))));
    let operations = dry.operations();
    assert!(operations > 2 * ROUNDS, "{operations}");
    for operation in 0..operations {
        for crash in [Crash::Process, Crash::Synced, Crash::Torn { seed: operation }] {
            let vfs = SimVfs::new();
            vfs.power_off_at(operation);
            let saved = run(&vfs).await;
            vfs.crash(crash);
            let found = Saved::recover_from(&vfs);
            let context = format!("operation {operation}, {crash:?}: {saved:?}, then {found:?}");
            assert!(found.vote >= saved.vote, "{context}");
            assert!(found.last >= saved.last, "{context}");
        }
    }
}
