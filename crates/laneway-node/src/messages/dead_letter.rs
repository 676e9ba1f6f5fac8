//! Copying exhausted messages to their dead-letter queue.

use std::sync::Arc;

use laneway_core::ids::{Offset, QueueId};
use laneway_core::messages::controls::REASON_EXPIRED;
use laneway_core::messages::{
    AdminAction, AdminReply, Age, DeadLetterCopy, Flag, MessageCommand, MessageReply, Operation, QueueAction,
    TRACKED_MESSAGES_MAX,
};
use laneway_replica::spans::Stage;
use tracing::info;

use super::error::failed;
use super::leader::Leader;
use super::payloads::MOVE_BYTES_MAX;
use super::{DeadLetterInfo, Messages, Queue, Stored};
use crate::api::RequestError;
use crate::stuck::REASON_OPERATOR;

const MOVE_MESSAGES_MAX: usize = 512;

/// A dead letter whose retention restarts needs an age only so that its id finds it. That takes a record, and
/// must fill neither the dead-letter queue nor the memory.
const RESTARTED_AGES_MAX: u64 = TRACKED_MESSAGES_MAX / 2;

fn default_reason(is_rejected: bool) -> &'static str {
    if is_rejected {
        REASON_OPERATOR
    } else {
        "max receives exceeded"
    }
}

fn restarts_retention(source: &Queue, message: &Stored, reason: &str) -> bool {
    // An expired message would be too old for the dead-letter queue too.
    let has_expired = source.has(Flag::DeadLetterOnExpiry) && reason == REASON_EXPIRED;
    // A job that fails after a long wait must also last as a dead letter.
    let is_kept = source.has(Flag::DeadLetterOnRetention) || message.is_job();
    source.settings.dead_letter_resets_age || has_expired || is_kept
}

impl Messages {
    /// Gives the queue a dead-letter queue for the jobs that have failed at their own limit.
    pub(super) async fn keep_dead_jobs(&self, queue: QueueId) -> Result<(), RequestError> {
        let change = AdminAction::Change(queue, QueueAction::KeepDeadJobs);
        if let AdminReply::Queue { queue, .. } = self.administer(None, change).await.map_err(failed)?
            && let Some(policy) = &queue.settings.dead_letter
        {
            info!(queue = %queue.name, dead_letter_queue = %policy.queue_name, "keeping jobs that fail at their own limit");
        }
        Ok(())
    }
}

impl Leader<'_> {
    /// Moves one batch, and returns whether there was any. Concurrent calls are safe: the command checks each
    /// message.
    pub(super) async fn move_dead_letters(&self, queue: QueueId) -> Result<bool, RequestError> {
        self.replicas.check_disk_reserve(0)?;
        // Without the lock, every waiting receive would log its own copy of the same payloads.
        let _one_mover = self.partition.dead_lettering.lock().await;
        let due = self.query(move |tables, now| {
            let source = tables.queue(queue)?;
            let due = tables
                .dead_letters_due(queue, MOVE_MESSAGES_MAX)
                .into_iter()
                .map(|message| {
                    let error = message.last_error().filter(|error| !error.is_empty());
                    let is_rejected =
                        error != Some(REASON_EXPIRED) && tables.has_attempts_left(source, message);
                    let info = DeadLetterInfo {
                        source: source.id,
                        source_name: source.name.clone(),
                        at: now.wall,
                        reason: error.unwrap_or_else(|| default_reason(is_rejected)).to_owned(),
                        receive_count: message.receive_count(),
                    };
                    (message.position, message.age(), info, is_rejected)
                });
            let target = tables.dead_letter_target(queue)?;
            let has_room = tables.limited_records(target) < RESTARTED_AGES_MAX;
            Some((target, Arc::clone(source), has_room, due.collect::<Vec<_>>()))
        });
        let Some((target, source, has_room, due)) = due.await? else {
            return Ok(false);
        };
        let has_room = has_room && !self.fullness().is_short();
        let positions: Vec<_> = due.iter().map(|(position, ..)| *position).collect();
        let stored = self.read_dying(queue, positions, MOVE_BYTES_MAX).await?;
        let (mut messages, mut blob, mut spans) = (Vec::new(), Vec::new(), Vec::new());
        for ((from, age, mut info, is_rejected), stored) in due.into_iter().zip(stored) {
            // Failures can be much larger than their messages.
            let Some(mut stored) = stored.filter(|_| blob.len() as u64 <= MOVE_BYTES_MAX) else {
                continue;
            };
            let mut age = Some(stored.keep_times(age).tagged(stored.id()));
            if is_rejected || restarts_retention(&source, &stored, &info.reason) {
                let (since, rank) = (info.at, Offset(messages.len() as u64));
                stored.envelope.retained_since = None;
                age = has_room.then(|| Age { since, rank }.tagged(stored.id()));
            }
            let earlier = stored.envelope.dead_letter.as_ref();
            let earlier = earlier.map_or(0, |earlier| earlier.receive_count);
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
        self.replicas.check_disk_reserve(blob.len())?;
        let command = MessageCommand::on(queue, Operation::DeadLetter { target, messages });
        if self.propose(command, blob.into()).await? == MessageReply::Done {
            super::spans::record(self.replicas, spans);
        }
        Ok(true)
    }
}
