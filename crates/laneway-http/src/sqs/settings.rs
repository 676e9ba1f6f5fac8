//! Tags and the attributes that only SQS has, as the fields `tags` and `sqsAttributes` of `/v1`. An export
//! would lose them otherwise.

use std::collections::BTreeMap;

use laneway_node::messages::{Queue, QueuePatch};
use laneway_wire::queues::{QueueInfo, QueueSettings};

use super::{attributes, tags};
use crate::names::quoted;

const WAIT: &str = "ReceiveMessageWaitTimeSeconds";
const FIFO_LIMIT: &str = "FifoThroughputLimit";

/// Each attribute, with the value that removes it.
const ATTRIBUTES: [(&str, &str); 6] = [
    (WAIT, "0"),
    (FIFO_LIMIT, "perQueue"),
    ("Policy", ""),
    ("RedriveAllowPolicy", ""),
    ("KmsMasterKeyId", ""),
    ("KmsDataKeyReusePeriodSeconds", ""),
];

/// Checks a queue's `tags` and `sqsAttributes`. An error begins with the field's name.
pub fn check_sqs_fields(spec: &QueueSettings, is_fifo: bool) -> Result<(), String> {
    write(spec, is_fifo, None, &mut QueuePatch::default())
}

pub(crate) fn describe(queue: &Queue, details: &mut QueueInfo) {
    details.tags = tags::of(queue);
    for (name, _) in ATTRIBUTES {
        if let Some(text) = attributes::stored(queue, name) {
            details.sqs_attributes.insert(name.to_owned(), text.to_owned());
        }
    }
    if queue.settings.wait_seconds > 0 {
        details
            .sqs_attributes
            .insert(WAIT.to_owned(), queue.settings.wait_seconds.to_string());
    }
}

/// `current` is `None` for a new queue.
pub(crate) fn write(
    spec: &QueueSettings,
    is_fifo: bool,
    current: Option<&Queue>,
    patch: &mut QueuePatch,
) -> Result<(), String> {
    if let Some(given) = &spec.tags {
        let changes = tags::replace(current, given.clone());
        patch
            .metadata
            .extend(changes.map_err(|error| format!("tags: {}", error.message))?);
    }
    let Some(given) = &spec.sqs_attributes else {
        return Ok(());
    };
    let defaults = ATTRIBUTES
        .iter()
        .filter(|(name, _)| is_fifo || *name != FIFO_LIMIT);
    let mut all: BTreeMap<_, _> = defaults
        .map(|&(name, text)| (name.to_owned(), text.to_owned()))
        .collect();
    for (name, text) in given {
        if all.insert(name.clone(), text.clone()).is_none() {
            return Err(format!(
                "sqsAttributes cannot have {}: it is unknown, only for fifo queues, or has a field of its own",
                quoted(name)
            ));
        }
    }
    let parsed =
        attributes::parse(all, is_fifo).map_err(|error| format!("sqsAttributes: {}", error.message))?;
    patch.wait_seconds = parsed.wait_seconds;
    patch.metadata.extend(parsed.metadata);
    Ok(())
}
