//! The shared proof of emptiness.
//!
//! An empty response needs a linearizable read of every partition, and any read that began after the request
//! arrived will do. So a long poll uses the node's last round of probes, and reads only the partitions that
//! the round does not cover.

use std::collections::BTreeMap;
use std::time::Duration;

use laneway_core::ids::{CatalogVersion, PartitionId};
use laneway_replica::Replicas;
use laneway_replica::partition::Running;
use laneway_replica::position::At;
use laneway_replica::ready::{Consumer, ReadyKey};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::probe::{PERIOD, Report};
use super::{Query, Waiter, Waiters};
use crate::api::RequestError;
use crate::routing::{AtLeader, Route};

/// The result of one round.
#[derive(Debug)]
pub(super) struct Proof {
    pub(super) started: Instant,
    /// Sorted.
    pub(super) queries: Vec<Query>,
    /// A route includes the slot table's version, so none matches after a split.
    pub(super) findings: BTreeMap<Route, Finding>,
}

/// A linearizable [`super::Probe`] that also says how long its report is valid.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Prove(pub(super) Vec<Query>);

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Finding {
    pub(super) report: At<Report>,
    /// The time until the next lease or delay ends. A poll that outlasts it must find that message.
    pub(super) valid_us: u64,
}

/// A [`Prove`] of what `node` watches at the leader, and of further queries. The response is `None` if the
/// leader does not have that version of the watch.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ProveWatched {
    pub(super) node: u16,
    pub(super) version: u64,
    pub(super) further: Vec<Query>,
}

impl AtLeader<Waiters> for ProveWatched {
    const WRITES: bool = false;
    /// With the keys for which the node must wait for its turn.
    type Answer = Option<(Finding, Vec<ReadyKey>)>;

    async fn run(mut self, waiters: &Waiters, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let Some(watched) = waiters.feed.turns.lock().queries(self.node, self.version) else {
            return Ok(None);
        };
        self.further.extend_from_slice(&watched);
        let finding = Prove(self.further).run(&waiters.replicas, group).await?;
        let turns = waiters.feed.turns.lock();
        let mut in_turns: Vec<_> = finding
            .report
            .answer
            .ready
            .iter()
            .map(|it| it.0.clone())
            .collect();
        in_turns.retain(|key| {
            key.consumer == Consumer::Messages && turns.will_tell(self.node, (key.queue, group))
        });
        Ok(Some((finding, in_turns)))
    }
}

impl AtLeader for Prove {
    const WRITES: bool = false;
    type Answer = Finding;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Finding, RequestError> {
        let partition = replicas.own_partition(group)?;
        let index = partition.read_index().await?;
        if let Some(idle) = partition.occupancy.idle(&self.0, index) {
            return Ok(Finding {
                report: idle.map(Report::empty),
                valid_us: u64::MAX,
            });
        }
        let find = move |running: &Running| Finding {
            report: At {
                position: running.position(),
                answer: Report::of(running, &self.0),
            },
            valid_us: valid_us(running, &self.0),
        };
        partition.look(find).await
    }
}

fn valid_us(running: &Running, queries: &[Query]) -> u64 {
    let machine = &running.machine;
    let mut queues = queries.iter().filter_map(|(_, queue)| *queue);
    // A receive moves exhausted messages before it reports the queue as empty.
    if queues.any(|queue| machine.messages().has_dead_letters_due(queue)) {
        return 0;
    }
    let now = running.now();
    let leases = [machine.next_lease_deadline(), machine.messages().next_deadline()];
    let leases = leases
        .into_iter()
        .flatten()
        .map(|at| at.0.saturating_sub(now.lease.0));
    let delay = machine.next_ripening().map(|at| at.0.saturating_sub(now.wall.0));
    leases.chain(delay).min().unwrap_or(u64::MAX)
}

impl Waiters {
    /// The routes that had no work for `waiter` at some time since it arrived, each with the position and
    /// catalog version at which it was read.
    pub(crate) fn proven_empty(&self, waiter: &Waiter<'_>) -> BTreeMap<Route, At<CatalogVersion>> {
        let interest = waiter.interest();
        let mut proven = BTreeMap::new();
        let Some(proof) = self.proof.lock().clone() else {
            return proven;
        };
        if proof.started <= waiter.arrived {
            return proven;
        }
        // An old proof would still be correct, but would hide a partition that has failed since.
        let age = proof.started.elapsed();
        if age > 2 * PERIOD || proof.queries.binary_search(&interest.query()).is_err() {
            return proven;
        }
        for (route, Finding { report, valid_us }) in &proof.findings {
            let mut ready = report.answer.ready.iter();
            if !ready.any(|(key, _)| key.consumer == interest.consumer && interest.covers(key.queue))
                && age < Duration::from_micros(*valid_us)
                && self.router.why_unavailable(route.partition()).is_none()
            {
                let read = At {
                    position: report.position,
                    answer: report.answer.catalog_version,
                };
                proven.insert(*route, read);
            }
        }
        proven
    }
}
