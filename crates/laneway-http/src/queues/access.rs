//! `/v1/keys` and `/v1/audit`.

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use laneway_node::access::{AccessError, ApiKey, ApiKeyId, AuditAction, AuditEvent, AuditFilter, KeySpec};
use laneway_wire::access as wire;
use laneway_wire::queues::{PAGE_DEFAULT, PAGE_MAX};

use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::names::Segments;
use crate::query::Query;
use crate::queues::call::{Call, PAGING};
use crate::{json, stamp};

const CURSOR_EXPECTED: &str = "the nextCursor of a previous page";

pub(crate) async fn create_key(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &[]).await?;
    // Otherwise anyone could create a key now and use it once authentication is on.
    if !call.gateway.settings.api_keys {
        return Err(AccessError::KeysDisabled.into());
    }
    let caller = call.caller();
    let wire::CreateKey {
        name,
        roles,
        project,
        queues,
    } = call.body()?;
    let project = project.unwrap_or_else(|| caller.project().to_owned());
    let spec = KeySpec {
        name,
        project,
        roles,
        queues,
    };
    let (key, token) = call
        .gateway
        .node
        .access()
        .create_key(caller, spec, call.idempotency_key()?)
        .await?;
    Ok(json::response(
        StatusCode::CREATED,
        &wire::CreatedKey {
            key: key_body(key),
            token,
        },
    ))
}

pub(crate) async fn list_keys(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, PAGING).await?;
    let limit = call.query.size("limit", 1..=PAGE_MAX)?.unwrap_or(PAGE_DEFAULT);
    let first = parameter(&call.query, "cursor", CURSOR_EXPECTED, ApiKeyId::parse)?.unwrap_or(ApiKeyId(0));
    let keys = call
        .gateway
        .node
        .access()
        .keys(call.caller(), first, limit + 1)
        .await?;
    let list = wire::KeyList {
        next_cursor: keys.get(limit).map(|key| key.id.to_string()),
        keys: keys.into_iter().take(limit).map(key_body).collect(),
    };
    Ok(json::response(StatusCode::OK, &list))
}

pub(crate) async fn revoke_key(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let id = ApiKeyId::parse(&Segments::of(request.uri().path()).get(2)?).ok_or(AccessError::KeyNotFound)?;
    let call = Call::read(gateway, request, &[]).await?;
    call.gateway.node.access().revoke_key(call.caller(), id).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

pub(crate) async fn list_events(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(
        gateway,
        request,
        &["limit", "cursor", "action", "target", "since"],
    )
    .await?;
    let limit = call.query.size("limit", 1..=PAGE_MAX)?.unwrap_or(PAGE_DEFAULT);
    let actions = || AuditAction::ALL.iter().copied();
    let names: Vec<_> = actions().map(AuditAction::as_str).collect();
    let filter = AuditFilter {
        project: None,
        action: parameter(
            &call.query,
            "action",
            &format!("one of {}", names.join(", ")),
            |text| actions().find(|action| action.as_str().eq_ignore_ascii_case(text)),
        )?,
        target: call.query.text("target").map(str::to_owned),
        since: parameter(
            &call.query,
            "since",
            "a date with the year first, such as 2026-01-31 or 2026-01-31T10:00:00Z",
            stamp::parse,
        )?,
        before_seq: parameter(&call.query, "cursor", CURSOR_EXPECTED, |text| text.parse().ok())?,
    };
    let events = call
        .gateway
        .node
        .access()
        .audit_events(call.caller(), filter, limit + 1)
        .await?;
    let list = wire::AuditList {
        next_cursor: (events.len() > limit).then(|| events[limit - 1].seq.to_string()),
        events: events.into_iter().take(limit).map(event_body).collect(),
    };
    Ok(json::response(StatusCode::OK, &list))
}

fn parameter<T>(
    query: &Query,
    name: &str,
    expected: &str,
    parse: impl Fn(&str) -> Option<T>,
) -> Result<Option<T>, ApiError> {
    let invalid = || ApiError::bad_request(format!("{name} must be {expected}"));
    query
        .text(name)
        .map(|text| parse(text.trim()).ok_or_else(invalid))
        .transpose()
}

fn key_body(
    ApiKey {
        id, spec, created, ..
    }: ApiKey,
) -> wire::ApiKey {
    wire::ApiKey {
        id: id.to_string(),
        name: spec.name,
        project: spec.project,
        roles: spec.roles,
        queues: spec.queues,
        created_at: stamp::millis(created),
    }
}

fn event_body(AuditEvent { seq, at, record }: AuditEvent) -> wire::AuditEvent {
    wire::AuditEvent {
        seq,
        at: stamp::millis(at),
        actor: record.actor,
        project: record.project,
        action: record.action.as_str().to_owned(),
        target: record.target,
        detail: record.detail,
    }
}
