//! The limits on topics, subscriptions and messages.

use laneway_node::messages::{Attribute, BATCH_MESSAGES_MAX};

use crate::error::{Error, Result};
use crate::filter::{FilterPolicy, Scope};
use crate::types::{Endpoint, Publish, RetryPolicy, SubscriptionSettings, Topic};

pub(crate) const TAGS_MAX: usize = 50;
pub(crate) const MESSAGE_BYTES_MAX: u32 = 1 << 20;
const BATCH_BYTES_MAX: usize = 4 << 20;
const ATTRIBUTES_MAX: usize = 100;
const ID_CHARS_MAX: usize = 128;

fn require(holds: bool, message: &str) -> Result<()> {
    if holds {
        Ok(())
    } else {
        Err(Error::invalid(message))
    }
}

fn has_chars(text: &str, chars_max: usize) -> bool {
    !text.is_empty() && text.chars().nth(chars_max).is_none()
}

/// Whether `text` has 1 to `bytes_max` letters, digits and `punctuation`.
fn is_name(text: &str, bytes_max: usize, punctuation: &[u8]) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || punctuation.contains(&byte);
    (1..=bytes_max).contains(&text.len()) && text.bytes().all(is_allowed)
}

pub(crate) fn topic(topic: &Topic) -> Result<()> {
    let (name, settings) = (&topic.name, &topic.settings);
    require(
        name.len() <= 256 && is_name(name.strip_suffix(".fifo").unwrap_or(name), 256, b"_-"),
        "a topic's name has 1 to 256 of A-Z, a-z, 0-9, '_' and '-', and ends in .fifo for a fifo topic",
    )?;
    require(
        (1_024..=MESSAGE_BYTES_MAX).contains(&settings.message_limit()),
        "the maximum message size must be between 1024 and 1048576",
    )?;
    require(
        topic.is_fifo() || !(settings.content_based_dedup || settings.dedup_per_group),
        "deduplication applies only to fifo topics, whose names end in .fifo",
    )?;
    if settings.tags.len() > TAGS_MAX {
        return Err(Error::TooManyTags);
    }
    let mut tags = settings.tags.iter();
    require(
        tags.all(|(key, value)| has_chars(key, 128) && value.chars().nth(256).is_none()),
        "a tag has a key of 1 to 128 characters and a value of at most 256",
    )?;
    retry(settings.retry)
}

fn retry(policy: Option<RetryPolicy>) -> Result<()> {
    let policy = policy.unwrap_or_default();
    require(policy.retries <= 100, "there can be at most 100 retries")?;
    require(
        policy.delay_seconds_min >= 1
            && (policy.delay_seconds_min..=3_600).contains(&policy.delay_seconds_max),
        "retry delays must be between 1 and 3600 seconds, and the maximum at least the minimum",
    )
}

pub(crate) fn queue_name(name: &str) -> Result<()> {
    require(
        is_name(name, 80, b"_-."),
        "a queue's name has 1 to 80 of A-Z, a-z, 0-9, '_', '-' and '.'",
    )
}

pub(crate) fn subscription(endpoint: &Endpoint, settings: &SubscriptionSettings) -> Result<()> {
    filter(settings).map_err(Error::Invalid)?;
    if let Some(name) = &settings.dead_letter_queue {
        queue_name(name)?;
        require(
            !matches!(endpoint, Endpoint::Queue(queue) if queue == name),
            "the dead-letter queue must differ from the subscribed queue",
        )?;
    }
    retry(settings.retry)
}

pub(crate) fn filter(settings: &SubscriptionSettings) -> Result<Option<FilterPolicy>, String> {
    let scope = if settings.filters_body {
        Scope::Body
    } else {
        Scope::Attributes
    };
    let parse = |text| FilterPolicy::parse(text, scope);
    settings.filter.as_deref().map(parse).transpose()
}

pub(crate) fn batch(messages: &[Publish]) -> Result<()> {
    require(
        (1..=BATCH_MESSAGES_MAX as usize).contains(&messages.len()),
        "messages must have 1 to 100 items",
    )?;
    let bytes: usize = messages.iter().map(Publish::bytes).sum();
    if bytes > BATCH_BYTES_MAX {
        return Err(Error::TooLarge(format!(
            "the messages have {bytes} bytes together, and the limit is {BATCH_BYTES_MAX}"
        )));
    }
    Ok(())
}

pub(crate) fn message(topic: &Topic, message: &Publish, reserved_prefix: &str) -> Result<()> {
    let (bytes, bytes_max) = (message.bytes(), topic.settings.message_limit());
    if bytes > bytes_max as usize {
        return Err(Error::TooLarge(format!(
            "the message has {bytes} bytes, and the topic's limit is {bytes_max}"
        )));
    }
    require(!message.body.is_empty(), "the message must not be empty")?;
    let is_subject = |text: &str| has_chars(text, 99) && !text.contains(char::is_control);
    require(
        message.subject.as_deref().is_none_or(is_subject),
        "a subject has 1 to 99 characters, and no control characters",
    )?;
    let mut ids = message.group_id.iter().chain(&message.dedup_id);
    require(
        ids.all(|id| has_chars(id, ID_CHARS_MAX)),
        "a group or deduplication id has 1 to 128 characters",
    )?;
    let mut notes = message.sender.iter().chain(&message.trace_header);
    require(
        notes.all(|note| has_chars(note, 1_024)),
        "a sender or trace header has 1 to 1024 characters",
    )?;
    if topic.is_fifo() {
        require(message.group_id.is_some(), "a fifo topic needs a group id")?;
        require(
            message.dedup_id.is_some() || topic.settings.content_based_dedup,
            "a fifo topic needs a deduplication id or content-based deduplication",
        )?;
    }
    attributes(&message.attributes, reserved_prefix).map_err(Error::InvalidAttribute)
}

/// The rules of queues, except for the number, so that a raw copy is not rejected later.
fn attributes(attributes: &[Attribute], reserved_prefix: &str) -> Result<(), String> {
    if attributes.len() > ATTRIBUTES_MAX {
        return Err(format!("a message can have at most {ATTRIBUTES_MAX} attributes"));
    }
    for (at, Attribute { name, data_type, .. }) in attributes.iter().enumerate() {
        // Typed attributes come from protocols with their own rules for names.
        let is_valid = match data_type {
            Some(_) => has_chars(name, 256),
            None => is_name(name, ID_CHARS_MAX, b"_-."),
        };
        if !is_valid {
            return Err("an attribute's name has 1 to 128 of A-Z, a-z, 0-9, '_', '-' and '.'".to_owned());
        }
        let prefix = name.get(..reserved_prefix.len());
        if prefix.is_some_and(|prefix| prefix.eq_ignore_ascii_case(reserved_prefix)) {
            return Err(format!(
                "attribute names that begin with {reserved_prefix:?} are reserved"
            ));
        }
        if attributes[..at].iter().any(|earlier| earlier.name == *name) {
            return Err(format!("attribute {name:?} is given twice"));
        }
    }
    Ok(())
}
