//! Finding a message by the id that its send returned, or by that of its job or Celery task.

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use laneway_core::messages::controls::NOT_DUE;
use laneway_node::budget::reserve_for_payloads;
use laneway_node::dead_letters::FailureSubject;
use laneway_node::inspect::lookup::{Content, FoundMessage, Progress, Stage};
use laneway_node::inspect::{Kind, Scope};
use laneway_node::messages::{MessageId, NAME_ATTRIBUTE, Wait};
use laneway_node::triage::LetterId;
use laneway_node::{ErrorClass, RequestError};
use laneway_wire::lookup as wire;

use super::kind_name;
use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::names::{Segments, quoted};
use crate::queues::any_id::AnyId;
use crate::queues::call::Call;
use crate::queues::message::attributes;
use crate::{failures, json, stamp};

/// `GET /v1/messages/{message}`
pub(crate) async fn anywhere(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let id = Segments::of(request.uri().path()).get(2);
    let call = Call::read(gateway, request, &["kind", "queue"]).await?;
    let scope = super::scope(&call)?;
    if scope.kind == Some(Kind::Realm) {
        return Err(ApiError::bad_request("kind must be lane or message"));
    }
    respond(&call, scope, &id?).await
}

/// `GET /v1/queues/{id}/messages/{message}`
pub(crate) async fn in_queue(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &[]).await?;
    let (queue, id) = (call.queue().await?, call.item()?);
    parse_id(&id)?;
    let queue = Box::pin(call.messages().resolve(&queue)).await?;
    let scope = Scope {
        caller: call.caller(),
        kind: Some(Kind::Message),
        name: Some(&queue.name),
    };
    respond(&call, scope, &id).await
}

/// The message's newest dead letter, in the queue that the query names or in its dead-letter queue.
pub(super) async fn dead_letter_of(call: &Call, id: &str) -> Result<LetterId, ApiError> {
    let _memory = reserve_for_payloads().await?;
    let (_, found) = find(call, super::scope(call)?, id).await?;
    let first = found.progress.into_iter().next().unwrap_or_default();
    first.letter.ok_or_else(|| {
        let state = state_name(first.stage);
        ApiError::not_found(format!("message {id} is not a dead letter: its state is {state}"))
    })
}

fn parse_id(text: &str) -> Result<AnyId, ApiError> {
    AnyId::parse(text).ok_or_else(|| {
        ApiError::bad_request(format!(
            "{} is not a message id: use the id that the send returned, a UUID such as 019b5a3c-7d10-7c55-9e0a-3f1b6c2d8e47",
            quoted(text)
        ))
    })
}

async fn find(call: &Call, scope: Scope<'_>, text: &str) -> Result<(MessageId, FoundMessage), ApiError> {
    let look_up = |id| async move {
        let found = call.gateway.node.inspector().look_up(scope, id).await?;
        Ok::<_, ApiError>(found.map(|found| (id, found)))
    };
    let id = text.trim();
    let mut found = Box::pin(parse_id(text)?.find(call, look_up)).await?;
    if found.is_none()
        && let Ok(task) = id.parse::<MessageId>()
        && let Some(message) = call.gateway.node.inspector().find_task(scope, task).await?
    {
        found = look_up(message).await?;
    }
    found.ok_or_else(|| {
        let place = scope.name.map_or_else(
            || "any queue that you may read".to_owned(),
            |name| format!("the queue {} or its dead letters that you may read", quoted(name)),
        );
        let advice = match (scope.name, scope.kind) {
            (None, None | Some(Kind::Lane)) => ". If a timer or schedule sent it to a lane queue, name that queue",
            _ => "",
        };
        ApiError::from(RequestError {
            class: ErrorClass::NotFound,
            code: "message_not_found",
            message: format!(
                "message {id} is not in {place}; most likely it was acknowledged or deleted, or has expired{advice}"
            ),
        })
    })
}

async fn respond(call: &Call, scope: Scope<'_>, id: &str) -> Result<Response, ApiError> {
    let _memory = reserve_for_payloads().await?;
    let (id, found) = find(call, scope, id).await?;
    let subjects = found
        .progress
        .iter()
        .map(|progress| subject(&found, progress))
        .collect();
    let failures = failures::read(&call.gateway, subjects).await?;
    let mut body = wire::FoundMessage::default();
    (body.message_id, body.queue) = (id.to_string(), found.queue);
    (body.sent_at, body.offset) = (stamp::millis(found.sent), found.position.offset.0);
    for (progress, failures) in found.progress.into_iter().zip(failures) {
        body.waits_for_step = progress.available == Some(NOT_DUE);
        let mut shown = to_wire(progress);
        if body.waits_for_step {
            (shown.available_at, shown.waiting_for) = (None, None);
        }
        shown.failures = failures;
        body.progress.push(shown);
    }
    if let Some(first) = body.progress.first() {
        (body.state, body.waiting_for) = (first.state.clone(), first.waiting_for);
        (body.attempts, body.error) = (first.attempts, first.error.clone());
    }
    let is_message = matches!(found.content, Content::Message(..));
    add_content(&mut body, found.content, call.messages().attribute_prefix());
    if is_message {
        let label = call.jobs().job_label(found.position).await?;
        body.job_id = label.id.map(|id| id.to_string());
        body.job_name = body.attributes.get(NAME_ATTRIBUTE).cloned();
    }
    Ok(json::response(StatusCode::OK, &body))
}

fn subject(found: &FoundMessage, progress: &Progress) -> Option<FailureSubject> {
    match (&found.content, progress.letter) {
        (Content::Message(..), _) => Some(FailureSubject::Message(found.position)),
        (Content::Lane(..), Some(letter)) => Some(FailureSubject::LaneLetter(letter)),
        (Content::Lane(..), None) if matches!(progress.stage, Stage::Settled | Stage::Gone) => None,
        (Content::Lane(..), None) => Some(FailureSubject::Lane {
            lane: found.position.lane,
            group: progress.group.clone()?,
            offset: found.position.offset,
        }),
    }
}

fn add_content(body: &mut wire::FoundMessage, content: Content, prefix: &str) {
    let text = |bytes: &[u8]| Some(String::from_utf8_lossy(bytes).into_owned());
    match content {
        Content::Lane(lane, message) => {
            (body.kind, body.lane) = (kind_name(Kind::Lane).to_owned(), Some(lane));
            let Some(message) = message else { return };
            let headers = message.annotations().headers;
            let headers = headers.and_then(|headers| serde_json::from_str(headers).ok());
            (body.body, body.attributes) = (text(&message.payload), headers.unwrap_or_default());
            body.dedup_id = Some(message.transaction_id);
        }
        Content::Message(message, job) => {
            (body.body, body.attributes) = (text(&message.body), attributes(&message, prefix));
            (body.kind, body.lane) = (kind_name(Kind::Message).to_owned(), message.group_id);
            body.dedup_id = message.dedup_id;
            body.source_queue = message.dead_letter.map(|info| info.source_name);
            (body.priority, body.unique_key) = (job.priority, job.unique_key);
            body.expires_at = job.expires.map(stamp::millis);
        }
    }
}

fn to_wire(progress: Progress) -> wire::MessageProgress {
    let mut shown = wire::MessageProgress::default();
    (shown.consumer_group, shown.state) = (progress.group, state_name(progress.stage).to_owned());
    shown.waiting_for = progress.waits_for.and_then(|wait| wait.as_str().parse().ok());
    shown.group_paused = progress.waits_for == Some(Wait::GroupPaused);
    (shown.is_head, shown.attempts) = (progress.is_head, progress.attempts);
    (shown.error, shown.failed_at) = (progress.error, progress.failed.map(stamp::micros));
    shown.available_at = progress.available.map(stamp::millis);
    shown.lease_expires_at = progress.lease_expires.map(stamp::millis);
    shown.dead_letter_id = progress.letter.map(|id| id.to_string());
    shown
}

fn state_name(stage: Stage) -> &'static str {
    match stage {
        Stage::DeadLetter => "deadLetter",
        Stage::Parked => "parked",
        Stage::Exhausted => "exhausted",
        Stage::Delayed => "delayed",
        Stage::InFlight => "inFlight",
        Stage::Waiting => "waiting",
        Stage::Gone => "gone",
        Stage::Settled => "settled",
    }
}
