//! A queue's live workers, gathered from all nodes, and the backlogs that have none.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use laneway_core::ids::QueueId;
use laneway_core::time::WallTime;
use laneway_replica::clock::Clock;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::queues::Figures;
use super::{Inspector, Kind, Member, Scope};
use crate::access::Principal;
use crate::messages::{DEFAULT_PROJECT, Error, QueueRef};
use crate::routing::AtNode;
use crate::waiting::workers::{Consumer, Listing, Source, Worker};

const PEER_TIMEOUT: Duration = Duration::from_secs(1);

/// Asks a node for the consumers of these queues, by project.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct ListWorkers(BTreeMap<String, BTreeSet<QueueId>>);

/// Who consumes a queue or realm.
#[derive(Debug, Default)]
pub struct QueueWorkers {
    /// Each with the time of its last request.
    pub consumers: BTreeMap<Consumer, WallTime>,
    /// Webhooks that are not paused. One that backs off makes no requests.
    pub webhooks: usize,
    /// The backlogs with no consumer and nothing in flight, each with its consumer group.
    pub unattended: Vec<(Option<String>, u64)>,
    /// Nodes that are down, or are too old to know their workers.
    pub missing_nodes: Vec<u16>,
    /// Some node has more consumers than it keeps.
    pub is_truncated: bool,
}

impl Inspector {
    /// The workers of the queue or realm that `scope` names.
    pub fn queue_workers<'a>(&'a self, scope: Scope<'a>) -> BoxFuture<'a, Result<QueueWorkers, Error>> {
        Box::pin(async move {
            let members = self.members_of_one(scope).await?;
            // The backlog is read first, so that a consumer that starts in between is not missed.
            let backlogs = self.idle_backlogs(&members).await?;
            let mut workers = self.gather(&members).await;
            let catalog = self.router.replicas.catalog.machine();
            for member in members.iter().filter(|member| member.kind == Kind::Message) {
                let subscriptions = catalog.messages().subscriptions(member.id);
                workers.webhooks += subscriptions.filter(|webhook| !webhook.paused).count();
            }
            if workers.webhooks == 0 && !workers.is_truncated {
                let groups: BTreeSet<_> = workers.consumers.keys().map(|one| one.group.as_deref()).collect();
                let is_unattended = |(group, _): &(Option<String>, u64)| match group {
                    Some(name) => !groups.contains(&Some(name.as_str())),
                    None => groups.is_empty(),
                };
                workers.unattended = backlogs.into_iter().filter(is_unattended).collect();
            }
            Ok(workers)
        })
    }

    /// Records that `worker` has renewed leases in a message queue, which it was allowed to.
    pub fn record_renewal(&self, worker: Worker, queue: &QueueRef) {
        let catalog = self.router.replicas.catalog.machine();
        if let Some(row) = catalog.messages().find(&queue.project, &queue.key) {
            let (workers, source) = (&self.lanes.waiters.workers, Source::Queue(row.queue_id()));
            let consumer = Consumer {
                group: None,
                worker: Some(Arc::new(worker)),
            };
            workers.record(&row.project, source, consumer, Duration::ZERO);
        }
    }

    /// The same for a lane queue. Its renewal names only a lease, so the queue and the group are the worker's
    /// own word.
    pub fn record_lane_renewal(&self, worker: Worker, caller: &Principal, queue: &str, group: &str) {
        let catalog = self.router.replicas.catalog.machine();
        if caller.in_default_project()
            && caller.can_access(queue)
            && let Some(row) = catalog.queue(queue)
            && catalog.group(row.id, group).is_some()
        {
            let workers = &self.lanes.waiters.workers;
            let consumer = Consumer {
                group: Some(group.into()),
                worker: Some(Arc::new(worker)),
            };
            workers.record(DEFAULT_PROJECT, Source::Queue(row.id), consumer, Duration::ZERO);
        }
    }

    /// The backlogs of which nothing is in flight. A client that holds messages may be silent until it
    /// settles them.
    async fn idle_backlogs(&self, members: &[Member]) -> Result<Vec<(Option<String>, u64)>, Error> {
        if let [queue] = members {
            // Messages are meant to wait in a dead-letter queue.
            if queue.is_dead_letter_queue {
                return Ok(Vec::new());
            }
            if queue.kind == Kind::Lane {
                let groups = self.groups(&queue.name).await?;
                if !groups.is_empty() {
                    let idle = groups
                        .into_iter()
                        .filter(|one| one.lag > 0 && one.leased_lanes == 0);
                    return Ok(idle.map(|group| (Some(group.row.name), group.lag)).collect());
                }
            }
        }
        let depth = Figures::sum(self.measure(members, false).await?.0).depth;
        let is_idle = depth.backlog > 0 && depth.in_flight == 0;
        Ok(Vec::from_iter(is_idle.then_some((None, depth.backlog))))
    }

    async fn gather(&self, members: &[Member]) -> QueueWorkers {
        let mut request = ListWorkers::default();
        for member in members {
            let project = member.row.as_ref().map_or(DEFAULT_PROJECT, |row| &*row.project);
            request.0.entry(project.to_owned()).or_default().insert(member.id);
        }
        let (mut workers, mut listings) = (QueueWorkers::default(), vec![self.local_workers(&request)]);
        let responses = self
            .router
            .ask_nodes(self.router.responding_peers(), PEER_TIMEOUT, &request)
            .await;
        workers.missing_nodes = responses.missing(self.router.all_peers());
        listings.extend(responses.received());
        let now = self.router.replicas.clock.wall_us();
        for listing in listings {
            workers.is_truncated |= listing.is_truncated;
            for (consumer, age) in listing.consumers {
                let at = WallTime(now.saturating_sub(age.as_micros().try_into().unwrap_or(u64::MAX)));
                let latest = workers.consumers.entry(consumer).or_default();
                *latest = at.max(*latest);
            }
        }
        workers
    }

    fn local_workers(&self, request: &ListWorkers) -> Listing {
        let (catalog, mut all) = (self.router.replicas.catalog.machine(), Listing::default());
        for (project, queues) in &request.0 {
            let lane_queues: Vec<_> = queues.iter().filter_map(|id| catalog.queue_by_id(*id)).collect();
            let includes = |source: &Source| match source {
                Source::Queue(id) => queues.contains(id),
                Source::Filter(filter) => lane_queues.iter().any(|row| filter.matches(row)),
                Source::JobNames(..) | Source::Misses(_) => false,
            };
            let listing = self.lanes.waiters.workers.list(project, Instant::now(), includes);
            all.consumers.extend(listing.consumers);
            all.is_truncated |= listing.is_truncated;
        }
        all
    }
}

impl AtNode for ListWorkers {
    type Host = Inspector;
    type Answer = Listing;

    async fn run(self, inspector: &Inspector, _: u16) -> Result<Listing, String> {
        Ok(inspector.local_workers(&self))
    }
}
