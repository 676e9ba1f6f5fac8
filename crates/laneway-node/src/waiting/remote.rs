//! Keeps this gateway subscribed to the [`super::Feed`] of each partition that has no replica here.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use laneway_replica::ready::{Consumer, ReadySink};
use tokio::time::{Instant, sleep, sleep_until};

use super::probe::PERIOD;
use super::{Query, Subscribe, Waiters};
use crate::routing::Route;
use crate::routing::fanout::batched;
use crate::routing::join::join_all;

/// Changes of leaders within this time share one renewal.
const ELECTION_PAUSE: Duration = Duration::from_millis(10);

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

    pub(super) fn since(&self, sequence: u64) -> impl Iterator<Item = Query> {
        let live = self
            .queries
            .iter()
            .filter(move |(_, (added, used))| *added > sequence && used.elapsed() < LINGER);
        live.map(|(query, _)| query.clone())
    }
}

impl Waiters {
    /// Keeps the board current for `query` in partitions without a replica here. Returns true if it was not.
    pub(crate) fn follow(&self, query: Query) -> bool {
        let is_of_messages = query.0 == Consumer::Messages;
        let is_new =
            self.router.layout().is_some() && self.recent.send_if_modified(|recent| recent.touch(query));
        if is_new && is_of_messages {
            self.queue_added.notify_one();
        }
        is_new
    }

    /// Renews all subscriptions, then adds new ones until the next renewal is due or a leader changes. Runs
    /// until aborted.
    pub(super) async fn follow_remote(self: Arc<Self>) {
        let mut recent = self.recent.subscribe();
        // A slow leader must not hold up later subscriptions.
        let mut calls = FuturesUnordered::new();
        loop {
            let renew_at = Instant::now() + PERIOD;
            let mut remote: Vec<_> = self.router.partition_ids().collect();
            remote.retain(|id| !self.router.is_local(*id));
            let mut elections = FuturesUnordered::new();
            for partition in remote.iter().filter_map(|id| self.replicas.handle(*id)) {
                let mut leader = partition.remote.leadership.subscribe();
                elections.push(async move { leader.changed().await });
            }
            let (mut queries, mut sequence) = (self.watched(), 0);
            // Otherwise the end of a long poll would count as a new query.
            for query in queries.iter().filter(|query| query.0 == Consumer::Messages) {
                self.follow(query.clone());
            }
            if !remote.is_empty() && queries.is_empty() && recent.borrow().since(0).next().is_none() {
                // Nothing keeps these counts current any more.
                let mut absent = remote.clone();
                absent.retain(|id| self.replicas.partition(*id).is_none());
                self.board.forget(&absent);
            }
            loop {
                {
                    let recent = recent.borrow_and_update();
                    queries.extend(recent.since(sequence));
                    sequence = recent.sequence;
                }
                // Message queues use watches instead.
                queries.retain(|query| query.0 != Consumer::Messages);
                queries.sort_unstable();
                queries.dedup();
                let requests = self.by_route(&std::mem::take(&mut queries), |id| {
                    remote.binary_search(&id).is_ok()
                });
                if !requests.is_empty() {
                    calls.push(self.subscribe(requests, renew_at));
                }
                tokio::select! {
                    biased;
                    () = sleep_until(renew_at) => break,
                    Some(_) = elections.next() => {
                        sleep(ELECTION_PAUSE).await;
                        break;
                    }
                    Some(()) = calls.next() => {}
                    _ = recent.changed() => {}
                }
            }
        }
    }

    async fn subscribe(&self, requests: BTreeMap<Route, Vec<Query>>, leader_by: Instant) {
        let node = self.router.local.identity().node;
        let ask = |(route, queries): (Route, Vec<Query>)| async move {
            let id = route.partition();
            let ready = self
                .router
                .at_group_with(self, leader_by, id, Subscribe { node, queries });
            for (key, count) in ready.await.unwrap_or_default() {
                self.board.publish(id, &key, count);
            }
        };
        let calls: Vec<_> = requests.into_iter().map(ask).collect();
        batched(join_all(calls)).await;
    }
}
