//! The actor's side of a checkpoint. The maintenance thread fetches the rows in small steps, so that entries
//! are applied in between. All rows are as of the checkpoint's cut; see `docs/internals/snapshots.md`.

use std::sync::atomic::Ordering;

use laneway_core::CheckpointStep;
use laneway_core::catalog::{CatalogMachine, CatalogRow, CatalogRowKey};
use laneway_core::partition::PartitionMachine;
use laneway_core::rows::{Row, RowKey};
use laneway_core::time::Stamps;
use laneway_raft::CheckpointName;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc::UnboundedSender;

use super::{Handle, LogPosition, Replica};
use crate::stores::StoresCut;

const ROWS_PER_STEP: usize = 4_000;

/// The methods that both of core's machines have.
pub(crate) trait Machine: 'static {
    type Key: Clone + Ord + Serialize + DeserializeOwned + Send;
    type Row: Serialize + DeserializeOwned + Send;

    fn stamps(&self) -> Stamps;
    fn begin_checkpoint(&mut self, full: bool);
    fn checkpoint_step(&mut self, rows_max: usize) -> CheckpointStep<Self::Key, Self::Row>;
    fn abandon_checkpoint(&mut self);
    fn load_row(&mut self, key: Self::Key, row: Option<Self::Row>);
    fn finish_load(&mut self) -> Result<(), String>;
}

macro_rules! impl_machine {
    ($machine:ty, $key:ty, $row:ty) => {
        impl Machine for $machine {
            type Key = $key;
            type Row = $row;

            fn stamps(&self) -> Stamps {
                <$machine>::stamps(self)
            }
            fn begin_checkpoint(&mut self, full: bool) {
                <$machine>::begin_checkpoint(self, full);
            }
            fn checkpoint_step(&mut self, rows_max: usize) -> CheckpointStep<$key, $row> {
                <$machine>::checkpoint_step(self, rows_max)
            }
            fn abandon_checkpoint(&mut self) {
                <$machine>::abandon_checkpoint(self);
            }
            fn load_row(&mut self, key: $key, row: Option<$row>) {
                <$machine>::load_row(self, key, row);
            }
            fn finish_load(&mut self) -> Result<(), String> {
                <$machine>::finish_load(self).map_err(|error| error.to_string())
            }
        }
    };
}

impl_machine!(PartitionMachine, RowKey, Row);
impl_machine!(CatalogMachine, CatalogRowKey, CatalogRow);

/// From the maintenance thread to the actor.
pub(crate) enum CheckpointMsg<M: Machine> {
    /// Cut a checkpoint of all rows, or of those that changed since the last one.
    Begin {
        full: bool,
        writer: UnboundedSender<CheckpointPart<M>>,
    },
    /// Send the next rows.
    Step,
    /// Writing failed, so the rows count as changed again.
    Abandon,
    /// The checkpoint is durable.
    Written(CheckpointName),
}

/// From the actor to the maintenance thread: one `Cut`, then `Rows` for each step.
pub(crate) enum CheckpointPart<M: Machine> {
    Cut(CheckpointName, Option<StoresCut>),
    Rows(CheckpointStep<M::Key, M::Row>),
}

pub(super) fn handle<R: Replica>(replica: &mut R, message: CheckpointMsg<R::Machine>) {
    match message {
        CheckpointMsg::Begin { full, writer } => begin(replica, full, writer),
        CheckpointMsg::Step => step(replica),
        CheckpointMsg::Abandon => abandon(replica),
        CheckpointMsg::Written(name) => {
            let driver = replica.driver();
            let previous = driver.checkpoint.as_ref().map(|previous| previous.index);
            let applied = driver.applied.map(|applied| applied.index);
            assert!(
                (previous..=applied).contains(&Some(name.index)),
                "cuts must ascend"
            );
            let common = driver.handle.common();
            common.checkpoint_index.store(name.index, Ordering::Release);
            driver.checkpoint = Some(name);
        }
    }
}

fn begin<R: Replica>(replica: &mut R, full: bool, writer: UnboundedSender<CheckpointPart<R::Machine>>) {
    // Dropping `writer` tells the maintenance thread that there is nothing to write.
    let Some(LogPosition { index, term, leader }) = replica.driver().applied else {
        return;
    };
    if replica.driver().checkpoint_writer.is_some() {
        abandon(replica);
    }
    replica.machine().begin_checkpoint(full);
    let name = CheckpointName {
        index,
        term,
        leader,
        membership: replica.driver().membership.clone(),
    };
    let cut = CheckpointPart::Cut(name, replica.cut_stores());
    if writer.send(cut).is_ok() {
        replica.driver().checkpoint_writer = Some(writer);
    } else {
        abandon(replica);
    }
}

fn step<R: Replica>(replica: &mut R) {
    let Some(writer) = replica.driver().checkpoint_writer.take() else {
        return;
    };
    let rows = replica.driver().memory.rows_to_copy_max().min(ROWS_PER_STEP);
    let step = replica.machine().checkpoint_step(rows);
    let done = step.done;
    if writer.send(CheckpointPart::Rows(step)).is_err() {
        abandon(replica);
    } else if !done {
        replica.driver().checkpoint_writer = Some(writer);
    }
}

fn abandon<R: Replica>(replica: &mut R) {
    replica.driver().checkpoint_writer = None;
    replica.machine().abandon_checkpoint();
}
