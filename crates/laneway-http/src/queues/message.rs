//! Sending, receiving and peeking.

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use base64::prelude::{BASE64_STANDARD, Engine};
use laneway_node::access::Permission;
use laneway_node::budget;
use laneway_node::messages::{
    Attribute, Message, MessageState, NewMessage, PeekedMessage, ReceiveRequest, ReceivedMessage,
};
use laneway_wire::queues as wire;

use super::call::Call;
use super::settle;
use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::{json, stamp};

/// Approximate size of a received message in JSON, without its body.
const MESSAGE_OVERHEAD_BYTES: usize = 400;

pub(crate) async fn send(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let trace_parent = gateway.trace_parent(request.headers());
    let call = Call::read(gateway, request, &[]).await?;
    let body: wire::SendRequest = call.body()?;
    let queue = call.queue().await?;
    let messages = body
        .messages
        .into_iter()
        .map(|message| NewMessage {
            trace_parent,
            ..new_message(message)
        })
        .collect();
    let results = call
        .messages()
        .send(&queue, messages, call.idempotency_key()?)
        .await?;
    let results = results.into_iter().map(|result| {
        let sent = result.as_ref().ok();
        wire::SendResult {
            message_id: sent.map(|sent| sent.id.to_string()),
            seq: sent.map(|sent| sent.seq),
            duplicate: sent.map(|sent| sent.duplicate),
            error: result.err().map(|error| call.item_error("send", error)),
        }
    });
    let messages = results.collect();
    Ok(json::response(
        StatusCode::CREATED,
        &wire::SendResponse { messages },
    ))
}

pub(crate) async fn receive(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &[]).await?;
    let body: wire::ReceiveOptions = call.body()?;
    let queue = call.queue().await?;
    let request = ReceiveRequest {
        messages_max: body.max_messages.unwrap_or(1),
        wait_seconds: body.wait_time,
        visibility_seconds: body.visibility_timeout,
        ..ReceiveRequest::default()
    };
    let (key, shutdown) = (call.idempotency_key()?, call.gateway.closing());
    let mut response = wire::ReceiveResults::default();
    let received = if body.ack.is_empty() {
        call.messages()
            .receive_until(&queue, request, key, shutdown)
            .await?
    } else {
        call.caller().check(Permission::Settle)?;
        if body.wait_time.is_some_and(|seconds| seconds > 0) {
            return Err(ApiError::bad_request(
                "a receive with ack cannot have a waitTime; nothing was done",
            ));
        }
        let echoes = settle::echoes(body.ack.iter());
        let both = call.messages().ack_and_receive(&queue, body.ack, request, key);
        let (outcomes, received) = Box::pin(both).await?;
        response.acks = settle::results(&call, echoes, outcomes);
        received
    };
    let prefix = call.messages().attribute_prefix();
    response.messages = received
        .into_iter()
        .map(|received| received_message(received, prefix))
        .collect();
    let bytes = response
        .messages
        .iter()
        .map(|message| message.body.len() + MESSAGE_OVERHEAD_BYTES)
        .sum();
    Ok(json::response_of_size(StatusCode::OK, &response, bytes))
}

pub(crate) async fn peek(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &["limit", "cursor", "state"]).await?;
    let state = match call.query.text("state").map(str::parse) {
        None => None,
        Some(Ok(wire::MessageState::Visible)) => Some(MessageState::Visible),
        Some(Ok(wire::MessageState::InFlight)) => Some(MessageState::InFlight),
        Some(Ok(wire::MessageState::Delayed)) => Some(MessageState::Delayed),
        Some(Err(error)) => return Err(ApiError::bad_request(format!("state {error}"))),
    };
    let (page, queue) = (call.page()?, call.queue().await?);
    let _memory = budget::reserve_for_payloads().await?;
    let page = call.messages().peek(&queue, state, &page).await?;
    let prefix = call.messages().attribute_prefix();
    let page = wire::PeekPage {
        messages: page
            .items
            .into_iter()
            .map(|peeked| peeked_message(peeked, prefix))
            .collect(),
        next_cursor: page.next_cursor,
    };
    Ok(json::response(StatusCode::OK, &page))
}

fn new_message(message: wire::SendMessage) -> NewMessage {
    let attributes = message.attributes.into_iter();
    NewMessage {
        body: message.body.into(),
        attributes: attributes
            .map(|(name, value)| Attribute::text(name, value))
            .collect(),
        delay_seconds: message.delay,
        group_id: message.group_id,
        dedup_id: message.dedup_id,
        ..NewMessage::default()
    }
}

fn received_message(received: ReceivedMessage, prefix: &str) -> wire::ReceivedMessage {
    let message = received.message;
    wire::ReceivedMessage {
        message_id: message.id.to_string(),
        body: text(&message.body),
        attributes: attributes(&message, prefix),
        sent_at: stamp::millis(message.sent),
        receive_count: message.receive_count,
        group_id: message.group_id,
        seq: message.seq,
        first_received_at: stamp::millis(received.first_received),
        receipt: received.receipt.to_string(),
        visible_at: stamp::millis(received.visible_at),
    }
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

fn attributes(message: &Message, prefix: &str) -> wire::Attributes {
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

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
