//! Sending and peeking, and changing a message that waits.

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use base64::prelude::{BASE64_STANDARD, Engine};
use laneway_core::messages::Position;
use laneway_core::messages::controls::{Due, NOT_DUE, Unchanged};
use laneway_node::access::Permission;
use laneway_node::messages::{
    ControlView, Message, MessageId, MessageState, Messages, PeekFilter, PeekedMessage, SentMessage, Wait,
    WallTime, map_payloads,
};
use laneway_node::{ErrorClass, RequestError, budget};
use laneway_wire::limits::WANT_HINTS_HEADER;
use laneway_wire::queues as wire;

use super::call::{Call, NoFields};
use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::names::quoted;
use crate::queues::any_id::{AnyId, check_job_owner};
use crate::sending::{check_chosen_ids, due, new_message};
use crate::{json, stamp};

pub(crate) async fn send(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let wants_hints = request.headers().contains_key(WANT_HINTS_HEADER);
    let mut call = Call::read(gateway, request, &[]).await?;
    let trace_parent = call.trace_parent();
    let sender = call.caller().sender_id();
    let body: wire::JobBatch = call.body()?;
    // The payloads are copied once more, and the reserved peak has room for two copies.
    call.free_body();
    let queue = call.queue().await?;
    let mut messages = Vec::with_capacity(body.messages.len());
    for (index, message) in body.messages.into_iter().enumerate() {
        let mut outgoing =
            new_message(message).map_err(|why| ApiError::bad_request(format!("messages[{index}]: {why}")))?;
        outgoing.message.trace_parent = trace_parent;
        outgoing.sender = sender;
        messages.push(outgoing);
    }
    map_payloads(&mut messages, |outgoing| &mut outgoing.message.body);
    let ids = Vec::from_iter(messages.iter().filter_map(|outgoing| outgoing.job.chosen_id));
    if !ids.is_empty() {
        Box::pin(check_chosen_ids(call.jobs(), call.caller(), ids)).await?;
    }
    let weight = Messages::send_weight(&messages);
    let has_jobs = messages.iter().any(|outgoing| outgoing.keep_seconds.is_some());
    let results = call.messages().send(&queue, messages, call.idempotency_key()?);
    let results = results
        .await
        .map_err(|error| error.advise_creation(&queue, has_jobs))?;
    let results = results.into_iter().map(|result| {
        let sent = result.as_ref().ok();
        let job_id = sent.and_then(SentMessage::job_ref);
        let result = wire::SendResult {
            message_id: sent.map(|sent| sent.id.to_string()),
            seq: sent.map(|sent| sent.seq),
            duplicate: sent.map(|sent| sent.duplicate),
            error: result.err().map(|error| call.item_error("send", error)),
        };
        wire::JobSendResult::new(result, job_id.map(|id| id.to_string()))
    });
    let mut response = wire::JobBatchResponse::default();
    response.messages = results.collect();
    if wants_hints {
        response.key_prefix = call.messages().key_prefix(&queue, weight);
    }
    Ok(json::response(StatusCode::CREATED, &response))
}

pub(crate) async fn peek(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &["limit", "cursor", "state", "stuck"]).await?;
    let state = match call.query.text("state").map(str::parse) {
        None => None,
        Some(Ok(wire::MessageState::Visible)) => Some(MessageState::Visible),
        Some(Ok(wire::MessageState::InFlight)) => Some(MessageState::InFlight),
        Some(Ok(wire::MessageState::Delayed)) => Some(MessageState::Delayed),
        Some(Err(error)) => return Err(ApiError::bad_request(format!("state {error}"))),
    };
    let filter = match (call.query.flag("stuck"), state) {
        (false, state) => PeekFilter::State(state),
        (true, None) => PeekFilter::Stuck,
        (true, Some(_)) => return Err(ApiError::bad_request("give state or stuck, not both")),
    };
    let (page, queue) = (call.page()?, call.queue().await?);
    let _memory = budget::reserve_for_payloads().await?;
    let page = Box::pin(call.messages().peek_controls(&queue, filter, &page)).await?;
    let prefix = call.messages().attribute_prefix();
    let mut body = wire::PeekedJobPage::default();
    body.messages = page
        .items
        .into_iter()
        .map(|(peeked, job)| peeked_job(peeked, job, prefix))
        .collect();
    body.next_cursor = page.next_cursor;
    Ok(json::large_response(StatusCode::OK, &body))
}

pub(crate) async fn cancel(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &[]).await?;
    let NoFields {} = call.body()?;
    change(&call, None).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

pub(crate) async fn reschedule(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &[]).await?;
    let body: wire::RescheduleRequest = call.body()?;
    let due = due(body.delay, body.deliver_at.as_deref())
        .and_then(|due| due.ok_or_else(|| "deliverAt or delay is required".to_owned()))
        .map_err(ApiError::bad_request)?;
    let (id, due) = change(&call, Some(due)).await?;
    let mut body = wire::Rescheduled::default();
    (body.message_id, body.deliver_at) = (id.to_string(), stamp::millis(due));
    Ok(json::response(StatusCode::OK, &body))
}

/// Moves the message in the path to another time, or with `None` deletes it.
async fn change(call: &Call, due: Option<Due>) -> Result<(MessageId, WallTime), ApiError> {
    let (queue, text) = (call.queue().await?, call.item()?);
    let id = AnyId::parse(&text)
        .ok_or_else(|| ApiError::bad_request(format!("messageId {} is not a message's id", quoted(&text))))?;
    let mut may_purge = call.caller().check(Permission::Purge);
    if may_purge.is_err() && call.caller().groups().is_some() {
        let found = Box::pin(call.messages().resolve(&queue)).await?;
        may_purge = call.caller().on_queues([&*found.name]).check(Permission::Purge);
    }
    let (queue, is_purger) = (&queue, may_purge.is_ok());
    let may_change_any = is_purger || call.caller().check(Permission::Peek).is_ok();
    let allow = move |position: Position| async move {
        if may_change_any {
            return Ok(());
        }
        Box::pin(check_job_owner(call, position)).await
    };
    let change = id.find(call, |id| async move {
        let change = call
            .messages()
            .change_message_if(queue, id, due, is_purger, allow);
        let changed = Box::pin(change).await?;
        Ok((changed != Err(Unchanged::Gone)).then(|| changed.map(|due| (id, due))))
    });
    let changed = Box::pin(change).await?.unwrap_or(Err(Unchanged::Gone));
    if due.is_none() && changed == Err(Unchanged::DeadLetter) {
        may_purge?;
    }
    let (class, code, message) = match changed {
        Ok(changed) => return Ok(changed),
        Err(Unchanged::Gone) => (
            ErrorClass::NotFound,
            "message_not_found",
            "the message is not in the queue",
        ),
        Err(Unchanged::InFlight) => (ErrorClass::Conflict, "in_flight", "the message is in flight"),
        Err(Unchanged::DeadLetter) => (
            ErrorClass::Conflict,
            "conflict",
            "a dead letter cannot be rescheduled; redrive it first",
        ),
    };
    Err(RequestError {
        class,
        code,
        message: message.to_owned(),
    }
    .into())
}

fn peeked_job(peeked: PeekedMessage, job: ControlView, prefix: &str) -> wire::PeekedJob {
    let mut shown = wire::PeekedJob::from(peeked_message(peeked, prefix));
    (shown.priority, shown.unique_key) = (job.priority, job.unique_key);
    (shown.deliver_at, shown.expires_at) = (job.due.map(stamp::millis), job.expires.map(stamp::millis));
    shown.waiting_for = job.waits_for.and_then(|wait| wait.as_str().parse().ok());
    shown.group_paused = job.waits_for == Some(Wait::GroupPaused);
    if job.due == Some(NOT_DUE) {
        (shown.deliver_at, shown.waiting_for, shown.waits_for_step) = (None, None, true);
    }
    shown
}

fn peeked_message(peeked: PeekedMessage, prefix: &str) -> wire::PeekedMessage {
    let message = peeked.message;
    wire::PeekedMessage {
        message_id: message.id.to_string(),
        body: text(&message.body),
        attributes: attributes(&message, prefix),
        sent_at: stamp::millis(message.sent),
        receive_count: message.receive_count,
        group_id: message.group_id,
        seq: message.seq,
        state: match peeked.state {
            MessageState::Visible => wire::MessageState::Visible,
            MessageState::InFlight => wire::MessageState::InFlight,
            MessageState::Delayed => wire::MessageState::Delayed,
        },
        last_error: peeked.last_error,
    }
}

pub(crate) fn attributes(message: &Message, prefix: &str) -> wire::Attributes {
    let sent = message.attributes.iter().map(|attribute| {
        // Other protocols can store binary values, which JSON cannot hold.
        let is_binary = attribute
            .data_type
            .as_ref()
            .is_some_and(|kind| kind.starts_with("Binary"));
        let value = if is_binary {
            BASE64_STANDARD.encode(&attribute.value)
        } else {
            text(&attribute.value)
        };
        (attribute.name.clone(), value)
    });
    let reserved = message.dead_letter.iter().flat_map(|info| {
        [
            (format!("{prefix}sourceQueue"), info.source.to_string()),
            (format!("{prefix}deadLetteredAt"), stamp::millis(info.at)),
            (format!("{prefix}deadLetterReason"), info.reason.clone()),
        ]
    });
    sent.chain(reserved).collect()
}

/// The strict check is much faster than the lossy one.
pub(super) fn text(bytes: &[u8]) -> String {
    str::from_utf8(bytes).map_or_else(|_| String::from_utf8_lossy(bytes).into_owned(), str::to_owned)
}
