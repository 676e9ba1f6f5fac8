//! The catalog's actor, which implements [`Replica`] for the shared driver. Unlike a partition, it looks
//! nothing up before it proposes a command, so it only batches the queued ones into an entry.

use std::ops::DerefMut;
use std::sync::Arc;

use bytes::Bytes;
use laneway_core::catalog::{CatalogCommand, CatalogEntry, CatalogLimits, CatalogMachine, CatalogReply};
use laneway_core::ids::PartitionId;
use laneway_core::registry::tables;
use laneway_raft::CommittedEntry;
use laneway_storage::codec;
use tokio::sync::oneshot;

use super::CatalogHandle;
use super::fence::passes_fence;
use super::progress::{Deferrable, Progress};
use crate::driver::{Caller, Depth, Driver, Event, LogPosition, Recovery, Replica, apply_entries};
use crate::open_error::OpenError;
use crate::options::{NodeLimits, NodeSettings};
use crate::position::At;

const COMMANDS_PER_ENTRY_MAX: usize = 1_000;

/// The state of the catalog's actor. The machine is in the handle, where gateways read it.
pub(crate) struct RunningCatalog {
    handle: Arc<CatalogHandle>,
    driver: Driver<Self>,
}

impl Replica for RunningCatalog {
    type Handle = CatalogHandle;
    type Machine = CatalogMachine;
    type Request = CatalogCommand;
    type Reply = CatalogReply;
    /// Asks for the applied index and the digest.
    type Msg = oneshot::Sender<(u64, u64)>;

    fn depth(_: &NodeSettings) -> Depth {
        Depth::fixed(4)
    }

    fn recover(mut driver: Driver<Self>, recovery: Recovery<'_>) -> Result<Self, OpenError> {
        let mut machine = empty_machine(&recovery.context.limits);
        recovery.load(&mut machine)?;
        recovery.finish()?;
        driver.charge_machine(machine.measure_memory());
        let (handle, version) = (Arc::clone(&driver.handle), machine.version());
        *handle.progress.lock() = Progress::opened_at(version.0);
        handle.level.read_from(&machine);
        *handle.machine_mut() = machine;
        handle.refresh_slots();
        handle.refresh_fence();
        handle.version.send_replace(version.0);
        Ok(Self { handle, driver })
    }

    fn driver(&mut self) -> &mut Driver<Self> {
        &mut self.driver
    }

    fn machine(&mut self) -> impl DerefMut<Target = CatalogMachine> {
        self.handle.machine_mut()
    }

    fn on_request(&mut self, command: CatalogCommand, caller: Caller<Self>) {
        let growth = self.handle.machine().growth(&command);
        let admitted = self.driver.admit(growth);
        self.driver.enqueue_within_memory(command, caller, admitted);
    }

    fn flush(&mut self) {
        while let Some(stamps) = self.driver.next_stamps() {
            let fence = self.handle.fence();
            let (commands, callers) = std::iter::from_fn(|| self.driver.dequeue())
                .filter_map(|(command, caller)| match fence {
                    Some(fence) if !passes_fence(&command) => {
                        drop(caller?.answer(Err(fence.error())));
                        None
                    }
                    _ => Some((command, caller)),
                })
                .filter(|(_, caller)| caller.as_ref().is_none_or(|caller| caller.try_accept()))
                .take(COMMANDS_PER_ENTRY_MAX)
                .unzip();
            let entry = CatalogEntry { stamps, commands };
            self.driver
                .propose(callers, |origin| codec::encode_catalog_entry(origin, &entry));
        }
    }

    fn apply_batch(&mut self, entries: Vec<CommittedEntry>, done: oneshot::Sender<()>) {
        apply_entries(self, entries);
        self.driver.finish_batch(done);
    }

    fn apply_commands(&mut self, at: LogPosition, body: &Bytes) {
        let (origin, entry) = codec::decode_catalog_entry(body)
            .unwrap_or_else(|error| panic!("entry {} of the catalog: {error}", at.index));
        let proposal = self.driver.commit(at, origin, entry.stamps);
        let mut replies = Vec::with_capacity(entry.commands.len());
        let version = {
            let mut machine = self.handle.machine_mut();
            machine.begin_entry(entry.stamps);
            for command in entry.commands {
                let written = match &command {
                    CatalogCommand::Registry(write) => Some((write.table, write.key)),
                    _ => None,
                };
                let deferrable = Deferrable::of(&command, &machine);
                let reply = machine.apply(command);
                self.handle
                    .progress
                    .lock()
                    .advance(machine.version().0, deferrable);
                if let (Some((table, key)), CatalogReply::Registry(Ok(revision))) = (written, &reply) {
                    if table == tables::FEATURE_LEVEL {
                        self.handle.level.read_from(&machine);
                    }
                    self.handle.registry_log.record(table, *revision, key);
                }
                replies.push(reply);
            }
            self.driver.charge_machine(machine.measure_memory());
            machine.version().0
        };
        self.handle.refresh_slots();
        self.handle.refresh_fence();
        self.handle
            .version
            .send_if_modified(|known| std::mem::replace(known, version) != version);
        let Some(proposal) = proposal else { return };
        debug_assert_eq!(replies.len(), proposal.callers.len(), "one reply per caller");
        let position = at.in_partition(PartitionId::CATALOG);
        for (answer, caller) in replies.into_iter().zip(proposal.callers) {
            if let Some(caller) = caller {
                drop(caller.answer(Ok(At { position, answer })));
            }
        }
    }

    fn on_event(&mut self, event: Event<'_>) {
        match event {
            Event::StartedServing { term } => tracing::info!(term, "catalog serves"),
            Event::GroupStopped { reason } => tracing::error!(error = reason, "catalog group stopped"),
            _ => {}
        }
    }

    fn on_message(&mut self, reply: Self::Msg) {
        let index = self.driver.applied().map_or(0, |applied| applied.index);
        // Sending fails only if the caller is gone.
        let _ = reply.send((index, self.handle.machine().digest()));
    }
}

pub(super) fn empty_machine(limits: &NodeLimits) -> CatalogMachine {
    CatalogMachine::new(CatalogLimits {
        queues_max: limits.queues_max,
        groups_per_queue_max: limits.groups_max,
    })
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use super::*;
    use crate::snapshot::tests::small_wal_setup;

    #[tokio::test]
    async fn reopening_without_a_checkpoint_resets_the_applied_index() {
        let dir = tempfile::tempdir().unwrap();
        let context = small_wal_setup(dir.path().to_owned()).into_context();
        let handle = CatalogHandle::new(&context.limits, 1);
        handle.applied_index.store(7, Ordering::Release);
        let supervisor = ractor::Actor::spawn(None, crate::supervisor::NodeSupervisor, ());
        let supervisor = supervisor.await.unwrap().0.get_cell();
        drop(
            crate::driver::recover(&handle, &context, supervisor)
                .await
                .unwrap(),
        );
        assert_eq!(handle.applied_index.load(Ordering::Acquire), 0);
    }
}
