//! The rates of consumer groups.

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use laneway_core::messages::limits::Rate;
use laneway_node::lanes::GroupRate;
use laneway_wire::Int;
use laneway_wire::group_rates::{self as wire, WithRate};
use laneway_wire::queues::Rate as WireRate;

use super::controls::within;
use crate::audit_note::AuditNote;
use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::json;
use crate::names::{Segments, check_names};
use crate::query::Query;
use crate::rate::rate_to_wire;

pub(crate) async fn list(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let query = Query::parse(request.uri().query().unwrap_or_default())?;
    let queue = query.text("queue");
    check_names(queue.unwrap_or_default(), None, None)?;
    gateway.node.lane_controls().sync_rates(queue).await?;
    let rates = Rates::read(&gateway, queue).await;
    let mut body = wire::GroupRates::default();
    body.rates = rates
        .0
        .iter()
        .map(|rate| rates.describe(&rate.queue, &rate.group))
        .collect();
    Ok(json::response(StatusCode::OK, &body))
}

pub(crate) async fn get(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let (queue, group) = names(&request)?;
    gateway.node.lane_controls().sync_rates(Some(&queue)).await?;
    Ok(respond(&gateway, &queue, &group).await)
}

pub(crate) async fn set(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let names = names(&request);
    let (_, received) = gateway.receive(request).await?;
    let (names, given): (_, WireRate) = (names?, json::parse(&received.bytes)?);
    within("count", Some(Int(given.count.into())), 1..=Rate::COUNT_MAX)?;
    within(
        "per, in seconds,",
        Some(Int(given.per.into())),
        1..=Rate::PER_SECONDS_MAX,
    )?;
    within(
        "burst",
        given.burst.map(|burst| Int(burst.into())),
        0..=given.count,
    )?;
    let rate = Rate::new(given.count, given.per).with_burst(given.burst);
    Ok(AuditNote::body(&given, false).on_result(change(&gateway, names, Some(rate)).await))
}

pub(crate) async fn remove(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    change(&gateway, names(&request)?, None).await
}

async fn change(
    gateway: &Gateway,
    (queue, group): (String, String),
    rate: Option<Rate>,
) -> Result<Response, ApiError> {
    gateway
        .node
        .lane_controls()
        .set_rate(&queue, &group, rate)
        .await?;
    Ok(respond(gateway, &queue, &group).await)
}

async fn respond(gateway: &Gateway, queue: &str, group: &str) -> Response {
    let rates = Rates::read(gateway, Some(queue)).await;
    json::response(StatusCode::OK, &rates.describe(queue, group))
}

/// The queue and the group.
fn names(request: &Request) -> Result<(String, String), ApiError> {
    let segments = Segments::of(request.uri().path());
    let (queue, group) = (segments.get(5)?, segments.get(3)?);
    check_names(&queue, None, Some(&group))?;
    Ok((queue, group))
}

/// Rates to show beside their groups, sorted by queue and group.
pub(crate) struct Rates(Vec<GroupRate>);

impl Rates {
    pub(crate) async fn read(gateway: &Gateway, queue: Option<&str>) -> Self {
        Self(gateway.node.lane_controls().rates(queue).await)
    }

    pub(crate) fn add_to<T>(&self, row: T, queue: &str, group: &str) -> WithRate<T> {
        let found = self
            .0
            .binary_search_by_key(&(queue, group), |rate| (&rate.queue, &rate.group));
        let found = found.ok().map(|at| &self.0[at]);
        let rate = found.map(|found| rate_to_wire(found.rate));
        WithRate::new(row, rate, found.is_some_and(|found| found.throttled))
    }

    fn describe(&self, queue: &str, group: &str) -> wire::GroupRate {
        let WithRate {
            mut row,
            rate,
            throttled,
            ..
        } = self.add_to(wire::GroupRate::default(), queue, group);
        (row.queue, row.consumer_group) = (queue.to_owned(), group.to_owned());
        (row.rate, row.throttled) = (rate, throttled);
        row
    }
}
