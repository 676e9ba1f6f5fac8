//! The attributes that hold JSON: `RedrivePolicy`, `RedriveAllowPolicy` and `Policy`.

use laneway_node::messages::{Queue, QueueKey, QueuePatch};
use serde_json::{Map, Value, json};

use super::attributes::{self, stored};
use super::call::{Call, name_in_arn};
use super::error::{Result, invalid, missing};
use super::params::{Params, is_identifier};
use crate::names::quoted;

/// Stored as it was given, because Terraform waits until it reads back the same region and account.
pub(super) const TARGET_ARN: &str = "deadLetterTargetArn";

const RECEIVES_DEFAULT: u32 = 10;
const SOURCES_MAX: usize = 10;

pub(super) struct RedrivePolicy {
    pub(super) arn: String,
    pub(super) target: QueueKey,
    pub(super) receives_max: u32,
}

pub(super) fn parse_redrive(text: &str) -> Result<RedrivePolicy> {
    let mut policy = parse_object("RedrivePolicy", text)?;
    let arn = policy
        .take_text(TARGET_ARN)?
        .ok_or_else(|| invalid("RedrivePolicy needs a deadLetterTargetArn"))?;
    Ok(RedrivePolicy {
        target: QueueKey::Name(name_in_arn(&arn)?.to_owned()),
        receives_max: policy
            .integer("maxReceiveCount", 1..=1_000)?
            .unwrap_or(RECEIVES_DEFAULT),
        arn,
    })
}

pub(super) fn describe_redrive(call: &Call, queue: &Queue) -> Option<String> {
    let policy = queue.settings.dead_letter_policy()?;
    // Another API may have changed the target since.
    let given =
        stored(queue, TARGET_ARN).filter(|arn| name_in_arn(arn).is_ok_and(|name| name == policy.queue_name));
    let arn = given.map_or_else(|| call.arn(&policy.queue_name), str::to_owned);
    Some(json!({TARGET_ARN: arn, "maxReceiveCount": policy.receives_max}).to_string())
}

/// The names of the queues that a `RedriveAllowPolicy` admits. `None` means all.
pub(super) fn allowed_sources(text: &str) -> Result<Option<Vec<String>>> {
    let mut policy = parse_object("RedriveAllowPolicy", text)?;
    let arns = policy.text_list("sourceQueueArns")?;
    match (policy.text("redrivePermission")?, arns.len()) {
        (None | Some("allowAll"), 0) => Ok(None),
        (Some("denyAll"), 0) | (Some("byQueue"), 1..=SOURCES_MAX) => arns
            .iter()
            .map(|arn| Ok(Some(name_in_arn(arn)?.to_owned())))
            .collect(),
        _ => Err(invalid(format!(
            "redrivePermission must be allowAll, denyAll, or byQueue with 1 to {SOURCES_MAX} sourceQueueArns"
        ))),
    }
}

pub(super) fn dead_letter_target(patch: &QueuePatch) -> Option<&str> {
    match &patch.dead_letter {
        Some(Some((QueueKey::Name(name), _))) => Some(name),
        _ => None,
    }
}

/// Checks that the caller may use the patch's dead-letter queue, and that this queue admits `source`.
pub(super) async fn check_redrive_allowed(call: &Call, source: &str, patch: &QueuePatch) -> Result<()> {
    if let Some(name) = dead_letter_target(patch)
        && let Some(target) = call.find(name).await?
        && let Some(policy) = stored(&target, "RedriveAllowPolicy")
        && allowed_sources(policy)?.is_some_and(|allowed| !allowed.iter().any(|name| name == source))
    {
        return Err(invalid(format!(
            "the RedriveAllowPolicy of {name} does not admit this queue"
        )));
    }
    Ok(())
}

pub(super) async fn add_permission(call: &Call, mut params: Params) -> Result<Value> {
    let queue = call.queue(&params).await?;
    let label = params.required("Label")?.to_owned();
    let accounts = one_or_many(&mut params, "AWSAccountIds", |id| {
        format!("arn:aws:iam::{id}:root")
    })?;
    let actions = one_or_many(&mut params, "Actions", |name| format!("SQS:{name}"))?;
    let (policy, mut statements) = load(call, &queue)?;
    if !is_identifier(&label) || statements.iter().any(|statement| statement["Sid"] == label) {
        return Err(invalid("Label must be new, and 1 to 80 of A-Z a-z 0-9 _ -"));
    }
    statements.push(json!({
        "Sid": label,
        "Effect": "Allow",
        "Principal": {"AWS": accounts},
        "Action": actions,
        "Resource": call.arn(&queue.name),
    }));
    save(call, &queue, policy, statements).await
}

pub(super) async fn remove_permission(call: &Call, params: Params) -> Result<Value> {
    let queue = call.queue(&params).await?;
    let label = params.required("Label")?;
    let (policy, mut statements) = load(call, &queue)?;
    let found = statements.iter().position(|statement| statement["Sid"] == label);
    statements
        .remove(found.ok_or_else(|| invalid(format!("no permission has the label {}", quoted(label))))?);
    save(call, &queue, policy, statements).await
}

/// The queue's `Policy`, with its statements taken out.
fn load(call: &Call, queue: &Queue) -> Result<(Map<String, Value>, Vec<Value>)> {
    let Params(mut policy) = match stored(queue, "Policy") {
        Some(text) => parse_object("Policy", text)?,
        None => Params::of(
            "Policy",
            json!({"Version": "2008-10-17", "Id": call.arn(&queue.name) + "/SQSDefaultPolicy"}),
        )?,
    };
    let statements = match policy.remove("Statement") {
        Some(Value::Array(statements)) => statements,
        single => single.into_iter().collect(),
    };
    Ok((policy, statements))
}

async fn save(
    call: &Call,
    queue: &Queue,
    mut policy: Map<String, Value>,
    statements: Vec<Value>,
) -> Result<Value> {
    let text = if statements.is_empty() {
        String::new()
    } else {
        policy.insert("Statement".to_owned(), statements.into());
        Value::Object(policy).to_string()
    };
    call.update(
        queue,
        attributes::parse([("Policy".to_owned(), text)].into(), queue.is_fifo())?,
    )
    .await
}

/// IAM policies write a list of one as its item.
fn one_or_many(params: &mut Params, name: &str, format: fn(String) -> String) -> Result<Value> {
    let mut items: Vec<_> = params.text_list(name)?.into_iter().map(format).collect();
    match items.len() {
        0 => Err(missing(name)),
        1 => Ok(items.pop().into()),
        _ => Ok(items.into()),
    }
}

fn parse_object(name: &str, text: &str) -> Result<Params> {
    Params::from_json(text.as_bytes()).map_err(|error| invalid(format!("{name}: {}", error.message)))
}
