//! Implements openraft's `RaftStateMachine` by forwarding to the real state machine (FSM).
//!
//! Committed entries go out in batches. What openraft calls a snapshot is only the name of a checkpoint here:
//! it tells openraft how far the log may be purged. The files are in `docs/internals/snapshots.md`.

use std::io;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::stream::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{OptionalSend, RaftSnapshotBuilder, SnapshotMeta};
use tokio::sync::{oneshot, watch};

use crate::format;
use crate::fsm::{CheckpointName, CommittedEntry, CommittedPayload, Fsm, FsmMsg};
use crate::log_store::{Durable, LogReader, LogStore};
use crate::snapshot::SnapshotStore;
use crate::types::{Entry, EntryBody, LeaderId, LogId, Membership, Payload, StoredMembership, Types};

/// An [`FsmMsg::Apply`] takes no more entries once their bodies reach this size.
const APPLY_BYTES_MAX: usize = 4 << 20;
const APPLY_ENTRIES_MAX: usize = 1024;

type Snapshot = openraft::Snapshot<LeaderId, Membership, CheckpointName>;

/// The state machine's replies to [`FsmMsg::Checkpoint`] so far.
#[derive(Clone, Debug, Default)]
pub(crate) struct KnownCheckpoint {
    /// Counts the replies, so that a waiter also notices one that reports no newer checkpoint.
    pub(crate) replies: u64,
    /// The newest complete checkpoint.
    pub(crate) newest: Option<CheckpointName>,
}

pub(crate) struct Machine {
    fsm: Fsm,
    applied: Option<LogId>,
    membership: StoredMembership,
    /// Shared with [`CheckpointQuery`], which updates it.
    known: watch::Sender<KnownCheckpoint>,
    log: LogReader,
    durable: Durable,
    snapshots: Option<Arc<dyn SnapshotStore>>,
}

impl Machine {
    /// `newest` is the checkpoint that the state machine was loaded from, and `membership` is stored in it.
    pub(crate) fn new(
        fsm: Fsm,
        membership: StoredMembership,
        newest: Option<CheckpointName>,
        log: &LogStore,
        snapshots: Option<Arc<dyn SnapshotStore>>,
    ) -> (Self, watch::Receiver<KnownCheckpoint>) {
        let applied = newest
            .as_ref()
            .map(|name| format::log_id((name.index, name.term, name.leader)));
        let (known, receiver) = watch::channel(KnownCheckpoint { replies: 0, newest });
        (
            Self {
                fsm,
                applied,
                membership,
                known,
                log: log.reader(),
                durable: log.unsynced().durable(),
                snapshots,
            },
            receiver,
        )
    }

    async fn apply_all(
        &mut self,
        mut committed: impl Stream<Item = io::Result<EntryResponder<Types>>> + Unpin,
    ) -> io::Result<()> {
        let mut ended = false;
        while !ended {
            let (mut entries, mut responders, mut bytes) = (Vec::new(), Vec::new(), 0);
            let mut last = self.applied;
            while bytes < APPLY_BYTES_MAX && entries.len() < APPLY_ENTRIES_MAX {
                let Some((mut entry, responder)) = committed.try_next().await? else {
                    ended = true;
                    break;
                };
                let (index, next) = (entry.log_id.index, last.map_or(0, |last| last.index + 1));
                assert_eq!(index, next, "entries are not applied in sequence");
                // `LogReader::read_to_apply` leaves out the bodies of a long backlog.
                if matches!(&entry.payload, Payload::Normal(EntryBody(body)) if body.is_empty()) {
                    entry = self.log.read(index..index + 1)?.swap_remove(0);
                }
                last = Some(entry.log_id);
                let entry = self.committed_entry(entry);
                if let CommittedPayload::Normal(body) = &entry.payload {
                    bytes += body.len();
                }
                entries.push(entry);
                responders.extend(responder);
            }
            if let Some(index) = entries.last().map(|entry| entry.index) {
                // A quorum of other nodes may have committed the entry before it is durable here. Wait,
                // because payloads are read from the log, and a checkpoint must not be ahead of it.
                self.durable.wait_for_index(index).await?;
                self.apply_batch(entries).await?;
                self.applied = last;
                responders.into_iter().for_each(|responder| responder.send(()));
            }
        }
        Ok(())
    }

    async fn apply_batch(&mut self, entries: Vec<CommittedEntry>) -> Result<(), io::Error> {
        let (done, applied) = oneshot::channel();
        // A message that is not delivered is dropped, and `done` with it.
        self.fsm.send(FsmMsg::Apply { entries, done });
        applied.await.map_err(|_| io::Error::other(MachineGone))
    }

    /// Converts the entry, and remembers it if it is a membership.
    fn committed_entry(&mut self, entry: Entry) -> CommittedEntry {
        let (index, term, leader) = format::log_id_parts(&entry.log_id);
        let payload = match entry.payload {
            Payload::Blank => CommittedPayload::Blank,
            Payload::Normal(EntryBody(body)) => CommittedPayload::Normal(body),
            Payload::Membership(membership) => {
                self.membership = StoredMembership::new(Some(entry.log_id), membership);
                CommittedPayload::Membership(format::encode_stored_membership(&self.membership))
            }
        };
        CommittedEntry {
            index,
            term,
            leader,
            payload,
        }
    }
}

/// The state machine dropped a batch, or has stopped.
#[derive(Debug, thiserror::Error)]
#[error("the state machine failed")]
struct MachineGone;

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = CheckpointName;
    type SnapshotBuilder = CheckpointQuery;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<Strm>(&mut self, committed: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + OptionalSend,
    {
        // An error stops the group at once. openraft would notice a panic only at the next commit.
        let applied = AssertUnwindSafe(self.apply_all(committed)).catch_unwind().await;
        applied.unwrap_or_else(|_| Err(io::Error::other("applying entries panicked")))
    }

    async fn get_snapshot_builder(&mut self) -> CheckpointQuery {
        CheckpointQuery {
            fsm: self.fsm.clone(),
            known: self.known.clone(),
        }
    }

    async fn install_snapshot(
        &mut self,
        _meta: &SnapshotMeta<LeaderId, Membership>,
        _snapshot: CheckpointName,
    ) -> Result<(), io::Error> {
        // Snapshots bypass openraft: the replica is reopened from their files (`snapshot.rs`).
        Err(io::Error::other("a snapshot is not installed through the group"))
    }

    // Does not ask the state machine, which may be waiting for this group to open. A snapshot held for
    // sending wins over newer checkpoints, because openraft assumes that it sends the one returned here.
    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        // Ignore a snapshot that is ahead of what is applied. At startup openraft would try to install it,
        // although the log has those entries too.
        let applied = self.applied.as_ref().map(|id| id.index);
        let held = self
            .snapshots
            .as_ref()
            .and_then(|snapshots| snapshots.held())
            .filter(|held| Some(held.index) <= applied);
        let newest = held.or_else(|| self.known.borrow().newest.clone());
        newest.map(snapshot).transpose()
    }
}

/// openraft's snapshot builder. It builds nothing, and only asks for the newest checkpoint.
pub(crate) struct CheckpointQuery {
    fsm: Fsm,
    known: watch::Sender<KnownCheckpoint>,
}

impl RaftSnapshotBuilder<Types> for CheckpointQuery {
    type SnapshotData = CheckpointName;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        let (reply, response) = oneshot::channel();
        self.fsm.send(FsmMsg::Checkpoint { reply });
        let name = response.await.ok().flatten();
        let built = name.clone().map(snapshot).transpose();
        self.known.send_modify(|known| {
            known.replies += 1;
            if built.is_ok()
                && name.as_ref().map(|name| name.index) > known.newest.as_ref().map(|newest| newest.index)
            {
                known.newest = name;
            }
        });
        // Without a checkpoint, return an empty snapshot, which openraft ignores as older than its own.
        Ok(built?.unwrap_or_else(|| Snapshot {
            meta: SnapshotMeta::default(),
            snapshot: empty_checkpoint(),
        }))
    }
}

fn snapshot(name: CheckpointName) -> Result<Snapshot, io::Error> {
    let last_log_id = Some(format::log_id((name.index, name.term, name.leader)));
    let last_membership = format::decode_stored_membership(&name.membership)?;
    Ok(Snapshot {
        meta: SnapshotMeta {
            last_log_id,
            last_membership,
        },
        snapshot: name,
    })
}

fn empty_checkpoint() -> CheckpointName {
    CheckpointName {
        index: 0,
        term: 0,
        leader: 0,
        membership: bytes::Bytes::new(),
    }
}
