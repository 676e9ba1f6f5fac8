//! Dead-lettering by receipt. One commit decides it, and the leader moves the messages afterwards.

use futures_util::future::BoxFuture;
use laneway_core::messages::settlement::NackReason;

use super::records::settling::Extras;
use super::{Error, Messages, Queue, QueueRef, Receipt, SettleAction, SettleError, SettleRequest};
use crate::stuck::{HeadAction, HeadState};

/// How long the nack hides a message. If the move fails, the message is delivered again after this time.
const HIDDEN_SECONDS: u32 = 10;

impl Messages {
    /// Moves received messages to the dead-letter queue, each with its reason. Returns the results in request
    /// order.
    ///
    /// This is a nack for a message that has no limit on its attempts.
    pub fn dead_letter<'a>(
        &'a self,
        queue: &'a QueueRef,
        receipts: Vec<(String, Option<String>)>,
        mut extras: Vec<Extras>,
        key: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Vec<Result<(), SettleError>>, Error>> {
        Box::pin(async move {
            let row = self.resolve(queue).await?;
            let moves = row.settings.dead_letter_policy().is_some();
            extras.resize_with(receipts.len(), Extras::default);
            extras
                .iter_mut()
                .for_each(|it| it.reason = Some(NackReason::DeadLetter));
            let delay_seconds = moves.then_some(HIDDEN_SECONDS);
            let parsed: Vec<_> = receipts.iter().map(|(text, _)| text.parse().ok()).collect();
            let nacks = receipts
                .into_iter()
                .map(|(text, error)| (text, SettleAction::Nack { delay_seconds, error }));
            let nacks = SettleRequest {
                receipts: nacks.collect(),
                lenient: false,
                extras,
            };
            let mut results = self.settle(queue, nacks, key).await?;
            // A FIFO group may park, or have earlier messages, which the caller must hear.
            let moves = moves && row.is_fifo();
            for (result, receipt) in results.iter_mut().zip(parsed) {
                if let Some(receipt) = receipt.filter(|_| moves && result.is_ok()) {
                    *result = self.move_nacked(&row, receipt).await.map_err(SettleError::Failed);
                }
            }
            Ok(results)
        })
    }

    async fn move_nacked(&self, queue: &Queue, receipt: Receipt) -> Result<(), Error> {
        let find = || self.find_at(queue.queue_id(), receipt.position);
        // A nack that uses the last receive moves the message by itself.
        let Some(head) = find().await? else { return Ok(()) };
        if head.first != head.offset {
            return Err(Error::invalid(
                "the message was only nacked, because earlier messages of its FIFO group are not settled",
            ));
        }
        if head.state == HeadState::Leased {
            return Err(Error::invalid(
                "the message was only nacked, and has been received again",
            ));
        }
        match self.act_on_head(&head, HeadAction::DeadLetter).await {
            Err(error) if find().await?.is_some() => Err(error.into()),
            _ => Ok(()),
        }
    }
}
