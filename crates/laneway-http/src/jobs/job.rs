//! Reading, waking, cancelling and deleting one job.

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use laneway_core::messages::jobs::{JobRef, JobState, JobView};
use laneway_node::access::Permission;
use laneway_node::messages::{JobStatus, Page};
use laneway_wire::workflows as wire;

use super::{params, view};
use crate::access::reads::record_job_read;
use crate::audit_note::AuditNote;
use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::gateway::reader::Reader;
use crate::json;
use crate::queues::call::{Call, NoFields};

pub(super) const NOT_FOUND: &str = "job_not_found";

pub(crate) async fn get(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &["waitTime"]).await?;
    let (id, wait_seconds) = (params::id(&call, NOT_FOUND)?, params::seconds(&call, "waitTime")?);
    if wait_seconds > 0 {
        authorize(&call, id).await?;
    }
    let status = read(&call, id, wait_seconds).await?;
    // A caller that waits for the result does not pay for an explanation.
    if wait_seconds > 0 {
        return Ok(json::response(StatusCode::OK, &disclose(&call, status)));
    }
    Ok(explained(&call, status).await)
}

pub(crate) async fn find_unique(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &["uniqueKey", "groupId"]).await?;
    let queue = call.queue().await?;
    let key = call.query.text("uniqueKey").unwrap_or_default();
    let id = call
        .jobs()
        .unique_job(&queue, key, call.query.text("groupId"))
        .await?;
    let status = read(&call, id.into(), 0).await?;
    Ok(explained(&call, status).await)
}

async fn explained(call: &Call, status: JobStatus) -> Response {
    let mut held = None;
    if status.job.state == JobState::Ready {
        held = call
            .messages()
            .job_holds(std::iter::once(&status.job))
            .await
            .pop_first();
    }
    let mut job = disclose(call, status);
    job.held_by = held.map(|(_, wait)| wait.as_held_by().to_owned());
    json::response(StatusCode::OK, &job)
}

/// A page of jobs in the form that `show` gives them, with what holds back the ready ones.
pub(super) async fn page(
    call: &Call,
    page: Page<JobStatus>,
    show: impl Fn(JobStatus) -> wire::Job,
) -> wire::JobPage {
    let holds = call
        .messages()
        .job_holds(page.items.iter().map(|status| &status.job));
    let (holds, mut body) = (holds.await, wire::JobPage::default());
    for status in page.items {
        let held_by = holds.get(&status.job.id).map(|wait| wait.as_held_by().to_owned());
        let mut job = show(status);
        job.held_by = held_by;
        body.jobs.push(job);
    }
    body.next_cursor = page.next_cursor;
    body
}

pub(crate) async fn wake(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &[]).await?;
    let wire::WakeRequest { name, signal, .. } = call.body()?;
    let signal = signal.as_ref().map_or("null", |value| value.get());
    let job = read(&call, params::id(&call, NOT_FOUND)?, 0).await?.job;
    let woken = call
        .jobs()
        .wake_job(&job, name.as_deref(), signal.as_bytes(), call.idempotency_key()?)
        .await;
    // The signal is the user's data, so the event leaves it out.
    let note = AuditNote::Changed {
        queue: job.record.queue_name.into(),
        detail: String::new(),
    };
    Ok(note.on_v1_result(woken.map(|()| StatusCode::NO_CONTENT.into_response())))
}

pub(crate) async fn cancel(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &[]).await?;
    let NoFields {} = call.body()?;
    let id = params::id(&call, NOT_FOUND)?;
    let JobView { id, record, .. } = read(&call, id, 0).await?.job;
    // The message of a job that has ended is a dead letter.
    if record.end.is_some() && record.position.is_some() {
        call.caller()
            .on_queues([&*record.queue_name])
            .check(Permission::Purge)?;
    }
    let status = Box::pin(call.jobs().cancel_job(call.caller().project(), id)).await;
    let note = AuditNote::Changed {
        queue: record.queue_name.into(),
        detail: String::new(),
    };
    Ok(note.on_v1_result(status.map(|status| json::response(StatusCode::OK, &disclose(&call, status)))))
}

pub(crate) async fn delete(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &[]).await?;
    let NoFields {} = call.body()?;
    let job = find(&call, params::id(&call, NOT_FOUND)?, 0).await?.job;
    let deleted = call.jobs().delete_job(&job).await;
    let note = AuditNote::Changed {
        detail: format!(" job {}", job.reference()),
        queue: job.record.queue_name.into(),
    };
    Ok(note.on_v1_result(deleted.map(|()| StatusCode::NO_CONTENT.into_response())))
}

/// The job for a response. Its values are the user's data, so reading one is audited.
pub(super) fn disclose(call: &Call, mut status: JobStatus) -> wire::Job {
    // The arguments are the message's body, which a sender or worker may not read otherwise.
    let caller = call.caller().on_queues([&*status.job.record.queue_name]);
    let may_peek = caller.check(Permission::Peek).is_ok();
    status.arguments.take_if(|_| !may_peek);
    let values = [&status.result, &status.progress, &status.arguments];
    if values.iter().any(|value| value.is_some()) || status.log.is_some() {
        record_job_read(
            &call.gateway,
            &status.job.record.queue_name,
            status.job.reference(),
        );
    }
    let mut job = view::job(status);
    // The parent's id would let a sender that knows only the child's wake or cancel it.
    job.parent.take_if(|_| !may_peek);
    job
}

async fn authorize(call: &Call, id: JobRef) -> Result<(), ApiError> {
    if call.caller().has_patterns() {
        read(call, id, 0).await?;
    }
    Ok(())
}

/// The job, if the caller may see it.
pub(super) async fn read(call: &Call, id: JobRef, wait_seconds: u32) -> Result<JobStatus, ApiError> {
    let status = find(call, id, wait_seconds).await?;
    call.check_owner(&status)?;
    Ok(status)
}

/// The job, whoever sent it. For routes that have a permission of their own, and show nothing of it.
pub(super) async fn find(call: &Call, id: JobRef, wait_seconds: u32) -> Result<JobStatus, ApiError> {
    let (caller, stop) = (call.caller(), Box::pin(call.gateway.closing()));
    let reader = Reader::admit_if(wait_seconds > 0, &call.gateway);
    let wait_seconds = if reader.is_ok() { wait_seconds } else { 0 };
    let status = call.jobs().job(caller.project(), id, wait_seconds, stop).await?;
    caller.check_queue(&status.job.record.queue_name)?;
    if status.job.record.end.is_none() {
        reader?;
    }
    Ok(status)
}
