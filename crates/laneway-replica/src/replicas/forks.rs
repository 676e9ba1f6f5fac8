//! Opens the new partitions, or *children*, that splits add to this node. Usually the local replica of the
//! parent writes a child's directory, a *fork* (`partition/split.rs`). Otherwise the child starts empty, and
//! gets a snapshot from its leader.

use std::sync::Arc;
use std::time::Duration;

use laneway_core::ids::PartitionId;
use laneway_storage::fork::Fork;
use laneway_storage::{FileError, failpoint};

use super::Replicas;
use super::hosting::on_disk;
use crate::open_error::OpenError;
use crate::replica::Stage;
use crate::tasks::report_error;

const RETRY_PAUSE: Duration = Duration::from_secs(1);

impl Replicas {
    /// Opens each child once its fork is written or skipped, and retries failures. Runs until aborted.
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
                    report_error(error);
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                forks.set(child, opened.is_err().then_some(stage));
            }
            if state.changed().await.is_err() {
                return;
            }
        }
    }

    /// Fails if a local split has yet to create `id`. Opening it empty would lose this node's copy of the
    /// moved messages, on which their quorum relies.
    pub(super) fn check_no_fork_pending(&self, id: PartitionId) -> Result<(), OpenError> {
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
        Ok(())
    }

    /// Prepares for opening `id` empty. A split that is applied later leaves its directory alone.
    pub(super) async fn skip_fork(&self, id: PartitionId) -> Result<(), OpenError> {
        if id.0 < self.context.forks.initial || self.partition(id).is_some() {
            return Ok(());
        }
        on_disk(&self.context.for_partition(id), id, |context, _| {
            let _creating = context.forks.creating.lock();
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
