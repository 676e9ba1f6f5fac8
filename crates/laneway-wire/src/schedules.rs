//! Bodies of `/v1/schedules`. A schedule sends one message to a queue at each of its times.

use std::str::FromStr;

use schemars::JsonSchema;
use serde::de::{Deserializer, Error};
use serde::{Deserialize, Serialize};

use crate::input;
use crate::queues::{Attributes, seconds};

/// Which of the runs that an outage has missed are sent after it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub enum Missed {
    /// The last one.
    #[default]
    Latest,
    /// The last 1,000, in order.
    All,
    /// None of them.
    None,
}

impl Missed {
    /// The word in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Latest => "latest",
            Self::All => "all",
            Self::None => "none",
        }
    }
}

impl FromStr for Missed {
    type Err = String;

    fn from_str(word: &str) -> Result<Self, String> {
        let mut all = [Self::Latest, Self::All, Self::None].into_iter();
        all.find(|missed| missed.as_str().eq_ignore_ascii_case(word.trim()))
            .ok_or_else(|| "must be one of latest, all, none".to_owned())
    }
}

impl<'de> Deserialize<'de> for Missed {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?
            .parse()
            .map_err(D::Error::custom)
    }
}

/// The definition of a schedule. It needs `queue`, `message`, and either `cron` or `every`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[non_exhaustive]
pub struct ScheduleSpec {
    /// Five fields, or six with seconds first, or a name such as `@hourly`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cron: Option<String>,
    /// Whole seconds between runs, from 1 to 366 days. They count from the second in which the schedule was
    /// created or resumed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "whole_seconds")]
    pub every: Option<u32>,
    /// The IANA time zone of `cron`, such as `Europe/Berlin`. Default `UTC`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_zone: Option<String>,
    /// The name of a message queue, or of a lane queue if `lane` is given. It must exist.
    pub queue: String,
    /// The lane of a lane queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "input::optional::<input::Id, _, _>")]
    pub lane: Option<String>,
    /// What each run sends.
    #[serde(deserialize_with = "input::tolerant::if_in_response")]
    pub message: ScheduleMessage,
    /// After an outage, send the `latest` missed run (the default), `all` (the last 1,000) or `none`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missed: Option<Missed>,
    /// Whether runs are skipped. If it is omitted, a paused schedule stays paused, and a new one runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "input::optional::<input::Flag, _, _>")]
    pub paused: Option<bool>,
}

impl ScheduleSpec {
    /// Sends `body` to the message queue `queue` at the times of a cron expression.
    pub fn cron(expression: impl Into<String>, queue: impl Into<String>, body: impl Into<String>) -> Self {
        Self {
            cron: Some(expression.into()),
            queue: queue.into(),
            message: ScheduleMessage::new(body),
            ..Self::default()
        }
    }

    /// Sends `body` to the message queue `queue` at a fixed interval.
    pub fn every(seconds: u32, queue: impl Into<String>, body: impl Into<String>) -> Self {
        Self {
            every: Some(seconds),
            queue: queue.into(),
            message: ScheduleMessage::new(body),
            ..Self::default()
        }
    }

    /// Fills in `timeZone`, `missed` and `paused` as a response does, so that two definitions can be
    /// compared.
    #[must_use]
    pub fn with_defaults(mut self) -> Self {
        self.time_zone.get_or_insert_with(|| "UTC".to_owned());
        self.missed.get_or_insert(Missed::Latest);
        self.paused.get_or_insert(false);
        if let Some(policy) = &mut self.message.backoff {
            let delay = *policy.delay.get_or_insert(1);
            policy.backoff.get_or_insert(crate::queues::Backoff::Fixed);
            policy.max_delay.get_or_insert_with(|| delay.max(900));
        }
        self
    }
}

/// The message of a schedule: at most 64 KiB. A lane queue takes only `body` and `attributes`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[non_exhaustive]
pub struct ScheduleMessage {
    /// Any text. A lane queue gets JSON text as that JSON value, and other text as a JSON string.
    pub body: String,
    /// At most 10. A lane queue gets them as headers.
    #[serde(default, skip_serializing_if = "Attributes::is_empty")]
    pub attributes: Attributes,
    /// The group in a FIFO queue, or the key in a standard queue with a limit per key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "input::optional::<input::Id, _, _>")]
    pub group_id: Option<String>,
    /// Standard queues only: 0 to 9.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority: Option<u8>,
    /// Seconds until the message expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "seconds")]
    pub ttl: Option<u32>,
    /// Standard queues only: a run stores nothing while a message with this key is waiting or in flight.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "input::optional::<input::Id, _, _>")]
    pub unique_key: Option<String>,
    /// Makes each run a job, whose record lasts this many seconds after its end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "seconds")]
    pub keep: Option<u32>,
    /// 1 to 1,000, in place of the queue's `maxReceiveCount`. Needs `keep`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_attempts: Option<u32>,
    /// In place of the queue's `retry`. Needs `keep`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "backoff")]
    pub backoff: Option<crate::queues::RetryPolicy>,
    /// What each run takes from the rates of its queue and tenant: 1, the default, up to their `count`.
    /// Needs `keep`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cost: Option<u32>,
}

impl ScheduleMessage {
    /// A message with only a body.
    pub fn new(body: impl Into<String>) -> Self {
        Self {
            body: body.into(),
            ..Self::default()
        }
    }
}

/// A schedule and how its runs are going. Times are in RFC 3339.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Schedule {
    /// 1 to 80 letters, digits, dots, underscores and hyphens. It is unique in its project.
    pub name: String,
    /// The definition as it was given, with its defaults filled in.
    #[serde(flatten, deserialize_with = "input::tolerant::flattened")]
    pub spec: ScheduleSpec,
    /// Whether the message's body and attributes are left out, because the caller may not read them or this
    /// node cannot decrypt them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub message_hidden: bool,
    /// When it was created.
    pub created_at: String,
    /// When its definition last changed.
    pub updated_at: String,
    /// The scheduled time of the last run that was sent. Manual runs do not count.
    pub last_run_at: Option<String>,
    /// When a manual run last stored a message. Absent if none has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_manual_run_at: Option<String>,
    /// Why runs fail now; null once one succeeds.
    pub last_error: Option<String>,
    /// The next five runs. Empty while it is paused.
    #[serde(default)]
    pub next_runs: Vec<String>,
}

/// A page of schedules.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct SchedulePage {
    /// Sorted by name.
    pub schedules: Vec<Schedule>,
    /// The `cursor` of the next page; null on the last page.
    pub next_cursor: Option<String>,
}

/// The message of a manual run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct ScheduleRun {
    /// The id of the message; for a duplicate, of the earlier one.
    pub message_id: String,
    /// Whether nothing was stored, because a message with its `uniqueKey` is waiting or in flight.
    #[serde(default)]
    pub duplicate: bool,
    /// The id of its job, if the schedule's message has `keep`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job_id: Option<String>,
}

/// As an [`crate::Object`], it skips new fields in a response.
fn backoff<'de, D: serde::Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<crate::queues::RetryPolicy>, D::Error> {
    Ok(Option::deserialize(deserializer)?.map(|crate::Object(policy)| policy))
}

/// Other durations are rounded up, but a rounded interval would be wrong at every run.
fn whole_seconds<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u32>, D::Error> {
    let value = serde_json::Value::deserialize(deserializer)?;
    let text = value.as_str().unwrap_or_default().trim().to_ascii_lowercase();
    if humantime::parse_duration(&text).is_ok_and(|duration| duration.subsec_nanos() > 0) {
        return Err(D::Error::custom("must be a whole number of seconds, at least 1"));
    }
    seconds(value).map_err(D::Error::custom)
}
