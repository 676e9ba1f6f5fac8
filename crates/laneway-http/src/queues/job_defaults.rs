//! The libraries add defaults to a queue for jobs. Another service that creates it without them must succeed.

use std::sync::Arc;

use laneway_core::internal::controls::Flag;
use laneway_core::messages::{Backoff, QueueKey, RetryPolicy};
use laneway_node::messages::{Messages, NewQueue, Queue, QueueRef};

const RETENTION_SECONDS: u32 = 14 * 86_400;
const ATTEMPTS: u32 = 10;
const RETRY: RetryPolicy = RetryPolicy {
    delay_seconds: 1,
    backoff: Backoff::Exponential,
    delay_seconds_max: 3_600,
};

/// The existing queue, if a library would have made it from this request.
pub(super) async fn find_equal(messages: &Messages, mut new: NewQueue) -> Option<Arc<Queue>> {
    let stored = messages
        .queue(&QueueRef::new(&new.project, &format!("name:{}", new.name)))
        .await
        .ok()?;
    let keeps_expired = stored.has(Flag::DeadLetterOnRetention);
    if !keeps_expired && stored.settings.retry != Some(RETRY) {
        return None;
    }
    let patch = &mut new.settings;
    patch.retention_seconds.get_or_insert(RETENTION_SECONDS);
    if patch.dead_letter.is_none() {
        patch.dead_letter = Some(Some((QueueKey::Name(format!("{}-dead", new.name)), ATTEMPTS)));
        patch.retry.get_or_insert(Some(RETRY));
    }
    if patch.flag(Flag::DeadLetterOnExpiry).is_none() && patch.flag(Flag::DeadLetterOnRetention).is_none() {
        patch.set_flag(Flag::DeadLetterOnRetention, keeps_expired);
    }
    Some(messages.create_queue(new, None).await.ok()?.0)
}
