//! Creating, reading, updating, purging and deleting queues.

use std::sync::Arc;

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use laneway_node::messages::{
    ControlCounts, DedupScope, ErrorCode, NewQueue, Queue, QueueCounts, QueuePatch, QueueType,
};
use laneway_node::routing::counts_are_partial;
use laneway_wire::Given;
use laneway_wire::queues as wire;

use super::call::{Call, NoFields, PAGING};
use super::{controls, groups, job_defaults};
use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::sending::{retry_policy, shown_retry_policy};
use crate::{json, sqs, stamp};

pub(crate) async fn create(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &[]).await?;
    let mut body: wire::QueueSettings = call.body()?;
    let name = body
        .name
        .take()
        .ok_or_else(|| ApiError::bad_request("name is required"))?;
    let (name, key) = (name.trim(), call.idempotency_key()?);
    call.caller().check_queue(name)?;
    let (queue, created) = if body.for_jobs == Some(true) {
        Box::pin(job_defaults::create(&call, name, body, key)).await?
    } else {
        let new = new_queue(&call, name, &body).await?;
        match call.messages().create_queue(new.clone(), key).await {
            Err(error) if error.code == ErrorCode::QueueExists => {
                let equal = job_defaults::find_equal(call.messages(), new).await;
                (equal.ok_or(error)?, false)
            }
            result => result?,
        }
    };
    let status = if created {
        StatusCode::CREATED
    } else {
        StatusCode::OK
    };
    Ok(respond(&call, status, queue).await)
}

pub(super) async fn new_queue(
    call: &Call,
    name: &str,
    body: &wire::QueueSettings,
) -> Result<NewQueue, ApiError> {
    let queue_type = body.kind.map(queue_type).unwrap_or_default();
    let new = NewQueue {
        project: call.caller().project().to_owned(),
        name: name.to_owned(),
        queue_type,
        settings: patch(call, body, queue_type, None).await?,
        ..NewQueue::default()
    };
    controls::check(&new.settings, queue_type, None)?;
    Ok(new)
}

pub(crate) async fn list(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, PAGING).await?;
    let caller = call.caller();
    let allowed = |queue: &Queue| caller.can_access(&queue.name);
    let page = call
        .messages()
        .list_queues(caller.project(), &call.page()?, allowed)
        .await?;
    let mut body = wire::QueueInfoPage::default();
    body.queues = with_counts(&call, &page.items).await;
    body.next_cursor = page.next_cursor;
    Ok(json::response(StatusCode::OK, &body))
}

pub(crate) async fn get(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &[]).await?;
    let queue = call.queue().await?;
    let queue = call.messages().queue(&queue).await?;
    Ok(respond(&call, StatusCode::OK, queue).await)
}

pub(crate) async fn update(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &[]).await?;
    let body: wire::QueueSettings = call.body()?;
    let queue = call.queue().await?;
    let current = call.messages().queue(&queue).await?;
    if body.name.as_ref().is_some_and(|name| *name != current.name) {
        return Err(ApiError::bad_request("name cannot be changed"));
    }
    if body
        .kind
        .is_some_and(|kind| queue_type(kind) != current.queue_type)
    {
        return Err(ApiError::bad_request("type cannot be changed"));
    }
    if body.for_jobs == Some(true) {
        return Err(ApiError::bad_request(
            "forJobs is only for a new queue; give the settings to change",
        ));
    }
    let patch = patch(&call, &body, current.queue_type, Some(&current)).await?;
    controls::check(&patch, current.queue_type, Some(&current))?;
    let updated = call.messages().update_queue(&queue, patch).await?;
    Ok(respond(&call, StatusCode::OK, updated).await)
}

pub(crate) async fn delete(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &[]).await?;
    let NoFields {} = call.body()?;
    let queue = call.queue().await?;
    call.messages().delete_queue(&queue, false).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

pub(crate) async fn purge(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    const PARAMETERS: &[&str] = &["onlyWaiting", "includeDelayed"];
    let call = Call::read(gateway, request, PARAMETERS).await?;
    // An empty or misspelled value must not widen the purge.
    call.query.only(PARAMETERS)?;
    let NoFields {} = call.body()?;
    let queue = call.queue().await?;
    let key = call.idempotency_key()?;
    let purged = if call.query.strict_flag("onlyWaiting")? {
        call.messages()
            .purge_waiting(&queue, call.query.strict_flag("includeDelayed")?, key)
            .await?
    } else if call.query.text("includeDelayed").is_some() {
        return Err(ApiError::bad_request(
            "includeDelayed needs onlyWaiting=true; nothing was deleted",
        ));
    } else {
        call.messages().purge(&queue, key).await?
    };
    Ok(json::response(StatusCode::OK, &wire::PurgeResponse { purged }))
}

async fn patch(
    call: &Call,
    body: &wire::QueueSettings,
    kind: QueueType,
    current: Option<&Queue>,
) -> Result<QueuePatch, ApiError> {
    let dead_letter = match &body.redrive {
        Given::Absent => None,
        Given::Null => Some(None),
        Given::Value(policy) => {
            let target = call
                .authorize(&policy.dead_letter_queue, ErrorCode::DeadLetterQueueNotFound)
                .await?;
            Some(Some((target.key, policy.max_receive_count)))
        }
    };
    let mut patch = QueuePatch {
        visibility_seconds: body.visibility_timeout,
        retention_seconds: body.retention,
        delay_seconds: body.delay,
        message_bytes_max: body.max_message_bytes,
        content_based_dedup: body.content_based_deduplication,
        dedup_scope: body.dedup_scope.map(|scope| match scope {
            wire::DedupScope::Group => DedupScope::Group,
            wire::DedupScope::Queue => DedupScope::Queue,
        }),
        paused: body.paused,
        dead_letter,
        retry: (!body.retry.is_absent()).then(|| body.retry.clone().value().map(retry_policy)),
        ..QueuePatch::default()
    };
    controls::write(call, body, current, &mut patch)?;
    sqs::settings::write(body, kind == QueueType::Fifo, current, &mut patch)
        .map_err(ApiError::bad_request)?;
    Ok(patch)
}

fn queue_type(kind: wire::QueueType) -> QueueType {
    match kind {
        wire::QueueType::Standard => QueueType::Standard,
        wire::QueueType::Fifo => QueueType::Fifo,
    }
}

async fn respond(call: &Call, status: StatusCode, stored: Arc<Queue>) -> Response {
    let mut queue = with_counts(call, std::slice::from_ref(&stored)).await.remove(0);
    sqs::settings::describe(&stored, &mut queue);
    queue.group_limits = groups::limits(&stored);
    // Autoscalers act on the counts of one queue, and would take a lower bound for a short backlog.
    queue.approximate.take_if(|_| counts_are_partial());
    queue.jobs.take_if(|_| counts_are_partial());
    json::response(status, &queue)
}

/// Counts that cannot be read are null: a change that is committed must not look like a failure.
async fn with_counts(call: &Call, queues: &[Arc<Queue>]) -> Vec<wire::QueueInfo> {
    let (counts, jobs) = tokio::join!(
        call.messages().counts(queues),
        call.messages().control_counts(queues)
    );
    let (mut counts, mut jobs) = (
        counts.unwrap_or_default().into_iter(),
        jobs.unwrap_or_default().into_iter(),
    );
    let describe = |queue: &Arc<Queue>| to_wire(queue, counts.next(), jobs.next());
    queues.iter().map(describe).collect()
}

fn to_wire(queue: &Queue, counts: Option<QueueCounts>, jobs: Option<ControlCounts>) -> wire::QueueInfo {
    let settings = &queue.settings;
    let mut info = wire::QueueInfo::default();
    info.id = queue.id.to_string();
    info.name = queue.name.clone();
    info.kind = match queue.queue_type {
        QueueType::Standard => wire::QueueType::Standard,
        QueueType::Fifo => wire::QueueType::Fifo,
    };
    info.visibility_timeout = settings.visibility_seconds;
    info.retention = settings.retention_seconds;
    info.delay = settings.delay_seconds;
    info.max_message_bytes = settings.message_bytes_max;
    info.content_based_deduplication = settings.content_based_dedup;
    info.dedup_scope = match settings.dedup_scope {
        DedupScope::Group => wire::DedupScope::Group,
        DedupScope::Queue => wire::DedupScope::Queue,
    };
    info.paused = settings.paused;
    info.paused_until = settings.retry_pause().map(stamp::millis);
    info.pause_reason = settings.retry_pause().map(|_| wire::PauseReason::Retry);
    info.redrive = settings.dead_letter_policy().map(|policy| wire::RedrivePolicy {
        dead_letter_queue: policy.queue.to_string(),
        max_receive_count: policy.receives_max,
    });
    let implicit = settings
        .dead_letter
        .as_ref()
        .filter(|policy| policy.is_implicit());
    info.failed_jobs_queue = implicit.map(|policy| policy.queue_name.clone());
    info.retry = settings.retry.map(shown_retry_policy);
    info.created_at = stamp::millis(queue.created);
    info.updated_at = stamp::millis(queue.updated);
    info.approximate = counts.map(|counts| wire::QueueCounts {
        visible: counts.visible,
        in_flight: counts.in_flight,
        delayed: counts.delayed,
        dead_lettered: counts.dead_lettered,
        oldest_visible_age_ms: counts.oldest_visible_age_ms.unwrap_or(0),
    });
    controls::describe(queue, jobs, &mut info);
    info
}
