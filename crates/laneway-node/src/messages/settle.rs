//! Ack, nack, release and visibility changes.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use laneway_core::messages::{MessageReply, Operation, Settle};

use super::idempotency::idempotency;
use super::leader::Apply;
use super::{Error, Messages, Queue, QueueRef, Receipt, SettleAction, SettleError, SettleRequest, validate};

/// A nack's error text stays in memory, so it is cut to this length.
const ERROR_BYTES_MAX: usize = 1_024;

type SettleResult = Result<(), SettleError>;

impl Messages {
    /// Settles each receipt on its own, and returns the results in request order.
    pub async fn settle(
        &self,
        queue: &QueueRef,
        mut request: SettleRequest,
        key: Option<&str>,
    ) -> Result<Vec<SettleResult>, Error> {
        validate::batch("receipts", request.receipts.len())?;
        for (_, action) in &mut request.receipts {
            validate::settle_action(action)?;
            if let SettleAction::Nack {
                error: Some(error), ..
            } = action
            {
                let end = (0..=ERROR_BYTES_MAX.min(error.len())).rfind(|end| error.is_char_boundary(*end));
                error.truncate(end.unwrap_or(0));
            }
        }
        self.on_queue(queue, |queue| self.settle_in(queue, &request, key))
            .await
    }

    async fn settle_in(
        &self,
        queue: Arc<Queue>,
        request: &SettleRequest,
        key: Option<&str>,
    ) -> Result<Vec<SettleResult>, Error> {
        let replay_key = self
            .bind_key(&queue, idempotency(key, ("settle", queue.id), request)?)
            .await?;
        let mut parts: BTreeMap<_, (Vec<_>, Vec<_>)> = BTreeMap::new();
        for (index, (text, action)) in request.receipts.iter().enumerate() {
            if let Ok(receipt) = text.parse::<Receipt>() {
                let (indexes, receipts) = parts
                    .entry(self.router.partition_of_lane(receipt.position.lane))
                    .or_default();
                indexes.push(index);
                receipts.push((receipt, action.clone()));
            }
        }
        let calls = parts.into_iter().map(|(partition, (indexes, receipts))| {
            let settle = Operation::Settle(Settle {
                receipts,
                lenient: request.lenient,
            });
            (
                indexes,
                self.apply(partition, Apply::new(&queue, replay_key, settle)),
            )
        });
        let (indexes, calls): (Vec<_>, Vec<_>) = calls.unzip();
        let replies = join_all(calls).await;
        let mut all = vec![Err(SettleError::Malformed); request.receipts.len()];
        let mut failures = Vec::new();
        for (indexes, reply) in indexes.iter().zip(replies) {
            if let Ok(MessageReply::Settled { results, .. }) = reply {
                for (index, result) in indexes.iter().zip(results) {
                    all[*index] = result.map_err(SettleError::Rejected);
                }
                continue;
            }
            let error = reply.map_or_else(|error| error, |other| Error::of_reply(&other));
            for index in indexes {
                all[*index] = Err(SettleError::Failed(error.clone()));
            }
            failures.push(error);
        }
        let all_failed = failures.len() == indexes.len();
        Error::worst(failures).filter(|_| all_failed).map_or(Ok(all), Err)
    }
}
