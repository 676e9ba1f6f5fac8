//! `/api/v1/timers`

mod request;

use std::sync::Arc;

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use base64::prelude::{BASE64_STANDARD, Engine};
use laneway_core::ids::MessageId;
use laneway_core::state::{Action, Key, Kind, Value, Verdict};
use laneway_node::access::{Permission, Principal};
use laneway_node::transactions::{Fetch, Found, StateOp, StateResult};
use laneway_wire::state::{Results, TIMER_OPERATIONS_MAX, TimerPeek, TimerResult, TimerRow};

use self::request::TIMERS;
pub(super) use self::request::{TimerOp, parse_all};
use super::{op, page, page_query, run, scope_and_name};
use crate::error::ApiError;
use crate::gateway::{Gateway, peak};
use crate::names::check_names;
use crate::queen::push::producer;
use crate::query::Query;
use crate::{json, kinds, stamp};

/// The timer operations of a call or transaction, each with the id that it promises.
#[derive(Debug)]
pub(super) struct TimerCall(Vec<(TimerOp, Option<MessageId>)>);

impl TimerCall {
    /// Checks the caller's rights, and appends the operations for the state store.
    pub(super) fn new(
        gateway: &Gateway,
        caller: &Principal,
        given: Vec<TimerOp>,
        operations: &mut Vec<StateOp>,
    ) -> Result<Self, ApiError> {
        let mut call = Vec::with_capacity(given.len());
        for mut timer in given {
            caller.check(Permission::Send)?;
            caller.check_queue(timer.key.scope())?;
            let (operation, id) = match timer.schedule.take() {
                Some((message, delay_ms)) => {
                    let (operation, id) =
                        gateway
                            .node
                            .state()
                            .schedule(message, timer.key.name(), delay_ms)?;
                    (operation, Some(id))
                }
                None => (
                    op(
                        timer.key.clone(),
                        Action::Delete { expect: None },
                        Fetch::TimerHeader,
                    ),
                    None,
                ),
            };
            operations.push(operation);
            call.push((timer, id));
        }
        Ok(Self(call))
    }

    /// Its results are the last of `results`.
    pub(super) fn results(
        self,
        gateway: &Gateway,
        results: &[StateResult],
    ) -> Result<Vec<TimerResult>, ApiError> {
        let own = &results[results.len() - self.0.len()..];
        let result = |((timer, id), result): ((TimerOp, Option<MessageId>), &StateResult)| {
            let (status, txn) = match (id, result.found.first()) {
                (Some(_), _) if result.verdict == Verdict::Repeated => ("rescheduled", timer.txn),
                (Some(_), _) => ("scheduled", timer.txn),
                (None, Some(removed)) => ("cancelled", Some(row(gateway, removed)?.txn)),
                (None, None) => ("absent", timer.txn),
            };
            Ok(TimerResult {
                ok: status != "absent",
                status: status.to_owned(),
                queue: timer.key.scope().to_owned(),
                timer_key: timer.key.name().to_owned(),
                txn,
                message_id: id.map(|id| id.to_string()),
                deliver_at: id.and_then(|_| result.found.first()?.deadline).map(stamp::micros),
            })
        };
        self.0.into_iter().zip(own).map(result).collect()
    }
}

pub(super) fn parse(body: &[u8], producer: Option<&Arc<str>>) -> Result<Vec<TimerOp>, ApiError> {
    parse_all(&TIMERS.operations(body, TIMER_OPERATIONS_MAX)?, producer)
}

pub(crate) async fn call(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let (parts, mut received) = gateway.receive_reserved(request, peak::batch).await?;
    let timers = parse(&received.bytes, producer(&gateway).as_ref())?;
    gateway.bodies.charge(
        &mut received,
        timers.iter().map(TimerOp::payload_bytes).sum::<usize>() as u64,
    )?;
    received.bytes = bytes::Bytes::new();
    let queues: Vec<_> = timers.iter().filter_map(TimerOp::scheduled_queue).collect();
    kinds::reject_message_queues(&gateway, &parts, queues.into_iter()).await?;
    let results = apply(&gateway, gateway.principal(), timers).await?;
    Ok(json::response(StatusCode::OK, &Results { results }))
}

pub(crate) async fn cancel(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let (parts, _) = gateway.receive(request).await?;
    let txn = Query::parse(parts.uri.query().unwrap_or_default())?
        .text("txn")
        .map(str::to_owned);
    let timer = TimerOp {
        key: key_in(parts.uri.path())?,
        txn,
        schedule: None,
    };
    let results = apply(&gateway, gateway.principal(), vec![timer]).await?;
    Ok(json::response(StatusCode::OK, &results[0]))
}

async fn apply(
    gateway: &Gateway,
    caller: &Principal,
    timers: Vec<TimerOp>,
) -> Result<Vec<TimerResult>, ApiError> {
    let mut operations = Vec::new();
    let call = TimerCall::new(gateway, caller, timers, &mut operations)?;
    call.results(gateway, &run(gateway, operations, 0).await?.results)
}

pub(crate) async fn peek(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let key = key_in(request.uri().path())?;
    let results = run(&gateway, vec![op(key.clone(), Action::Get, Fetch::Always)], 0)
        .await?
        .results;
    Ok(match results[0].found.first() {
        Some(found) => json::response(
            StatusCode::OK,
            &TimerPeek {
                found: true,
                timer: row(&gateway, found)?,
            },
        ),
        None => json::response(
            StatusCode::OK,
            &serde_json::json!({ "found": false, "queue": key.scope(), "timerKey": key.name() }),
        ),
    })
}

pub(crate) async fn list(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let ((queue, _), (after, limit)) = (
        scope_and_name(request.uri().path(), 3)?,
        page_query(request.uri())?,
    );
    check_names(&queue, None, None)?;
    let all = Key::new(Kind::Timer, &queue, "");
    let listing = gateway
        .node
        .state()
        .list(all, after.as_deref(), limit, Fetch::TimerHeader)
        .await?;
    Ok(json::response(
        StatusCode::OK,
        &page(listing, |(_, found)| row(&gateway, &found))?,
    ))
}

fn key_in(path: &str) -> Result<Key, ApiError> {
    let (queue, name) = scope_and_name(path, 3)?;
    request::key(&queue, &name)
}

fn row(gateway: &Gateway, found: &Found) -> Result<TimerRow, ApiError> {
    let (message, record) = (gateway.node.state().timer_message(found)?, &found.record);
    let annotations = message.annotations();
    let (due, attempts, last_error) = match &record.value {
        Value::Postponed(postponed) => (
            Some(postponed.due),
            postponed.attempts,
            Some(postponed.error.clone()),
        ),
        _ => (found.deadline, 0, None),
    };
    Ok(TimerRow {
        queue: record.key.scope().to_owned(),
        timer_key: record.key.name().to_owned(),
        partition: message.lane.to_string(),
        deliver_at: stamp::micros(due.unwrap_or_default()),
        txn: message.transaction_id.to_string(),
        message_id: annotations.id.map(|id| id.to_string()).unwrap_or_default(),
        payload: (!message.payload.is_empty()).then(|| BASE64_STANDARD.encode(&message.payload)),
        headers: annotations
            .headers
            .and_then(|json| serde_json::from_str(json).ok()),
        producer_sub: annotations.producer.map(str::to_owned),
        attempts,
        last_error,
        created_at: stamp::micros(record.time),
        updated_at: stamp::micros(found.stored.as_ref().map_or(record.time, |(written, _)| *written)),
        ..TimerRow::default()
    })
}
