//! Finds what the broker would reject, before anything is changed. Each message begins with the field that it
//! is about.

use std::collections::BTreeMap;

use laneway_client::wire::limits::{
    COUNT_MAX, LEASE_EXPIRY_LIMIT_MAX, LEASE_SECONDS_MAX, NAMES_BYTES_MAX, RETRY_BACKOFF_MS_MAX,
    RETRY_LIMIT_MAX, SECONDS_MAX, SINK_HOLD_SECONDS, WAIT_MS_MAX,
};
use laneway_client::wire::queues::QueueSettings;
use laneway_topics::{FilterPolicy, Scope};
use serde::Deserialize;
use serde_json::Value;

use super::check_schedule;
use super::definitions::{Fields, Key, Kind, field};

const YEAR_SECONDS: u64 = 366 * 86_400;

/// Fields, with their least and greatest value.
#[rustfmt::skip]
const RANGES: &[(Kind, &[&str], u64, u64)] = &[
    (Kind::Queue, &["visibilityTimeout", "retry.delay", "retry.maxDelay"], 0, 43_200),
    (Kind::Queue, &["retention"], 60, 1_209_600),
    (Kind::Queue, &["expiresAfter"], 1, 1_209_600),
    (Kind::Queue, &["delay"], 0, 900),
    (Kind::Queue, &["maxMessageBytes"], 1_024, 4 << 20),
    (Kind::Queue, &["redrive.maxReceiveCount"], 1, 1_000),
    (Kind::Queue, &["limits.rate.count", "limits.maxInFlight", "limits.perKey.rate.count", "limits.perKey.maxInFlight"], 1, 1_000_000),
    (Kind::Queue, &["limits.rate.per", "limits.perKey.rate.per"], 1, 86_400),
    (Kind::LaneQueue, &["leaseTime"], 1, LEASE_SECONDS_MAX),
    (Kind::LaneQueue, &["retryLimit"], 0, RETRY_LIMIT_MAX as u64),
    (Kind::LaneQueue, &["retryDelay", "maxSize"], 0, COUNT_MAX),
    (Kind::LaneQueue, &["retentionSeconds", "completedRetentionSeconds", "dedupWindowSeconds"], 0, SECONDS_MAX),
    (Kind::LaneQueue, &["ttl", "delayedProcessing", "windowBuffer", "maxWaitTimeSeconds"], 0, SECONDS_MAX),
    (Kind::LaneQueue, &["minPopWaitTime"], 0, WAIT_MS_MAX),
    (Kind::LaneQueue, &["retentionSinkHoldMaxSeconds"], SINK_HOLD_SECONDS.0, SINK_HOLD_SECONDS.1),
    (Kind::LaneQueue, &["retryBackoffMs", "retryBackoffMaxMs"], 0, RETRY_BACKOFF_MS_MAX as u64),
    (Kind::LaneQueue, &["leaseExpiryLimit"], 0, LEASE_EXPIRY_LIMIT_MAX as u64),
    (Kind::Topic, &["maxMessageBytes"], 1_024, 1 << 20),
    (Kind::Webhook, &["maxInFlight"], 1, 1_000),
    (Kind::Webhook, &["timeout"], 1, 900),
    (Kind::GroupRate, &["rate.count"], 1, 1_000_000),
    (Kind::GroupRate, &["rate.per"], 1, 86_400),
    (Kind::Subscription, &["retry.retries"], 0, 100),
    (Kind::Subscription, &["retry.delay", "retry.maxDelay"], 1, 3_600),
    (Kind::Schedule, &["every", "message.ttl"], 1, YEAR_SECONDS),
    (Kind::Schedule, &["message.priority"], 0, 9),
];

/// All resources as they will be.
pub(super) type Outcome = BTreeMap<Key, Fields>;

/// Checks what needs no other resource.
pub(super) fn alone(key: &Key, fields: &Fields) -> Result<(), String> {
    for (_, names, min, max) in RANGES.iter().filter(|(kind, ..)| *kind == key.kind) {
        for name in *names {
            let value = field(fields, name);
            if !value.is_null() && !value.as_u64().is_some_and(|value| (*min..=*max).contains(&value)) {
                return Err(format!("{name} must be between {min} and {max}, not {value}"));
            }
        }
    }
    for rate in ["rate", "limits.rate", "limits.perKey.rate"] {
        let [burst, count] = ["burst", "count"].map(|name| field(fields, rate)[name].as_u64());
        if burst > count {
            return Err(format!("{rate}.burst must not exceed its count"));
        }
    }
    let (name, paused) = (key.name.as_str(), field(fields, "paused"));
    let problem = match key.kind {
        Kind::Schedule if matches!(name, "." | "..") => "name cannot be only dots",
        Kind::Queue | Kind::Schedule if !is_name(name, 80, "_-.") => {
            "name must have 1 to 80 of A-Z, a-z, 0-9, '_', '-' and '.'"
        }
        Kind::Topic
            if name.len() > 256 || !is_name(name.strip_suffix(".fifo").unwrap_or(name), 256, "_-") =>
        {
            "name must have 1 to 256 of A-Z, a-z, 0-9, '_' and '-', and may end in .fifo"
        }
        Kind::LaneQueue | Kind::GroupRate
            if matches!(name, "" | "." | "..") || key.parent.len() + name.len() > NAMES_BYTES_MAX =>
        {
            "name is empty, too long, or only dots"
        }
        Kind::LaneQueue | Kind::GroupRate if name.contains(char::is_control) => {
            "name cannot have a control character"
        }
        Kind::Webhook | Kind::Subscription if fields.contains_key("url") && !is_http_url(name) => {
            "url must be an http or https URL of at most 2048 bytes"
        }
        Kind::Webhook if url::Url::parse(name).is_ok_and(|url| url.authority().contains('@')) => {
            "url cannot have a user name or password; put them in headers"
        }
        Kind::Webhook if !paused.is_null() && !paused.is_boolean() => "paused must be true or false",
        Kind::Topic => return topic(fields),
        Kind::Subscription if !fields.contains_key("url") && field(fields, "pending") == true => {
            "pending applies only to a url"
        }
        Kind::Subscription => {
            return laneway_http::check_subscription_attributes(&text_map(fields, "snsAttributes"));
        }
        Kind::Schedule => return check_schedule::alone(fields),
        _ => return Ok(()),
    };
    Err(problem.to_owned())
}

fn is_http_url(text: &str) -> bool {
    text.len() <= 2_048 && url::Url::parse(text).is_ok_and(|url| matches!(url.scheme(), "http" | "https"))
}

pub(super) fn is_name(name: &str, bytes_max: usize, punctuation: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || punctuation.contains(c);
    (1..=bytes_max).contains(&name.len()) && name.chars().all(is_allowed)
}

/// A field that maps names to text. It is empty if the field is absent.
pub(super) fn text_map(fields: &Fields, name: &str) -> BTreeMap<String, String> {
    BTreeMap::deserialize(field(fields, name)).unwrap_or_default()
}

fn topic(fields: &Fields) -> Result<(), String> {
    let tags = text_map(fields, "tags");
    let fits = |(key, value): (&String, &String)| {
        (1..=128).contains(&key.chars().count()) && value.chars().count() <= 256
    };
    if tags.len() > 50 || !tags.iter().all(fits) {
        return Err("tags can be 50, with keys of 1 to 128 characters and values of at most 256".to_owned());
    }
    laneway_http::check_topic_attributes(&text_map(fields, "snsAttributes"))
}

fn sqs_fields(fields: &Fields, is_fifo: bool) -> Result<(), String> {
    let mut spec = QueueSettings::default();
    (spec.tags, spec.sqs_attributes) = (
        Some(text_map(fields, "tags")),
        Some(text_map(fields, "sqsAttributes")),
    );
    laneway_http::check_sqs_fields(&spec, is_fifo)
}

/// The other resources that one names, each with the field that does.
pub(super) fn references(kind: Kind, fields: &Fields) -> Vec<(&'static str, Key)> {
    let (target, names): (Kind, &[&str]) = match kind {
        Kind::Queue => (Kind::Queue, &["redrive.deadLetterQueue"]),
        Kind::Subscription => (Kind::Queue, &["queue", "laneQueue", "deadLetterQueue"]),
        Kind::Schedule if fields.contains_key("lane") => (Kind::LaneQueue, &["queue"]),
        Kind::Schedule => (Kind::Queue, &["queue"]),
        _ => return Vec::new(),
    };
    let named = |name: &&'static str| {
        let target = if *name == "laneQueue" {
            Kind::LaneQueue
        } else {
            target
        };
        Some((*name, Key::top_level(target, field(fields, name).as_str()?)))
    };
    names.iter().filter_map(named).collect()
}

/// The number of dead-letter queues behind a queue, or `None` if they form a cycle.
pub(super) fn chain_length<'a>(key: &Key, fields_of: impl Fn(&Key) -> Option<&'a Fields>) -> Option<usize> {
    let mut chain = vec![key.clone()];
    while let Some(last) = chain.last().filter(|last| last.kind == Kind::Queue)
        && let Some((_, next)) = fields_of(last).and_then(|fields| references(Kind::Queue, fields).pop())
    {
        if chain.contains(&next) {
            return None;
        }
        chain.push(next);
    }
    Some(chain.len() - 1)
}

/// Checks a resource that is created or changed, with the settings that it keeps and the resources that it
/// names.
pub(super) fn in_context(key: &Key, current: Option<&Fields>, outcome: &Outcome) -> Result<(), String> {
    let fields = &outcome[key];
    let get = |name: &str| field(fields, name);
    let has = |name: &str| !get(name).is_null();
    let was = |name: &str| current.map_or(&Value::Null, |current| field(current, name));
    let turns = |name: &str, on: Value| *get(name) == on && *was(name) != on;
    let is_fifo = |fields: &Fields| field(fields, "type") == "fifo";
    let target = references(key.kind, fields).into_iter().next();
    let target = target.and_then(|(_, target)| outcome.get(&target));
    let (parks, expires) = (
        turns("onExhausted", "park".into()),
        turns("deadLetterOnExpiry", true.into()),
    );
    let deduplicates = get("contentBasedDeduplication") == true;
    let (fifo, fifo_name) = (is_fifo(fields), key.name.ends_with(".fifo"));
    let dead_letter_queue = get("deadLetterQueue").as_str();
    let dead_letter_queue =
        dead_letter_queue.and_then(|name| outcome.get(&Key::top_level(Kind::Queue, name)));
    let problem = match key.kind {
        _ if has("retry.maxDelay") && get("retry.maxDelay").as_u64() < get("retry.delay").as_u64() => {
            "retry.maxDelay must be at least retry.delay"
        }
        Kind::Queue if current.is_some() && get("type") != was("type") => "type cannot be changed",
        Kind::Queue if !fifo && (deduplicates || parks || get("dedupScope") == "queue") => {
            "type must be fifo for contentBasedDeduplication, dedupScope queue and onExhausted park"
        }
        Kind::Queue if (parks || expires) && !has("redrive") => {
            "redrive is required for deadLetterOnExpiry and onExhausted park"
        }
        Kind::Queue if turns("fairGroups", true.into()) && fifo => "fairGroups is for standard queues",
        Kind::Queue if has("groupLimits") && fifo => "groupLimits is for standard queues",
        Kind::Queue if turns("deadLetterOnRetention", true.into()) && !has("redrive") => {
            "redrive is required for deadLetterOnRetention"
        }
        Kind::Queue if get("onExhausted") == "park" && get("deadLetterOnExpiry") == true => {
            "deadLetterOnExpiry cannot be combined with onExhausted park"
        }
        Kind::Queue if chain_length(key, |key| outcome.get(key)).is_none() => {
            "redrive.deadLetterQueue leads into a cycle of dead-letter queues"
        }
        Kind::Queue if target.is_some_and(|target| is_fifo(target) != fifo) => {
            "redrive.deadLetterQueue must have the same type as this queue"
        }
        Kind::Queue => return sqs_fields(fields, fifo),
        Kind::Topic if has("type") && fifo != fifo_name => {
            "type must be fifo if, and only if, the name ends in .fifo"
        }
        Kind::Topic if !fifo_name && (deduplicates || get("dedupScope") == "group") => {
            "name must end in .fifo for contentBasedDeduplication and dedupScope group"
        }
        Kind::Subscription if has("url") && key.parent.ends_with(".fifo") => {
            "url cannot subscribe to a fifo topic"
        }
        Kind::Subscription if !has("url") && has("retry") => "retry applies only to a url",
        Kind::Subscription if has("queue") && get("queue") == get("deadLetterQueue") => {
            "deadLetterQueue must differ from queue"
        }
        Kind::Subscription
            if has("queue") && target.is_some_and(is_fifo) && !key.parent.ends_with(".fifo") =>
        {
            "queue is a fifo queue, which cannot subscribe to a standard topic"
        }
        Kind::Subscription if dead_letter_queue.is_some_and(is_fifo) && !key.parent.ends_with(".fifo") => {
            "deadLetterQueue is a fifo queue, to which a standard topic cannot deliver"
        }
        Kind::Subscription if has("filter") => return filter(fields),
        Kind::Schedule => return check_schedule::in_context(fields, current, target),
        _ => return Ok(()),
    };
    Err(problem.to_owned())
}

fn filter(fields: &Fields) -> Result<(), String> {
    let is_for_body = field(fields, "filterScope") == "body";
    let scope = if is_for_body {
        Scope::Body
    } else {
        Scope::Attributes
    };
    let policy = FilterPolicy::parse(&field(fields, "filter").to_string(), scope);
    policy.map(drop).map_err(|problem| format!("filter: {problem}"))
}
