//! The operator's listings of the state store.

use axum::extract::Request;
use axum::http::{Method, StatusCode};
use axum::response::Response;
use laneway_core::ids::UuidText;
use laneway_core::state::{Kind, namespace_of};
use laneway_node::state::{Listing, Query, StateSummary};
use laneway_wire::state::{KvOperation, StateScope, StateTotals, StreamDeleted, StreamQuery};

use super::kv::{KV, Prefix, row};
use super::{page, page_query};
use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::json;
use crate::names::Segments;

pub(crate) async fn totals(gateway: Gateway, _: Request) -> Result<Response, ApiError> {
    let StateSummary { counts, timer_lag_us } = gateway.node.state().summary().await?;
    let totals = StateTotals {
        keys: counts.keys,
        permits: counts.permits,
        timers: counts.timers,
        failing_timers: counts.failing_timers,
        timer_lag_ms: timer_lag_us / 1000,
        stream_rows: counts.stream_rows,
        memory_bytes: counts.bytes,
    };
    Ok(json::response(StatusCode::OK, &totals))
}

pub(crate) async fn namespaces(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    scopes(&gateway, Kind::Kv, page_query(request.uri())?).await
}

pub(crate) async fn timer_queues(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    scopes(&gateway, Kind::Timer, page_query(request.uri())?).await
}

async fn scopes(
    gateway: &Gateway,
    kind: Kind,
    (after, limit): (Option<String>, usize),
) -> Result<Response, ApiError> {
    let listing = gateway.node.state().scopes(kind, after.as_deref(), limit).await?;
    let page = page(listing, |(name, scope)| {
        Ok(StateScope {
            name: if kind == Kind::Kv {
                namespace_of(&name)
            } else {
                name
            },
            count: scope.records,
        })
    })?;
    Ok(json::response(StatusCode::OK, &page))
}

pub(crate) async fn keys(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let (parts, received) = gateway.receive(request).await?;
    let given = if parts.method == Method::POST {
        json::parse(&received.bytes).map_err(|error| KV.malformed(error))?
    } else {
        let query = crate::query::Query::parse(parts.uri.query().unwrap_or_default())?;
        let (after, limit) = page_query(&parts.uri)?;
        KvOperation {
            ns: query.text("ns").map(str::to_owned),
            prefix: query.text("prefix").map(str::to_owned),
            after,
            limit: limit.try_into().ok(),
            ..KvOperation::default()
        }
    };
    let Prefix {
        prefix,
        after,
        limit,
        fetch,
    } = Prefix::of(given)?;
    gateway.principal().check_queue(prefix.scope())?;
    let listing = gateway
        .node
        .state()
        .list_keys(prefix, after.as_deref(), limit, fetch)
        .await?;
    Ok(json::response(
        StatusCode::OK,
        &page(listing, |(_, found)| row(&found, fetch))?,
    ))
}

pub(crate) async fn queries(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let (after, limit) = page_query(request.uri())?;
    let mut later = gateway
        .node
        .state()
        .queries()
        .await?
        .into_iter()
        .filter(|query| after.as_ref() < Some(&query.name));
    let rows: Vec<_> = later
        .by_ref()
        .take(limit)
        .map(|query| (query.name.clone(), query))
        .collect();
    let next = later
        .next()
        .and_then(|_| rows.last())
        .map(|(name, _)| name.clone());
    let row = |(name, query): (String, Query)| {
        Ok(StreamQuery {
            query_id: UuidText::new(Query::id_of(&name)).to_string(),
            name,
            source_queue: query.source_queue,
            sink_queue: query.sink_queue,
            config_hash: query.config_hash,
        })
    };
    Ok(json::response(
        StatusCode::OK,
        &page(Listing { rows, next }, row)?,
    ))
}

pub(crate) async fn delete_query(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let name = Segments::of(request.uri().path()).get(4)?;
    let deleted = gateway.node.state().delete_query(&name).await?;
    Ok(json::response(StatusCode::OK, &StreamDeleted { deleted }))
}
