//! What a survivor does at the coordinator's request.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use laneway_core::catalog::CatalogEntry;
use laneway_core::command::{Command, Entry, RecoveryCommand};
use laneway_core::ids::PartitionId;
use laneway_core::time::Stamps;
use laneway_raft::{ForcedEntries, PeerCallError};
use laneway_replica::partition::Ask;
use laneway_storage::codec::{self, Origin};
use serde::{Deserialize, Serialize};

use super::inventory::Inventory;
use super::plan::{Force, LostSplit, Step};
use crate::cluster::Cluster;
use crate::routing::{AskError, AtNode};

const INVENTORY_WAIT: Duration = Duration::from_secs(15);

/// Covers replaying a replica's log.
const STEP_WAIT: Duration = Duration::from_secs(120);

/// Identifies the recovery that last fenced here; only its steps are run. The lock is held for a whole
/// request, so a later recovery sees each step of an earlier one either done or rejected.
pub(in crate::cluster) type Token = tokio::sync::Mutex<Option<u64>>;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    Inventory,
    Fence { token: u64, raft_ids: BTreeSet<u64> },
    Run { token: u64, step: Step },
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Response {
    Inventory(Box<Inventory>),
    Done,
    /// Nothing was done.
    OtherToken(Option<u64>),
}

#[derive(Debug)]
pub(super) enum CallError {
    Silent(String),
    /// The node responded.
    Failed(String),
}

impl Cluster {
    pub(super) async fn call_for_recovery(
        self: &Arc<Self>,
        node: u16,
        request: Request,
    ) -> Result<Response, CallError> {
        if self.router.peers.is_none() || node == self.router.local.identity().node {
            return self.run_to_end(request).await.map_err(CallError::Failed);
        }
        let wait = if matches!(request, Request::Inventory) {
            INVENTORY_WAIT
        } else {
            STEP_WAIT
        };
        let response = self.router.ask_node(node, wait, &request).await;
        response.map_err(|error| match error {
            AskError::Call(PeerCallError::Refused { reason, .. }) => CallError::Failed(reason),
            AskError::Call(
                PeerCallError::NotConnected { reason, .. } | PeerCallError::NoAnswer { reason, .. },
            ) => CallError::Silent(reason),
            other => CallError::Failed(other.to_string()),
        })
    }

    /// A step that was cancelled would leave its replica closed.
    async fn run_to_end(self: &Arc<Self>, request: Request) -> Result<Response, String> {
        let task = tokio::spawn(Box::pin(Arc::clone(self).run_request(request)));
        task.await.map_err(|error| error.to_string())?
    }

    async fn run_request(self: Arc<Self>, request: Request) -> Result<Response, String> {
        let peers = self.router.peers.as_ref().ok_or("this node runs by itself")?;
        let mut current = self.recovery.lock().await;
        match request {
            Request::Inventory => {
                let inventory = self.inventory(peers, *current).await?;
                return Ok(Response::Inventory(Box::new(inventory)));
            }
            Request::Fence { token, raft_ids } => {
                self.fence(peers, &raft_ids)
                    .await
                    .map_err(|error| error.to_string())?;
                *current = Some(token);
            }
            Request::Run { token, .. } if *current != Some(token) => {
                return Ok(Response::OtherToken(*current));
            }
            Request::Run { step, .. } => self.run_step(step).await?,
        }
        Ok(Response::Done)
    }

    async fn run_step(&self, step: Step) -> Result<(), String> {
        let replicas = &self.replicas;
        match step {
            Step::Force(force) => {
                let (group, last) = (force.group, force.last);
                tracing::warn!(
                    partition = %group,
                    last_index = last.0,
                    "this node becomes the only voter of a group that lost its quorum"
                );
                let forced = replicas.force_group(group, last, force.into_entries()).await;
                forced.map_err(|error| error.to_string())
            }
            Step::Recreate {
                partition,
                split,
                term_floor,
            } => {
                tracing::warn!(%partition, "no replica of a partition is left, so it starts empty");
                let created = replicas.recreate_partition(partition, split, term_floor).await;
                created.map_err(|error| error.to_string())
            }
            Step::Split { parent, split } => {
                let partition = replicas.own_partition(parent).map_err(|error| error.message)?;
                for command in split.commands() {
                    // The next inventory shows whether it was applied.
                    let proposed = partition.ask(Ask::Command(command, Bytes::new()), 0).await;
                    proposed.map_err(|error| error.message)?;
                }
                Ok(())
            }
        }
    }
}

impl Force {
    /// Applying an entry never lowers the stamps, so forced entries need none.
    fn into_entries(self) -> ForcedEntries {
        let (origin, stamps) = (Origin::default(), Stamps::default());
        let before = if self.group == PartitionId::CATALOG {
            let commands = self.repairs;
            codec::encode_catalog_entry(origin, &CatalogEntry { stamps, commands })
        } else {
            skip_ids_entry()
        };
        ForcedEntries {
            term_floor: self.term_floor,
            before: Some(before),
            learners: self.learners,
            after: self
                .splits
                .into_iter()
                .flat_map(LostSplit::commands)
                .map(forced_entry)
                .collect(),
        }
    }
}

impl LostSplit {
    /// Each needs an entry of its own.
    fn commands(self) -> [Command; 2] {
        let split = if self.child_survives {
            Command::Recovery(RecoveryCommand::AdoptSplit(self.split))
        } else {
            Command::Split(self.split)
        };
        [
            Command::Recovery(RecoveryCommand::UnblockSplit(self.split)),
            split,
        ]
    }
}

/// The first entry of a partition that may have gone back in time.
pub(crate) fn skip_ids_entry() -> Bytes {
    forced_entry(Command::Recovery(RecoveryCommand::SkipIds))
}

fn forced_entry(command: Command) -> Bytes {
    let entry = Entry {
        stamps: Stamps::default(),
        commands: vec![command],
        blob: Bytes::new(),
    };
    codec::encode_entry(Origin::default(), &entry)
}

impl AtNode for Request {
    type Host = Arc<Cluster>;
    type Answer = Response;

    async fn run(self, cluster: &Arc<Cluster>, _: u16) -> Result<Response, String> {
        cluster.run_to_end(self).await
    }
}
