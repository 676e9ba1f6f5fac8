//! Reads that leave out the Raft groups that are down, and name them.
//!
//! The caller opts in with [`with_partial_reads`]. Inside it, [`Router::ask_all`] skips partitions without a
//! quorum, and without the catalog's leader this node's replica is read as it is, unless it is still empty.
//! Everywhere else such reads fail.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::try_join_all;
use laneway_core::ids::PartitionId;
use laneway_raft::node_number;
use tokio::time::Instant;

use super::fanout::batched;
use super::features::known_level;
use super::{Route, RouteError, Router};
use crate::api::{ErrorClass, ErrorCode, RequestError};

/// How long to wait for a leader whose quorum this node cannot see. The leader itself may still reach one.
const DOUBTFUL_LEADER_TIMEOUT: Duration = Duration::from_secs(1);

const QUORUM_CHECK_INTERVAL: Duration = Duration::from_millis(100);

tokio::task_local! {
    static MISSING: RefCell<BTreeSet<PartitionId>>;
}

/// Runs a read, and returns the groups that its result leaves out: the partitions in order, then the catalog.
///
/// `read` must change nothing, and must not spawn its work as other tasks.
pub async fn with_partial_reads<F: Future>(read: F) -> (F::Output, Vec<PartitionId>) {
    let collecting = async { (read.await, MISSING.with(RefCell::take).into_iter().collect()) };
    MISSING.scope(RefCell::default(), collecting).await
}

/// Whether the current read has left out a partition so far, so that its counts are lower bounds.
pub fn counts_are_partial() -> bool {
    MISSING
        .try_with(|missing| missing.borrow().iter().any(|id| *id != PartitionId::CATALOG))
        .unwrap_or(false)
}

/// Whether the current read has left out this group.
pub fn is_missing(group: PartitionId) -> bool {
    MISSING
        .try_with(|missing| missing.borrow().contains(&group))
        .unwrap_or(false)
}

pub(super) fn is_allowed() -> bool {
    MISSING.try_with(|_| ()).is_ok()
}

impl Router {
    /// Runs `read`, which needs the leader of `group`. Returns `None` if the read may be partial and the
    /// group is down.
    ///
    /// An election is waited for as usual, unless too few voters respond for one to succeed.
    pub(crate) async fn unless_down<T>(
        &self,
        group: PartitionId,
        read: impl Future<Output = Result<T, RequestError>>,
    ) -> Result<Option<T>, RequestError> {
        // An empty replica of the catalog would deny that any queue exists.
        if !is_allowed() || group == PartitionId::CATALOG && known_level(&self.replicas).is_err() {
            return read.await.map(Some);
        }
        let result = tokio::select! {
            biased;
            () = self.until_down(group) => None,
            result = read => Some(result),
        };
        match result {
            Some(Ok(response)) => Ok(Some(response)),
            Some(Err(error)) if error.class != ErrorClass::Unavailable => Err(error),
            Some(Err(_)) | None => {
                MISSING.with(|missing| missing.borrow_mut().insert(group));
                Ok(None)
            }
        }
    }

    /// Runs `read` for every partition. A partial read leaves out those that are down.
    ///
    /// It fails if all are: this node is then probably cut off, and the client should ask another one.
    pub(crate) async fn read_available<T, F: Future<Output = Result<T, RouteError>>>(
        &self,
        read: impl Fn(Route) -> F,
    ) -> Result<Vec<T>, RequestError> {
        let ask = |route| self.unless_route_down(route, read(route));
        let responses = self
            .routed(|table| batched(try_join_all(table.routes().map(ask))))
            .await?;
        let responses: Vec<_> = responses.into_iter().flatten().collect();
        if !responses.is_empty() {
            return Ok(responses);
        }
        let reason = self.partition_ids().find_map(|id| self.why_unavailable(id));
        let reason = reason.map(|reason| format!(": {reason}")).unwrap_or_default();
        let message = format!("no partition can be read{reason}; retry after a moment, or ask another node");
        Err(RequestError::of(
            ErrorClass::Unavailable,
            ErrorCode::NoLeader,
            message,
        ))
    }

    async fn unless_route_down<T>(
        &self,
        route: Route,
        read: impl Future<Output = Result<T, RouteError>>,
    ) -> Result<Option<T>, RouteError> {
        let read = Box::pin(async {
            match read.await {
                Ok(response) => Ok(Ok(response)),
                // Only the catalog can publish the table that routes around a split.
                Err(error @ RouteError::Outdated { .. }) if !self.lacks_quorum(PartitionId::CATALOG) => {
                    Ok(Err(error))
                }
                Err(error) => Err(error.into_error()),
            }
        });
        self.unless_down(route.partition(), read).await?.transpose()
    }

    /// Resolves once waiting for the group's leader is pointless.
    async fn until_down(&self, group: PartitionId) {
        let mut quorum_seen = Instant::now();
        while !is_missing(group) {
            if !self.lacks_quorum(group) {
                quorum_seen = Instant::now();
            } else if self.why_unavailable(group).is_some()
                || quorum_seen.elapsed() >= DOUBTFUL_LEADER_TIMEOUT
            {
                return;
            }
            tokio::time::sleep(QUORUM_CHECK_INTERVAL).await;
        }
    }

    /// Whether the group does not serve, and too few of its voters respond for an election to change that.
    pub(crate) fn is_down(&self, group: PartitionId) -> bool {
        self.lacks_quorum(group) && self.why_unavailable(group).is_some()
    }

    /// Whether at most half of the group's voters respond to this node. False if they are not known here.
    fn lacks_quorum(&self, group: PartitionId) -> bool {
        let us = self.local.identity().node;
        let is_minority_up = |voters: &BTreeSet<u16>| {
            let up = voters.iter().filter(|node| **node == us || self.responds(**node));
            !voters.is_empty() && up.count() <= voters.len() / 2
        };
        let members = self.replicas.group(group).map(|replica| replica.members().voters);
        let voters = members.into_iter().flatten().map(node_number).collect();
        // A replica that has moved away may never learn of its removal, so its voters can be out of date.
        let layout = self.layout();
        let assigned = layout.as_ref().and_then(|layout| layout.assignments.get(&group));
        is_minority_up(&voters)
            || assigned.is_some_and(|assigned| {
                (voters.is_empty() || !assigned.voters.contains(&us)) && is_minority_up(&assigned.voters)
            })
    }

    /// Whether a peer is connected and has responded to a recent ping.
    fn responds(&self, peer: u16) -> bool {
        self.raft_id_of(peer).is_some() && self.liveness.answers(peer)
    }

    /// The other members of the cluster that do not respond.
    pub(crate) fn silent_members(&self) -> Vec<u16> {
        let peers = self.peers.iter().flat_map(|peers| peers.nodes());
        peers
            .filter(|peer| !self.responds(*peer) && !self.is_outsider(*peer))
            .collect()
    }

    /// The peers that respond.
    pub(crate) fn responding_peers(&self) -> Vec<u16> {
        let peers = self.peers.iter().flat_map(|peers| peers.nodes());
        peers.filter(|peer| self.responds(*peer)).collect()
    }
}
