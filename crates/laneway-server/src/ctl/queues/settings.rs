//! A queue's settings, as flags and as text.

use anyhow::{Context, Result, bail};
use clap::Args;
use clap::builder::BoolishValueParser;
use laneway_client::Client;
use laneway_client::wire::controls::LaneControlsPatch;
use laneway_client::wire::limits::{LEASE_EXPIRY_LIMIT_MAX, RETRY_BACKOFF_MS_MAX};
use laneway_client::wire::queues::{
    Backoff, DedupScope, OnExhausted, QueueInfo, QueueSettings, QueueType, RedrivePolicy, RetryPolicy,
};
use laneway_client::wire::{Given, Int, QueueOptionsPatch};

use super::lane_options::LaneOptions;
use super::limits::{self, Limits};
use super::lookup;
use crate::ctl::table::Table;
use crate::ctl::terminal::Exit;
use crate::ctl::{duration, shown};
use crate::flags;

const RECEIVES_MAX_DEFAULT: u32 = 5;

#[derive(Debug, Default, Args)]
pub(crate) struct Settings {
    /// Length of a lease, such as 30s.
    #[arg(long, visible_alias = "lease-time", value_name = "DURATION", value_parser = flags::seconds)]
    visibility_timeout: Option<u32>,
    /// Age at which messages expire, such as 4d.
    #[arg(long, value_name = "DURATION", value_parser = flags::seconds)]
    retention: Option<u32>,
    /// Delay before the first attempt of a new message.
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
    /// Attempts before a message is dead-lettered; 5 for a new --dlq.
    #[arg(long, value_name = "COUNT")]
    max_receives: Option<u32>,
    /// Stop dead-lettering.
    #[arg(long, conflicts_with_all = ["dlq", "max_receives"])]
    no_dlq: bool,
    /// Backoff before the next attempt of a failed message. In a lane queue it doubles with each failure.
    #[arg(long, value_name = "DURATION", value_parser = flags::millis)]
    retry_delay: Option<u32>,
    /// fixed or exponential.
    #[arg(long)]
    backoff: Option<Backoff>,
    /// Longest backoff.
    #[arg(long, value_name = "DURATION", value_parser = flags::millis)]
    max_retry_delay: Option<u32>,
    /// Retry failed messages at once.
    #[arg(long, conflicts_with_all = ["retry_delay", "backoff", "max_retry_delay"])]
    no_retry_delay: bool,
    /// Lane queue: retries allowed before a message is dead-lettered.
    #[arg(long, value_name = "COUNT")]
    retry_limit: Option<u32>,
    /// Lane queue: lease expiries allowed before a message is dead-lettered; 0 allows any number.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(..=i64::from(LEASE_EXPIRY_LIMIT_MAX)))]
    lease_expiry_limit: Option<u32>,
    /// Lane or FIFO queue: dead-letter, or park to stop the lane at a message that has spent its attempts.
    #[arg(long, value_name = "ACTION")]
    on_exhausted: Option<OnExhausted>,
    /// Message queue: move expired messages to the --dlq instead of dropping them.
    #[arg(long, value_name = "BOOL", value_parser = BoolishValueParser::new())]
    dead_letter_on_expiry: Option<bool>,
    /// Message queue: move messages that pass --retention to the --dlq, and drop those whose ttl ends.
    #[arg(long, value_name = "BOOL", value_parser = BoolishValueParser::new())]
    dead_letter_on_retention: Option<bool>,
    /// Standard queue: accept messages with a group, and let the groups take turns.
    #[arg(long, value_name = "BOOL", value_parser = BoolishValueParser::new())]
    fair_groups: Option<bool>,
    /// Message queue: delete the queue and its messages once nobody has received from it for this long.
    #[arg(long, value_name = "DURATION", value_parser = flags::seconds)]
    expires_after: Option<u32>,
    /// Keep the queue however long it is unused.
    #[arg(long, conflicts_with = "expires_after")]
    no_expires_after: bool,
    /// Encrypt the messages that are stored from now on.
    #[arg(long, value_name = "BOOL", value_parser = BoolishValueParser::new())]
    encryption: Option<bool>,
    #[command(flatten)]
    limits: Limits,
    #[command(flatten)]
    pub(super) lane_options: LaneOptions,
}

impl Settings {
    pub(super) fn paused(pause: bool) -> Self {
        Self {
            pause,
            resume: !pause,
            ..Self::default()
        }
    }

    pub(super) fn implies_lanes(&self) -> bool {
        self.retry_limit.is_some() || self.lease_expiry_limit.is_some() || !self.lane_options.is_empty()
    }

    pub(super) fn for_lanes(&self) -> Result<(QueueOptionsPatch<'static>, LaneControlsPatch)> {
        if self.dlq.is_some() || self.max_receives.is_some() || self.no_dlq {
            bail!(Exit::Usage(
                "a lane queue keeps its own dead letters: use --retry-limit"
            ));
        }
        if self.max_message_bytes.is_some()
            || self.content_dedup.is_some()
            || self.dedup_scope.is_some()
            || self.backoff.is_some()
        {
            bail!(Exit::Usage(
                "--max-message-bytes, --content-dedup, --dedup-scope and --backoff are for message queues"
            ));
        }
        if !self.limits.is_empty() || self.dead_letter_on_expiry.is_some() {
            bail!(Exit::Usage(
                "the limits and --dead-letter-on-expiry are for message queues; a lane queue has laneway ctl group rate and --max-wait-time"
            ));
        }
        if self.dead_letter_on_retention.is_some() {
            bail!(Exit::Usage("--dead-letter-on-retention is for message queues"));
        }
        if self.fair_groups.is_some() {
            bail!(Exit::Usage("--fair-groups is for message queues"));
        }
        if self.expires_after.is_some() || self.no_expires_after {
            bail!(Exit::Usage(
                "only a message queue can expire; a lane queue has --retention for its messages"
            ));
        }
        // The controls go in a second request. If the broker rejected that, the options would already have
        // changed.
        if self.retry_delay.max(self.max_retry_delay) > Some(RETRY_BACKOFF_MS_MAX)
            || self.lease_expiry_limit > Some(LEASE_EXPIRY_LIMIT_MAX)
        {
            bail!(Exit::Usage(
                "retry delays may be at most 1 day, and --lease-expiry-limit at most 1000"
            ));
        }
        let int = |value: Option<u32>| value.map(|value| Int(value.into()));
        let given = |value| int(value).map_or(Given::Absent, Given::Value);
        let options = QueueOptionsPatch {
            lease_time: given(self.visibility_timeout),
            retry_limit: given(self.retry_limit),
            delayed_processing: given(self.delay),
            retention_seconds: given(self.retention),
            retention_enabled: self.retention.map_or(Given::Absent, |_| Given::Value(true)),
            encryption_enabled: self.encryption.map_or(Given::Absent, Given::Value),
            ..QueueOptionsPatch::default()
        };
        let mut controls = LaneControlsPatch::default();
        controls.paused = (self.pause || self.resume).then_some(self.pause);
        controls.retry_backoff_ms = int(self.no_retry_delay.then_some(0).or(self.retry_delay));
        controls.retry_backoff_max_ms = int(self.max_retry_delay);
        controls.lease_expiry_limit = int(self.lease_expiry_limit);
        controls.on_exhausted = self.on_exhausted;
        Ok((self.lane_options.add_to(options), controls))
    }

    /// The API replaces a policy as a whole, so parts that no flag names come from `current`.
    pub(super) fn spec(&self, current: Option<&QueueInfo>) -> Result<QueueSettings> {
        if self.implies_lanes() {
            bail!(Exit::Usage(
                "--retry-limit, --lease-expiry-limit and the lane queue options of --help are for lane queues; a message queue has --max-receives"
            ));
        }
        let mut spec = QueueSettings::default();
        spec.visibility_timeout = self.visibility_timeout;
        spec.retention = self.retention;
        spec.delay = self.delay;
        spec.max_message_bytes = self.max_message_bytes;
        spec.content_based_deduplication = self.content_dedup;
        spec.dedup_scope = self.dedup_scope;
        spec.paused = (self.pause || self.resume).then_some(self.pause);
        spec.redrive = self.redrive(current.and_then(|queue| queue.redrive.as_ref()))?;
        spec.retry = self.retry(&current.and_then(|queue| queue.retry.clone()).unwrap_or_default());
        spec.on_exhausted = self.on_exhausted;
        spec.limits = self.limits.over(current.and_then(|queue| queue.limits));
        spec.dead_letter_on_expiry = self.dead_letter_on_expiry;
        spec.dead_letter_on_retention = self.dead_letter_on_retention;
        spec.fair_groups = self.fair_groups;
        spec.encryption_enabled = self.encryption;
        spec.expires_after = match self.expires_after {
            Some(seconds) => Given::Value(seconds),
            None if self.no_expires_after => Given::Null,
            None => Given::Absent,
        };
        Ok(spec)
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
            delay: self.retry_delay.map(|ms| ms.div_ceil(1000)).or(current.delay),
            backoff: self.backoff.or(current.backoff),
            max_delay: self
                .max_retry_delay
                .map(|ms| ms.div_ceil(1000))
                .or(current.max_delay),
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

pub(super) async fn show(client: &Client, queue: &QueueInfo, json: bool) -> Result<String> {
    let dlq = match &queue.redrive {
        Some(policy) if !json => {
            // The caller may not be allowed to read the dead-letter queue.
            let dlq = client.message_queue(&policy.dead_letter_queue).describe().await;
            let name = dlq.as_ref().map_or(&policy.dead_letter_queue, |dlq| &dlq.name);
            format!("{name}, after {} receive(s)", policy.max_receive_count)
        }
        _ => "none".to_owned(),
    };
    shown(json, queue, |queue| describe(queue, &dlq))
}

fn describe(queue: &QueueInfo, dlq: &str) -> String {
    let mut table = Table::new(["id", &queue.id]);
    let mut row = |name: &str, value: String| table.whole_row([name.to_owned(), value]);
    row("visibility timeout", duration(queue.visibility_timeout));
    row("retention", duration(queue.retention));
    row("delay", duration(queue.delay));
    row("max message bytes", queue.max_message_bytes.to_string());
    row("dead-letter queue", dlq.to_owned());
    if let Some(name) = &queue.failed_jobs_queue {
        row("queue for failed jobs", name.clone());
    }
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
    if let Some(seconds) = queue.expires_after {
        row("expires after", duration(seconds));
    }
    if let Some(option) = queue.on_exhausted {
        row("on exhausted", option.as_str().to_owned());
    }
    if queue.kind == QueueType::Fifo {
        row("content dedup", queue.content_based_deduplication.to_string());
        row("dedup scope", queue.dedup_scope.as_str().to_owned());
    }
    for (label, value) in limits::rows(queue.limits.unwrap_or_default()) {
        row(label, value);
    }
    let jobs = queue.jobs.clone().unwrap_or_default();
    let throttled_by: Vec<_> = jobs.throttled_by.iter().map(|limit| limit.as_str()).collect();
    for (label, is_shown, value) in [
        (
            "dead-letter on expiry",
            queue.dead_letter_on_expiry,
            "true".to_owned(),
        ),
        (
            "dead-letter on retention",
            queue.dead_letter_on_retention,
            "true".to_owned(),
        ),
        ("fair groups", queue.fair_groups, "true".to_owned()),
        ("encryption", queue.encryption_enabled, "true".to_owned()),
        ("throttled by", !throttled_by.is_empty(), throttled_by.join(", ")),
        ("sent for later", jobs.scheduled > 0, jobs.scheduled.to_string()),
        ("expired", jobs.expired > 0, jobs.expired.to_string()),
    ] {
        if is_shown {
            row(label, value);
        }
    }
    if jobs.priorities.iter().any(|counts| counts.priority > 0) {
        for counts in &jobs.priorities {
            let value = format!("{} visible, {} in flight", counts.visible, counts.in_flight);
            row(&format!("priority {}", counts.priority), value);
        }
    }
    format!("{}\n{table}", lookup::table(std::slice::from_ref(queue)))
}
