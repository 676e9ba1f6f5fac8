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
use serde::Serialize;

use super::controls::{NoFields, queue_of, read, within};
use crate::audit_note::AuditNote;
use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::names::{Segments, check_names, quoted};
use crate::query::Query;
use crate::{json, stamp};

const IDS_MAX: usize = 1_000;
const TEXT_BYTES_MAX: usize = 65_535;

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
    let (queue, id) = (queue_of(&request)?, task_id(&request, 7)?);
    let task = gateway.node.lane_controls().task(&queue, id).await?;
    Ok(json::response(StatusCode::OK, &to_wire(task, false)))
}

pub(crate) async fn cancel(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let id = task_id(&request, 7);
    let (queue, NoFields {}) = read(&gateway, request).await?;
    let task = gateway.node.lane_controls().cancel_task(&queue, id?).await?;
    Ok(json::response(StatusCode::OK, &to_wire(task, false)))
}

async fn start(gateway: Gateway, request: Request, action: Action) -> Result<Response, ApiError> {
    let (queue, body): (_, TaskRequest) = read(&gateway, request).await?;
    check_names(&queue, body.partition.as_deref(), body.consumer_group.as_deref())?;
    let new = new_task(action, body)?;
    let dry_run = new.dry_run;
    let task = to_wire(
        gateway.node.lane_controls().start_task(&queue, new).await?,
        dry_run,
    );
    Ok(started(&task, &task))
}

pub(crate) fn new_task(action: Action, body: TaskRequest) -> Result<NewTask, ApiError> {
    let rate = within("maxMessagesPerSecond", body.max_messages_per_second, 1..=100_000)?;
    Ok(NewTask {
        action,
        rate: NonZeroU32::new(rate.unwrap_or(REDRIVE_RATE_DEFAULT)).expect("the range starts at 1"),
        dry_run: body.dry_run.unwrap_or(false),
        expect_count: body.expect_count,
        filter: filter(body)?,
    })
}

/// The response to the start of `task`.
pub(crate) fn started(task: &DeadLetterTask, body: &impl Serialize) -> Response {
    let Some(id) = &task.id else {
        return AuditNote::DryRun.on(json::response(StatusCode::OK, body));
    };
    let note = AuditNote::Changed {
        queue: task.queue.clone(),
        detail: format!(" task {id} of {} dead letter(s)", task.total),
    };
    note.on(json::response(StatusCode::CREATED, body))
}

fn filter(body: TaskRequest) -> Result<Filter, ApiError> {
    let texts = [
        &body.consumer_group,
        &body.partition,
        &body.error,
        &body.error_contains,
    ];
    if texts
        .into_iter()
        .flatten()
        .any(|text| text.len() > TEXT_BYTES_MAX)
    {
        return Err(ApiError::bad_request(format!(
            "a filter has at most {TEXT_BYTES_MAX} bytes"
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
    let time = |name, text: Option<String>| {
        let time = text.map(|text| stamp::parse_time(name, &text, stamp::Purpose::Action));
        time.transpose().map_err(ApiError::bad_request)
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
        from: time("from", body.from)?,
        to: time("to", body.to)?,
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

/// The task id in segment `at` of the path.
pub(crate) fn task_id(request: &Request, at: usize) -> Result<u128, ApiError> {
    let text = Segments::of(request.uri().path()).get(at)?;
    parse_uuid(&text).map_err(|_| ApiError::not_found(format!("{} is not a task id", quoted(&text))))
}

pub(crate) fn to_wire(task: Task, dry_run: bool) -> DeadLetterTask {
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
