//! Queue attributes. Those that the engine has no setting for are stored in the queue's metadata.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use laneway_core::messages::{Flag, VISIBILITY_SECONDS_MAX};
use laneway_node::messages::{DedupScope, Queue, QueueCounts, QueuePatch};
use serde_json::{Value, json};

use super::call::Call;
use super::content::{DELAY_SECONDS_MAX, MESSAGE_BYTES_MAX, WAIT_SECONDS_MAX, is_allowed_text};
use super::error::{Code, Error, Result, missing};
use super::params::{Params, out_of_range};
use super::policy;
use crate::names::quoted;

const VALUE_BYTES_MAX: usize = 20 * 1024;
const ENCRYPTED: &str = "SqsManagedSseEnabled";

pub(super) async fn get(call: &Call, mut params: Params) -> Result<Value> {
    let queue = call.queue(&params).await?;
    let names = params.text_list("AttributeNames")?;
    // Counting asks every partition.
    let counts = if names
        .iter()
        .any(|name| name == "All" || name.starts_with("Approximate"))
    {
        call.messages().counts(std::slice::from_ref(&queue)).await?.pop()
    } else {
        None
    };
    let mut all = describe(call, &queue, counts.unwrap_or_default());
    if let Some(name) = names
        .iter()
        .find(|name| *name != "All" && !all.contains_key(name.as_str()))
    {
        return Err(Code::InvalidAttributeName.with(format!("unknown attribute {}", quoted(name))));
    }
    all.retain(|key, _| names.iter().any(|name| name == "All" || name == key));
    Ok(json!({"Attributes": all}))
}

pub(super) async fn set(call: &Call, mut params: Params) -> Result<Value> {
    let queue = call.queue(&params).await?;
    let given = params.text_map("Attributes")?;
    if given.is_empty() {
        return Err(missing("Attributes"));
    }
    let mut patch = parse(given, queue.is_fifo())?;
    set_encryption(call, &queue.name, &mut patch);
    check_dedup_scope(Some(&queue), &patch)?;
    policy::check_redrive_allowed(call, &queue.name, &patch).await?;
    call.update(&queue, patch).await
}

/// Switches encryption as `SqsManagedSseEnabled` asks. Without a key the request still succeeds, and the
/// attribute stays false.
pub(super) fn set_encryption(call: &Call, queue: &str, patch: &mut QueuePatch) {
    let Some(is_wanted) = patch.metadata.get(&metadata_key(ENCRYPTED)).map(Option::is_some) else {
        return;
    };
    if !is_wanted || call.messages().can_encrypt() {
        patch.set_flag(Flag::Encrypted, is_wanted);
    } else {
        tracing::warn!(
            ?queue,
            "ignored SqsManagedSseEnabled: it needs encryption_key_file on every node"
        );
    }
}

/// Keeps `SqsManagedSseEnabled` out of the comparison with an existing queue if it matches what the queue
/// does.
pub(super) fn compare_encryption(existing: &Queue, patch: &mut QueuePatch) {
    let key = metadata_key(ENCRYPTED);
    if patch.metadata.get(&key).map(Option::is_some) == Some(existing.is_encrypted()) {
        patch.metadata.remove(&key);
    } else if patch.metadata.get(&key) == Some(&None) {
        patch.set_flag(Flag::Encrypted, false);
    }
}

/// Every attribute name, with its value if the queue has one.
fn describe(call: &Call, queue: &Queue, counts: QueueCounts) -> BTreeMap<&'static str, Option<String>> {
    let settings = &queue.settings;
    let numbers = [
        ("VisibilityTimeout", settings.visibility_seconds.into()),
        ("DelaySeconds", settings.delay_seconds.into()),
        ("MessageRetentionPeriod", settings.retention_seconds.into()),
        ("MaximumMessageSize", settings.message_bytes_max.into()),
        ("ReceiveMessageWaitTimeSeconds", settings.wait_seconds.into()),
        ("CreatedTimestamp", queue.created.0 / 1_000_000),
        ("LastModifiedTimestamp", queue.updated.0 / 1_000_000),
        ("ApproximateNumberOfMessages", counts.visible),
        ("ApproximateNumberOfMessagesNotVisible", counts.in_flight),
        ("ApproximateNumberOfMessagesDelayed", counts.delayed),
    ];
    let mut all = BTreeMap::from(numbers.map(|(name, number)| (name, Some(number.to_string()))));
    let scope = match settings.dedup_scope {
        DedupScope::Queue => "queue",
        DedupScope::Group => "messageGroup",
    };
    for (name, value) in [
        ("FifoQueue", "true"),
        (
            "ContentBasedDeduplication",
            &settings.content_based_dedup.to_string(),
        ),
        ("DeduplicationScope", scope),
        (
            "FifoThroughputLimit",
            stored(queue, "FifoThroughputLimit").unwrap_or("perQueue"),
        ),
    ] {
        all.insert(name, queue.is_fifo().then(|| value.to_owned()));
    }
    for name in [
        "Policy",
        "RedriveAllowPolicy",
        "KmsMasterKeyId",
        "KmsDataKeyReusePeriodSeconds",
    ] {
        all.insert(name, stored(queue, name).map(str::to_owned));
    }
    all.insert(ENCRYPTED, Some(queue.is_encrypted().to_string()));
    all.insert("QueueArn", Some(call.arn(&queue.name)));
    all.insert("RedrivePolicy", policy::describe_redrive(call, queue));
    all
}

pub(super) fn parse(given: BTreeMap<String, String>, is_fifo: bool) -> Result<QueuePatch> {
    let mut patch = QueuePatch::default();
    for (name, text) in given {
        let (name, text) = (name.as_str(), text.as_str());
        if text.len() > VALUE_BYTES_MAX || !is_allowed_text(text) {
            return Err(bad_value(
                &quoted(name),
                &format!("at most {VALUE_BYTES_MAX} bytes of printable text"),
            ));
        }
        let number = |range| integer(name, text, range).map(Some);
        match name {
            "VisibilityTimeout" => patch.visibility_seconds = number(0..=VISIBILITY_SECONDS_MAX)?,
            "DelaySeconds" => patch.delay_seconds = number(0..=DELAY_SECONDS_MAX)?,
            "MessageRetentionPeriod" => patch.retention_seconds = number(60..=1_209_600)?,
            "MaximumMessageSize" => patch.message_bytes_max = number(1_024..=MESSAGE_BYTES_MAX)?,
            "ReceiveMessageWaitTimeSeconds" => patch.wait_seconds = number(0..=WAIT_SECONDS_MAX)?,
            "RedrivePolicy" => {
                let redrive = (!text.is_empty())
                    .then(|| policy::parse_redrive(text))
                    .transpose()?;
                patch.dead_letter = Some(
                    redrive
                        .as_ref()
                        .map(|redrive| (redrive.target.clone(), redrive.receives_max)),
                );
                patch.dead_letter_resets_age = Some(is_fifo);
                patch.metadata.insert(
                    metadata_key(policy::TARGET_ARN),
                    redrive.map(|redrive| redrive.arn),
                );
            }
            "FifoQueue" if is_fifo => {
                if !boolean(name, text)? {
                    return Err(bad_value(name, "true: a queue's type cannot change"));
                }
            }
            "ContentBasedDeduplication" if is_fifo => patch.content_based_dedup = Some(boolean(name, text)?),
            "DeduplicationScope" if is_fifo => {
                patch.dedup_scope = Some(match text {
                    "queue" => DedupScope::Queue,
                    "messageGroup" => DedupScope::Group,
                    _ => return Err(bad_value(name, "queue or messageGroup")),
                });
            }
            _ => {
                patch
                    .metadata
                    .insert(metadata_key(name), parse_stored(name, text, is_fifo)?);
            }
        }
    }
    Ok(patch)
}

/// A default is stored as `None`, so that giving it equals omitting it when a queue is created again.
fn parse_stored(name: &str, text: &str, is_fifo: bool) -> Result<Option<String>> {
    match name {
        "Policy" | "RedriveAllowPolicy" | "KmsMasterKeyId" | "KmsDataKeyReusePeriodSeconds"
            if text.is_empty() =>
        {
            return Ok(None);
        }
        "Policy" => _ = Params::from_json(text.as_bytes()).map_err(|_| bad_value(name, "a JSON object"))?,
        "RedriveAllowPolicy" => _ = policy::allowed_sources(text)?,
        "KmsMasterKeyId" => {}
        "KmsDataKeyReusePeriodSeconds" => _ = integer(name, text, 60..=86_400)?,
        ENCRYPTED => return Ok(boolean(name, text)?.then(|| "true".to_owned())),
        "FifoThroughputLimit" if is_fifo => match text {
            "perQueue" => return Ok(None),
            "perMessageGroupId" => {}
            _ => return Err(bad_value(name, "perQueue or perMessageGroupId")),
        },
        _ => {
            return Err(Code::InvalidAttributeName.with(format!(
                "attribute {} is unknown, read-only or only for FIFO queues",
                quoted(name)
            )));
        }
    }
    Ok(Some(text.to_owned()))
}

/// Checks the scope that a queue would have after the patch. `queue` is `None` for a new one.
pub(super) fn check_dedup_scope(queue: Option<&Queue>, patch: &QueuePatch) -> Result<()> {
    if patch.dedup_scope.or_else(|| Some(queue?.settings.dedup_scope)) != Some(DedupScope::Queue) {
        return Ok(());
    }
    let is_per_group = match patch.metadata.get(&metadata_key("FifoThroughputLimit")) {
        Some(limit) => limit.is_some(),
        None => queue.is_some_and(|queue| stored(queue, "FifoThroughputLimit").is_some()),
    };
    if is_per_group {
        return Err(bad_value(
            "DeduplicationScope",
            "messageGroup when FifoThroughputLimit is perMessageGroupId",
        ));
    }
    if queue.is_some_and(|queue| !queue.single_slot) {
        return Err(bad_value(
            "DeduplicationScope",
            "messageGroup in a queue that was created with that scope",
        ));
    }
    Ok(())
}

pub(super) fn stored<'a>(queue: &'a Queue, name: &str) -> Option<&'a str> {
    queue
        .settings
        .metadata
        .get(&metadata_key(name))
        .map(String::as_str)
}

pub(super) fn metadata_key(name: &str) -> String {
    format!("sqs.{name}")
}

pub(super) fn boolean(name: &str, text: &str) -> Result<bool> {
    text.to_ascii_lowercase()
        .parse()
        .map_err(|_| bad_value(name, "true or false"))
}

fn integer(name: &str, text: &str, range: RangeInclusive<u32>) -> Result<u32> {
    let number = text.parse().ok().filter(|number| range.contains(number));
    number.ok_or_else(|| Code::InvalidAttributeValue.with(out_of_range(name, &range)))
}

fn bad_value(name: &str, expected: &str) -> Error {
    Code::InvalidAttributeValue.with(format!("{name} must be {expected}"))
}
