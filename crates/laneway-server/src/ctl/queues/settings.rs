//! A message queue's settings, as flags and as text.

use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;
use clap::builder::BoolishValueParser;
use laneway_client::Client;
use laneway_client::wire::Given;
use laneway_client::wire::queues::{
    Backoff, DedupScope, Queue, QueueRequest, QueueType, RedrivePolicy, RetryPolicy,
};

use super::lookup;
use crate::ctl::shown;
use crate::ctl::table::Table;
use crate::flags;

const RECEIVES_MAX_DEFAULT: u32 = 5;

#[derive(Debug, Args)]
pub(crate) struct Settings {
    /// How long a received message stays hidden, such as 30s.
    #[arg(long, value_name = "DURATION", value_parser = flags::seconds)]
    visibility_timeout: Option<u32>,
    /// Age at which messages expire, such as 4d.
    #[arg(long, value_name = "DURATION", value_parser = flags::seconds)]
    retention: Option<u32>,
    /// Delay before a new message is visible.
    #[arg(long, value_name = "DURATION", value_parser = flags::seconds)]
    delay: Option<u32>,
    /// Largest message, such as 256KiB.
    #[arg(long, value_name = "SIZE", value_parser = flags::bytes)]
    max_message_bytes: Option<u32>,
    /// FIFO: deduplicate by a hash of the body.
    #[arg(long, value_name = "BOOL", value_parser = BoolishValueParser::new())]
    content_dedup: Option<bool>,
    /// FIFO: deduplicate per group or per queue.
    #[arg(long, value_name = "SCOPE")]
    dedup_scope: Option<DedupScope>,
    /// Stop deliveries. Sends continue.
    #[arg(long)]
    pause: bool,
    /// Resume deliveries.
    #[arg(long, conflicts_with = "pause")]
    resume: bool,
    /// Name or id of the dead-letter queue.
    #[arg(long, value_name = "QUEUE")]
    dlq: Option<String>,
    /// Deliveries before a message is dead-lettered; 5 for a new --dlq.
    #[arg(long, value_name = "COUNT")]
    max_receives: Option<u32>,
    /// Stop dead-lettering.
    #[arg(long, conflicts_with_all = ["dlq", "max_receives"])]
    no_dlq: bool,
    /// Delay before a failed message is visible again.
    #[arg(long, value_name = "DURATION", value_parser = flags::seconds)]
    retry_delay: Option<u32>,
    /// fixed or exponential.
    #[arg(long)]
    backoff: Option<Backoff>,
    /// Longest retry delay.
    #[arg(long, value_name = "DURATION", value_parser = flags::seconds)]
    max_retry_delay: Option<u32>,
    /// Retry failed messages at once.
    #[arg(long, conflicts_with_all = ["retry_delay", "backoff", "max_retry_delay"])]
    no_retry_delay: bool,
}

impl Settings {
    /// The API replaces a policy as a whole, so parts that no flag names come from `current`.
    pub(super) fn request(&self, current: Option<&Queue>) -> Result<QueueRequest> {
        Ok(QueueRequest {
            visibility_timeout: self.visibility_timeout,
            retention: self.retention,
            delay: self.delay,
            max_message_bytes: self.max_message_bytes,
            content_based_deduplication: self.content_dedup,
            dedup_scope: self.dedup_scope,
            paused: (self.pause || self.resume).then_some(self.pause),
            redrive: self.redrive(current.and_then(|queue| queue.redrive.as_ref()))?,
            retry: self.retry(&current.and_then(|queue| queue.retry.clone()).unwrap_or_default()),
            ..QueueRequest::default()
        })
    }

    fn redrive(&self, current: Option<&RedrivePolicy>) -> Result<Given<RedrivePolicy>> {
        if self.no_dlq {
            return Ok(Given::Null);
        }
        if self.dlq.is_none() && self.max_receives.is_none() {
            return Ok(Given::Absent);
        }
        let queue = current.map(|policy| &policy.dead_letter_queue);
        let count = current.map_or(RECEIVES_MAX_DEFAULT, |policy| policy.max_receive_count);
        Ok(Given::Value(RedrivePolicy {
            dead_letter_queue: self
                .dlq
                .as_ref()
                .or(queue)
                .context("--max-receives needs --dlq")?
                .clone(),
            max_receive_count: self.max_receives.unwrap_or(count),
        }))
    }

    fn retry(&self, current: &RetryPolicy) -> Given<RetryPolicy> {
        let policy = RetryPolicy {
            delay: self.retry_delay.or(current.delay),
            backoff: self.backoff.or(current.backoff),
            max_delay: self.max_retry_delay.or(current.max_delay),
        };
        if self.no_retry_delay {
            Given::Null
        } else if policy == *current {
            Given::Absent
        } else {
            Given::Value(policy)
        }
    }
}

pub(super) async fn show(client: &Client, queue: &Queue, json: bool) -> Result<String> {
    let dlq = match &queue.redrive {
        Some(policy) if !json => {
            // The caller may not be allowed to read the dead-letter queue.
            let dlq = client.message_queue(&policy.dead_letter_queue).get().await;
            let name = dlq.as_ref().map_or(&policy.dead_letter_queue, |dlq| &dlq.name);
            format!("{name}, after {} receive(s)", policy.max_receive_count)
        }
        _ => "none".to_owned(),
    };
    shown(json, queue, |queue| describe(queue, &dlq))
}

fn describe(queue: &Queue, dlq: &str) -> String {
    let duration = |seconds: u32| humantime::format_duration(Duration::from_secs(seconds.into())).to_string();
    let mut table = Table::new(["id", &queue.id]);
    let mut row = |name: &str, value: String| table.whole_row([name.to_owned(), value]);
    row("visibility timeout", duration(queue.visibility_timeout));
    row("retention", duration(queue.retention));
    row("delay", duration(queue.delay));
    row("max message bytes", queue.max_message_bytes.to_string());
    row("dead-letter queue", dlq.to_owned());
    if let Some(RetryPolicy {
        delay: Some(delay),
        backoff: Some(backoff),
        max_delay: Some(max),
    }) = queue.retry
    {
        row(
            "retry delay",
            format!(
                "{}, {}, at most {}",
                duration(delay),
                backoff.as_str(),
                duration(max)
            ),
        );
    }
    if queue.kind == QueueType::Fifo {
        row("content dedup", queue.content_based_deduplication.to_string());
        row("dedup scope", queue.dedup_scope.as_str().to_owned());
    }
    format!("{}\n{table}", lookup::table(std::slice::from_ref(queue)))
}
