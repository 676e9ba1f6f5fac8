//! Tasks that replay or discard dead letters in bulk.

use std::num::NonZeroU32;

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use laneway_core::ids::{UuidText, parse_uuid};
use laneway_node::controls::{Action, Filter, NewTask, Task, TaskStatus};
use laneway_node::messages::REDRIVE_RATE_DEFAULT;
use laneway_wire::controls::{DeadLetterTask, DeadLetterTasks, TaskAction, TaskRequest};
use laneway_wire::queues::RedriveStatus;

use super::controls::{NoFields, queue_of, read, within};
use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::names::{Segments, check_names, quoted};
use crate::query::Query;
use crate::{json, stamp};

const IDS_MAX: usize = 1_000;
const ERROR_BYTES_MAX: usize = 65_535;

pub(crate) async fn replay(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    start(gateway, request, Action::Replay).await
}

pub(crate) async fn discard(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    start(gateway, request, Action::Discard).await
}

pub(crate) async fn list(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let query = Query::parse(request.uri().query().unwrap_or_default())?;
    let mut tasks = gateway.node.lane_controls().tasks().await?;
    tasks.retain(|task| query.text("queue").is_none_or(|queue| queue == task.queue));
    let tasks = tasks.into_iter().map(|task| to_wire(task, false)).collect();
    Ok(json::response(StatusCode::OK, &DeadLetterTasks { tasks }))
}

pub(crate) async fn get(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let (queue, id) = (queue_of(&request)?, task_id(&request)?);
    let task = gateway.node.lane_controls().task(&queue, id).await?;
    Ok(json::response(StatusCode::OK, &to_wire(task, false)))
}

pub(crate) async fn cancel(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let id = task_id(&request);
    let (queue, NoFields {}) = read(&gateway, request).await?;
    let task = gateway.node.lane_controls().cancel_task(&queue, id?).await?;
    Ok(json::response(StatusCode::OK, &to_wire(task, false)))
}

async fn start(gateway: Gateway, request: Request, action: Action) -> Result<Response, ApiError> {
    let (queue, body): (_, TaskRequest) = read(&gateway, request).await?;
    check_names(&queue, body.partition.as_deref(), body.consumer_group.as_deref())?;
    let dry_run = body.dry_run.unwrap_or(false);
    let rate = within("maxMessagesPerSecond", body.max_messages_per_second, 1..=100_000)?;
    let new = NewTask {
        action,
        rate: NonZeroU32::new(rate.unwrap_or(REDRIVE_RATE_DEFAULT)).expect("the range starts at 1"),
        dry_run,
        expect_count: body.expect_count,
        filter: filter(body)?,
    };
    let task = gateway.node.lane_controls().start_task(&queue, new).await?;
    let status = if dry_run {
        StatusCode::OK
    } else {
        StatusCode::CREATED
    };
    Ok(json::response(status, &to_wire(task, dry_run)))
}

fn filter(body: TaskRequest) -> Result<Filter, ApiError> {
    if body
        .error
        .iter()
        .chain(&body.error_contains)
        .any(|text| text.len() > ERROR_BYTES_MAX)
    {
        return Err(ApiError::bad_request(format!(
            "an error filter has at most {ERROR_BYTES_MAX} bytes"
        )));
    }
    if body.error_contains.as_deref() == Some("") {
        return Err(ApiError::bad_request(
            "errorContains is empty; omit it to select all",
        ));
    }
    if body.ids.as_ref().is_some_and(|ids| ids.len() > IDS_MAX) {
        return Err(ApiError::bad_request(format!(
            "ids holds at most {IDS_MAX} dead letters"
        )));
    }
    let invalid = |text: &str, what| ApiError::bad_request(format!("{} is not {what}", quoted(text)));
    let time = |text: String| {
        stamp::parse(&text).ok_or_else(|| invalid(&text, "a time such as 2026-08-01T10:00:00Z"))
    };
    let id = |text: &String| {
        text.trim()
            .parse()
            .map_err(|_| invalid(text, "a dead letter's id"))
    };
    Ok(Filter {
        group: body.consumer_group,
        lane: body.partition,
        error: body.error,
        error_contains: body.error_contains,
        from: body.from.map(time).transpose()?,
        to: body.to.map(time).transpose()?,
        ids: body
            .ids
            .map(|ids| {
                ids.iter()
                    .map(id)
                    .collect::<Result<std::collections::BTreeSet<_>, _>>()
            })
            .transpose()?,
    })
}

fn task_id(request: &Request) -> Result<u128, ApiError> {
    let text = Segments::of(request.uri().path()).get(7)?;
    parse_uuid(&text).map_err(|_| ApiError::not_found(format!("{} is not a task id", quoted(&text))))
}

fn to_wire(task: Task, dry_run: bool) -> DeadLetterTask {
    DeadLetterTask {
        id: (!dry_run).then(|| UuidText::new(task.id).to_string()),
        queue: task.queue,
        action: match task.action {
            Action::Replay => TaskAction::Replay,
            Action::Discard => TaskAction::Discard,
        },
        status: match task.status {
            TaskStatus::Running => RedriveStatus::Running,
            TaskStatus::Done => RedriveStatus::Done,
            TaskStatus::Cancelling => RedriveStatus::Cancelling,
            TaskStatus::Cancelled => RedriveStatus::Cancelled,
            TaskStatus::Failed => RedriveStatus::Failed,
        },
        dry_run,
        total: task.total,
        processed: task.total.saturating_sub(task.remaining),
        remaining: task.remaining,
        max_messages_per_second: task.rate.get(),
        newest_failed_at: task.newest.map(stamp::micros),
        started_at: stamp::millis(task.started),
        finished_at: task.finished.map(stamp::millis),
        failure: task.failure,
    }
}
