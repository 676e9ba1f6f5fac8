//! Lists the queues that deliver only retries, because their deliveries fill a node's memory.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use laneway_core::ids::QueueId;
use laneway_raft::FeatureLevel;
use laneway_storage::codec;

use super::{Inspector, Kind};
use crate::messages::DEFAULT_PROJECT;
use crate::routing::Verb;

/// Asks a node for the retry-only queues of the partitions that it leads. Needs feature level 6.
pub(crate) struct ListRetryOnly;

impl Inspector {
    /// The kind and name of a project's retry-only queues. Below feature level 6, it knows only of this node.
    #[doc(hidden)]
    pub fn retry_only_queues<'a>(&'a self, project: &'a str) -> BoxFuture<'a, Vec<(Kind, String)>> {
        Box::pin(async move {
            let mut ids = self.router.replicas.retry_only_queues();
            if self.router.feature_level() >= FeatureLevel::RELEASE_0_6 {
                for response in self.ask_peers(vec![ListRetryOnly::NUMBER]).await {
                    ids.extend(codec::decode::<Vec<QueueId>>(&response).unwrap_or_default());
                }
            }
            let catalog = self.router.replicas.catalog.machine();
            let named = |id| {
                if let Some(queue) = catalog.messages().queue(id) {
                    return (queue.project == project).then(|| (Kind::Message, queue.name.clone()));
                }
                let queue = catalog.queue_by_id(id).filter(|_| project == DEFAULT_PROJECT)?;
                Some((Kind::Lane, queue.name.clone()))
            };
            ids.into_iter().filter_map(named).collect()
        })
    }

    pub(crate) async fn send_retry_only(&self, _from: u16, _request: &[u8]) -> Result<Vec<Bytes>, String> {
        let ids = Vec::from_iter(self.router.replicas.retry_only_queues());
        Ok(vec![codec::encode(&ids).into()])
    }
}
