//! Retries of a request that goes to several partitions and adds up their counts.
//!
//! A split copies the recorded replies to the new partition, so both halves would report the lanes that their
//! parent had. Each partition therefore records its reply under a content hash of its own. A reply that is
//! found under an ancestor's hash is a copy: the work is done, and the ancestor reports it.

use laneway_core::command::RequestKey;
use laneway_core::ids::PartitionId;
use laneway_replica::position::At;

use super::Lanes;
use crate::api::ErrorCode;
use crate::routing::RouteError;

impl Lanes {
    /// Sends `partition` its share of a request. `None`: an ancestor did it before the split.
    pub(super) async fn once_per_partition<T, F>(
        &self,
        partition: PartitionId,
        request: Option<&RequestKey>,
        send: impl Fn(Option<RequestKey>) -> F,
    ) -> Result<Option<T>, RouteError>
    where
        F: Future<Output = Result<At<T>, RouteError>>,
    {
        let Some(request) = request else {
            return Ok(Some(send(None).await?.noted()));
        };
        let key_of = |origin: PartitionId| RequestKey {
            content: request.content ^ u64::from(origin.0),
            ..request.clone()
        };
        // The first key records a new request. The others can only find a retry, after the first was rejected
        // as reused.
        let table = self.router.slots();
        let origins: Vec<_> = table.lineage(partition).collect();
        let mut origins = origins.into_iter();
        loop {
            let origin = origins.next().expect("the last key ends the loop");
            match send(Some(key_of(origin))).await {
                Err(RouteError::Failed(error))
                    if error.is(ErrorCode::RequestIdReused) && origins.len() > 0 => {}
                result => return result.map(|reply| (origin == partition).then(|| reply.noted())),
            }
        }
    }
}
