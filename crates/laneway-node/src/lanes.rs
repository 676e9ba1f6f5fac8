//! Lane queues, one file per verb: the gateway's side is a method of [`Lanes`], the leader's side an `AtLeader` request.

pub(crate) mod ack;
pub(crate) mod browse;
pub(crate) mod busy;
mod claim_guard;
mod configure;
pub(crate) mod dead_letters;
mod discovery;
pub(crate) mod fetch;
mod groups;
pub(crate) mod lag;
mod nack;
mod names;
mod overdue;
mod payloads;
pub(crate) mod plain;
pub(crate) mod pop;
pub(crate) mod purge;
mod push;
pub(crate) mod queues;
pub(crate) mod read;
mod resolve;
pub(crate) mod seek;
#[cfg(test)]
mod tests;
pub(crate) mod traces;
pub(crate) mod transact;
mod whole;
pub(crate) mod written;

pub use claim_guard::PopReply;

use std::sync::Arc;

use laneway_core::catalog::{CatalogCommand, CatalogReply};
use laneway_core::ids::CatalogVersion;
use laneway_core::settings::{GroupRow, GroupStart, QueueRow};
use laneway_replica::Replicas;
use laneway_replica::caller::WhoseOutcome;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::api::RequestError;
use crate::encryption::Keyring;
use crate::routing::catalog::not_taken_everywhere;
use crate::routing::{Router, unexpected};
use crate::waiting::Waiters;

/// How often a request is tried again after a refusal that a new look at the queue cures.
const STALE_RETRIES_MAX: u32 = 5;

/// Serves the requests on lane queues. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Lanes {
    router: Arc<Router>,
    replicas: Arc<Replicas>,
    waiters: Arc<Waiters>,
    keyring: Arc<Keyring>,
}

impl Lanes {
    pub(crate) fn new(router: Arc<Router>, waiters: Arc<Waiters>, keyring: Arc<Keyring>) -> Self {
        Self {
            replicas: Arc::clone(&router.replicas),
            router,
            waiters,
            keyring,
        }
    }

    /// Starts the background tasks that finish abandoned transactions.
    pub(crate) fn spawn_tasks(&self) -> Vec<JoinHandle<()>> {
        let spawn = |partition| tokio::spawn(overdue::end_overdue_bundles(self.clone(), partition));
        self.replicas.partitions.iter().cloned().map(spawn).collect()
    }

    /// The queue's row as known here, if it is listed.
    pub(crate) fn known_queue(&self, name: &str) -> Option<QueueRow> {
        self.replicas
            .catalog
            .machine()
            .queue(name)
            .filter(|row| row.listed)
            .cloned()
    }

    /// The queue's row, created when there is none.
    pub(crate) async fn queue_for_push(&self, name: &str) -> Result<Arc<QueueRow>, RequestError> {
        if let Some(row) = self.known_queue(name) {
            return Ok(Arc::new(row));
        }
        let command = CatalogCommand::CreateQueue {
            name: name.to_owned(),
            listed: true,
        };
        match self.router.propose_to_catalog(command).await?.answer {
            (CatalogReply::Queue { row, .. }, _) => Ok(Arc::new(row)),
            (reply, _) => Err(unexpected(&reply)),
        }
    }

    /// The queue and the group's registration on it, made when there is none and known to every partition. Leaders are looked
    /// for until `leader_by`. `start` says where a group starts that is not registered, by the queue's row here; it is asked while the
    /// catalog here stands still.
    ///
    /// If the group gets only the newest message of each lane, which it does from its registration on if that `conflates`, the
    /// version of the catalog comes with it that this is known from.
    pub(crate) async fn group_for_pop(
        &self,
        queue: &str,
        group: &str,
        start: impl FnOnce(Option<&QueueRow>) -> GroupStart,
        conflates: bool,
        leader_by: Instant,
    ) -> Result<(QueueRow, Option<CatalogVersion>), RequestError> {
        let known = {
            let catalog = self.replicas.catalog.machine();
            let row = catalog.queue(queue);
            let known = row.and_then(|row| {
                let version = catalog.group(row.id, group)?.version;
                Some((row.clone(), version, catalog.conflates(row.id, group)))
            });
            known.ok_or_else(|| start(row))
        };
        let is_new = known.is_err();
        let (row, version, conflates) = match known {
            Ok(known) => known,
            Err(start) => {
                let (queue, group) = (queue.to_owned(), group.to_owned());
                let command = if conflates {
                    CatalogCommand::RegisterConflatingGroup { queue, group, start }
                } else {
                    CatalogCommand::RegisterGroup { queue, group, start }
                };
                match self
                    .router
                    .propose_to_catalog_by(leader_by, command)
                    .await?
                    .answer
                {
                    (
                        CatalogReply::Group {
                            queue,
                            group: GroupRow { version, .. },
                            conflates,
                            ..
                        },
                        _,
                    ) => (queue, version, conflates),
                    (reply, _) => return Err(unexpected(&reply)),
                }
            }
        };
        match self.router.lacking(version.0, Some(leader_by)).await {
            None => Ok((row, conflates.then_some(version))),
            Some(partition) if is_new => Err(not_taken_everywhere(partition)),
            Some(partition) => Err(partition.not_taken_up()),
        }
    }
}
