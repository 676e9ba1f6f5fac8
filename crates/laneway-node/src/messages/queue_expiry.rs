//! Deletes the queues that nobody has received from for their `expiresAfter`.
//!
//! Nothing but the setting is replicated. Each node remembers until when it served a receive, and the
//! catalog's leader asks all nodes every second and counts down. Every doubt favours the queue: the countdown
//! stands still unless all nodes respond, and starts again under a new leader and after any node's restart.

pub(crate) mod advance;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use laneway_core::ids::{CatalogVersion, QueueId};
use laneway_core::messages::{AdminAction, QueueAction, Setting};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::error::failed;
use super::validate::WAIT_SECONDS;
use super::{Error, Messages, Queue};
use crate::access::Access;
use crate::api::RequestError;
use crate::background::Next;
use crate::routing::AtNode;
use crate::routing::join::join_all;

const INTERVAL: Duration = Duration::from_secs(1);
const PEER_TIMEOUT: Duration = Duration::from_secs(1);

/// The most that one round counts. After a longer gap, the cluster may have been unable to serve receives.
const STEP_MAX: Duration = Duration::from_secs(2);

/// Keeps a round short, so that no deletion rests on old responses.
const DELETIONS_PER_ROUND_MAX: usize = 64;

/// How often the catalog's leader looks for implicit dead-letter queues that it can delete.
const ORPHAN_INTERVAL: Duration = Duration::from_secs(30);

/// The receives that this node has served, for the queues that expire.
#[derive(Debug)]
pub(super) struct Usage {
    clock_offset_us: Arc<AtomicU64>,
    started: Moment,
    used_until: Mutex<BTreeMap<QueueId, Moment>>,
}

/// A real time, and how far `ctl dev advance` had moved the clock by then.
#[derive(Clone, Copy, Debug)]
struct Moment {
    at: Instant,
    offset_us: u64,
}

impl Usage {
    pub(super) fn new(clock_offset_us: &Arc<AtomicU64>) -> Self {
        Self {
            clock_offset_us: Arc::clone(clock_offset_us),
            started: Moment {
                at: Instant::now(),
                offset_us: clock_offset_us.load(Ordering::Relaxed),
            },
            used_until: Mutex::default(),
        }
    }

    /// Records a receive that may wait for `wait`.
    pub(super) fn record(&self, queue: &Queue, wait: Duration) {
        if expires_after(queue).is_some() {
            let at = Instant::now() + wait;
            let offset_us = self.clock_offset_us.load(Ordering::Relaxed);
            let mut used_until = self.used_until.lock();
            let at = used_until
                .get(&queue.queue_id())
                .map_or(at, |latest| latest.at.max(at));
            used_until.insert(queue.queue_id(), Moment { at, offset_us });
        }
    }
}

/// Asks a node which queues it has served within this time.
///
/// The response is `None` if the node started within that time, and so cannot know.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ListUsedQueues(Duration);

type UsedQueues = Option<Vec<QueueId>>;

/// What the catalog's leader knows.
#[derive(Debug, Default)]
pub(super) struct Countdowns {
    /// The version of the catalog from which `queues` was filled.
    version: Option<CatalogVersion>,
    /// Each queue that expires, with the time that it has left.
    queues: BTreeMap<QueueId, (Arc<Queue>, Duration)>,
    /// When the last round began in which every node responded.
    counted: Option<Instant>,
    orphans_checked: Option<Instant>,
}

impl Countdowns {
    fn follow<'a>(&mut self, queues: impl Iterator<Item = &'a Arc<Queue>>) {
        let known = std::mem::take(&mut self.queues);
        for queue in queues {
            let Some(full) = expires_after(queue) else {
                continue;
            };
            let left = match known.get(&queue.queue_id()) {
                Some((old, left)) if old.version == queue.version => *left,
                _ if queue.updated == queue.created => full + STEP_MAX,
                // A receive that began before the queue had the setting was not recorded, and may still wait.
                _ => full + STEP_MAX + Duration::from_secs((*WAIT_SECONDS.end()).into()),
            };
            self.queues.insert(queue.queue_id(), (Arc::clone(queue), left));
        }
    }

    fn restart(&mut self, id: QueueId) {
        if let Some((queue, left)) = self.queues.get_mut(&id) {
            *left = expires_after(queue).unwrap_or_default().max(*left);
        }
    }

    fn count(&mut self, elapsed: Duration, responses: Vec<UsedQueues>) {
        for (_, left) in self.queues.values_mut() {
            *left = left.saturating_sub(elapsed.min(STEP_MAX));
        }
        for response in responses {
            let used = response.unwrap_or_else(|| self.queues.keys().copied().collect());
            used.into_iter().for_each(|id| self.restart(id));
        }
    }
}

impl Messages {
    pub(super) async fn expire_queues(
        &self,
        access: &Access,
        countdowns: &mut Countdowns,
    ) -> Result<Next, RequestError> {
        if countdowns
            .orphans_checked
            .is_none_or(|at| at.elapsed() >= ORPHAN_INTERVAL)
        {
            let deleted = Box::pin(self.delete_orphans(|_| true)).await;
            countdowns.orphans_checked = Some(Instant::now());
            deleted.map_err(failed)?;
        }
        let version = Some(self.replicas.catalog.version());
        if countdowns.version != version {
            self.catalog(|catalog| countdowns.follow(catalog.queues()));
            countdowns.version = version;
        }
        if countdowns.queues.is_empty() {
            countdowns.counted = None;
            return Ok(Next::after(INTERVAL));
        }
        let now = Instant::now();
        let elapsed = countdowns.counted.map_or(Duration::ZERO, |counted| now - counted);
        // A peer's period ends when the request arrives, which can be that much later.
        let request = ListUsedQueues(elapsed + PEER_TIMEOUT);
        let Some(responses) = self.ask_all_nodes(request, self.used_queues(request)).await else {
            return Ok(Next::after(INTERVAL));
        };
        countdowns.counted = Some(now);
        countdowns.count(elapsed, responses);
        let error = self.delete_expired(access, countdowns).await.err();
        Ok(Next::after(INTERVAL).despite(error.map(failed)))
    }

    fn used_queues(&self, ListUsedQueues(within): ListUsedQueues) -> UsedQueues {
        self.catalog(|catalog| {
            let mut used_until = self.usage.used_until.lock();
            used_until.retain(|id, _| catalog.queue(*id).is_some());
            let recent = used_until
                .iter()
                .filter(|(_, until)| until.at.elapsed() <= within);
            (self.usage.started.at.elapsed() > within).then(|| recent.map(|(id, _)| *id).collect())
        })
    }

    /// `None` unless every node responds. `own` is this node's response.
    async fn ask_all_nodes<R: AtNode>(&self, request: R, own: R::Answer) -> Option<Vec<R::Answer>> {
        let responses = self
            .router
            .ask_nodes(self.router.all_peers(), PEER_TIMEOUT, &request)
            .await;
        Some(std::iter::once(own).chain(responses.all().ok()?).collect())
    }

    async fn delete_expired(&self, access: &Access, countdowns: &mut Countdowns) -> Result<(), Error> {
        let mut due = Vec::new();
        for (queue, left) in countdowns.queues.values() {
            if left.is_zero() && due.len() < DELETIONS_PER_ROUND_MAX {
                due.push(Arc::clone(queue));
            }
        }
        if due.is_empty() {
            return Ok(());
        }
        let (counts, mut deletions) = (self.counts(&due).await?, Vec::new());
        // Waiting for a partition's leader takes long enough for a consumer to have come back.
        if countdowns.counted.is_none_or(|at| at.elapsed() > STEP_MAX) {
            return Ok(());
        }
        for (queue, counts) in due.iter().zip(counts) {
            // A busy consumer holds messages and does not receive.
            if counts.in_flight > 0 || self.is_needed(queue) {
                countdowns.restart(queue.queue_id());
            } else {
                deletions.push(self.delete_unused(access, queue));
            }
        }
        join_all(deletions).await.into_iter().collect()
    }

    /// Whether the queue has just changed, or a webhook, a redrive or another queue depends on it.
    fn is_needed(&self, queue: &Queue) -> bool {
        let id = queue.queue_id();
        self.catalog(|catalog| {
            let mut redrives = catalog.redriving().filter_map(|other| other.redrive);
            catalog.queue(id).is_none_or(|now| now.version != queue.version)
                || queue.redrive.is_some()
                || catalog.subscriptions(id).next().is_some()
                || catalog.sources(queue).next().is_some()
                || redrives.any(|redrive| redrive.destination == Some(id))
        })
    }

    async fn delete_unused(&self, access: &Access, queue: &Queue) -> Result<(), Error> {
        let delete = AdminAction::Change(queue.queue_id(), QueueAction::Delete { force: false });
        self.administer(None, delete).await?;
        tracing::info!(project = %queue.project, queue = %queue.name, "deleted a queue that has expired");
        let unused = expires_after(queue).unwrap_or_default();
        Ok(access.record_expiry(&queue.project, &queue.name, unused).await?)
    }
}

fn expires_after(queue: &Queue) -> Option<Duration> {
    let seconds = queue.get(Setting::EXPIRES_AFTER)?;
    Some(Duration::from_secs(seconds.into()))
}

impl AtNode for ListUsedQueues {
    type Host = Messages;
    type Answer = UsedQueues;

    async fn run(self, messages: &Messages, _: u16) -> Result<UsedQueues, String> {
        Ok(messages.used_queues(self))
    }
}
