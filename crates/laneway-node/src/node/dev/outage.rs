//! Kills, freezes or cuts off the leader of `laneway dev` on request, and undoes that.
//!
//! Each partition has a leader of its own. So one node is first made the leader of all, and the fault then
//! hits whichever queue a test uses. That node is never the one that serves the request.

use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use tokio::time::{sleep, timeout};

use crate::api::{ClusterChange, ErrorClass, RequestError};
use crate::dev::{Call, Fault, Link, Outage};
use crate::node::Node;

const WAIT_MAX: Duration = Duration::from_secs(45);
const POLL: Duration = Duration::from_millis(20);

impl Node {
    /// Returns once the fault has taken effect, which is before the other nodes have elected new leaders.
    pub fn begin_outage<'a>(
        &'a self,
        link: &'a Link,
        fault: Fault,
    ) -> BoxFuture<'a, Result<Outage, RequestError>> {
        let begin = async move {
            let outage = loop {
                if let Some(node) = link.call(Call::ChooseNode).await?
                    && self.make_leader(node).await
                    && link.call(Call::BeginOutage(Outage { fault, node })).await?
                {
                    break Outage { fault, node };
                }
                sleep(POLL).await;
            };
            while !link.call::<bool>(Call::HasOutageBegun).await? {
                sleep(POLL).await;
            }
            Ok(outage)
        };
        Box::pin(within_limit(begin, "no node became the leader and got the fault"))
    }

    /// Returns once all nodes are connected again and every partition has a leader.
    pub fn end_outage<'a>(&'a self, link: &'a Link) -> BoxFuture<'a, Result<(), RequestError>> {
        let end = async move {
            while !(link.call(Call::EndOutage).await? && self.is_whole().await) {
                sleep(POLL).await;
            }
            Ok(())
        };
        Box::pin(within_limit(
            end,
            "the outage has ended, but the cluster did not recover",
        ))
    }

    /// Transfers to `node` each group in which it votes. Returns whether it led them all already.
    async fn make_leader(&self, node: u16) -> bool {
        let groups = self.cluster().await.groups;
        let others = groups.iter().filter(|group| {
            let votes = group.members.iter().any(|it| it.node == node && it.voter);
            group.leader.is_none_or(|leader| leader != node && votes)
        });
        let transfers = others.map(|it| ClusterChange::TransferLeader(Some(it.partition), node));
        // A transfer that fails is repeated in the next round.
        let attempted = join_all(transfers.map(|change| self.change_cluster(change))).await;
        attempted.is_empty()
    }

    async fn is_whole(&self) -> bool {
        let cluster = self.cluster().await;
        cluster.unserved.is_empty() && cluster.nodes.iter().all(|node| node.connected)
    }
}

async fn within_limit<T>(
    work: impl Future<Output = Result<T, RequestError>>,
    failure: &str,
) -> Result<T, RequestError> {
    timeout(WAIT_MAX, work).await.unwrap_or_else(|_| {
        let message = format!("{failure} within {} s", WAIT_MAX.as_secs());
        Err(RequestError::new(
            ErrorClass::OutcomeUnknown,
            "outcome_unknown",
            message,
        ))
    })
}
