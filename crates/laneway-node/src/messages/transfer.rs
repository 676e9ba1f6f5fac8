//! Moving chosen messages between queues, for protocols that have their own dead-letter rules.

use bytes::Bytes;
use laneway_core::messages::{MessageReply, Operation, Transfer};
use laneway_storage::codec::Envelope;

use super::leader::Apply;
use super::payloads::write_block;
use super::validate::{self, BATCH_BYTES_MAX};
use super::{DeadLetterInfo, Error, Messages, Queue, Receipt, ReceiptError};

/// The message that takes the place of a transferred one.
#[derive(Clone, Debug)]
pub struct Replacement<'a> {
    pub queue: &'a Queue,
    pub body: Bytes,
    pub ttl_ms: Option<u64>,
    pub dead_letter: Option<DeadLetterInfo>,
}

impl Messages {
    /// Deletes messages of one lane and appends their replacements, in one log entry. All queues must be
    /// standard queues.
    ///
    /// Receipts come from a receive or from [`Self::inspect`]. A repeat finds the messages gone, so it
    /// duplicates nothing. A replacement stays in its source's slot: transfer a message to a single-lane
    /// queue only if it came from there.
    pub async fn transfer(
        &self,
        queue: &Queue,
        messages: Vec<(Receipt, Option<Replacement<'_>>)>,
    ) -> Result<Vec<Result<(), ReceiptError>>, Error> {
        validate::batch("messages", messages.len())?;
        let lane = messages[0].0.position.lane;
        let (mut blob, mut transfers, mut version) = (Vec::new(), Vec::new(), queue.version);
        for (receipt, replacement) in messages {
            if receipt.position.lane != lane
                || queue.is_fifo()
                || replacement.as_ref().is_some_and(|new| new.queue.is_fifo())
            {
                return Err(Error::invalid(
                    "a transfer takes messages of one lane, between standard queues",
                ));
            }
            let to = replacement.map(|new| {
                version = version.max(new.queue.version);
                let envelope = Envelope {
                    id_seed: rand::random(),
                    ttl_ms: new.ttl_ms,
                    dead_letter: new.dead_letter,
                    ..Envelope::default()
                };
                (
                    new.queue.queue_id(),
                    write_block(&mut blob, |blob| {
                        envelope.push_frame(blob, &new.body);
                    }),
                )
            });
            if blob.len() > BATCH_BYTES_MAX {
                return Err(Error::invalid(format!(
                    "a transfer takes at most {BATCH_BYTES_MAX} bytes"
                )));
            }
            transfers.push(Transfer { receipt, to });
        }
        let mut apply = Apply::new(queue, None, Operation::Transfer(transfers)).with_blob(blob);
        apply.version = version;
        match self.apply_at(lane.slot(), apply).await? {
            MessageReply::Settled { results, .. } => Ok(results),
            other => Err(Error::of_reply(&other)),
        }
    }
}
