//! Implements openraft's log storage on the group's part of the shared WAL (`docs/internals/wal.md`).
//!
//! Appends and truncations go through [`Unsynced`], which keeps entries while the disk is full. A vote is
//! saved only once it and all earlier entries are durable. `format.rs` defines the stored bytes.

mod hard_state;
mod unsynced;

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::{self, Stream};
use laneway_core::ids::PartitionId;
use laneway_storage::failpoint;
use laneway_storage::wal::{Wal, WalEntry, WalError};
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{OptionalSend, RaftLogReader};
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};

pub(crate) use self::hard_state::HardState;
pub(crate) use self::unsynced::{Durable, Unsynced};
use crate::machine::KnownCheckpoint;
use crate::types::{Entry, EntryBody, LogId, Payload, Types, Vote};
use crate::{format, runtime};

/// Bytes of entries that one read of the WAL asks for; one entry may be larger.
pub(crate) const READ_BYTES_MAX: u64 = 4 << 20;

/// Bytes of the bodies that one read of entries to apply keeps, which saves reading them twice.
const KEPT_BODY_BYTES_MAX: usize = 64 << 10;

/// Writes the group's entries and votes to the WAL.
pub(crate) struct LogStore {
    reader: LogReader,
    committed: Option<LogId>,
    /// Publishes the index up to which the log is purged on disk.
    purged: watch::Sender<Option<u64>>,
    /// Publishes the index of each append's last entry, for [`crate::network::Pacing`].
    pub(crate) appended: runtime::watch::Sender<Option<u64>>,
    pub(crate) hard_state: Arc<HardState>,
    /// No purge may pass this checkpoint.
    pub(crate) checkpoint: watch::Receiver<KnownCheckpoint>,
}

/// Reads entries from the WAL, or from [`Unsynced`] while they wait for disk space.
#[derive(Clone)]
pub(crate) struct LogReader {
    wal: Wal,
    partition: PartitionId,
    unsynced: Arc<Unsynced>,
    vote: Arc<Mutex<Option<Vote>>>,
}

impl LogStore {
    /// Takes the recovered `vote` and `committed`, and also returns a watch of the index up to which the log
    /// is purged on disk. Must be called on a Tokio runtime.
    pub(crate) fn new(
        wal: Wal,
        partition: PartitionId,
        vote: Option<Vote>,
        committed: Option<LogId>,
    ) -> (Self, watch::Receiver<Option<u64>>) {
        let (purged, receiver) = watch::channel(wal.purged(partition).map(|(index, ..)| index));
        let reader = LogReader {
            unsynced: Unsynced::new(wal.clone(), partition),
            wal,
            partition,
            vote: Arc::new(Mutex::new(vote)),
        };
        (
            Self {
                reader,
                committed,
                purged,
                appended: runtime::watch::Sender::default(),
                hard_state: Arc::default(),
                checkpoint: watch::Sender::default().subscribe(),
            },
            receiver,
        )
    }

    pub(crate) fn reader(&self) -> LogReader {
        self.reader.clone()
    }

    pub(crate) fn unsynced(&self) -> Arc<Unsynced> {
        Arc::clone(&self.reader.unsynced)
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = LogReader;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, io::Error> {
        let LogReader { wal, partition, .. } = &self.reader;
        let last_purged_log_id = wal.purged(*partition).map(format::log_id);
        let last_log_id = wal.last(*partition).map(format::log_id).max(last_purged_log_id);
        Ok(LogState {
            last_purged_log_id,
            last_log_id,
        })
    }

    async fn get_log_reader(&mut self) -> LogReader {
        self.reader.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let saved = *self.reader.vote.lock();
        assert!(Some(*vote) >= saved, "vote {vote} goes back behind {saved:?}");
        self.hard_state.record_vote(Some(*vote));
        let (done, synced) = oneshot::channel();
        let LogReader { wal, partition, .. } = &self.reader;
        failpoint::hit("vote-before-save");
        wal.save_vote(
            *partition,
            format::encode_vote(vote),
            Box::new(move |result| _ = done.send(result)),
        );
        synced
            .await
            .map_err(|_| io::Error::other(WriterGone))?
            .map_err(io::Error::other)?;
        self.reader.unsynced.wait_until_synced().await?;
        failpoint::hit("vote-saved");
        *self.reader.vote.lock() = Some(*vote);
        Ok(())
    }

    // Needs no sync: if it is lost, a restart only waits for a leader before it applies those entries again.
    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        if let Some(id) = &committed {
            self.reader
                .wal
                .save_committed(self.reader.partition, format::encode_committed(id));
        }
        self.hard_state.record_commit(committed);
        self.committed = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<_> = entries.into_iter().map(format::wal_entry).collect();
        let last = entries.last().map(|entry| entry.index);
        self.reader.unsynced.append(entries, callback);
        self.appended.send_modify(|appended| *appended = last);
        Ok(())
    }

    // Not awaited: the WAL writes in order, so whatever is synced later was truncated first.
    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        self.reader.unsynced.truncate_after(last.map(|id| id.index));
        failpoint::hit("truncate-queued");
        Ok(())
    }

    // Not awaited: a purge that is lost only brings back entries that the checkpoint covers.
    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        let checkpoint = self.checkpoint.borrow().newest.as_ref().map(|name| name.index);
        assert!(
            Some(upto.index) <= checkpoint,
            "purge up to {upto} passes the checkpoint at {checkpoint:?}"
        );
        let purged = self.purged.clone();
        let done = Box::new(move |result: Result<(), WalError>| {
            if result.is_ok() {
                failpoint::hit("purge-done");
                purged.send_modify(|seen| *seen = (*seen).max(Some(upto.index)));
            }
        });
        self.reader
            .wal
            .purge(self.reader.partition, format::log_id_parts(&upto), done);
        failpoint::hit("purge-queued");
        Ok(())
    }
}

/// Waits until everything queued in the WAL is durable. Fails if the WAL has failed.
pub(crate) async fn sync_wal(wal: &Wal) -> io::Result<()> {
    let (done, synced) = oneshot::channel();
    wal.barrier(Box::new(move |result| _ = done.send(result)));
    synced
        .await
        .map_err(|_| io::Error::other(WriterGone))?
        .map_err(io::Error::other)
}

#[derive(Debug, thiserror::Error)]
#[error("the log writer is gone")]
struct WriterGone;

impl LogReader {
    /// The part of `range` that the log holds. openraft allows entries to be missing at either end.
    fn available(&self, range: &impl RangeBounds<u64>) -> Range<u64> {
        let first = self.wal.purged(self.partition).map_or(0, |(index, ..)| index + 1);
        let unsynced = self.unsynced.end().unwrap_or(first); // read first: entries move from here to the WAL
        let synced = self
            .wal
            .last(self.partition)
            .map_or(first, |(index, ..)| index + 1);
        let end = synced.max(unsynced);
        let wanted = bounds(range);
        wanted.start.max(first)..wanted.end.min(end)
    }

    fn read_wal(&self, range: &Range<u64>) -> Result<Vec<WalEntry>, io::Error> {
        let first = self.wal.locate(self.partition, range.start);
        let bytes = first.map_or(0, |entry| entry.body_bytes as usize);
        crate::offload(bytes, || {
            self.wal.read(self.partition, range.clone(), READ_BYTES_MAX)
        })
        .map_err(io::Error::other)
    }

    /// The first entries of `range`, at least one unless it is empty.
    pub(crate) fn read(&self, range: Range<u64>) -> Result<Vec<Entry>, io::Error> {
        if range.is_empty() {
            return Ok(Vec::new());
        }
        let mut stored = self.read_wal(&range)?;
        if stored.is_empty() {
            stored = self.unsynced.read(&range, READ_BYTES_MAX);
        }
        if stored.is_empty() {
            stored = self.read_wal(&range)?; // they moved to the WAL meanwhile
        }
        let contiguous = (range.start..)
            .zip(&stored)
            .all(|(index, entry)| entry.index == index);
        if stored.is_empty() || !contiguous {
            let error = format!(
                "the log lacks entries from {} up to {}",
                range.start,
                range.end - 1
            );
            return Err(io::Error::new(io::ErrorKind::InvalidData, error));
        }
        stored
            .into_iter()
            .map(|entry| format::entry(entry).map_err(io::Error::from))
            .collect()
    }

    /// Only the first entries keep their bodies. `Machine` reads the others again, batch by batch.
    async fn read_to_apply(&self, mut left: Range<u64>) -> Vec<Result<Entry, io::Error>> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        while !left.is_empty() {
            if !entries.is_empty() {
                tokio::task::yield_now().await;
            }
            // A missing entry is an error, which stops the group.
            let Ok(chunk) = self.read(left.clone()).map_err(|error| entries.push(Err(error))) else {
                break;
            };
            for mut entry in chunk {
                if let Payload::Normal(EntryBody(body)) = &mut entry.payload {
                    bytes += body.len();
                    if bytes > KEPT_BODY_BYTES_MAX {
                        *body = Bytes::new();
                    }
                }
                left.start += 1;
                entries.push(Ok(entry));
            }
        }
        entries
    }
}

fn bounds(range: &impl RangeBounds<u64>) -> Range<u64> {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(last) => last.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    start..end
}

// openraft collects the entries to apply or replay without a limit on their bytes, so it gets them without
// most bodies and in several steps, although its contract asks for one atomic read of whole entries. That is
// safe for committed entries, and at the start. Replication must use only `limited_get_log_entries`, which
// the test `large_bodies_are_replicated_whole` checks.
impl RaftLogReader<Types> for LogReader {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> Result<Vec<Entry>, io::Error>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let range = self.available(&range);
        self.read_to_apply(range).await.into_iter().collect()
    }

    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = Result<Entry, io::Error>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let range = bounds(&range);
        stream::iter(self.read_to_apply(range).await)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        self.read(self.available(&(start..end)))
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(*self.vote.lock())
    }
}

#[cfg(test)]
mod tests;
