//! `GET /v1/overview/subscriptions`

use std::cmp::Reverse;

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use laneway_node::access::Denied;
use laneway_wire::inspect as wire;

use super::{page, scope, unsettled};
use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::json;
use crate::queues::call::Call;

pub(crate) async fn subscriptions(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &["queue", "limit", "offset"]).await?;
    if !call.caller().in_default_project() {
        return Err(Denied::Project.into());
    }
    if call.caller().has_patterns() {
        return Err(Denied::Unscoped.into());
    }
    let realm = scope(&call)?
        .name
        .ok_or_else(|| ApiError::bad_request("queue is required, with the name of the realm"))?;
    let inspector = call.gateway.node.inspector();
    let mut all = inspector.realm_subscriptions(call.caller(), realm).await?;
    all.sort_by_key(|(_, figures)| Reverse(figures.depth.backlog));
    let mut body = wire::RealmSubscriptions::default();
    body.total = all.len();
    for (subscription, figures) in page(&call, all)? {
        let mut row = wire::RealmSubscription::default();
        row.consumer = subscription.consumer;
        row.consumer_id = subscription.consumer_id;
        row.producer = subscription.producer;
        row.event = subscription.event;
        row.topic = subscription.is_topic;
        row.group = subscription.group;
        row.max_attempts = subscription.attempts_max;
        row.backlog = figures.depth.backlog;
        row.in_flight = figures.depth.in_flight;
        row.unsettled = unsettled(figures.unsettled);
        body.subscriptions.push(row);
    }
    Ok(json::response(StatusCode::OK, &body))
}
