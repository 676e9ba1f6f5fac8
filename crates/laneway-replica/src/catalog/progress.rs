//! Decides which catalog changes every partition must copy at once.
//!
//! The creation or deletion of a queue with `expiresAfter` is *deferred*: a partition copies it when a
//! request needs it, or with the next change that is not deferred. None of this is stored, so a replica that
//! was just opened treats all earlier changes as due.

use laneway_core::catalog::{CatalogCommand, CatalogMachine};
use laneway_core::messages::{AdminAction, QueueAction, Setting};
use laneway_raft::FeatureLevel;

use super::CatalogHandle;
use crate::level::stored_level;

/// One version in this many is never deferred, which bounds the tombstones and the rows of deleted queues.
const DUE_EVERY: u64 = 256;

/// Entries that were written below this level are never deferred, also when they are replayed.
const DEFERS_FROM: FeatureLevel = FeatureLevel(6);

/// How far this node's replica of the catalog is, and how far the partitions must follow it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    pub version: u64,
    /// Every partition must reach this version. All later changes are deferred.
    pub due: u64,
    /// `due` is the version at which the replica was opened, so other nodes may have deferred it.
    pub is_due_assumed: bool,
    /// The version of the last deferred deletion.
    pub deletion: u64,
    /// The replica has caught up with its leader since it was opened, so it has not gone back in time.
    pub has_caught_up: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Deferrable {
    Creation,
    Deletion,
}

impl Deferrable {
    /// Call before the command is applied.
    pub(super) fn of(command: &CatalogCommand, machine: &CatalogMachine) -> Option<Self> {
        let CatalogCommand::Messages(command) = command else {
            return None;
        };
        let queues = machine.messages();
        // The level is that of this entry's time, so that all replicas defer the same changes.
        let is_allowed = stored_level(machine).is_some_and(|(level, _)| level >= DEFERS_FROM);
        // Redrives and dead-letter policies write to a queue without a gateway that would look it up.
        if !is_allowed || queues.redriving().next().is_some() {
            return None;
        }
        match &command.action {
            AdminAction::Create(new) => new.settings.get(Setting::EXPIRES_AFTER)?.map(|_| Self::Creation),
            AdminAction::Change(id, QueueAction::Delete { .. }) => {
                let queue = queues.queue(*id)?;
                queue.get(Setting::EXPIRES_AFTER)?;
                queues.sources(queue).next().is_none().then_some(Self::Deletion)
            }
            AdminAction::Change(..) | AdminAction::KeepFailedCopies(_) => None,
        }
    }
}

impl Progress {
    pub(super) fn opened_at(version: u64) -> Self {
        Self {
            version,
            due: version,
            is_due_assumed: true,
            ..Self::default()
        }
    }

    /// Records a command that has left the catalog at `version`.
    pub(super) fn advance(&mut self, version: u64, deferrable: Option<Deferrable>) {
        let before = std::mem::replace(&mut self.version, version);
        // A command that takes several versions has changed other queues too.
        match deferrable.filter(|_| version == before + 1 && !version.is_multiple_of(DUE_EVERY)) {
            Some(Deferrable::Deletion) => self.deletion = version,
            None if version != before => self.make_due(version),
            Some(Deferrable::Creation) | None => {}
        }
    }

    pub(super) fn make_due(&mut self, version: u64) {
        if version > self.due {
            self.due = version;
            self.is_due_assumed = false;
        }
    }
}

impl CatalogHandle {
    pub fn progress(&self) -> Progress {
        *self.progress.lock()
    }

    /// Records that this replica has reached `version`, which the leader has just reported as its own.
    pub fn record_caught_up(&self, version: u64) {
        let mut progress = self.progress.lock();
        progress.has_caught_up |= progress.version >= version;
    }
}
