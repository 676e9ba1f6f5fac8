//! Long polls: where work is ready, and who waits for it.
//!
//! The local replicas publish their readiness to the [`Board`]. A request registers a [`Waiter`], takes a
//! ticket for a partition with work and claims there, or sleeps until there is one. The board holds state,
//! not events, so no wake-up can be lost. A [`Probe`] asks the leaders, in case a local replica lags. For a
//! partition without a local replica, its leader's [`Feed`] publishes. For message queues, the leader wakes
//! only as many nodes as it has messages for: see [`turns`].

mod board;
pub(crate) mod context;
mod feed;
pub(crate) mod lost;
mod notices;
pub(crate) mod parallel;
mod probe;
mod proof;
mod protocol;
mod remote;
mod rounds;
#[cfg(test)]
mod tests;
mod turns;
mod waiter;
mod watch;
pub mod workers;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use laneway_core::catalog::CatalogMachine;
use laneway_core::ids::{CatalogVersion, PartitionId, QueueId, Slot};
use laneway_replica::Replicas;
use laneway_replica::ready::{Consumer, ReadyKey, ReadySink};
use parking_lot::Mutex;
use tokio::sync::watch::Sender;
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;

pub use self::context::ReceiveContext;
pub use self::lost::ReceiveIds;
use crate::api::{ErrorClass, ErrorCode, RequestError};
use crate::background::{Runner, Task};
use crate::routing::Router;

pub(crate) use board::Board;
pub(crate) use feed::{EndedJobs, Feed, ReadyUpdates, Subscribe, SubscribeEnd};
pub(crate) use probe::Probe;
pub(crate) use proof::{Prove, ProveWatched};
pub(crate) use protocol::{Notice, Watch};
pub(crate) use turns::REPORT_AFTER;
pub(crate) use waiter::{Ticket, Waiter};
pub(crate) use watch::ROUND_TRIP_MAX;

/// Catalog changes within this time share one pass over the waiters.
const CATALOG_PAUSE: Duration = Duration::from_millis(10);

/// One request in so many ignores who leads a partition, so that those on nodes without consumers do not
/// starve.
const UNBIASED_EVERY: u32 = 4;

/// A consumer with its queue, or `None` for several queues.
type Query = (Consumer, Option<QueueId>);

/// What a request waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Interest {
    pub(crate) consumer: Consumer,
    /// Sorted.
    pub(crate) queues: Arc<[QueueId]>,
    /// Version of the group's registration on its one queue. If set, other catalog changes do not wake the
    /// request.
    pub(crate) registration: Option<CatalogVersion>,
}

impl Interest {
    pub(crate) fn new(sorted_queues: impl IntoIterator<Item = QueueId>, consumer: Consumer) -> Self {
        Self {
            consumer,
            queues: sorted_queues.into_iter().collect(),
            registration: None,
        }
    }

    /// The queue, if there is exactly one.
    pub(crate) fn only_queue(&self) -> Option<QueueId> {
        (self.queues.len() == 1).then(|| self.queues[0])
    }

    fn query(&self) -> Query {
        (self.consumer.clone(), self.only_queue())
    }

    pub(crate) fn covers(&self, queue: QueueId) -> bool {
        self.queues.binary_search(&queue).is_ok()
    }

    fn is_unchanged_in(&self, catalog: &CatalogMachine) -> bool {
        match (&self.consumer, self.only_queue(), self.registration) {
            (Consumer::Group(group) | Consumer::Lane { group, .. }, Some(queue), Some(version)) => catalog
                .group(queue, group)
                .is_some_and(|row| row.version == version),
            (Consumer::Messages, Some(queue), _) => catalog.messages().queue(queue).is_some(),
            _ => false,
        }
    }
}

/// The long polls of a node.
#[derive(Debug)]
pub(crate) struct Waiters {
    router: Arc<Router>,
    replicas: Arc<Replicas>,
    board: Arc<Board>,
    slots: Semaphore,
    feed: Arc<Feed>,
    recent: Sender<remote::Recent>,
    /// Each one starts a renewal of the watch at every peer.
    snapshots: Sender<Arc<watch::Snapshot>>,
    queue_added: Notify,
    proof: Mutex<Option<Arc<proof::Proof>>>,
    lost: lost::LostLeases,
    /// When a request last responded without each partition.
    late: Mutex<BTreeMap<PartitionId, Instant>>,
    pub(crate) workers: workers::Workers,
}

impl Waiters {
    pub(crate) fn new(router: Arc<Router>, feed: Arc<Feed>) -> Self {
        let replicas = Arc::clone(&router.replicas);
        let slots = Semaphore::new(replicas.limits.parked_pops_max as usize);
        Self {
            workers: workers::Workers::new(replicas.memory()),
            router,
            replicas,
            board: Arc::clone(&feed.board),
            slots,
            feed,
            recent: Sender::default(),
            snapshots: Sender::default(),
            queue_added: Notify::new(),
            proof: Mutex::default(),
            lost: lost::LostLeases::default(),
            late: Mutex::default(),
        }
    }

    pub(crate) fn spawn_tasks(self: &Arc<Self>, runner: &Runner) {
        runner.spawn(Task::LongPollProbes, self, Self::probe_leaders);
        runner.spawn(Task::LongPollCatalog, self, Self::watch_catalog);
        if let Some(peers) = &self.router.peers {
            runner.spawn(Task::LongPollProbes, self, Self::follow_remote);
            runner.spawn(Task::LongPollProbes, self, Self::publish_watched);
            runner.spawn(Task::LongPollFeed, self, Self::expire_turns);
            runner.spawn_per_peer(Task::LongPollProbes, peers, self, |waiters, _, peer| async move {
                waiters.renew_watch(peer).await;
            });
            runner.spawn_per_peer(Task::LongPollFeed, peers, self, |waiters, _, peer| async move {
                let updates = waiters.feed.send_to(&waiters.router, peer);
                tokio::join!(updates, waiters.send_notices(peer));
            });
        }
    }

    /// Registers a request. It is told of later catalog changes only, so read the catalog again before
    /// sleeping.
    pub(crate) fn wait_for(&self, interest: Interest) -> Waiter<'_> {
        let waiter = Waiter::new(&self.board, interest);
        let interest = waiter.interest();
        self.follow(interest.query());
        if let (Consumer::Lane { lane, .. }, Some(queue)) = (&interest.consumer, interest.only_queue()) {
            // Single lanes are tracked only while someone waits, so a new waiter starts with one claim.
            let key = ReadyKey {
                consumer: interest.consumer.clone(),
                queue,
            };
            self.board
                .publish(self.router.partition_of_slot(Slot::of(queue, lane)), &key, 1);
        }
        waiter
    }

    /// Which partitions one request should try first: usually those that this node leads, so that neither the
    /// claim nor its acks are forwarded.
    pub(crate) fn preference(&self) -> impl Fn(PartitionId) -> bool + Copy {
        let is_biased = !rand::random_ratio(1, UNBIASED_EVERY);
        move |partition| is_biased && self.replicas.leads(partition)
    }

    /// The partitions in which the board shows work for `key`, each with its count.
    pub(crate) fn ready_partitions(&self, key: &ReadyKey) -> Vec<(PartitionId, usize)> {
        self.board.lock().ready_partitions(key)
    }

    /// The right to wait for messages; there is a bound on those who do.
    pub(crate) fn parking_slot(&self) -> Result<tokio::sync::SemaphorePermit<'_>, RequestError> {
        self.slots.try_acquire().map_err(|_| {
            let message = format!(
                "{} requests wait for messages on this node, which is its limit; retry after a moment or raise parked_pops_max",
                self.replicas.limits.parked_pops_max
            );
            RequestError::of(ErrorClass::Overloaded, ErrorCode::Overloaded, message)
        })
    }

    /// How many requests sleep until there is work.
    pub(crate) fn parked(&self) -> u64 {
        self.board.lock().sleeping() as u64
    }

    async fn watch_catalog(self: Arc<Self>) {
        let catalog = &self.replicas.catalog;
        let mut version = catalog.version.subscribe();
        let mut seen = None;
        loop {
            {
                let machine = catalog.machine();
                // Creating a message queue raises the version and the count by one, and concerns no waiter.
                let other_changes = Some(
                    machine
                        .version()
                        .0
                        .wrapping_sub(machine.messages().queue_count() as u64),
                );
                if std::mem::replace(&mut seen, other_changes) != other_changes {
                    self.board
                        .lock()
                        .interrupt(|interest| !interest.is_unchanged_in(&machine));
                }
            }
            tokio::time::sleep(CATALOG_PAUSE).await;
            if version.changed().await.is_err() {
                return;
            }
        }
    }
}
