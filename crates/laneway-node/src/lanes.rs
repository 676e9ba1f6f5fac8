//! Lane queues, one file per verb: the gateway's side is a method of [`Lanes`], the leader's side an `AtLeader` request.

pub(crate) mod ack;
pub(crate) mod backlog;
pub(crate) mod browse;
pub(crate) mod busy;
mod claim_guard;
mod configure;
pub mod controls;
pub(crate) mod dead_letter_list;
pub(crate) mod dead_letters;
mod fan_out;
pub(crate) mod fetch;
mod groups;
pub(crate) mod lag;
mod nack;
mod names;
mod overdue;
pub(crate) mod page;
mod payloads;
pub(crate) mod plain;
pub(crate) mod pop;
pub(crate) mod purge;
mod push;
pub(crate) mod queues;
pub(crate) mod read;
mod resolve;
pub(crate) mod seek;
pub(crate) mod spans;
#[cfg(test)]
mod tests;
pub(crate) mod traces;
pub(crate) mod transact;
pub(crate) mod triage;
mod whole;
pub(crate) mod written;

pub use claim_guard::PopReply;

use std::sync::Arc;

use laneway_core::catalog::{CatalogCommand, CatalogReply};
use laneway_core::settings::QueueRow;
use laneway_replica::Replicas;
use tokio::task::JoinHandle;

use crate::api::RequestError;
use crate::encryption::Keyring;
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
    sources: Arc<pop::SourceCache>,
}

impl Lanes {
    pub(crate) fn new(router: Arc<Router>, waiters: Arc<Waiters>, keyring: Arc<Keyring>) -> Self {
        Self {
            replicas: Arc::clone(&router.replicas),
            router,
            waiters,
            keyring,
            sources: Arc::default(),
        }
    }

    /// Starts the background tasks that finish abandoned transactions.
    pub(crate) fn spawn_tasks(&self) -> Vec<JoinHandle<()>> {
        let lanes = self.clone();
        vec![
            self.replicas
                .spawn_per_partition(move |partition| overdue::end_overdue_bundles(lanes.clone(), partition)),
        ]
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
}
