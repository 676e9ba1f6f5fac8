//! The limits on requests. Errors name fields as the `/v1` API does.

use std::ops::RangeInclusive;

use laneway_core::messages::controls::GROUP_MARK;
use laneway_core::messages::{Setting, VISIBILITY_SECONDS_MAX};

use super::header::HEADER_NAME;
use super::{
    Attribute, BATCH_MESSAGES_MAX, Error, ErrorCode, NewMessage, PageRequest, Queue, QueueKey, QueuePatch,
    ReceiveRequest, SettleAction,
};

/// Bodies and attributes of one send or receive.
pub(crate) const BATCH_BYTES_MAX: usize = 16 << 20;

/// How far ahead a message can be due.
pub(super) const DUE_SECONDS_MAX: u32 = 366 * 86_400;

const VISIBILITY_SECONDS: RangeInclusive<u32> = 0..=VISIBILITY_SECONDS_MAX;
const DELAY_SECONDS: RangeInclusive<u32> = 0..=900;
pub(crate) const WAIT_SECONDS: RangeInclusive<u32> = 0..=60;
pub(crate) const KEEP_SECONDS: RangeInclusive<u32> = 60..=30 * 86_400;
const QUEUE_NAME_BYTES_MAX: usize = 80;
pub(crate) const ID_CHARS_MAX: usize = 128;
pub(super) const ATTRIBUTES_MAX: usize = 10;

pub(crate) fn range(
    field: &str,
    value: impl Into<Option<u32>>,
    range: RangeInclusive<u32>,
) -> Result<(), Error> {
    match value.into() {
        Some(value) if !range.contains(&value) => Err(Error::invalid(format!(
            "{field} must be between {} and {}, not {value}",
            range.start(),
            range.end()
        ))),
        _ => Ok(()),
    }
}

pub(crate) fn text(field: &str, text: Option<&str>, chars_max: usize) -> Result<(), Error> {
    if text.is_some_and(|text| text.is_empty() || text.chars().nth(chars_max).is_some()) {
        return Err(Error::invalid(format!(
            "{field} must have 1 to {chars_max} characters"
        )));
    }
    Ok(())
}

pub(crate) fn group(field: &str, group: Option<&str>) -> Result<(), Error> {
    text(field, group, ID_CHARS_MAX)?;
    if group.is_some_and(|group| group.starts_with(GROUP_MARK)) {
        return Err(Error::invalid("groupId cannot begin with a NUL character"));
    }
    Ok(())
}

fn name(field: &str, name: &str, bytes_max: usize) -> Result<(), Error> {
    text(field, Some(name), bytes_max)?;
    match name
        .chars()
        .find(|c| !c.is_ascii_alphanumeric() && !"_-.".contains(*c))
    {
        Some(c) => Err(Error::invalid(format!(
            "{field} may contain only A-Z, a-z, 0-9, '_', '-' and '.', not {c:?}"
        ))),
        None => Ok(()),
    }
}

pub(super) fn queue_name(text: &str) -> Result<(), Error> {
    name("name", text, QUEUE_NAME_BYTES_MAX)
}

/// Keeps an oversized name out of the catalog's log.
pub(super) fn queue_key(field: &str, key: Option<&QueueKey>) -> Result<(), Error> {
    match key {
        Some(QueueKey::Name(name)) => text(field, Some(name), QUEUE_NAME_BYTES_MAX),
        _ => Ok(()),
    }
}

/// The key of a memo or a wait.
pub(crate) fn memo_key(what: &str, key: &str) -> Result<(), Error> {
    const KEY_BYTES_MAX: usize = 256;
    if !(1..=KEY_BYTES_MAX).contains(&key.len()) {
        return Err(Error::invalid(format!(
            "{what} must have 1 to {KEY_BYTES_MAX} bytes"
        )));
    }
    Ok(())
}

pub(crate) fn batch(field: &str, count: usize) -> Result<(), Error> {
    if count == 0 || count > BATCH_MESSAGES_MAX as usize {
        return Err(Error::invalid(format!(
            "{field} must have 1 to {BATCH_MESSAGES_MAX} items, not {count}"
        )));
    }
    Ok(())
}

/// Checks a listing's limit and parses its cursor.
pub(crate) fn page<T: std::str::FromStr>(page: &PageRequest) -> Result<Option<T>, Error> {
    range("limit", page.limit, 1..=1_000)?;
    page.cursor
        .as_deref()
        .map(str::parse)
        .transpose()
        .map_err(|_| Error::invalid_cursor())
}

pub(super) fn retry([delay, delay_max]: [&str; 2], policy: super::RetryPolicy) -> Result<(), Error> {
    range(delay, policy.delay_seconds, VISIBILITY_SECONDS)?;
    range(
        delay_max,
        policy.delay_seconds_max,
        policy.delay_seconds..=VISIBILITY_SECONDS_MAX,
    )
}

pub(super) fn patch(patch: &QueuePatch) -> Result<(), Error> {
    range("visibilityTimeout", patch.visibility_seconds, VISIBILITY_SECONDS)?;
    range("retention", patch.retention_seconds, 60..=1_209_600)?;
    range("delay", patch.delay_seconds, DELAY_SECONDS)?;
    range("maxMessageBytes", patch.message_bytes_max, 1_024..=4_194_304)?;
    range("waitTime", patch.wait_seconds, WAIT_SECONDS)?;
    let expires_after = patch.get(Setting::EXPIRES_AFTER).flatten();
    range("expiresAfter", expires_after, 1..=1_209_600)?;
    if let Some(Some((target, receives_max))) = &patch.dead_letter {
        queue_key("redrive.deadLetterQueue", Some(target))?;
        range("redrive.maxReceiveCount", *receives_max, 1..=1_000)?;
    }
    if let Some(Some(retry)) = patch.retry {
        self::retry(["retry.delay", "retry.maxDelay"], retry)?;
    }
    Ok(())
}

pub(super) fn receive(request: &ReceiveRequest) -> Result<(), Error> {
    range("maxMessages", request.messages_max, 1..=BATCH_MESSAGES_MAX)?;
    range("waitTime", request.wait_seconds, WAIT_SECONDS)?;
    range(
        "visibilityTimeout",
        request.visibility_seconds,
        VISIBILITY_SECONDS,
    )
}

pub(super) fn settle_action(action: &SettleAction) -> Result<(), Error> {
    match action {
        SettleAction::Ack | SettleAction::Release => Ok(()),
        SettleAction::Nack { delay_seconds, .. } => range("delay", *delay_seconds, VISIBILITY_SECONDS),
        SettleAction::Visibility { seconds } => range("visibilityTimeout", *seconds, VISIBILITY_SECONDS),
    }
}

pub(crate) fn message_bytes(body: &[u8], attributes: &[Attribute]) -> usize {
    let bytes = |attribute: &Attribute| {
        attribute.name.len() + attribute.data_type.as_ref().map_or(0, String::len) + attribute.value.len()
    };
    body.len() + attributes.iter().map(bytes).sum::<usize>()
}

pub(super) fn message(queue: &Queue, message: &NewMessage, reserved_prefix: &str) -> Result<(), Error> {
    let (bytes, bytes_max) = (
        message_bytes(&message.body, &message.attributes),
        queue.settings.message_bytes_max,
    );
    if bytes > bytes_max as usize {
        let text = format!("the message has {bytes} bytes, and the queue's maxMessageBytes is {bytes_max}");
        return Err(Error::new(ErrorCode::MessageTooLarge, text));
    }
    match (queue.is_fifo(), &message.group_id) {
        (true, None) => return Err(Error::invalid("groupId is required in a fifo queue")),
        (false, Some(_)) if !queue.takes_groups() => {
            return Err(Error::invalid(
                "groupId applies only to fifo queues, and to standard queues with limits.perKey or fairGroups",
            ));
        }
        (true, _) if message.delay_seconds.is_some_and(|seconds| seconds > 0) => {
            return Err(Error::invalid(
                "a message in a fifo queue cannot have its own delay",
            ));
        }
        _ => {}
    }
    range("delay", message.delay_seconds, DELAY_SECONDS)?;
    group("groupId", message.group_id.as_deref())?;
    text("dedupId", message.dedup_id.as_deref(), ID_CHARS_MAX)?;
    group("tenant", message.tenant.as_deref())?;
    text("sender", message.sender.as_deref(), 1_024)?;
    text("trace header", message.trace_header.as_deref(), 1_024)?;
    attributes(&message.attributes, reserved_prefix)
}

fn attributes(attributes: &[Attribute], reserved_prefix: &str) -> Result<(), Error> {
    if attributes.len() > ATTRIBUTES_MAX {
        return Err(Error::invalid(format!(
            "a message can have at most {ATTRIBUTES_MAX} attributes"
        )));
    }
    for (at, attribute) in attributes.iter().enumerate() {
        // Typed attributes come from protocols with their own rules for names.
        match attribute.data_type {
            Some(_) if attribute.name != HEADER_NAME => {
                text("an attribute name", Some(&attribute.name), 256)?
            }
            _ => name("an attribute name", &attribute.name, ID_CHARS_MAX)?,
        }
        if attribute
            .name
            .get(..reserved_prefix.len())
            .is_some_and(|prefix| prefix.eq_ignore_ascii_case(reserved_prefix))
        {
            return Err(Error::invalid(format!(
                "attribute names that begin with {reserved_prefix:?} are reserved"
            )));
        }
        if attributes[..at]
            .iter()
            .any(|earlier| earlier.name == attribute.name)
        {
            return Err(Error::invalid(format!(
                "attribute {:?} is given twice",
                attribute.name
            )));
        }
    }
    Ok(())
}
