//! Pushing a topic's copies to a lane queue.

use futures_util::future::BoxFuture;

use super::Node;
use crate::api::{PushItem, PushReply, PushRequest};
use crate::lanes::push::Encrypt;
use crate::messages::{Error, ErrorCode};

impl Node {
    /// Fails with `QueueNotFound` unless the lane queue exists. Sees every queue that was created before the
    /// call.
    pub fn require_lane_queue<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let exists = || self.known_queue(name).is_some_and(|row| row.is_shown());
            if !exists() {
                self.inner.router.catalog_up_to_date().await?;
            }
            let missing = || Error::new(ErrorCode::QueueNotFound, "the lane queue does not exist");
            exists().then_some(()).ok_or_else(missing)
        })
    }

    /// Like [`Node::push`] to one queue, but it does not create the queue, and an item with an invalid name
    /// fails alone.
    ///
    /// With `encrypts`, the payloads are encrypted even if the queue's are not.
    pub fn push_copies<'a>(
        &'a self,
        queue: &'a str,
        copies: Vec<Result<PushItem, Error>>,
        encrypts: bool,
    ) -> BoxFuture<'a, Result<Vec<Result<(), Error>>, Error>> {
        Box::pin(async move {
            self.require_lane_queue(queue).await?;
            let lanes = &self.inner.lanes;
            let (mut results, mut items) = (Vec::new(), Vec::new());
            for copy in copies {
                results.push(copy.and_then(|item| {
                    lanes.check_names(queue, &[&item.lane])?;
                    items.push(item);
                    Ok(())
                }));
            }
            let _reserved = self.inner.access.quotas.admit_push(&items).await?;
            let request = PushRequest {
                request_id: None,
                items,
            };
            let encrypt = if encrypts {
                Encrypt::Always
            } else {
                Encrypt::IfQueueDoes
            };
            let replies = lanes.push_with(request, encrypt).await?;
            for (result, reply) in results.iter_mut().filter(|result| result.is_ok()).zip(replies) {
                if let PushReply::Refused(error) = reply {
                    *result = Err(error.into());
                }
            }
            Ok(results)
        })
    }
}
