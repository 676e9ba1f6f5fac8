//! Message move tasks, which are redrives. A task's handle is `<queue name>:<redrive id>`.

use laneway_core::messages::OnExpired;
use laneway_node::messages::{
    self, ErrorCode, NewRedrive, PageRequest, QueueKey, QueueRef, RedriveStatus, ResourceId,
};
use serde_json::{Value, json};

use super::call::{Call, name_in_arn};
use super::error::{Code, Error, Result, invalid};
use super::params::Params;

pub(super) async fn start(call: &Call, params: Params) -> Result<Value> {
    let source = source_name(&params)?;
    let destination = match params.text("DestinationArn")? {
        None | Some("") => None,
        Some(arn) => Some(call.authorize(name_in_arn(arn)?)?.key),
    };
    let new = NewRedrive {
        destination,
        rate: params.integer("MaxNumberOfMessagesPerSecond", 1..=500)?,
        as_new_messages: true,
        dry_run: false,
    };
    let redrive = call
        .messages()
        .start_redrive(&call.authorize(source)?, new, OnExpired::Drop, None)
        .await
        .map_err(task_error)?;
    Ok(json!({"TaskHandle": handle(source, redrive.id)}))
}

pub(super) async fn list(call: &Call, params: Params) -> Result<Value> {
    let source = source_name(&params)?;
    let queue = call.authorize(source)?;
    let limit = params.integer("MaxResults", 1..=10)?.unwrap_or(1);
    // Dry runs are skipped, so read the whole history.
    let all = PageRequest {
        limit: 1_000,
        cursor: None,
    };
    let mut redrives = call
        .messages()
        .list_redrives(&queue, &all)
        .await
        .map_err(task_error)?
        .items;
    redrives.retain(|redrive| !redrive.dry_run);
    let mut results = Vec::new();
    for redrive in redrives.into_iter().take(limit as usize) {
        let destination = match redrive.destination.map(QueueKey::Id) {
            Some(key) => call
                .messages()
                .resolve(&QueueRef { key, ..queue.clone() })
                .await
                .ok(),
            None => None,
        };
        let status = match redrive.status {
            RedriveStatus::Done => "COMPLETED".to_owned(),
            other => other.as_str().to_ascii_uppercase(),
        };
        results.push(json!({
            "SourceArn": call.arn(source),
            "DestinationArn": destination.map(|queue| call.arn(&queue.name)),
            "MaxNumberOfMessagesPerSecond": redrive.rate,
            "Status": status,
            "TaskHandle": (redrive.status == RedriveStatus::Running).then(|| handle(source, redrive.id)),
            "ApproximateNumberOfMessagesMoved": redrive.counts.moved,
            "ApproximateNumberOfMessagesToMove": redrive.counts.total,
            // A redrive fails only when its destination is deleted.
            "FailureReason": redrive.failure.map(|_| Code::QueueDoesNotExist.as_str()),
            "StartedTimestamp": redrive.started.0 / 1000,
        }));
    }
    Ok(json!({"Results": results}))
}

pub(super) async fn cancel(call: &Call, params: Params) -> Result<Value> {
    let (source, id) = parse_handle(&params)?;
    let redrive = call
        .messages()
        .cancel_redrive(&call.authorize(source)?, id)
        .await
        .map_err(task_error)?;
    Ok(json!({"ApproximateNumberOfMessagesMoved": redrive.counts.moved}))
}

pub(super) fn source_name(params: &Params) -> Result<&str> {
    name_in_arn(params.required("SourceArn")?)
}

pub(super) fn parse_handle(params: &Params) -> Result<(&str, ResourceId)> {
    let parts = params.required("TaskHandle")?.split_once(':');
    parts
        .and_then(|(name, id)| Some((name, id.parse().ok()?)))
        .ok_or_else(|| invalid("TaskHandle must come from StartMessageMoveTask"))
}

fn handle(source: &str, id: ResourceId) -> String {
    format!("{source}:{id}")
}

fn task_error(error: messages::Error) -> Error {
    match error.code {
        ErrorCode::QueueNotFound => Code::ResourceNotFound.with(error.message),
        _ => error.into(),
    }
}
