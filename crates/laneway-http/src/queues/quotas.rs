//! `/v1/quotas`.

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use laneway_node::quotas::{ProjectQuotas, Quota};
use laneway_wire::queues::{PAGE_DEFAULT, PAGE_MAX};
use laneway_wire::quotas as wire;

use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::json;
use crate::names::Segments;
use crate::queues::call::{Call, PAGING};

pub(crate) async fn list(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, PAGING).await?;
    let limit = call.query.size("limit", 1..=PAGE_MAX)?.unwrap_or(PAGE_DEFAULT);
    let first = call.query.text("cursor").unwrap_or_default();
    let access = call.gateway.node.access();
    let projects = access.projects(call.caller()).await?;
    let mut page: Vec<_> = projects
        .into_iter()
        .filter(|name| **name >= *first)
        .take(limit + 1)
        .collect();
    let mut list = wire::QuotaList::default();
    list.next_cursor = page.drain(page.len().min(limit)..).next();
    list.projects = access.quotas(page).await.into_iter().map(body).collect();
    Ok(json::response(StatusCode::OK, &list))
}

pub(crate) async fn set(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let project = Segments::of(request.uri().path()).get(2)?;
    let call = Call::read(gateway, request, &[]).await?;
    let patch: wire::QuotaPatch = call.body()?;
    let given = [
        (Quota::Queues, patch.queues),
        (Quota::Lanes, patch.lanes),
        (Quota::StoredBytes, patch.stored_bytes),
        (Quota::Subscriptions, patch.subscriptions),
    ];
    let changes: Vec<_> = given
        .into_iter()
        .filter(|(_, limit)| !limit.is_absent())
        .map(|(quota, limit)| (quota, limit.value()))
        .collect();
    let runs = patch.schedule_runs_per_minute;
    let runs = (!runs.is_absent()).then(|| runs.value());
    if changes.is_empty() && runs.is_none() {
        return Err(ApiError::bad_request(
            "give at least one of queues, lanes, storedBytes, subscriptions and scheduleRunsPerMinute",
        ));
    }
    let access = call.gateway.node.access();
    let quotas = access
        .set_quotas(call.caller(), project.trim(), &changes, runs)
        .await?;
    Ok(json::response(StatusCode::OK, &body(quotas)))
}

fn body(quotas: ProjectQuotas) -> wire::ProjectQuotas {
    let mut body = wire::ProjectQuotas::default();
    for (quota, shown) in [
        (Quota::Queues, &mut body.queues),
        (Quota::Lanes, &mut body.lanes),
        (Quota::StoredBytes, &mut body.stored_bytes),
        (Quota::Subscriptions, &mut body.subscriptions),
    ] {
        (shown.limit, shown.used) = (quotas.limits[quota], quotas.used[quota]);
    }
    let runs = &mut body.schedule_runs_per_minute;
    (runs.limit, runs.used) = (quotas.schedule_runs_limit, quotas.schedule_runs_used);
    (body.project, body.complete) = (quotas.project, quotas.complete);
    body
}
