//! Listing, pausing, limiting and purging the groups of a standard queue.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use laneway_core::messages::UNTIL_RESUMED;
use laneway_core::messages::limits::Limit;
use laneway_node::messages::{Error, Queue, WallTime};
use laneway_wire::queues as wire;

use super::call::Call;
use super::controls;
use crate::audit_note::AuditNote;
use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::{json, stamp};

const PAUSED_LISTED: usize = 100;

pub(crate) async fn list(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &["limit", "cursor", "groupId"]).await?;
    let (queue, page) = (call.queue().await?, call.page()?);
    let only = call.query.text("groupId");
    let (queue, page) = call.messages().list_groups(&queue, only, &page).await?;
    let mut body = wire::QueueGroupPage::default();
    for counts in page.items {
        let mut row = wire::QueueGroup::default();
        row.settings = settings(&queue, &counts.group);
        row.waiting = counts.waiting;
        row.in_flight = counts.in_flight;
        row.delayed = counts.delayed;
        row.oldest_age_ms = counts.oldest_age_ms;
        row.waiting_for = counts.held_by.and_then(|wait| wait.as_str().parse().ok());
        body.groups.push(row);
    }
    body.next_cursor = page.next_cursor;
    Ok(json::response(StatusCode::OK, &body))
}

pub(crate) async fn pause(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &[]).await?;
    let queue = call.queue().await?;
    let body: wire::GroupPauseRequest = call.body()?;
    let group = &body.group_id;
    let changed = call.messages().pause_group(&queue, group, body.seconds).await;
    Ok(respond(AuditNote::body(&body, false), group, changed))
}

pub(crate) async fn resume(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &[]).await?;
    let queue = call.queue().await?;
    let body: wire::GroupRequest = call.body()?;
    let group = &body.group_id;
    let changed = call.messages().resume_group(&queue, group).await;
    Ok(respond(AuditNote::body(&body, false), group, changed))
}

pub(crate) async fn limit(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &[]).await?;
    let queue = call.queue().await?;
    let body: wire::GroupLimitRequest = call.body()?;
    let limit = controls::limit("", body.rate, body.max_in_flight)?;
    let group = &body.group_id;
    let changed = call.messages().limit_group(&queue, group, limit).await;
    Ok(respond(AuditNote::body(&body, false), group, changed))
}

pub(crate) async fn purge(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &[]).await?;
    let queue = call.queue().await?;
    let body: wire::GroupRequest = call.body()?;
    let key = call.idempotency_key()?;
    let purged = call.messages().purge_group(&queue, &body.group_id, key).await;
    let response = purged.map(|purged| json::response(StatusCode::OK, &wire::PurgeResponse { purged }));
    Ok(AuditNote::body(&body, false).on_v1_result(response))
}

/// The own limits of a queue's groups.
pub(super) fn limits(queue: &Queue) -> BTreeMap<String, wire::KeyLimits> {
    let entry = |(group, limit): (&str, Limit)| (group.to_owned(), controls::limit_to_wire(limit));
    queue.group_limits().map(entry).collect()
}

/// The first paused groups of the queues that the caller may see.
pub(crate) fn paused(call: &Call) -> Vec<wire::PausedGroup> {
    let caller = call.caller();
    let mut queues = call.messages().local_queues(|queue| {
        queue.project == caller.project()
            && queue.group_pauses().next().is_some()
            && caller.can_access(&queue.name)
    });
    queues.sort_by(|left, right| left.name.cmp(&right.name));
    let mut rows = Vec::new();
    for queue in queues {
        for (group, until) in queue.group_pauses().take(PAUSED_LISTED - rows.len()) {
            let mut row = wire::PausedGroup::default();
            row.queue.clone_from(&queue.name);
            group.clone_into(&mut row.group_id);
            row.paused_until = shown_end(until);
            row.pause_reason = pause_reason(&queue, group);
            rows.push(row);
        }
    }
    rows
}

fn respond(note: AuditNote, group: &str, changed: Result<Arc<Queue>, Error>) -> Response {
    note.on_v1_result(changed.map(|queue| json::response(StatusCode::OK, &settings(&queue, group))))
}

fn settings(queue: &Queue, group: &str) -> wire::GroupSettings {
    let pause = queue.group_pause(group);
    let mut shown = wire::GroupSettings::default();
    group.clone_into(&mut shown.group_id);
    shown.paused = pause.is_some();
    shown.paused_until = pause.and_then(shown_end);
    shown.pause_reason = pause_reason(queue, group);
    shown.limit = queue.group_limit(group).map(controls::limit_to_wire);
    shown
}

fn pause_reason(queue: &Queue, group: &str) -> Option<wire::PauseReason> {
    queue
        .is_group_paused_by_retry(group)
        .then_some(wire::PauseReason::Retry)
}

fn shown_end(until: WallTime) -> Option<String> {
    (until != UNTIL_RESUMED).then(|| stamp::millis(until))
}
