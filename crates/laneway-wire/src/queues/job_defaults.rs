//! The settings of a queue for jobs. The broker, `ctl apply` and the Rust library all take them from here.

use super::{Backoff, QueueSettings, RedrivePolicy, RetryPolicy};
use crate::Given;

pub const RETENTION_SECONDS: u32 = 14 * 86_400;
pub const ATTEMPTS: u32 = 10;
pub const RETRY: RetryPolicy = RetryPolicy {
    delay: Some(1),
    backoff: Some(Backoff::Exponential),
    max_delay: Some(3_600),
};

/// The longest name that leaves room for `-dead`.
const NAME_BYTES_MAX: usize = 75;

pub fn dead_letter_queue(name: &str) -> String {
    format!("{name}-dead")
}

/// Fails if the defaults would give the queue `name` a dead-letter queue whose name is too long.
pub fn check_name(name: &str, settings: &QueueSettings) -> Result<(), String> {
    if settings.redrive.is_absent() && name.len() > NAME_BYTES_MAX {
        return Err(format!(
            "name can have at most {NAME_BYTES_MAX} characters in a queue for jobs, unless redrive names its dead-letter queue"
        ));
    }
    Ok(())
}

/// Fills in what `settings` leaves out, and returns the dead-letter queue that this calls for.
pub fn fill(name: &str, settings: &mut QueueSettings) -> Option<QueueSettings> {
    settings.for_jobs = None;
    settings.retention.get_or_insert(RETENTION_SECONDS);
    let dead = settings.redrive.is_absent().then(|| QueueSettings {
        name: Some(dead_letter_queue(name)),
        kind: settings.kind,
        retention: Some(RETENTION_SECONDS),
        ..QueueSettings::default()
    });
    if dead.is_some() {
        settings.redrive = Given::Value(RedrivePolicy {
            dead_letter_queue: format!("name:{}", dead_letter_queue(name)),
            max_receive_count: ATTEMPTS,
        });
        if settings.retry.is_absent() {
            settings.retry = Given::Value(RETRY);
        }
    }
    let has_redrive = matches!(settings.redrive, Given::Value(_));
    if has_redrive && settings.dead_letter_on_expiry.is_none() {
        settings.dead_letter_on_retention.get_or_insert(true);
    }
    dead
}
