//! The handle of the catalog, the Raft group for definitions that all partitions share, such as queues.
//!
//! Gateways read its machine under a lock, without a message to the actor. Only the actor changes it.

mod actor;
pub(crate) mod expiry;
mod fence;
mod growth;
mod progress;
mod registry_log;

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use laneway_core::catalog::{CatalogCommand, CatalogMachine, CatalogRefusal, CatalogReply};
use laneway_core::ids::{CatalogVersion, PartitionId};
use laneway_raft::{Group, Leadership};
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};

use crate::caller::WhoseOutcome;
use crate::driver::{Common, Handle, Link, Msg};
use crate::error::{ErrorClass, ErrorCode, RequestError};
use crate::fence::FenceState;
use crate::level::ClusterLevel;
use crate::options::NodeLimits;
use crate::position::At;

pub(crate) use actor::RunningCatalog;
pub use growth::{GROWTH_TABLE, stored_growth};
pub use progress::Progress;

/// The catalog as the rest of the node sees it.
#[derive(Debug)]
pub struct CatalogHandle {
    machine: RwLock<CatalogMachine>,
    pub(crate) published: watch::Sender<growth::Published>,
    /// Version of the newest applied change.
    pub version: watch::Sender<u64>,
    progress: Mutex<Progress>,
    /// Who leads, as this replica sees it.
    pub leadership: watch::Sender<Leadership>,
    pub serving: AtomicBool,
    pub applied_index: AtomicU64,
    pub checkpoint_index: AtomicU64,
    pub(crate) fence: Arc<FenceState>,
    pub(crate) level: Arc<ClusterLevel>,
    link: Link,
    registry_log: registry_log::RegistryLog,
}

impl CatalogHandle {
    /// The machine is empty until the replica is opened.
    pub(crate) fn new(limits: &NodeLimits, initial_partitions: u16) -> Arc<Self> {
        Arc::new(Self {
            published: watch::Sender::new(growth::Published::new(initial_partitions, initial_partitions, 0)),
            version: watch::Sender::new(0),
            progress: Mutex::default(),
            machine: RwLock::new(actor::empty_machine(limits)),
            leadership: watch::Sender::default(),
            serving: AtomicBool::new(false),
            applied_index: AtomicU64::new(0),
            checkpoint_index: AtomicU64::new(0),
            fence: Arc::default(),
            level: Arc::default(),
            link: Link::new(limits),
            registry_log: registry_log::RegistryLog::default(),
        })
    }

    /// The machine as applied here; may miss what another leader has committed.
    pub fn machine(&self) -> RwLockReadGuard<'_, CatalogMachine> {
        self.machine.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Only the actor and its recovery may change the machine.
    fn machine_mut(&self) -> RwLockWriteGuard<'_, CatalogMachine> {
        self.machine.write().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn stopped(&self) -> Option<String> {
        self.link.current().stopped.clone()
    }

    pub fn group(&self) -> Option<Group> {
        self.link.group()
    }

    /// Commits a change. Fails like [`crate::partition::PartitionHandle::ask`].
    pub async fn propose(&self, command: CatalogCommand) -> Result<At<CatalogReply>, RequestError> {
        let waiting = self.submit(command, 0)?;
        let outcome = waiting.outcome(self.link.waits, self).await?;
        match outcome.answer {
            CatalogReply::Refused(refusal) => {
                let message = match refusal {
                    CatalogRefusal::QueuesFull => "queues_max is reached; delete some queues or raise it",
                    CatalogRefusal::GroupsFull => {
                        "the queue has reached groups_max; use an existing consumer group or raise it"
                    }
                };
                Err(RequestError::of(
                    ErrorClass::Overloaded,
                    ErrorCode::LimitReached,
                    message,
                ))
            }
            _ => Ok(outcome),
        }
    }

    /// Waits until all that was committed is applied here, as a quorum confirms. Fails on a follower.
    pub async fn read_index(&self) -> Result<(), RequestError> {
        self.confirm_read().await.map(drop)
    }

    /// The catalog's version as applied here.
    pub fn version(&self) -> CatalogVersion {
        CatalogVersion(*self.version.borrow())
    }

    /// The applied index and the machine's digest at that index. Only the actor sees both at one moment.
    pub async fn digest(&self) -> Result<(u64, u64), RequestError> {
        let (reply, digest) = oneshot::channel();
        if !self.cast(Msg::Custom(reply)) {
            return Err(self.not_taken_up());
        }
        digest.await.map_err(|_| self.not_taken_up())
    }
}

impl fmt::Display for CatalogHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        PartitionId::CATALOG.fmt(f)
    }
}

impl WhoseOutcome for CatalogHandle {
    fn not_taken_up(&self) -> RequestError {
        self.link.no_leader("the catalog")
    }
}

impl Handle for CatalogHandle {
    type Replica = RunningCatalog;

    fn common(&self) -> Common<'_> {
        Common {
            id: PartitionId::CATALOG,
            leadership: &self.leadership,
            serving: &self.serving,
            applied_index: &self.applied_index,
            checkpoint_index: &self.checkpoint_index,
            link: &self.link,
        }
    }
}
