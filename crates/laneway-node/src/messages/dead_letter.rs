//! Copying exhausted messages to their dead-letter queue.

use laneway_core::ids::QueueId;
use laneway_core::internal::jobs::{Flag, REASON_EXPIRED};
use laneway_core::messages::{DeadLetterCopy, MessageCommand, MessageReply, Operation};
use laneway_replica::spans::Stage;

use super::DeadLetterInfo;
use super::leader::Leader;
use super::payloads::MOVE_BYTES_MAX;
use crate::api::RequestError;

const MOVE_MESSAGES_MAX: usize = 512;

const DEFAULT_REASON: &str = "max receives exceeded";

impl Leader<'_> {
    /// Moves one batch, and returns whether there was any. Concurrent calls are safe: the command checks each message.
    pub(super) async fn move_dead_letters(&self, queue: QueueId) -> Result<bool, RequestError> {
        self.replicas.check_disk()?;
        // Without the lock, every waiting receive would log its own copy of the same payloads.
        let _one_mover = self.partition.dead_lettering.lock().await;
        let due = self.query(move |tables, now| {
            let source = tables.queue(queue)?;
            let due = tables
                .dead_letters_due(queue, MOVE_MESSAGES_MAX)
                .into_iter()
                .map(|message| {
                    let info = DeadLetterInfo {
                        source: source.id,
                        source_name: source.name.clone(),
                        at: now.wall,
                        reason: message
                            .last_error()
                            .filter(|error| !error.is_empty())
                            .unwrap_or(DEFAULT_REASON)
                            .to_owned(),
                        receive_count: message.receive_count(),
                    };
                    (message.position, message.age(), info)
                });
            Some((
                tables.dead_letter_target(queue)?,
                (
                    source.settings.dead_letter_resets_age,
                    source.has(Flag::DeadLetterOnExpiry),
                ),
                due.collect::<Vec<_>>(),
            ))
        });
        let Some((target, (resets_age, keeps_expired), due)) = due.await? else {
            return Ok(false);
        };
        let positions = due.iter().map(|(position, ..)| *position).collect();
        let stored = self.read(positions, MOVE_BYTES_MAX).await?;
        let (mut messages, mut blob, mut spans) = (Vec::new(), Vec::new(), Vec::new());
        for ((from, age, mut info), stored) in due.into_iter().zip(stored) {
            let Some(mut stored) = stored else { continue };
            let mut age = Some(stored.keep_times(age));
            // An expired message would be too old for the dead-letter queue too.
            if resets_age || keeps_expired && info.reason == REASON_EXPIRED {
                (age, stored.envelope.retained_since) = (None, None);
            }
            let earlier = stored
                .envelope
                .dead_letter
                .as_ref()
                .map_or(0, |earlier| earlier.receive_count);
            info.receive_count = info.receive_count.saturating_add(earlier);
            if self.replicas.settings.spans.is_some() {
                let span = stored.span(Stage::DeadLetter, &info.source_name);
                spans.extend(span.map(|span| span.with_error(Some(info.reason.clone()))));
            }
            stored.envelope.dead_letter = Some(info);
            messages.push(DeadLetterCopy {
                from,
                age,
                block: stored.copy_to(&mut blob),
            });
        }
        if messages.is_empty() {
            return Ok(false);
        }
        let command = MessageCommand::on(queue, Operation::DeadLetter { target, messages });
        if self.propose(command, blob.into()).await? == MessageReply::Done {
            super::spans::record(self.replicas, spans);
        }
        Ok(true)
    }
}
