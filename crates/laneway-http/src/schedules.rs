//! Handlers of `/v1/schedules`. A caller's queue patterns apply to the queue that a schedule sends to.

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use laneway_node::access::{Denied, Permission, Principal};
use laneway_node::messages::{ErrorCode, QueueKey};
use laneway_node::schedules::{Change, Content, Definition, Missed, Schedule, Times};
use laneway_wire::schedules as wire;

use crate::audit_note::AuditNote;
use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::names::{Segments, check_names, quoted};
use crate::queues::call::{Call, NoFields};
use crate::sending::{job_cost, job_retry, shown_retry_policy};
use crate::{json, stamp};

const QUEUE_NAME_BYTES_MAX: usize = 80;

pub(crate) async fn put(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let name = Segments::of(request.uri().path()).get(2);
    let (call, name) = (Call::read(gateway, request, &["keepPaused"]).await?, name?);
    let spec: wire::ScheduleSpec = call.body()?;
    let caller = call.caller();
    let asks_to_resume = call.query.text("keepPaused").is_some() && !call.query.flag("keepPaused");
    let keeps_paused = spec.paused.is_none() && !asks_to_resume;
    let (mut definition, content) = from_wire(spec)?;
    definition.queue = target(&call, &definition).await?;
    let schedules = call.gateway.node.schedules();
    let put = schedules.put_with(
        (caller.project(), &name),
        definition,
        &content,
        keeps_paused,
        allows(caller),
    );
    let (schedule, change) = Box::pin(put).await?;
    let (status, note) = match change {
        Change::Created => (StatusCode::CREATED, note(&schedule.definition)),
        Change::Replaced => (StatusCode::OK, note(&schedule.definition)),
        Change::Nothing => (StatusCode::OK, AuditNote::DryRun),
    };
    Ok(note.on(json::response(status, &to_wire(&call, schedule))))
}

pub(crate) async fn get(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let (call, name) = read(gateway, request).await?;
    let (caller, schedules) = (call.caller(), call.gateway.node.schedules());
    let schedule = schedules.get((caller.project(), &name), allows(caller)).await?;
    Ok(json::response(StatusCode::OK, &to_wire(&call, schedule)))
}

pub(crate) async fn list(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &["limit", "cursor", "queue"]).await?;
    let (caller, schedules) = (call.caller(), call.gateway.node.schedules());
    let (queue, is_listed) = (call.query.text("queue"), |queue: &str| caller.can_access(queue));
    let page = schedules
        .list(caller.project(), queue, &call.page()?, is_listed)
        .await?;
    let mut response = wire::SchedulePage::default();
    response.schedules = page
        .items
        .into_iter()
        .map(|schedule| to_wire(&call, schedule))
        .collect();
    response.next_cursor = page.next_cursor;
    Ok(json::response(StatusCode::OK, &response))
}

pub(crate) async fn delete(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let (call, name) = read(gateway, request).await?;
    let NoFields {} = call.body()?;
    let (caller, schedules) = (call.caller(), call.gateway.node.schedules());
    let definition = schedules
        .delete((caller.project(), &name), allows(caller))
        .await?;
    Ok(note(&definition).on(StatusCode::NO_CONTENT.into_response()))
}

pub(crate) async fn run(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let (call, name) = read(gateway, request).await?;
    let (caller, schedules) = (call.caller(), call.gateway.node.schedules());
    let NoFields {} = call.body()?;
    let run = schedules.run_now((caller.project(), &name), call.idempotency_key()?, allows(caller));
    let (delivered, definition) = run.await?;
    let mut response = wire::ScheduleRun::default();
    (response.message_id, response.duplicate) = (delivered.id.to_string(), delivered.duplicate);
    response.job_id = delivered.job.map(|id| id.to_string());
    Ok(note(&definition).on(json::response(StatusCode::OK, &response)))
}

/// The request, and the name in its path.
async fn read(gateway: Gateway, request: Request) -> Result<(Call, String), ApiError> {
    let name = Segments::of(request.uri().path()).get(2);
    Ok((Call::read(gateway, request, &[]).await?, name?))
}

fn allows(caller: &Principal) -> impl Fn(&Definition) -> Result<(), ApiError> {
    |definition| Ok(caller.check_queue(&definition.queue)?)
}

/// The name of the queue, if the caller may use it. A message queue may be given by its id too.
async fn target(call: &Call, definition: &Definition) -> Result<String, ApiError> {
    let text = &definition.queue;
    if let Some(lane) = &definition.lane {
        if !call.caller().in_default_project() {
            return Err(Denied::Project.into());
        }
        call.caller().check_queue(text)?;
        if lane.is_empty() {
            return Err(ApiError::bad_request("lane must not be empty"));
        }
        check_names(text, Some(lane), None)?;
        return Ok(text.clone());
    }
    let missing = || ApiError::bad_request(format!("queue {} does not exist", quoted(text)));
    let queue = call.authorize(text, ErrorCode::InvalidRequest).await?;
    match &queue.key {
        QueueKey::Name(name) if name.len() > QUEUE_NAME_BYTES_MAX => Err(missing()),
        QueueKey::Name(name) => Ok(name.clone()),
        QueueKey::Id(_) => match call.messages().resolve(&queue).await {
            Err(error) if error.code == ErrorCode::QueueNotFound => Err(missing()),
            found => Ok(found?.name.clone()),
        },
    }
}

/// The audit event names the queue and the times, but never the message.
fn note(definition: &Definition) -> AuditNote {
    let times = match &definition.times {
        Times::Cron(cron) => format!("at {cron:?} in {}", definition.time_zone),
        Times::EverySeconds(seconds) => format!("every {seconds} s"),
    };
    AuditNote::Changed {
        queue: definition.queue.clone(),
        detail: format!(" {times}{}", if definition.paused { ", paused" } else { "" }),
    }
}

fn from_wire(spec: wire::ScheduleSpec) -> Result<(Definition, Content), ApiError> {
    let spec = spec.with_defaults();
    let times = match (spec.cron, spec.every) {
        (Some(cron), None) => Times::Cron(cron),
        (None, Some(seconds)) => Times::EverySeconds(seconds),
        _ => return Err(ApiError::bad_request("give either cron or every")),
    };
    let keep = spec.message.keep;
    let retry = job_retry(spec.message.max_attempts, spec.message.backoff, keep.is_some());
    let retry = retry.map_err(|why| ApiError::bad_request(format!("message.{why}")))?;
    let cost = job_cost(spec.message.cost, keep.is_some());
    let cost = cost.map_err(|why| ApiError::bad_request(format!("message.{why}")))?;
    let definition = Definition {
        times,
        time_zone: spec.time_zone.unwrap_or_default(),
        queue: spec.queue,
        lane: spec.lane,
        group_id: spec.message.group_id,
        priority: spec.message.priority,
        ttl_seconds: spec.message.ttl,
        unique_key: spec.message.unique_key,
        missed: match spec.missed {
            Some(wire::Missed::All) => Missed::All,
            Some(wire::Missed::None) => Missed::None,
            _ => Missed::Latest,
        },
        paused: spec.paused == Some(true),
        job: keep.map(|seconds| (seconds, retry)),
        cost,
    };
    let content = Content {
        body: spec.message.body,
        attributes: spec.message.attributes,
    };
    Ok((definition, content))
}

fn to_wire(call: &Call, schedule: Schedule) -> wire::Schedule {
    let (definition, mut spec) = (schedule.definition, wire::ScheduleSpec::default());
    match definition.times {
        Times::Cron(cron) => spec.cron = Some(cron),
        Times::EverySeconds(seconds) => spec.every = Some(seconds),
    }
    spec.time_zone = Some(definition.time_zone);
    (spec.queue, spec.lane) = (definition.queue, definition.lane);
    spec.message.group_id = definition.group_id;
    spec.message.priority = definition.priority;
    spec.message.ttl = definition.ttl_seconds;
    spec.message.unique_key = definition.unique_key;
    if let Some((keep, retry)) = definition.job {
        (spec.message.keep, spec.message.max_attempts) = (Some(keep), retry.attempts_max);
        spec.message.backoff = retry.backoff.map(shown_retry_policy);
        spec.message.cost = definition.cost;
    }
    spec.missed = Some(match definition.missed {
        Missed::Latest => wire::Missed::Latest,
        Missed::All => wire::Missed::All,
        Missed::None => wire::Missed::None,
    });
    spec.paused = Some(definition.paused);

    let may = |permission| call.caller().check(permission).is_ok();
    let content = schedule
        .content
        .filter(|_| may(Permission::Peek) || may(Permission::SchedulesManage));
    let mut response = wire::Schedule::default();
    response.message_hidden = content.is_none();
    let Content { body, attributes } = content.unwrap_or_default();
    (spec.message.body, spec.message.attributes) = (body, attributes);
    (response.name, response.spec) = (schedule.name, spec);
    response.created_at = stamp::millis(schedule.created);
    response.updated_at = stamp::millis(schedule.updated);
    response.last_run_at = schedule.last_run.map(stamp::millis);
    response.last_manual_run_at = schedule.last_manual_run.map(stamp::millis);
    response.last_error = schedule.last_error;
    response.next_runs = schedule.next_runs.into_iter().map(stamp::millis).collect();
    response
}
