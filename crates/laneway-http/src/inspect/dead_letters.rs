//! `/v1/dead-letters`

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use laneway_core::time::WallTime;
use laneway_node::budget::{reserve_for_listing, reserve_for_payloads};
use laneway_node::inspect::Scope;
use laneway_node::triage::{Action, Filter, SortKey};
use laneway_wire::inspect::{self as wire, RESOLVE_MAX};

use super::{kind_name, page, scope};
use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::names::quoted;
use crate::queues::call::Call;
use crate::{json, stamp};

pub(crate) async fn groups(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(
        gateway,
        request,
        &["kind", "queue", "search", "group", "limit", "offset"],
    )
    .await?;
    let filter = filter(call.query.text("group"), call.query.text("search"))?;
    let _memory = reserve_for_listing().await?;
    let found = call
        .gateway
        .node
        .inspector()
        .error_groups(scope(&call)?, filter)
        .await?;
    let all = || found.groups.iter().map(|(.., group)| group);
    let body = wire::ErrorGroups {
        total: found.groups.len(),
        dead_letters: found.total,
        ungrouped: found.total - all().map(|group| group.count).sum::<u64>(),
        truncated: found.truncated,
        last_failed_at: found.last_failed.map(stamp::micros),
        groups: page(&call, found.groups)?
            .map(|(kind, queue, key, group)| wire::ErrorGroup {
                id: format!("{key:016x}"),
                kind: kind_name(kind).to_owned(),
                queue,
                origin: group.origin,
                error: group.error,
                count: group.count,
                first_failed_at: stamp::micros(group.first),
                last_failed_at: stamp::micros(group.last),
            })
            .collect(),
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
    let body = wire::Letters {
        messages: messages.collect(),
        next_cursor: page.next.map(format_cursor),
    };
    Ok(json::response(StatusCode::OK, &body))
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
    let ids = body.ids.map(|ids| {
        ids.iter()
            .map(|id| id.parse().map_err(|_| invalid("id", id)))
            .collect()
    });
    let filter = Filter {
        ids: ids.transpose()?,
        until: parse("time", body.until.as_deref(), stamp::parse)?,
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

fn one_queue(call: &Call) -> Result<Scope<'_>, ApiError> {
    Some(scope(call)?)
        .filter(|scope| scope.kind.is_some() && scope.name.is_some())
        .ok_or_else(|| ApiError::bad_request("kind and queue are required"))
}

fn filter(group: Option<&str>, search: Option<&str>) -> Result<Filter, ApiError> {
    Ok(Filter {
        group: parse("group", group, |text| u64::from_str_radix(text, 16).ok())?,
        search: search.map(str::to_lowercase),
        ..Filter::default()
    })
}

fn parse<T>(what: &str, text: Option<&str>, parser: fn(&str) -> Option<T>) -> Result<Option<T>, ApiError> {
    text.map(|text| parser(text).ok_or_else(|| invalid(what, text)))
        .transpose()
}

fn invalid(what: &str, text: &str) -> ApiError {
    ApiError::bad_request(format!("{} is not a valid {what}", quoted(text)))
}

fn format_cursor((failed, id): SortKey) -> String {
    format!("{}.{id}", failed.0)
}

fn parse_cursor(text: &str) -> Option<SortKey> {
    let (failed, id) = text.split_once('.')?;
    Some((WallTime(failed.parse().ok()?), id.parse().ok()?))
}
