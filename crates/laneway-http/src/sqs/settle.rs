//! Deleting messages and changing their visibility.

use laneway_core::messages::VISIBILITY_SECONDS_MAX;
use laneway_node::messages::{self, Queue, QueueRef, ReceiptError, SettleAction, SettleError, SettleRequest};
use serde_json::Value;

use super::batch;
use super::call::Call;
use super::error::{Result, missing};
use super::params::Params;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Change {
    Delete,
    Visibility,
}

pub(super) async fn delete(call: &Call, params: Params) -> Result<Value> {
    Change::Delete.one(call, params).await
}

pub(super) async fn delete_batch(call: &Call, params: Params) -> Result<Value> {
    Change::Delete.many(call, params).await
}

pub(super) async fn change_visibility(call: &Call, params: Params) -> Result<Value> {
    Change::Visibility.one(call, params).await
}

pub(super) async fn change_visibility_batch(call: &Call, params: Params) -> Result<Value> {
    Change::Visibility.many(call, params).await
}

impl Change {
    async fn one(self, call: &Call, params: Params) -> Result<Value> {
        let (name, queue) = call.cached_queue(&params).await?;
        self.apply(call, &name, &queue, &[params]).await?.remove(0)
    }

    async fn many(self, call: &Call, mut params: Params) -> Result<Value> {
        let (name, queue) = call.cached_queue(&params).await?;
        let (ids, entries) = batch::entries(&mut params)?;
        Ok(batch::output(
            call,
            ids,
            self.apply(call, &name, &queue, &entries).await?,
        ))
    }

    /// Returns one result for each entry.
    async fn apply(
        self,
        call: &Call,
        name: &QueueRef,
        queue: &Queue,
        entries: &[Params],
    ) -> Result<Vec<Result<Value>>> {
        let (mut receipts, mut results) = (Vec::with_capacity(entries.len()), Vec::new());
        for entry in entries {
            results.push(self.parse(entry).map(|receipt| {
                receipts.push(receipt);
                Value::Null
            }));
        }
        if receipts.is_empty() {
            return Ok(results);
        }
        let lenient = !queue.is_fifo();
        let settled = call
            .messages()
            .settle(
                name,
                SettleRequest {
                    receipts,
                    lenient,
                    extras: Vec::new(),
                },
                None,
            )
            .await?;
        for (result, settled) in results.iter_mut().filter(|result| result.is_ok()).zip(settled) {
            match settled {
                Ok(()) => {}
                // A delete with a stale handle succeeds without effect, unless the message still blocks a
                // FIFO group.
                Err(SettleError::Rejected(reason))
                    if self == Self::Delete && (lenient || reason == ReceiptError::Gone) => {}
                Err(error) => *result = Err(messages::Error::from(error).into()),
            }
        }
        Ok(results)
    }

    fn parse(self, entry: &Params) -> Result<(String, SettleAction)> {
        let handle = entry.required("ReceiptHandle")?.to_owned();
        if self == Self::Delete {
            return Ok((handle, SettleAction::Ack));
        }
        let seconds = entry
            .integer("VisibilityTimeout", 0..=VISIBILITY_SECONDS_MAX)?
            .ok_or_else(|| missing("VisibilityTimeout"))?;
        Ok((handle, SettleAction::Visibility { seconds }))
    }
}
