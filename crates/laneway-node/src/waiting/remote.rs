//! Keeps this gateway subscribed to the [`super::Feed`] of each partition that has no replica here.

use std::collections::BTreeMap;
use std::time::Duration;

use laneway_replica::partition::PartitionHandle;
use laneway_replica::ready::ReadySink;
use tokio::time::{Instant, sleep_until};

use super::probe::PERIOD;
use super::{Query, Subscribe, Waiters};

/// A query stays subscribed this long after its last request, so that a consumer's next one costs no call.
const LINGER: Duration = Duration::from_secs(2);

/// The queries of recent requests.
#[derive(Debug, Default)]
pub(super) struct Recent {
    /// Each with its sequence number and last use.
    queries: BTreeMap<Query, (u64, Instant)>,
    sequence: u64,
    next_sweep: Option<Instant>,
}

impl Recent {
    /// Returns whether the query is new.
    pub(super) fn touch(&mut self, query: Query) -> bool {
        let (next, now) = (self.sequence + 1, Instant::now());
        if self.next_sweep.is_none_or(|at| at <= now) {
            self.next_sweep = Some(now + LINGER);
            self.queries.retain(|_, (_, used)| *used + LINGER > now);
        }
        let (sequence, used) = self.queries.entry(query).or_insert((next, now));
        if *used + LINGER <= now {
            *sequence = next;
        }
        *used = now;
        self.sequence = self.sequence.max(*sequence);
        *sequence == next
    }

    fn since(&self, sequence: u64) -> impl Iterator<Item = Query> {
        let live = self
            .queries
            .iter()
            .filter(move |(_, (added, used))| *added > sequence && used.elapsed() < LINGER);
        live.map(|(query, _)| query.clone())
    }
}

impl Waiters {
    /// Renews all subscriptions, then adds new ones until the next renewal is due or the leader changes.
    pub(super) async fn follow_remote(&self, partition: &PartitionHandle) {
        let (id, renew_at) = (partition.id, Instant::now() + PERIOD);
        let (mut recent, mut leader) = (self.recent.subscribe(), partition.remote.leadership.subscribe());
        let (mut queries, mut sequence) = (self.watched_in(id), 0);
        if queries.is_empty()
            && recent.borrow().since(0).next().is_none()
            && self.replicas.partition(id).is_none()
        {
            // Nothing keeps these counts current any more.
            self.board.reset(id);
        }
        loop {
            {
                let recent = recent.borrow_and_update();
                queries.extend(recent.since(sequence).filter(|query| self.concerns(query, id)));
                sequence = recent.sequence;
            }
            queries.sort_unstable();
            queries.dedup();
            if !queries.is_empty() {
                let request = Subscribe {
                    node: self.router.local.identity().node,
                    queries: std::mem::take(&mut queries),
                };
                for (key, count) in self
                    .router
                    .at_group_with(self, renew_at, id, request)
                    .await
                    .unwrap_or_default()
                {
                    self.board.publish(id, &key, count);
                }
            }
            tokio::select! {
                biased;
                () = sleep_until(renew_at) => return,
                _ = leader.changed() => return,
                _ = recent.changed() => {}
            }
        }
    }
}
