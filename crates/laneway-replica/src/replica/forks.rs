//! Tracks each *fork*: the new partition, or *child*, that a split copies from its parent on this node. The
//! parent's actor writes its directory, and `replicas/forks.rs` opens it. In between, the child may refer to
//! WAL segments without a store that says so, and maintenance must release none.

use std::collections::BTreeMap;

use laneway_core::ids::{PartitionId, SLOTS};
use laneway_core::rows::{Row, RowKey};
use laneway_core::slots::SlotTable;
use laneway_storage::Tombstone;
use laneway_storage::fork::Fork;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::ReplicaContext;
use crate::open_error::OpenError;

#[derive(Debug)]
pub(crate) struct Forks {
    /// The partition count before any split.
    pub(crate) initial: u16,
    pub(crate) state: watch::Sender<State>,
    /// Held while the directory of a child is created, from its parent or empty.
    pub(crate) creating: Mutex<()>,
}

#[derive(Debug, Default)]
pub(crate) struct State {
    changes: u64,
    pub(crate) unopened: BTreeMap<PartitionId, Stage>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    Writing,
    Written,
    /// The parent installed a snapshot from after the split, so the child must start empty.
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

    /// A number that changes with every fork. `None` while an unopened child may refer to WAL segments.
    pub(crate) fn settled(&self) -> Option<u64> {
        let state = self.state.borrow();
        state.unopened.is_empty().then_some(state.changes)
    }

    /// Writes the child's directory and queues it for opening. Blocking.
    pub(crate) fn create(
        &self,
        context: &ReplicaContext,
        fork: Fork<'_>,
        rows: impl Iterator<Item = (RowKey, Row)>,
    ) -> Result<(), OpenError> {
        let _creating = self.creating.lock();
        let (child, vfs) = (fork.child, &context.vfs);
        let dir = context.for_partition(child).dir;
        // Replaying the split must not reset a replica that has run, or revive one that was deleted. A
        // deletion writes its tombstone before it removes the log, hence this order.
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

    /// Queues the children that `parent` got while the partition count rose `from` one value `to` another, if
    /// a snapshot made it skip those splits. They open empty, because their groups may need this node's vote.
    pub(crate) fn mark_skipped(&self, parent: PartitionId, from: u16, to: u16) {
        let table = SlotTable::new(self.initial, to);
        for child in (from..to.min(SLOTS))
            .map(PartitionId)
            .filter(|id| table.parent(*id) == Some(parent))
        {
            self.set(child, Some(Stage::Skipped));
        }
    }

    pub(crate) fn set(&self, child: PartitionId, stage: Option<Stage>) {
        self.state.send_modify(|state| {
            state.changes += 1;
            state.unopened.remove(&child);
            state.unopened.extend(stage.map(|stage| (child, stage)));
        });
    }
}
