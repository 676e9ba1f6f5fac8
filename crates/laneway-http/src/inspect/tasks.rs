//! `/v1/dead-letters/tasks`: bulk replays and discards on every kind of queue.

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use laneway_node::controls::{Action, Task};
use laneway_node::dead_letters::TaskOptions;
use laneway_node::inspect::Kind;
use laneway_node::lanes::Audience;
use laneway_wire::controls::TaskRequest;
use laneway_wire::dead_letters::{BulkRequest, BulkTask, BulkTasks};

use super::dead_letters::{audience, group_key, letter_ids, row_id, source};
use super::{kind_name, scope};
use crate::audit_note::AuditNote;
use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::json;
use crate::queen::bulk;
use crate::queues::call::{Call, NoFields};

const QUEUE: &[&str] = &["kind", "queue"];

pub(crate) async fn replay(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    start(Call::read(gateway, request, QUEUE).await?, Action::Replay).await
}

pub(crate) async fn discard(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    start(Call::read(gateway, request, QUEUE).await?, Action::Discard).await
}

pub(crate) async fn list(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, QUEUE).await?;
    let scope = scope(&call)?;
    let tasks = call
        .gateway
        .node
        .dead_letter_service()
        .tasks(|task| scope.includes_task(task));
    let mut list = BulkTasks::default();
    list.tasks = tasks
        .await?
        .into_iter()
        .map(|task| to_wire(task, false))
        .collect();
    Ok(json::response(StatusCode::OK, &list))
}

pub(crate) async fn get(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let id = bulk::task_id(&request, 3);
    let task = find(&Call::read(gateway, request, QUEUE).await?, id).await?;
    Ok(json::response(StatusCode::OK, &to_wire(task, false)))
}

pub(crate) async fn cancel(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let id = bulk::task_id(&request, 3);
    let call = Call::read(gateway, request, QUEUE).await?;
    let NoFields {} = call.body()?;
    let task = find(&call, id).await?;
    let task = call.gateway.node.dead_letter_service().cancel_task(&task).await?;
    let note = AuditNote::Changed {
        queue: task.queue.clone(),
        detail: String::new(),
    };
    Ok(note.on(json::response(StatusCode::OK, &to_wire(task, false))))
}

async fn find(call: &Call, id: Result<u128, ApiError>) -> Result<Task, ApiError> {
    let (scope, service) = (scope(call)?, call.gateway.node.dead_letter_service());
    Ok(service.task(id?, |task| scope.includes_task(task)).await?)
}

async fn start(call: Call, action: Action) -> Result<Response, ApiError> {
    let body: BulkRequest = call.body()?;
    let source = source(&call).await?;
    let mut options = TaskOptions {
        letters: None,
        audience: match action {
            Action::Replay => audience(&source, body.only_failed_group)?,
            Action::Discard if body.only_failed_group == Some(true) => {
                return Err(ApiError::bad_request("onlyFailedGroup applies only to a replay"));
            }
            Action::Discard => Audience::default(),
        },
        error_group: group_key(body.error_group.as_deref())?,
    };
    if source.origin.is_some() && body.origin.is_some() && source.origin != body.origin {
        return Err(ApiError::bad_request(
            "origin names another queue: give the dead-letter queue as queue",
        ));
    }
    let request = TaskRequest {
        consumer_group: body.origin.or_else(|| source.origin.clone()),
        partition: body.ordering_key,
        error: body.error,
        error_contains: body.error_contains,
        from: body.from,
        to: body.to,
        ids: None,
        max_messages_per_second: body.max_messages_per_second,
        dry_run: body.dry_run,
        expect_count: body.expect_count,
    };
    let mut new = bulk::new_task(action, request)?;
    if let Some(ids) = &body.ids {
        if source.kind == Kind::Lane {
            new.filter.ids = Some(ids.iter().map(|id| row_id(id)).collect::<Result<_, _>>()?);
        } else {
            options.letters = Some(letter_ids(&call, ids).await?);
        }
    }
    let dry_run = new.dry_run;
    let task = call
        .gateway
        .node
        .dead_letter_service()
        .start_task(source, new, options)
        .await?;
    let task = to_wire(task, dry_run);
    Ok(bulk::started(&task.task, &task))
}

fn to_wire(mut task: Task, dry_run: bool) -> BulkTask {
    let (kind, audience, is_finished) = (task.kind(), task.audience(), task.finished.is_some());
    let waiting_for = task.failure.take_if(|_| !is_finished);
    let mut task = BulkTask::new(bulk::to_wire(task, dry_run), kind_name(kind).to_owned());
    (task.only_failed_group, task.waiting_for) = (audience == Audience::FailedGroup, waiting_for);
    task
}
