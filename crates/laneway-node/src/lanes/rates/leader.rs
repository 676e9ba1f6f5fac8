//! The buckets of the partitions that this node leads.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use laneway_core::ids::{PartitionId, QueueId};
use laneway_raft::Leadership;
use laneway_replica::caller::WhoseOutcome;
use laneway_replica::clock::Clock;
use laneway_replica::partition::PartitionHandle;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::bucket::{Bucket, Decision, Throttling};
use super::{Key, Limit, TABLE, live_entry};
use crate::api::RequestError;
use crate::background::report_request_error;
use crate::lanes::Lanes;
use crate::routing::AtLeader;

/// The pause after the catalog could not be read.
const SYNC_PAUSE: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Terms(Mutex<BTreeMap<PartitionId, Term>>);

/// One unbroken leadership of a partition.
#[derive(Debug)]
struct Term {
    leadership: Leadership,
    began_us: u64,
    /// Rates with a later revision were set during this term, so no other leader has spent their tokens.
    revision: u64,
    /// Each with the revision of its rate.
    buckets: BTreeMap<Key, (u64, Bucket)>,
}

impl Lanes {
    /// Notes when this node becomes the partition's leader. Runs until it is aborted.
    pub(in crate::lanes) async fn track_terms(self, partition: Arc<PartitionHandle>) {
        let mut changes = partition.leadership.subscribe();
        loop {
            let begin = async {
                while self.in_term(&partition, |_, _| ()).is_ok() {
                    if let Err(error) = self.registry().sync(TABLE).await {
                        report_request_error(error.class, error);
                    } else {
                        let revision = self.registry().revision(TABLE);
                        drop(self.in_term(&partition, |term, _| term.revision = term.revision.min(revision)));
                        break;
                    }
                    sleep(SYNC_PAUSE).await;
                }
                std::future::pending().await
            };
            // The handle owns the sender, so `changed` cannot fail.
            tokio::select! {
                biased;
                _ = changes.changed() => {}
                () = begin => {}
            }
        }
    }

    /// Runs `act` with the current term and time, if this node leads.
    fn in_term<T>(
        &self,
        partition: &PartitionHandle,
        act: impl FnOnce(&mut Term, u64) -> T,
    ) -> Result<T, RequestError> {
        let mut terms = self.rates.terms.0.lock();
        let (leadership, now) = (*partition.leadership.borrow(), self.replicas.clock.monotonic_us());
        if terms
            .get(&partition.id)
            .is_some_and(|term| term.leadership != leadership)
        {
            terms.remove(&partition.id);
        }
        if !leadership.is_self {
            return Err(partition.not_taken_up());
        }
        let term = terms.entry(partition.id).or_insert_with(|| Term {
            leadership,
            began_us: now,
            revision: u64::MAX,
            buckets: BTreeMap::new(),
        });
        Ok(act(term, now))
    }

    fn bucket<'a>(&self, term: &'a mut Term, limit: Limit, now: u64) -> &'a mut Bucket {
        // Dropping the buckets of removed rates only as the map doubles keeps the cost per bucket constant.
        if term.buckets.len().is_power_of_two() && !term.buckets.contains_key(&limit.key) {
            let catalog = self.replicas.catalog.machine();
            let applied = catalog.registry_header(TABLE).revision;
            term.buckets
                .retain(|key, (revision, _)| *revision > applied || live_entry(&catalog, *key).is_some());
        }
        // The previous leader, or the partition that this one was split from, may have spent every token.
        let empty_at = (limit.revision <= term.revision).then_some(term.began_us);
        let new = || (limit.revision, Bucket::new(limit.rate, empty_at));
        let (revision, bucket) = term.buckets.entry(limit.key).or_insert_with(new);
        if limit.revision > *revision {
            *revision = limit.revision;
            bucket.set_rate(limit.rate, now);
        }
        bucket
    }
}

/// Reserves or spends tokens.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct UseTokens {
    pub(super) limit: Limit,
    pub(super) reservation: u64,
    pub(super) action: Action,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Action {
    Reserve { wanted: u32, others: u32 },
    Spend(u32),
}

impl AtLeader<Lanes> for UseTokens {
    // A repeat can only waste tokens.
    const WRITES: bool = false;
    type Answer = Decision;

    async fn run(self, lanes: &Lanes, group: PartitionId) -> Result<Decision, RequestError> {
        let partition = lanes.replicas.own_partition(group)?;
        if matches!(self.action, Action::Spend(1..)) {
            // A deposed leader must not spend tokens beside its successor.
            partition.read_index().await?;
        }
        lanes.in_term(partition, |term, now| {
            let bucket = lanes.bucket(term, self.limit, now);
            match self.action {
                Action::Reserve { wanted, others } => bucket.reserve(self.reservation, wanted, others, now),
                Action::Spend(tokens) => bucket.spend(self.reservation, tokens, now),
            }
        })
    }
}

/// [`UseTokens`] for a rate with a burst, which that request does not carry.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct UseBurstTokens(pub(super) UseTokens, pub(super) u32);

impl AtLeader<Lanes> for UseBurstTokens {
    const WRITES: bool = false;
    type Answer = Decision;

    async fn run(self, lanes: &Lanes, group: PartitionId) -> Result<Decision, RequestError> {
        let Self(mut request, burst) = self;
        request.limit.rate = request.limit.rate.with_burst(Some(burst));
        request.run(lanes, group).await
    }
}

/// Reads the buckets of one queue, or of all.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ReadThrottling(pub(super) Option<QueueId>);

impl AtLeader<Lanes> for ReadThrottling {
    const WRITES: bool = false;
    type Answer = BTreeMap<Key, Throttling>;

    async fn run(self, lanes: &Lanes, group: PartitionId) -> Result<Self::Answer, RequestError> {
        lanes.in_term(lanes.replicas.own_partition(group)?, |term, now| {
            let buckets = term.buckets.iter();
            buckets
                .filter(|(key, _)| self.0.is_none_or(|queue| queue == key.queue()))
                .map(|(key, (_, bucket))| (*key, bucket.throttling(now)))
                .collect()
        })
    }
}
