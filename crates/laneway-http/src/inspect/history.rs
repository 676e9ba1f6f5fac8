//! `GET /v1/overview/history`

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use laneway_node::messages::Window;
use laneway_wire::inspect as wire;

use super::{load, scope, unsettled};
use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::queues::call::Call;
use crate::{history, json};

pub(crate) async fn queue(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &["kind", "queue", "window"]).await?;
    let scope = scope(&call)?;
    if scope.name.is_none() {
        return Err(ApiError::bad_request("queue is required"));
    }
    let mut body = wire::QueueHistory::default();
    let inspector = call.gateway.node.inspector();
    let chosen = history::window(&call.query)?;
    let window = chosen.unwrap_or(Window::Hour);
    let points = inspector.queue_history(scope, window).await?;
    let since = points.first().map(|point| point.at).unwrap_or_default();
    let throughput = inspector.queue_throughput(scope, window, since).await?;
    if chosen.is_some() {
        let times = points.iter().filter(|point| !point.partial).map(|point| point.at);
        let gaps = history::missing_samples(
            times,
            window,
            inspector.first_created(Some(scope)),
            call.messages().now(),
        );
        body.gaps = history::gaps([gaps, throughput.gaps].concat());
        body.missing_nodes = throughput.missing_nodes;
    }
    for (at, sent, completed) in throughput.rates {
        let mut row = wire::QueueRates::default();
        (row.time_ms, row.sent_per_second, row.completed_per_second) = (at.0 / 1000, sent, completed);
        body.throughput.push(row);
    }
    for point in points {
        let mut row = wire::HistoryPoint::default();
        row.time_ms = point.at.0 / 1000;
        row.load = load(point.figures.depth);
        row.unsettled = unsettled(point.figures.unsettled);
        row.partial = point.partial;
        body.points.push(row);
    }
    Ok(json::response(StatusCode::OK, &body))
}
