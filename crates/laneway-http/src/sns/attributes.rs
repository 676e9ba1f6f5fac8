//! Attributes of topics and subscriptions. Those that `/v1` lacks are stored in their metadata, as they were
//! given.

use std::collections::BTreeMap;

use laneway_node::bounded_json;
use laneway_topics::{RetryPolicy, SubscriptionSettings, TopicDetails, TopicSettings, is_content_type};
use serde_json::{Value, json};

use crate::names::quoted;
use crate::sqs::call::{Call, name_in_arn};
use crate::sqs::content::{MESSAGE_BYTES_MAX, is_allowed_text};
use crate::sqs::error::{Result, invalid};
use crate::sqs::params::{Params, out_of_range};

pub(super) type Attributes = BTreeMap<String, String>;

const PREFIX: &str = "sns.";
const VALUE_BYTES_MAX: usize = 20 * 1024;
const RETRIES_MAX: u32 = 100;
const DELAY_SECONDS_MAX: u32 = 3_600;

/// The members that lead to the retry policy in each kind of `DeliveryPolicy`.
const TOPIC_RETRY: &[&str] = &["http", "defaultHealthyRetryPolicy"];
const SUBSCRIPTION_RETRY: &[&str] = &["healthyRetryPolicy"];

/// The members that lead to the request policy.
const TOPIC_REQUEST: &[&str] = &["http", "defaultRequestPolicy"];
const SUBSCRIPTION_REQUEST: &[&str] = &["requestPolicy"];

/// The input of SetTopicAttributes and SetSubscriptionAttributes. An absent value is empty.
pub(super) fn single(params: &Params) -> Result<Attributes> {
    let value = params.text("AttributeValue")?.unwrap_or_default();
    Ok([(params.required("AttributeName")?.to_owned(), value.to_owned())].into())
}

/// Whether it fails does not depend on `settings`, so a trial on the defaults validates `given`.
pub(super) fn edit_topic(settings: &mut TopicSettings, is_fifo: bool, given: &Attributes) -> Result<()> {
    for (name, text) in given {
        check_text(name, text)?;
        match (name.as_str(), text.as_str()) {
            ("ContentBasedDeduplication", _) if is_fifo => {
                settings.content_based_dedup = boolean(name, text)?;
                continue;
            }
            ("MaximumMessageSize", _) => {
                let range = 1_024..=MESSAGE_BYTES_MAX;
                let bytes = text.parse().ok().filter(|bytes| range.contains(bytes));
                settings.message_bytes_max = Some(bytes.ok_or_else(|| invalid(out_of_range(name, &range)))?);
                continue;
            }
            ("FifoThroughputScope", "Topic" | "MessageGroup") if is_fifo => {
                settings.dedup_per_group = text == "MessageGroup";
            }
            ("DeliveryPolicy", _) => {
                check_content_type(text, TOPIC_REQUEST)?;
                settings.retry = parse_retry(text, TOPIC_RETRY)?;
            }
            ("Policy", _) => _ = parse_object(name, text)?,
            ("DisplayName" | "KmsMasterKeyId", _)
            | ("SignatureVersion", "" | "1" | "2")
            | ("TracingConfig", "" | "Active" | "PassThrough") => {}
            _ if is_feedback(name) => {}
            _ => {
                return Err(invalid(format!(
                    "attribute {} is unknown, read-only or only for FIFO topics, or cannot have this value",
                    quoted(name)
                )));
            }
        }
        store(&mut settings.metadata, name, text);
    }
    Ok(())
}

pub(super) fn describe_topic(call: &Call, details: &TopicDetails, arn: &str) -> Value {
    let (settings, owner) = (&details.topic.settings, &call.gateway.config.sqs.account_id);
    // Terraform cannot read a topic without a policy.
    let policy = json!({"Version": "2008-10-17", "Id": "__default_policy_ID", "Statement": [{
        "Sid": "__default_statement_ID", "Effect": "Allow", "Principal": {"AWS": "*"}, "Action": "SNS:*", "Resource": arn,
        "Condition": {"StringEquals": {"AWS:SourceOwner": owner}},
    }]});
    let mut all = json!({
        "TopicArn": arn,
        "Owner": owner,
        "DisplayName": "",
        "Policy": policy.to_string(),
        "SubscriptionsConfirmed": details.confirmed,
        "SubscriptionsPending": details.pending,
        "SubscriptionsDeleted": 0,
        "MaximumMessageSize": settings.message_bytes_max,
    });
    for (key, text) in &settings.metadata {
        if let Some(name) = key.strip_prefix(PREFIX) {
            all[name] = text.as_str().into();
        }
    }
    if details.topic.is_fifo() {
        all["FifoTopic"] = true.into();
        all["ContentBasedDeduplication"] = settings.content_based_dedup.into();
    }
    // Another API may have changed the scope since.
    if settings.dedup_per_group || !all["FifoThroughputScope"].is_null() {
        all["FifoThroughputScope"] = if settings.dedup_per_group {
            "MessageGroup"
        } else {
            "Topic"
        }
        .into();
    }
    all
}

/// As for [`edit_topic`], a trial on the defaults validates `given`. The engine parses the filter.
pub(super) fn edit_subscription(settings: &mut SubscriptionSettings, given: &Attributes) -> Result<()> {
    for (name, text) in given {
        check_text(name, text)?;
        match (name.as_str(), text.as_str()) {
            ("RawMessageDelivery", _) => settings.raw = boolean(name, text)?,
            ("FilterPolicy", _) => settings.filter = (!text.is_empty()).then(|| text.clone()),
            ("FilterPolicyScope", "MessageAttributes" | "MessageBody") => {
                settings.filters_body = text == "MessageBody"
            }
            ("FilterPolicyScope", _) => {
                return Err(invalid(
                    "FilterPolicyScope must be MessageAttributes or MessageBody",
                ));
            }
            ("RedrivePolicy", _) => {
                settings.dead_letter_queue = parse_redrive(text)?;
                store(&mut settings.metadata, name, text);
            }
            ("DeliveryPolicy", _) => {
                check_content_type(text, SUBSCRIPTION_REQUEST)?;
                settings.retry = parse_retry(text, SUBSCRIPTION_RETRY)?;
                store(&mut settings.metadata, name, text);
            }
            _ => {
                return Err(invalid(format!(
                    "attribute {} is unknown or read-only",
                    quoted(name)
                )));
            }
        }
    }
    Ok(())
}

/// Adds the attributes that can be set to `all`. A policy is echoed as it was given, unless another API has
/// changed it since.
pub(super) fn describe_subscription(call: &Call, settings: &SubscriptionSettings, all: &mut Value) {
    all["RawMessageDelivery"] = settings.raw.into();
    if let Some(filter) = &settings.filter {
        all["FilterPolicy"] = filter.as_str().into();
        all["FilterPolicyScope"] = if settings.filters_body {
            "MessageBody"
        } else {
            "MessageAttributes"
        }
        .into();
    }
    all["RedrivePolicy"] = match stored(&settings.metadata, "RedrivePolicy") {
        Some(text) if parse_redrive(text).is_ok_and(|name| name == settings.dead_letter_queue) => text.into(),
        _ => {
            let name = settings.dead_letter_queue.as_ref();
            name.map(|name| json!({"deadLetterTargetArn": call.arn(name)}).to_string())
                .into()
        }
    };
    all["DeliveryPolicy"] = match stored(&settings.metadata, "DeliveryPolicy") {
        Some(text) if parse_retry(text, SUBSCRIPTION_RETRY).is_ok_and(|retry| retry == settings.retry) => {
            text.into()
        }
        text => describe_delivery(settings.retry, text).into(),
    };
}

pub(super) fn stored<'a>(metadata: &'a Attributes, name: &str) -> Option<&'a str> {
    metadata.get(&format!("{PREFIX}{name}")).map(String::as_str)
}

/// Empty text removes the attribute.
pub(super) fn store(metadata: &mut Attributes, name: &str, text: &str) {
    let key = format!("{PREFIX}{name}");
    if text.is_empty() {
        metadata.remove(&key);
    } else {
        metadata.insert(key, text.to_owned());
    }
}

pub(super) fn boolean(name: &str, text: &str) -> Result<bool> {
    text.to_ascii_lowercase()
        .parse()
        .map_err(|_| invalid(format!("{name} must be true or false")))
}

fn check_text(name: &str, text: &str) -> Result<()> {
    if text.len() > VALUE_BYTES_MAX || !is_allowed_text(text) {
        return Err(invalid(format!(
            "attribute {} must be at most {VALUE_BYTES_MAX} bytes of printable text",
            quoted(name)
        )));
    }
    Ok(())
}

fn is_feedback(name: &str) -> bool {
    let protocols = ["Application", "Firehose", "HTTP", "Lambda", "SQS"];
    let setting = protocols.iter().find_map(|protocol| name.strip_prefix(protocol));
    matches!(
        setting,
        Some("SuccessFeedbackRoleArn" | "SuccessFeedbackSampleRate" | "FailureFeedbackRoleArn")
    )
}

/// `None` for empty text.
fn parse_object(name: &str, text: &str) -> Result<Option<Params>> {
    let object = (!text.is_empty())
        .then(|| Params::from_json(text.as_bytes()))
        .transpose();
    object.map_err(|error| invalid(format!("{name}: {}", error.message)))
}

/// The name of the dead-letter queue.
fn parse_redrive(text: &str) -> Result<Option<String>> {
    let policy = parse_object("RedrivePolicy", text)?;
    policy
        .map(|policy| Ok(name_in_arn(policy.required("deadLetterTargetArn")?)?.to_owned()))
        .transpose()
}

/// One object within a `DeliveryPolicy`. It is empty if absent.
fn parse_delivery(text: &str, path: &[&str]) -> Result<Params> {
    let mut policy = parse_object("DeliveryPolicy", text)?.unwrap_or_default();
    for name in path {
        policy = Params(policy.map(name)?);
    }
    Ok(policy)
}

fn check_content_type(text: &str, path: &[&str]) -> Result<()> {
    let policy = parse_delivery(text, path)?;
    if policy.text("headerContentType")?.is_none_or(is_content_type) {
        return Ok(());
    }
    Err(invalid(
        "headerContentType must be a media type of at most 256 characters, such as application/json",
    ))
}

fn parse_retry(text: &str, path: &[&str]) -> Result<Option<RetryPolicy>> {
    let policy = parse_delivery(text, path)?;
    if policy.0.is_empty() {
        return Ok(None);
    }
    let default = RetryPolicy::default();
    let max = policy.integer("maxDelayTarget", 1..=DELAY_SECONDS_MAX)?;
    let min_range = 1..=max.unwrap_or(DELAY_SECONDS_MAX);
    let min_default = default.delay_seconds_min.min(*min_range.end());
    let min = policy
        .integer("minDelayTarget", min_range)?
        .unwrap_or(min_default);
    Ok(Some(RetryPolicy {
        retries: policy
            .integer("numRetries", 0..=RETRIES_MAX)?
            .unwrap_or(default.retries),
        delay_seconds_min: min,
        delay_seconds_max: max.unwrap_or_else(|| min.max(default.delay_seconds_max)),
    }))
}

/// For a subscription whose retries were set through another API. The request policy that was `given` still
/// applies.
fn describe_delivery(retry: Option<RetryPolicy>, given: Option<&str>) -> Option<String> {
    let mut policy = Value::Null;
    if let Some(retry) = retry {
        policy["healthyRetryPolicy"] = json!({
            "numRetries": retry.retries,
            "minDelayTarget": retry.delay_seconds_min,
            "maxDelayTarget": retry.delay_seconds_max,
        });
    }
    let given = given.and_then(|text| bounded_json::parse::<Value>(text.as_bytes()).ok());
    if let Some(request) = given.as_ref().and_then(|given| given.get("requestPolicy")) {
        policy["requestPolicy"] = request.clone();
    }
    (!policy.is_null()).then(|| policy.to_string())
}
