//! Sending a job's children, and reading and listing them.

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use laneway_node::access::Permission;
use laneway_node::jobs::children::ChildrenRequest;
use laneway_wire::workflows::{self as wire, JOBS_PER_REQUEST_MAX};

use super::{job, params, workflow};
use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::json;
use crate::queues::call::Call;

/// A worker may send children to the queues that it could also send to or consume.
pub(crate) async fn send(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &[]).await?;
    let caller = call.caller();
    caller
        .check(Permission::Receive)
        .or_else(|_| caller.check(Permission::Send))?;
    let body: wire::SendChildrenRequest = call.long_body(JOBS_PER_REQUEST_MAX, too_many)?;
    let queue = call.queue().await?;
    let new = ChildrenRequest {
        receipt: body.receipt,
        key: body.key,
        count: body.count,
        at: body.at,
        jobs: workflow::step_jobs(&call, body.jobs).await?,
    };
    let sent = call.jobs().send_children(caller.project(), &queue, new).await?;
    Ok(json::response(StatusCode::OK, &workflow::added_jobs(sent)))
}

fn too_many(_: usize) -> ApiError {
    ApiError::bad_request(format!(
        "a request can have at most {JOBS_PER_REQUEST_MAX} jobs; send the others with a higher at"
    ))
}

pub(crate) async fn results(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &[]).await?;
    let wire::ChildResultsRequest { receipt, cursor, .. } = call.body()?;
    let queue = call.queue().await?;
    let page = call.jobs().child_results(&queue, &receipt, cursor.as_deref());
    let (page, mut body) = (page.await?, wire::ChildResultPage::default());
    for status in page.ended {
        let mut child = wire::ChildResult::default();
        if let Some(parent) = status.job.record.parent() {
            (child.key, child.index, child.count) = (parent.key.to_string(), parent.index, parent.count);
        }
        child.job = job::disclose(&call, status);
        body.children.push(child);
    }
    body.pending = page.pending.into_iter().map(Into::into).collect();
    body.next_cursor = page.next_cursor;
    Ok(json::response(StatusCode::OK, &body))
}

pub(crate) async fn list(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &["limit", "cursor"]).await?;
    let parent = job::read(&call, params::id(&call, job::NOT_FOUND)?, 0).await?.job;
    let (mut page, waits) = call.jobs().children(&parent, &call.page()?).await?;
    page.items
        .retain(|child| call.caller().can_access(&child.job.record.queue_name));
    let page = job::page(&call, page, |status| job::disclose(&call, status)).await;
    let mut body = wire::ChildPage::default();
    (body.jobs, body.next_cursor) = (page.jobs, page.next_cursor);
    for wait in waits {
        let mut shown = wire::ChildWait::default();
        (shown.key, shown.count, shown.ended) = (wait.key.into(), wait.count, wait.ended);
        body.waits.push(shown);
    }
    Ok(json::response(StatusCode::OK, &body))
}
