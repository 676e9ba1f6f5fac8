//! `/v1/keys` and `/v1/audit`.

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use laneway_node::access::{AccessError, ApiKey, ApiKeyId, AuditAction, AuditEvent, AuditFilter, KeySpec};
use laneway_wire::access as wire;
use laneway_wire::queues::{PAGE_DEFAULT, PAGE_MAX};

use super::caller;
use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::names::{Segments, only_value};
use crate::query::Query;
use crate::{json, stamp};

const BODY_BYTES_MAX: usize = 64 * 1024;
const IDEMPOTENCY_KEY_BYTES_MAX: usize = 128;
const CURSOR_EXPECTED: &str = "the nextCursor of a previous page";

pub(crate) async fn create_key(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let (parts, received) = gateway.receive(request).await?;
    // Otherwise anyone could create a key now and use it once authentication is on.
    if !gateway.settings.api_keys {
        return Err(AccessError::KeysDisabled.into());
    }
    if received.bytes.len() > BODY_BYTES_MAX {
        return Err(ApiError::too_large_for(
            "the body",
            received.bytes.len(),
            BODY_BYTES_MAX,
        ));
    }
    let idempotency_key =
        only_value(&parts.headers, "idempotency-key")?.map(|key| key.to_str().unwrap_or_default());
    if idempotency_key.is_some_and(|key| key.is_empty() || key.len() > IDEMPOTENCY_KEY_BYTES_MAX) {
        return Err(ApiError::bad_request(
            "Idempotency-Key must be 1 to 128 ASCII characters",
        ));
    }
    let caller = caller(&parts.extensions);
    let wire::CreateKey {
        name,
        roles,
        project,
        queues,
    } = json::parse(&received.bytes)?;
    let project = project.unwrap_or_else(|| caller.project().to_owned());
    let spec = KeySpec {
        name,
        project,
        roles,
        queues,
    };
    let (key, token) = gateway
        .node
        .access()
        .create_key(caller, spec, idempotency_key)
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
    let (parts, _) = request.into_parts();
    let query = Query::parse(parts.uri.query().unwrap_or_default())?;
    query.only(&["limit", "cursor"])?;
    let limit = query.size("limit", 1..=PAGE_MAX)?.unwrap_or(PAGE_DEFAULT);
    let first = parameter(&query, "cursor", CURSOR_EXPECTED, ApiKeyId::parse)?.unwrap_or(ApiKeyId(0));
    let keys = gateway
        .node
        .access()
        .keys(caller(&parts.extensions), first, limit + 1)
        .await?;
    let list = wire::KeyList {
        next_cursor: keys.get(limit).map(|key| key.id.to_string()),
        keys: keys.into_iter().take(limit).map(key_body).collect(),
    };
    Ok(json::response(StatusCode::OK, &list))
}

pub(crate) async fn revoke_key(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let (parts, _) = request.into_parts();
    let id = ApiKeyId::parse(&Segments::of(parts.uri.path()).get(2)?).ok_or(AccessError::KeyNotFound)?;
    gateway
        .node
        .access()
        .revoke_key(caller(&parts.extensions), id)
        .await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

pub(crate) async fn list_events(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let (parts, _) = request.into_parts();
    let query = Query::parse(parts.uri.query().unwrap_or_default())?;
    query.only(&["limit", "cursor", "action", "target", "since"])?;
    let limit = query.size("limit", 1..=PAGE_MAX)?.unwrap_or(PAGE_DEFAULT);
    let actions = || AuditAction::ALL.iter().copied();
    let names: Vec<_> = actions().map(AuditAction::as_str).collect();
    let filter = AuditFilter {
        project: None,
        action: parameter(
            &query,
            "action",
            &format!("one of {}", names.join(", ")),
            |text| actions().find(|action| action.as_str().eq_ignore_ascii_case(text)),
        )?,
        target: query.text("target").map(str::to_owned),
        since: parameter(
            &query,
            "since",
            "a date with the year first, such as 2026-01-31 or 2026-01-31T10:00:00Z",
            stamp::parse,
        )?,
        before_seq: parameter(&query, "cursor", CURSOR_EXPECTED, |text| text.parse().ok())?,
    };
    let events = gateway
        .node
        .access()
        .audit_events(caller(&parts.extensions), filter, limit + 1)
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
