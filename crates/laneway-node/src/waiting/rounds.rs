//! One round of probes serves all long polls of a node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use laneway_core::ids::{PartitionId, Slot};
use laneway_replica::ready::{Consumer, ReadyKey, ReadySink};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::probe::{PERIOD, Probe};
use super::proof::{Finding, Proof, Prove, ProveWatched};
use super::{Query, Waiters};
use crate::background::report_request_error;
use crate::routing::fanout::batched;
use crate::routing::join::join_all;
use crate::routing::{Route, RouteError};

/// A slow partition holds up a round for no longer than this.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// A replica that is further behind lags, and its leader is probed at this rate instead.
const LAG_MAX: Duration = Duration::from_millis(50);

impl Waiters {
    /// Renews the proof of emptiness, keeps the board current when a local replica does not, and retries work
    /// whose claim failed. Runs until aborted.
    pub(super) async fn probe_leaders(self: Arc<Self>) {
        let mut next_round = Instant::now() + PERIOD;
        loop {
            sleep_until(next_round).await;
            let started = Instant::now();
            next_round = started + PERIOD;
            let queries = self.watched();
            let findings = self.probe(self.by_route(&queries, |_| true), true).await;
            let mut behind = leader_indexes(&findings);
            *self.proof.lock() = Some(Arc::new(Proof {
                started,
                queries,
                findings,
            }));
            while !behind.is_empty() && Instant::now() + LAG_MAX < next_round {
                sleep(LAG_MAX).await;
                let lags = |id| behind.get(&id).is_some_and(|index| self.is_behind(id, *index));
                let requests = self.by_route(&self.watched(), lags);
                behind = leader_indexes(&self.probe(requests, false).await);
            }
        }
    }

    fn is_behind(&self, partition: PartitionId, index: u64) -> bool {
        let replica = self.replicas.partition(partition);
        replica.is_some_and(|local| local.applied_index.load(Ordering::Acquire) < index)
            && self.router.is_local(partition)
    }

    /// Puts on the board what the leaders of the `wanted` partitions have ready for `query`.
    pub(crate) async fn refresh(&self, query: Query, wanted: impl Fn(PartitionId) -> bool) {
        Box::pin(self.probe(self.by_route(&[query], wanted), false)).await;
    }

    /// What requests wait for, sorted.
    pub(super) fn watched(&self) -> Vec<Query> {
        let board = self.board.lock();
        board
            .watched()
            .map(|(consumer, queue)| (consumer.clone(), queue))
            .collect()
    }

    /// The queries that concern each of the `wanted` partitions.
    pub(super) fn by_route(
        &self,
        queries: &[Query],
        wanted: impl Fn(PartitionId) -> bool,
    ) -> BTreeMap<Route, Vec<Query>> {
        let table = self.router.slots();
        let routes = table
            .routes()
            .filter(|route| !queries.is_empty() && wanted(route.partition()));
        let mut requests: BTreeMap<_, Vec<Query>> = routes.map(|route| (route, Vec::new())).collect();
        for query in queries {
            if let (Consumer::Lane { lane, .. }, Some(queue)) = query {
                let route = table.route(Slot::of(*queue, lane));
                requests.entry(route).and_modify(|own| own.push(query.clone()));
            } else {
                requests.values_mut().for_each(|own| own.push(query.clone()));
            }
        }
        requests.retain(|_, own| !own.is_empty());
        requests
    }

    /// Publishes each report as it arrives. Partitions that do not respond are left out.
    async fn probe(&self, requests: BTreeMap<Route, Vec<Query>>, proves: bool) -> BTreeMap<Route, Finding> {
        let ask = |(route, queries)| async move {
            let finding = timeout(PROBE_TIMEOUT, self.probe_one(route, queries, proves));
            Some((route, finding.await.ok()??))
        };
        let calls: Vec<_> = requests.into_iter().map(ask).collect();
        let findings = batched(join_all(calls)).await;
        findings.into_iter().flatten().collect()
    }

    /// Sends only the queries that the leader does not have from this node's watch. Also returns the keys
    /// that must wake no poll yet.
    async fn prove(&self, route: Route, queries: Vec<Query>) -> Result<(Finding, Vec<ReadyKey>), RouteError> {
        let (router, now) = (&self.router, Instant::now());
        let leader = router.leader_of(route.partition());
        if let Some(confirmed) = leader.and_then(|node| self.feed.links.lock().confirmed(node)) {
            let further = queries.iter().filter(|query| !confirmed.contains(query));
            let request = ProveWatched {
                node: router.local.identity().node,
                version: confirmed.version,
                further: further.cloned().collect(),
            };
            if let Some(finding) = router.at_route_with(self, now, route, request).await? {
                return Ok(finding);
            }
        }
        Ok((router.at_route_by(now, route, Prove(queries)).await?, Vec::new()))
    }

    async fn probe_one(&self, route: Route, queries: Vec<Query>, proves: bool) -> Option<Finding> {
        let now = Instant::now();
        let finding = if proves {
            self.prove(route, queries).await
        } else {
            let probe = Probe {
                queries,
                linearizable: false,
            };
            let report = self.router.at_route_by(now, route, probe).await;
            report.map(|report| (Finding { report, valid_us: 0 }, Vec::new()))
        };
        let (finding, in_turns) = finding
            .inspect_err(|error| report_request_error(error.error().class, error.error()))
            .ok()?;
        for (key, count) in &finding.report.answer.ready {
            if !in_turns.contains(key) {
                self.board.publish(route.partition(), key, *count);
            }
        }
        Some(finding)
    }
}

fn leader_indexes(findings: &BTreeMap<Route, Finding>) -> BTreeMap<PartitionId, u64> {
    let positions = findings.values().map(|finding| finding.report.position);
    positions.map(|at| (at.partition, at.index)).collect()
}
