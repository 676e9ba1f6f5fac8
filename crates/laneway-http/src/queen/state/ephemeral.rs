//! `/api/v1/ephemeral`

use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use bytes::Bytes;
use laneway_core::state::ephemeral::{
    self as engine, AckOutcome, BYTES_MAX, GROUPS_MAX, LENGTH_MAX, Op, Options, Pop, Response as Outcome,
    Row, SHARED_GROUP, Summary,
};
use laneway_node::{ErrorClass, RequestError};
use laneway_wire::AckStatus;
use laneway_wire::state::{
    EphemeralAckResult, EphemeralAcks, EphemeralConfig, EphemeralDeleted, EphemeralDepth, EphemeralDrops,
    EphemeralGroup, EphemeralMessage, EphemeralName, EphemeralOptions, EphemeralPartition, EphemeralPopped,
    EphemeralPush, EphemeralPushed, EphemeralQueue, EphemeralQueues, EphemeralReset, EphemeralWindow,
    PAGE_MAX, Results,
};
use serde::Deserialize;

use crate::audit_note::{AuditNote, unless_dry_run};
use crate::error::ApiError;
use crate::gateway::{Gateway, peak};
use crate::json;
use crate::names::{Segments, check_name};
use crate::queen::message::raw;
use crate::query::Query;

const ITEMS_MAX: usize = 10_000;
const NAME_BYTES_MAX: usize = 512;
const WAIT_MS_DEFAULT: u64 = 30_000;
const WAIT_MS_MAX: u64 = 300_000;

pub(crate) async fn push(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let (_, received) = gateway.receive_reserved(request, peak::batch).await?;
    let given: EphemeralPush<'_> = parse(&received.bytes)?;
    let partition = name("partition", given.partition.as_deref().unwrap_or("Default"))?;
    let texts = given.messages.iter().map(|it| it.payload.get().as_bytes());
    let payloads = Vec::from_iter(texts.map(|text| received.bytes.slice_ref(text)));
    // No queue holds more, and no memory is reserved for copying more to the log.
    let bytes = payloads.iter().map(Bytes::len).sum();
    if bytes > peak::CONTENT_BYTES_MAX {
        return Err(ApiError::too_large_for(
            "the push",
            bytes,
            peak::CONTENT_BYTES_MAX,
        ));
    }
    let (pushed, messages) = (payloads.len(), Vec::new());
    change(&gateway, &given.queue, Op::Push { partition, messages }, payloads).await?;
    Ok(json::response(StatusCode::CREATED, &EphemeralPushed { pushed }))
}

pub(crate) async fn pop(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let query = Query::parse(request.uri().query().unwrap_or_default()).map_err(invalid)?;
    let queue = query.text("queue").unwrap_or_default();
    check_queue(&gateway, queue)?;
    let (pop, wait) = pop_parameters(&query).map_err(invalid)?;
    let state = gateway.node.state();
    let popped = state.pop_ephemeral(queue, pop, wait, Box::pin(gateway.closing()));
    let (outcome, payloads) = popped.await.map_err(failed)?;
    let Outcome::Popped(records) = outcome else {
        return Err(refusal(&outcome));
    };
    let mut messages = Vec::with_capacity(records.len());
    for ((record, attempts), payload) in records.iter().zip(&payloads) {
        let message = Row::of(record).and_then(Row::message);
        let message = message.ok_or_else(|| ApiError::internal("a popped record is no message"))?;
        messages.push(EphemeralMessage {
            id: format!("{:x}", message.sequence),
            partition: &message.partition,
            payload: raw(payload)?,
            attempts: *attempts,
        });
    }
    Ok(json::large_response(
        StatusCode::OK,
        &EphemeralPopped { queue, messages },
    ))
}

fn pop_parameters(query: &Query) -> Result<(Pop, Duration), ApiError> {
    let pop = Pop {
        group: group(query.text("group"))?,
        partition: query
            .text("partition")
            .map(|it| name("partition", it))
            .transpose()?,
        batch: query.clamped_size("batch", 1..=ITEMS_MAX)?.unwrap_or(1),
        bytes_max: BYTES_MAX,
        is_strict: false,
        auto_ack: query.strict_flag("autoAck")? || query.strict_flag("commitOnDelivery")?,
        gathers: false,
    };
    let timeout = query
        .clamped("timeout", 0..=WAIT_MS_MAX)?
        .unwrap_or(WAIT_MS_DEFAULT);
    let wait_ms = if query.strict_flag("wait")? { timeout } else { 0 };
    Ok((pop, Duration::from_millis(wait_ms)))
}

pub(crate) async fn ack(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let (_, received) = gateway.receive_reserved(request, peak::batch).await?;
    let given: EphemeralAcks = parse(&received.bytes)?;
    // No message has the sequence number 0.
    let acks = Vec::from_iter(given.acks.iter().map(|ack| {
        let is_completed = AckStatus::from_word(ack.status.as_deref()) == AckStatus::Completed;
        (u64::from_str_radix(&ack.id, 16).unwrap_or(0), is_completed)
    }));
    let group = group(given.group.as_deref())?;
    let outcomes = match change(&gateway, &given.queue, Op::Ack { group, acks }, Vec::new()).await? {
        Outcome::Acked(outcomes) => outcomes,
        other => return Err(refusal(&other)),
    };
    let results = given.acks.into_iter().zip(outcomes).map(|(ack, outcome)| {
        let outcome = match outcome {
            AckOutcome::Acked => "acked",
            AckOutcome::Redelivered => "redelivered",
            AckOutcome::Unknown => "unknown",
        };
        EphemeralAckResult { id: ack.id, outcome }
    });
    let results = results.collect();
    Ok(json::large_response(StatusCode::OK, &Results { results }))
}

pub(crate) async fn configure(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let mut config: EphemeralConfig = parse(&gateway.receive(request).await?.1.bytes)?;
    let (given, default) = (&config.options, Options::default());
    let window = given.window_buffer.unwrap_or_default();
    let options = Options {
        length_max: given.max_length.unwrap_or(LENGTH_MAX).clamp(1, LENGTH_MAX),
        bytes_max: given.max_bytes.unwrap_or(BYTES_MAX).clamp(1, BYTES_MAX),
        drops_oldest: match given.policy.as_deref() {
            None | Some("reject") => false,
            Some("dropOldest") => true,
            Some(_) => return Err(bad_request("policy must be reject or dropOldest")),
        },
        ttl_seconds: given.ttl_seconds.unwrap_or(default.ttl_seconds),
        lease_seconds: given
            .lease_seconds
            .unwrap_or(default.lease_seconds)
            .clamp(1, 86_400),
        retry_limit: given.retry_limit.unwrap_or(default.retry_limit).min(1_000),
        window_ms: window.ms.min(60_000),
        window_count: window.count.min(LENGTH_MAX),
    };
    change(&gateway, &config.queue, Op::Configure(options), Vec::new()).await?;
    config.declared = true;
    Ok(audited(
        &config.queue,
        json::response(StatusCode::CREATED, &config),
    ))
}

pub(crate) async fn reset(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let EphemeralName { queue } = parse(&gateway.receive(request).await?.1.bytes)?;
    let dropped = clear(&gateway, &queue, Op::Reset)
        .await?
        .map_or(0, |before| before.length);
    let body = EphemeralReset { queue, dropped };
    Ok(audited(&body.queue, json::response(StatusCode::OK, &body)))
}

pub(crate) async fn delete(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let queue = Segments::of(request.uri().path()).get(4).map_err(invalid)?;
    let before = clear(&gateway, &queue, Op::Delete).await?;
    let body = EphemeralDeleted {
        queue,
        deleted: before.is_some(),
        declared: before.is_some_and(|it| it.is_declared),
    };
    // An audit event is a write to the catalog, which the deletion of a used inbox must not cost.
    let loses_nothing = before.is_none_or(|it| !it.is_declared && it.length == 0);
    Ok(unless_dry_run(
        loses_nothing,
        json::response(StatusCode::OK, &body),
    ))
}

pub(crate) async fn list(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let query = Query::parse(request.uri().query().unwrap_or_default()).map_err(invalid)?;
    let page = gateway
        .node
        .state()
        .ephemeral_queues(query.text("after"), PAGE_MAX)
        .await?;
    let queues = Vec::from_iter(page.rows.into_iter().map(|(queue, report)| {
        let (summary, options) = (report.summary, report.summary.options);
        EphemeralQueue {
            queue,
            tier: tier(&summary),
            depth: summary.length,
            bytes: summary.bytes,
            partitions: summary.partitions,
            groups: report.group_count,
            drops: EphemeralDrops {
                bounds: summary.dropped_by_bounds,
                ttl: summary.dropped_by_ttl,
                retry: summary.dropped_by_retries,
            },
            options: EphemeralOptions {
                max_length: Some(options.length_max),
                max_bytes: Some(options.bytes_max),
                policy: Some(
                    if options.drops_oldest {
                        "dropOldest"
                    } else {
                        "reject"
                    }
                    .to_owned(),
                ),
                ttl_seconds: Some(options.ttl_seconds),
                lease_seconds: Some(options.lease_seconds),
                retry_limit: Some(options.retry_limit),
                window_buffer: Some(EphemeralWindow {
                    ms: options.window_ms,
                    count: options.window_count,
                }),
            },
        }
    }));
    let body = EphemeralQueues {
        count: queues.len(),
        queues,
        next_after: page.next,
    };
    Ok(json::large_response(StatusCode::OK, &body))
}

pub(crate) async fn depth(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let queue = Segments::of(request.uri().path()).get(4).map_err(invalid)?;
    check_queue(&gateway, &queue)?;
    let query = Query::parse(request.uri().query().unwrap_or_default()).map_err(invalid)?;
    let group = query.text("group").map(str::to_owned);
    let Some(report) = gateway
        .node
        .state()
        .ephemeral_depth(queue.clone(), group.clone())
        .await?
    else {
        let message = "there is no such ephemeral queue; a push or a pop creates it";
        return Err(ApiError::with_code(
            StatusCode::NOT_FOUND,
            "ephemeral_queue_not_found",
            message,
        ));
    };
    let partition = |(partition, pending, bytes)| EphemeralPartition {
        partition,
        pending,
        bytes,
    };
    let partitions = Vec::from_iter(report.partitions.into_iter().map(partition));
    let groups = report.groups.into_iter();
    let body = EphemeralDepth {
        queue,
        group,
        tier: tier(&report.summary),
        pending: partitions.iter().map(|it| it.pending).sum(),
        partitions_pending: partitions.iter().filter(|it| it.pending > 0).count(),
        bytes: report.summary.bytes,
        partitions,
        groups: Vec::from_iter(groups.map(|(group, pending, skipped)| EphemeralGroup {
            group,
            pending,
            skipped,
        })),
    };
    Ok(json::large_response(StatusCode::OK, &body))
}

async fn change(gateway: &Gateway, queue: &str, op: Op, payloads: Vec<Bytes>) -> Result<Outcome, ApiError> {
    check_queue(gateway, queue)?;
    let queue = queue.to_owned();
    let changed = gateway
        .node
        .state()
        .change_ephemeral(engine::Request { queue, op }, payloads);
    match changed.await.map_err(failed)? {
        outcome @ (Outcome::QueueFull | Outcome::NoRoom) => Err(refusal(&outcome)),
        outcome => Ok(outcome),
    }
}

async fn clear(gateway: &Gateway, queue: &str, op: Op) -> Result<Option<Summary>, ApiError> {
    match change(gateway, queue, op, Vec::new()).await? {
        Outcome::Cleared(before) => Ok(before.map(|before| *before)),
        other => Err(refusal(&other)),
    }
}

fn refusal(outcome: &Outcome) -> ApiError {
    let full = |code, message: &str| ApiError::with_code(StatusCode::TOO_MANY_REQUESTS, code, message);
    match outcome {
        Outcome::QueueFull => full(
            "queue_full",
            "the messages exceed the queue's maxLength or maxBytes; nothing was pushed",
        ),
        Outcome::TooManyGroups => full(
            "limit_reached",
            &format!("an ephemeral queue may have {GROUPS_MAX} groups"),
        ),
        Outcome::NoRoom => unavailable(ApiError::overloaded(
            "the partition has no room for more ephemeral messages or queues",
        )),
        _ => ApiError::internal("the partition's response is for another operation"),
    }
}

fn failed(error: RequestError) -> ApiError {
    if error.class == ErrorClass::Overloaded {
        return unavailable(error.into());
    }
    error.into()
}

fn unavailable(error: ApiError) -> ApiError {
    error.recoded(StatusCode::SERVICE_UNAVAILABLE, "ephemeral_unavailable")
}

fn invalid(error: ApiError) -> ApiError {
    error.recoded(StatusCode::BAD_REQUEST, "ephemeral_bad_request")
}

fn bad_request(message: impl Into<String>) -> ApiError {
    invalid(ApiError::bad_request(message))
}

fn parse<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T, ApiError> {
    json::parse_limited(body, ITEMS_MAX, ApiError::too_many_entries).map_err(invalid)
}

fn name(what: &str, name: &str) -> Result<Arc<str>, ApiError> {
    if !(1..=NAME_BYTES_MAX).contains(&name.len()) {
        return Err(bad_request(format!(
            "{what} must have 1 to {NAME_BYTES_MAX} bytes"
        )));
    }
    check_name(what, name).map_err(invalid)?;
    Ok(name.into())
}

fn group(given: Option<&str>) -> Result<Arc<str>, ApiError> {
    name("group", given.filter(|it| !it.is_empty()).unwrap_or(SHARED_GROUP))
}

fn check_queue(gateway: &Gateway, queue: &str) -> Result<(), ApiError> {
    name("queue", queue)?;
    Ok(gateway.principal().check_queue(queue)?)
}

fn audited(queue: &str, response: Response) -> Response {
    let (queue, detail) = (queue.to_owned(), String::new());
    AuditNote::Changed { queue, detail }.on(response)
}

fn tier(summary: &Summary) -> &'static str {
    if summary.is_declared {
        "declared"
    } else {
        "implicit"
    }
}
