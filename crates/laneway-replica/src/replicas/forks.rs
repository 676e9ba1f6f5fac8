//! Creates and opens the replicas that splits add to this node.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use laneway_core::ids::{PartitionId, SLOTS};
use laneway_core::rows::{Row, RowKey};
use laneway_core::slots::SlotTable;
use laneway_storage::fork::Fork;
use laneway_storage::{FileError, Tombstone, failpoint};
use tokio::sync::watch;

use super::Replicas;
use super::hosting::on_disk;
use crate::partition::OpenError;
use crate::replica::ReplicaContext;

const RETRY_PAUSE: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct Forks {
    initial: u16,
    state: watch::Sender<State>,
    /// Held while the directory of a child is created, from its parent or empty.
    creating: Mutex<()>,
}

#[derive(Debug, Default)]
struct State {
    changes: u64,
    unopened: BTreeMap<PartitionId, Stage>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Writing,
    Written,
    /// The parent got a snapshot from after the split.
    Skipped,
}

impl Forks {
    pub(crate) fn new(initial: u16) -> Self {
        Self {
            initial,
            state: watch::Sender::default(),
            creating: Mutex::default(),
        }
    }

    /// The partitions that `id` was split from, its parent first.
    pub(crate) fn ancestors(&self, id: PartitionId) -> Vec<PartitionId> {
        SlotTable::new(self.initial, id.0.saturating_add(1))
            .lineage(id)
            .skip(1)
            .collect()
    }

    /// A number that changes with every fork, or `None` while a child that is not open may refer to WAL segments.
    pub(crate) fn settled(&self) -> Option<u64> {
        let state = self.state.borrow();
        state.unopened.is_empty().then_some(state.changes)
    }

    /// Writes the child's directory and has it opened. Blocking.
    pub(crate) fn create(
        &self,
        context: &ReplicaContext,
        fork: Fork<'_>,
        rows: impl Iterator<Item = (RowKey, Row)>,
    ) -> Result<(), OpenError> {
        let _creating = self.creating.lock().unwrap_or_else(PoisonError::into_inner);
        let (child, vfs) = (fork.child, &context.vfs);
        let dir = context.for_partition(child).dir;
        // Replaying the split must not reset a replica that has run, or revive one that was deleted. A deletion writes
        // its tombstone before it removes the log, hence this order.
        if context.wal.last(child).is_some() || Tombstone::read(&**vfs, &dir)?.is_some() {
            return Ok(());
        }
        self.set(child, Some(Stage::Writing));
        let written = fork.write(vfs, &dir, rows);
        if written.is_ok() {
            self.set(child, Some(Stage::Written));
        } else if matches!(vfs.exists(&dir), Ok(false)) {
            self.set(child, None);
        }
        Ok(written?)
    }

    /// Has the children opened that `parent` got between two split epochs. They may need this node's vote.
    pub(crate) fn skipped(&self, parent: PartitionId, from: u16, to: u16) {
        let table = SlotTable::new(self.initial, to);
        for child in (from..to.min(SLOTS))
            .map(PartitionId)
            .filter(|id| table.parent(*id) == Some(parent))
        {
            self.set(child, Some(Stage::Skipped));
        }
    }

    fn set(&self, child: PartitionId, stage: Option<Stage>) {
        self.state.send_modify(|state| {
            state.changes += 1;
            state.unopened.remove(&child);
            state.unopened.extend(stage.map(|stage| (child, stage)));
        });
    }
}

impl Replicas {
    /// Runs until aborted.
    pub(super) async fn open_forks(self: Arc<Self>) {
        let forks = &self.context.forks;
        let mut state = forks.state.subscribe();
        loop {
            let unopened = state.borrow_and_update().unopened.clone();
            for (child, stage) in unopened {
                let opened = match stage {
                    Stage::Writing => continue,
                    Stage::Written => self.open_partition(child).await,
                    Stage::Skipped => self.open_empty(child).await,
                };
                failpoint::hit("split-child-opened");
                if let Err(error) = &opened {
                    tracing::warn!(partition = %child, %error, "a new partition did not open, will retry");
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                forks.set(child, opened.is_err().then_some(stage));
            }
            if state.changed().await.is_err() {
                return;
            }
        }
    }

    /// Prepares for opening `id` empty. Fails if a replica here is still to create it: that copy counts towards the
    /// quorum that stored the moved messages.
    pub(super) async fn forgo_fork(&self, id: PartitionId) -> Result<(), OpenError> {
        let forks = &self.context.forks;
        if id.0 < forks.initial || self.partition(id).is_some() {
            return Ok(());
        }
        let lineage = [vec![id], forks.ancestors(id)].concat();
        // Oldest first, which is the order in which the splits are applied.
        for pair in lineage.windows(2).rev() {
            let (child, parent) = (pair[0], pair[1]);
            let is_opening = forks.state.borrow().unopened.contains_key(&parent);
            let is_behind = self
                .partition(parent)
                .is_some_and(|parent| parent.gate.epoch() <= child.0);
            if is_opening || is_behind && self.wal.last(parent).is_some() {
                return Err(OpenError::Start(
                    id,
                    format!("partition {parent} has not applied its split here yet"),
                ));
            }
        }
        on_disk(&self.context.for_partition(id), id, |context, _| {
            let _creating = context
                .forks
                .creating
                .lock()
                .unwrap_or_else(PoisonError::into_inner);
            Fork::discard_unfinished(&*context.vfs, &context.dir)?;
            let created = context.vfs.create_dir_all(&context.dir);
            Ok(created.map_err(|error| FileError::Io {
                file: context.dir.clone(),
                error,
            })?)
        })
        .await
    }
}
