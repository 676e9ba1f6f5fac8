//! `GET /api/v1/resources/queues/:queue/lanes`

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use laneway_node::controls::{LaneQuery, LaneReport, LaneState};
use laneway_wire::controls as wire;
use laneway_wire::group_rates::{RatedLanePage, WithRate};

use super::controls::queue_of;
use super::group_rates::Rates;
use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::query::Query;
use crate::{json, stamp};

/// How far paging reaches. Filters find the other lanes.
const ROWS_MAX: usize = 10_000;

pub(crate) async fn lanes(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let queue = queue_of(&request)?;
    let query = Query::parse(request.uri().query().unwrap_or_default())?;
    let limit = query.size("limit", 1..=1_000)?.unwrap_or(50);
    let stuck_only = query
        .text("state")
        .is_some_and(|word| word.eq_ignore_ascii_case("stuck"));
    let query = LaneQuery {
        search: query.text("search").map(str::to_owned),
        group: query.text("consumerGroup").map(str::to_owned),
        state: query
            .text("state")
            .filter(|_| !stuck_only)
            .map(state)
            .transpose()?,
        stuck_only,
        skip: query.size("offset", 0..=ROWS_MAX - limit)?.unwrap_or(0),
        limit,
    };
    let page = gateway.node.lane_controls().diagnose(&queue, query).await?;
    let rates = Rates::read(&gateway, Some(&queue)).await;
    let with_rate = |report: LaneReport| match report.group.clone() {
        Some(group) => rates.add_to(to_wire(report), &queue, &group),
        None => WithRate::new(to_wire(report), None, false),
    };
    let mut body = RatedLanePage::default();
    (body.total, body.lanes) = (page.total, page.lanes.into_iter().map(with_rate).collect());
    Ok(json::response(StatusCode::OK, &body))
}

fn state(word: &str) -> Result<LaneState, ApiError> {
    let found = LaneState::ALL
        .into_iter()
        .find(|state| state.as_str().eq_ignore_ascii_case(word));
    found.ok_or_else(|| {
        let states = LaneState::ALL.map(LaneState::as_str).join(", ");
        ApiError::bad_request(format!("state must be {states} or stuck"))
    })
}

fn to_wire(report: LaneReport) -> wire::LaneReport {
    wire::LaneReport {
        partition: report.name,
        partition_id: report.lane.to_string(),
        consumer_group: report.group,
        state: report.state.as_str().to_owned(),
        stuck: report.stuck,
        lag: report.lag,
        retry_count: report.retries_used,
        retry_limit: report.retry_limit,
        deliveries: report.deliveries,
        lease_expiries: report.lease_expiries,
        available_at: report.available.map(stamp::millis),
        lease: report.lease.map(|lease| wire::LaneLease {
            lease_id: lease.id.to_string(),
            messages: lease.messages,
            expires_at: lease.expires.map(stamp::millis),
        }),
        message: report.header.map(|header| wire::LaneMessage {
            offset: report.offset.0,
            transaction_id: header.transaction_id,
            created_at: stamp::millis(header.pushed),
        }),
        last_error: report.error,
        failed_at: report.failed.map(stamp::millis),
    }
}
