//! `/v1/dead-letters`

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use bytes::Bytes;
use laneway_core::ids::DeadLetterId;
use laneway_core::time::WallTime;
use laneway_node::access::{LaneObject, Permission};
use laneway_node::budget::{reserve_for_listing, reserve_for_payloads};
use laneway_node::dead_letters::{FailureSubject, Source};
use laneway_node::inspect::{Kind, Scope};
use laneway_node::jobs::JobLabel;
use laneway_node::lanes::Audience;
use laneway_node::triage::{Action, Filter, LetterId, SortKey};
use laneway_node::{DeadLetterRef, Destination};
use laneway_wire::dead_letters::{LetterReplay, ReplayedLetter};
use laneway_wire::failures::{LetterDetails, LetterDetailsPage};
use laneway_wire::inspect::{self as wire, RESOLVE_MAX};
use serde_json::value::RawValue;

use super::lookup::dead_letter_of;
use super::{error_group, kind_name, page, scope};
use crate::audit_note::AuditNote;
use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::names::{Segments, quoted};
use crate::queues::any_id::AnyId;
use crate::queues::call::Call;
use crate::{failures, json, stamp};

const RETRY_ADVICE: &str = "retry it: a dead letter that was already replayed is not found";

pub(crate) async fn groups(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(
        gateway,
        request,
        &["kind", "queue", "search", "group", "groupBy", "limit", "offset"],
    )
    .await?;
    let filter = filter(call.query.text("group"), call.query.text("search"))?;
    let (inspector, scope) = (call.gateway.node.inspector(), scope(&call)?);
    let _memory = reserve_for_listing().await?;
    let found = inspector
        .error_groups(scope, filter, super::by_pattern(&call)?)
        .await?;
    let all = || found.groups.iter().map(|(.., group)| group);
    let body = wire::ErrorGroups {
        total: found.groups.len(),
        dead_letters: found.total,
        ungrouped: found.total - all().map(|group| group.count).sum::<u64>(),
        truncated: found.truncated,
        last_failed_at: found.last_failed.map(stamp::micros),
        groups: page(&call, found.groups)?.map(error_group).collect(),
    };
    Ok(json::response(StatusCode::OK, &body))
}

pub(crate) async fn list(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(
        gateway,
        request,
        &["kind", "queue", "search", "group", "limit", "cursor"],
    )
    .await?;
    let (filter, page) = (
        filter(call.query.text("group"), call.query.text("search"))?,
        call.page()?,
    );
    let cursor = parse("cursor", page.cursor.as_deref(), parse_cursor)?;
    let _memory = reserve_for_payloads().await?;
    let page = call
        .gateway
        .node
        .inspector()
        .letters(one_queue(&call)?, filter, cursor, page.limit as usize)
        .await?;
    let kind = one_queue(&call)?.kind;
    let subjects: Vec<_> = page
        .letters
        .iter()
        .map(|letter| FailureSubject::of_letter(kind?, letter.id))
        .collect();
    let labels = Box::pin(job_labels(&call, &subjects)).await;
    let failures = failures::read(&call.gateway, subjects).await?;
    let messages = page.letters.into_iter().map(|letter| wire::Letter {
        id: letter.id.to_string(),
        message_id: letter.message_id,
        ordering_key: letter.ordering_key,
        origin: letter.origin,
        error: letter.error,
        attempts: letter.attempts,
        failed_at: stamp::micros(letter.failed),
        preview: String::from_utf8_lossy(&letter.preview).into_owned(),
        payload_bytes: letter.payload_bytes,
    });
    let mut body = LetterDetailsPage::default();
    let messages = messages
        .zip(failures)
        .zip(labels)
        .map(|((letter, failures), label)| {
            let mut shown = LetterDetails::new(letter, failures);
            (shown.job_name, shown.job_id) = (label.name, label.id.map(|id| id.to_string()));
            shown
        });
    (body.messages, body.next_cursor) = (messages.collect(), page.next.map(format_cursor));
    Ok(json::response(StatusCode::OK, &body))
}

/// One after another, since each may read a payload. A letter that cannot be read is listed without its job.
async fn job_labels(call: &Call, subjects: &[Option<FailureSubject>]) -> Vec<JobLabel> {
    let mut labels = Vec::with_capacity(subjects.len());
    for subject in subjects {
        labels.push(match subject {
            Some(FailureSubject::Message(at)) => call.jobs().job_label(*at).await.unwrap_or_default(),
            _ => JobLabel::default(),
        });
    }
    labels
}

/// Each text is the id of a dead letter, of its message or of its job.
pub(super) async fn letter_ids<T: Default + Extend<LetterId>>(
    call: &Call,
    texts: &[String],
) -> Result<T, ApiError> {
    let mut ids = T::default();
    for text in texts {
        ids.extend([match text.trim().parse() {
            Ok(id) => id,
            Err(_) if AnyId::parse(text).is_some() && scope(call)?.kind != Some(Kind::Realm) => {
                Box::pin(dead_letter_of(call, text)).await?
            }
            Err(_) => return Err(invalid("id", text)),
        }]);
    }
    Ok(ids)
}

pub(crate) async fn replay(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    resolve(gateway, request, Action::Replay).await
}

pub(crate) async fn discard(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    resolve(gateway, request, Action::Discard).await
}

async fn resolve(gateway: Gateway, request: Request, action: Action) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &["kind", "queue"]).await?;
    let body: wire::ResolveRequest = call.body()?;
    if body.ids.is_none() && body.until.is_none() {
        return Err(ApiError::bad_request("ids or until is required"));
    }
    let ids = match &body.ids {
        Some(texts) => Some(letter_ids(&call, texts).await?),
        None => None,
    };
    let until = body.until.as_deref();
    let until = until.map(|text| stamp::parse_time("until", text, stamp::Purpose::Action));
    let filter = Filter {
        ids,
        until: until.transpose().map_err(ApiError::bad_request)?,
        ..filter(body.group.as_deref(), body.search.as_deref())?
    };
    let cursor = parse("cursor", body.cursor.as_deref(), parse_cursor)?;
    let resolved = call
        .gateway
        .node
        .inspector()
        .resolve(one_queue(&call)?, filter, cursor, RESOLVE_MAX, action)
        .await?;
    let body = wire::ResolveResponse {
        done: resolved.done,
        skipped: resolved.skipped,
        next_cursor: resolved.next.map(format_cursor),
    };
    Ok(json::response(StatusCode::OK, &body))
}

/// The permissions that the body of [`replay_one`] asks for.
pub(crate) fn permissions_of(body: &[u8]) -> Option<Vec<Permission>> {
    let body: LetterReplay = json::parse(body).ok()?;
    body.payload.map(|_| vec![Permission::Send])
}

/// Replays one dead letter of any kind, by its own id, its message's or its job's, perhaps with a new
/// payload.
pub(crate) async fn replay_one(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let id = Segments::of(request.uri().path()).get(3);
    let mut call = Call::read(gateway, request, &["kind", "queue"]).await?;
    call.reserve_for_edit().await?;
    let (id, body): (_, LetterReplay) = (id?, call.body()?);
    call.free_body();
    let source = source(&call).await?;
    let audience = audience(&source, body.only_failed_group)?;
    let is_edited = body.payload.is_some();
    if is_edited {
        // An edit puts the caller's own content into the queue.
        call.caller().check(Permission::Send)?;
    }
    let payload = body
        .payload
        .map(|text| checked_payload(source.kind, text))
        .transpose()?;
    let letter = match AnyId::parse(&id) {
        Some(_) if source.kind != Kind::Realm => dead_letter_of(&call, &id).await?.to_string(),
        _ => id.trim().to_owned(),
    };
    let existed = if source.kind == Kind::Lane {
        replay_row(&call, &source, row_id(&letter)?, payload, audience).await?
    } else {
        let letter = letter.parse().map_err(|_| invalid("id", &id))?;
        replay_message(&call, &source, letter, payload).await?
    };
    if !existed {
        let message = format!(
            "the queue has no dead letter {}: it may have been replayed or discarded",
            quoted(&id)
        );
        return Err(ApiError::not_found(message));
    }
    let mut body = ReplayedLetter::default();
    (body.id, body.kind, body.queue) = (id, kind_name(source.kind).to_owned(), source.name.clone());
    Ok(AuditNote::replayed(source.name, is_edited).on(json::response(StatusCode::OK, &body)))
}

async fn replay_row(
    call: &Call,
    source: &Source,
    row: DeadLetterId,
    payload: Option<Bytes>,
    audience: Audience,
) -> Result<bool, ApiError> {
    let node = &call.gateway.node;
    let owners = node
        .access()
        .owning_queues(&[LaneObject::DeadLetter(row)])
        .await?;
    if !owners.is_some_and(|queues| queues.contains(&source.name)) {
        return Ok(false);
    }
    let to = Destination {
        payload,
        ..Destination::default()
    };
    let replayed = node
        .dead_letter_service()
        .replay_row(None, DeadLetterRef::Row(row), to, audience);
    Ok(replayed
        .await
        .map_err(|error| error.advising(RETRY_ADVICE))?
        .is_some())
}

async fn replay_message(
    call: &Call,
    source: &Source,
    id: LetterId,
    payload: Option<Bytes>,
) -> Result<bool, ApiError> {
    let service = call.gateway.node.dead_letter_service();
    if payload.is_some() && call.caller().has_patterns() {
        let Some(origin) = service.origin_of(source, id).await? else {
            return Ok(false);
        };
        call.caller().check_queue(&origin)?;
    }
    Ok(service
        .replay_message(source, id, payload)
        .await
        .map_err(|error| error.advising(RETRY_ADVICE))?)
}

/// A message queue stores any text. The other kinds store JSON.
fn checked_payload(kind: Kind, text: String) -> Result<Bytes, ApiError> {
    if kind == Kind::Message {
        return Ok(text.into());
    }
    let value: &RawValue = serde_json::from_str(text.trim_start_matches('\u{feff}')).map_err(|error| {
        ApiError::bad_request(format!(
            "payload must be JSON text in this kind of queue: {error}"
        ))
    })?;
    Ok(Bytes::copy_from_slice(value.get().as_bytes()))
}

/// Where the dead letters of the queue in the query are.
pub(super) async fn source(call: &Call) -> Result<Source, ApiError> {
    let scope = Some(scope(call)?).filter(|scope| scope.name.is_some());
    let scope = scope.ok_or_else(|| ApiError::bad_request("queue is required"))?;
    Ok(call.gateway.node.inspector().dead_letter_source(scope).await?)
}

pub(super) fn audience(source: &Source, only_failed_group: Option<bool>) -> Result<Audience, ApiError> {
    match only_failed_group {
        // The other groups have their own outcome.
        None if source.kind == Kind::Lane => Ok(Audience::FailedGroup),
        Some(true) if source.kind != Kind::Lane => Err(ApiError::bad_request(
            "onlyFailedGroup applies only to lane queues: other dead letters always return to their own source alone",
        )),
        Some(true) => Ok(Audience::FailedGroup),
        None | Some(false) => Ok(Audience::AllGroups),
    }
}

/// A lane queue's dead letter, by its id in this API or in the Queen API.
pub(super) fn row_id(text: &str) -> Result<DeadLetterId, ApiError> {
    let row = text
        .trim()
        .parse()
        .or_else(|_| text.trim().parse().map(LetterId::row));
    row.map_err(|_| invalid("id", text))
}

fn one_queue(call: &Call) -> Result<Scope<'_>, ApiError> {
    Some(scope(call)?)
        .filter(|scope| scope.kind.is_some() && scope.name.is_some())
        .ok_or_else(|| ApiError::bad_request("kind and queue are required"))
}

fn filter(group: Option<&str>, search: Option<&str>) -> Result<Filter, ApiError> {
    Ok(Filter {
        group: group_key(group)?,
        search: search.map(str::to_lowercase),
        ..Filter::default()
    })
}

pub(super) fn group_key(id: Option<&str>) -> Result<Option<u64>, ApiError> {
    parse("group", id, |text| u64::from_str_radix(text, 16).ok())
}

fn parse<T>(what: &str, text: Option<&str>, parser: fn(&str) -> Option<T>) -> Result<Option<T>, ApiError> {
    text.map(|text| parser(text).ok_or_else(|| invalid(what, text)))
        .transpose()
}

pub(super) fn invalid(what: &str, text: &str) -> ApiError {
    ApiError::bad_request(format!("{} is not a valid {what}", quoted(text)))
}

fn format_cursor((failed, id): SortKey) -> String {
    format!("{}.{id}", failed.0)
}

fn parse_cursor(text: &str) -> Option<SortKey> {
    let (failed, id) = text.split_once('.')?;
    Some((WallTime(failed.parse().ok()?), id.parse().ok()?))
}
