//! `/streams/v1`, but for cycles.

use std::collections::BTreeSet;

use axum::extract::Request;
use axum::http::{Method, StatusCode};
use axum::response::Response;
use laneway_core::ids::{LaneId, UuidText, parse_uuid};
use laneway_core::state::{Action, ClaimStatus, StreamScope};
use laneway_node::access::Principal;
use laneway_node::state::{Query, Registration};
use laneway_node::transactions::{Aborted, Fetch, Found, StateRequest};
use laneway_node::{ErrorClass, RequestError};
use laneway_wire::state::*;
use serde::Deserialize;

use super::{aborted, op, page_limit, page_query, transact, value_of};
use crate::audit_note::AuditNote;
use crate::error::ApiError;
use crate::gateway::{Gateway, peak};
use crate::names::{check_name, check_names, quoted};
use crate::{json, stamp};

const NAME_BYTES_MAX: usize = 256;
const USUAL_READ_BYTES: u64 = 1 << 20;
const CLAIM_SECONDS_DEFAULT: u64 = 30;

pub(super) fn read_body<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T, ApiError> {
    json::parse_limited(body, STREAM_ITEMS_MAX, ApiError::too_many_items).map_err(ApiError::with_success_key)
}

/// The query, if the caller may use its source queue.
pub(super) async fn find_query(gateway: &Gateway, caller: &Principal, id: &str) -> Result<Query, ApiError> {
    let unknown = || {
        ApiError::not_found(format!("there is no query {}; register it first", quoted(id))).with_success_key()
    };
    let query = gateway
        .node
        .state()
        .query(parse_uuid(id).map_err(|_| unknown())?)
        .await?
        .ok_or_else(unknown)?;
    caller.check_queue(&query.source_queue)?;
    Ok(query)
}

pub(super) fn lane_id(text: &str) -> Result<LaneId, ApiError> {
    text.parse().map_err(|_| aborted(Aborted::LaneUnknown))
}

pub(super) fn check_key(key: &str) -> Result<(), ApiError> {
    if key.len() <= STREAM_KEY_BYTES_MAX {
        return Ok(());
    }
    let detail = format!(
        "a state key has {} bytes, the limit is {STREAM_KEY_BYTES_MAX}",
        key.len()
    );
    Err(ApiError::bad_request(detail)
        .with_reason("state_key_too_long", "state_key_too_long")
        .rolled_back())
}

pub(super) fn too_large(message: String) -> ApiError {
    let error = RequestError {
        class: ErrorClass::TooLarge,
        code: "state_too_large",
        message,
    };
    ApiError::from(error)
        .with_reason("state_too_large", "state_too_large")
        .rolled_back()
}

fn read_too_large() -> ApiError {
    too_large(format!(
        "one request may read {STREAM_READ_BYTES_MAX} bytes of state; narrow it with keys or key_prefix"
    ))
}

pub(crate) async fn register(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let (_, received) = gateway.receive(request).await?;
    let StreamRegistration {
        name,
        source_queue,
        sink_queue,
        config_hash,
        reset,
    } = read_body(&received.bytes)?;
    for (field, text) in [("name", &name), ("config_hash", &config_hash)] {
        check_name(field, text)?;
        if !(1..=NAME_BYTES_MAX).contains(&text.len()) || source_queue.is_empty() {
            let message = format!(
                "name and config_hash must have 1 to {NAME_BYTES_MAX} bytes, and source_queue must not be empty"
            );
            return Err(ApiError::bad_request(message).with_success_key());
        }
    }
    sink_queue
        .iter()
        .chain([&source_queue])
        .try_for_each(|queue| check_names(queue, None, None))?;
    let may_change = |query: &Query| Ok::<_, ApiError>(gateway.principal().check_queue(&query.source_queue)?);
    let query = Query {
        name: name.clone(),
        source_queue,
        sink_queue,
        config_hash: config_hash.clone(),
        generation: 0,
    };
    may_change(&query)?;
    let note = AuditNote::Changed {
        queue: query.source_queue.clone(),
        detail: format!(" {name:?}"),
    };
    let registered = gateway
        .node
        .state()
        .register(query, reset == Some(true), may_change)
        .await;
    let registration = match registered {
        Err(error) if reset == Some(true) => return Ok(note.on_result(Err(error))),
        other => other?,
    };
    if registration == Registration::Mismatch {
        let message = "config_hash mismatch; the query has changed: register it with reset: true to delete its state, or under a new name".to_owned();
        return Err(ApiError::from(RequestError {
            class: ErrorClass::Conflict,
            code: "conflict",
            message,
        })
        .with_success_key());
    }
    let registered = StreamRegistered {
        success: true,
        query_id: UuidText::new(Query::id_of(&name)).to_string(),
        name,
        config_hash,
        fresh: registration == Registration::Fresh,
        reset: registration == Registration::Reset,
    };
    let response = json::response(StatusCode::OK, &registered);
    Ok(if registered.reset {
        note.on(response)
    } else {
        response
    })
}

pub(crate) async fn state(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let (_, mut received) = gateway.receive(request).await?;
    let body = std::mem::take(&mut received.bytes);
    let reading = gateway.bodies.parse_reserved(&mut received, |_| {
        let given: StreamStateRequest<'_> = read_body(&body)?;
        let peak = peak::state_read(body.len(), given.keys.as_ref().map_or(0, Vec::len));
        Ok::<_, ApiError>((given, peak))
    });
    let StreamStateRequest {
        query_id,
        partition_id,
        keys,
        key_prefix,
        ripe_at_or_before,
    } = reading.await?;
    let query = find_query(&gateway, gateway.principal(), &query_id).await?;
    let scope = query.scope(lane_id(&partition_id)?);
    // The keys may have 30 MB, so each copy is freed as soon as the next is made.
    drop(partition_id);
    drop(body);
    let prefix = key_prefix.as_deref().unwrap_or_default();
    let keys: BTreeSet<String> = keys.into_iter().flatten().collect();
    keys.iter().try_for_each(|key| check_key(key))?;
    check_key(prefix)?;
    let found = if keys.is_empty() {
        with_prefix(&gateway, scope, prefix).await?
    } else {
        with_keys(
            &gateway,
            scope,
            keys.into_iter().filter(|key| key.starts_with(prefix)),
            Fetch::IfRoom,
        )
        .await?
    };
    let mut rows = Vec::with_capacity(found.len());
    for found in found {
        let value = value_of(&found)?.ok_or_else(read_too_large)?;
        if ripe_at_or_before.is_none_or(|latest| window_end(&value).is_some_and(|end| end <= latest)) {
            rows.push(StreamStateRow {
                key: found.record.key.name().to_owned(),
                value,
                updated_at: stamp::micros(found.record.time),
            });
        }
    }
    Ok(json::large_response(
        StatusCode::OK,
        &StreamState { success: true, rows },
    ))
}

async fn with_keys(
    gateway: &Gateway,
    scope: StreamScope,
    keys: impl Iterator<Item = String>,
    fetch: Fetch,
) -> Result<Vec<Found>, ApiError> {
    let operations = keys.map(|key| op(scope.key(&key), Action::Get, fetch)).collect();
    // A read reserves all of its room, and most need little.
    let mut reads = StateRequest {
        operations,
        room: USUAL_READ_BYTES,
        ..StateRequest::default()
    };
    let mut results = transact(gateway, &reads).await?.results;
    let is_cut_short = results.iter().flat_map(|result| &result.found).any(|found| {
        fetch == Fetch::IfRoom && found.stored.is_none() && found.record.value.offset().is_some()
    });
    if is_cut_short {
        results.clear();
        reads.room = STREAM_READ_BYTES_MAX;
        results = transact(gateway, &reads).await?.results;
    }
    Ok(results.into_iter().flat_map(|result| result.found).collect())
}

async fn with_prefix(gateway: &Gateway, scope: StreamScope, prefix: &str) -> Result<Vec<Found>, ApiError> {
    let (mut all, mut after, mut bytes) = (Vec::new(), None, 0);
    loop {
        let page = gateway
            .node
            .state()
            .list(scope.key(prefix), after.as_deref(), 10 * PAGE_MAX, Fetch::IfRoom)
            .await?;
        bytes += page.rows.iter().map(|(_, found)| found.bytes()).sum::<u64>();
        if bytes > STREAM_READ_BYTES_MAX {
            return Err(read_too_large());
        }
        all.extend(page.rows.into_iter().map(|(_, found)| found));
        after = page.next;
        if after.is_none() {
            break;
        }
    }
    if all.is_empty() {
        // Unlike a listing, this fails if the lane does not exist.
        with_keys(gateway, scope, [prefix.to_owned()].into_iter(), Fetch::Nothing).await?;
    }
    Ok(all)
}

fn window_end(value: &Json) -> Option<i64> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Window {
        window_end: i64,
    }

    let window: Window = serde_json::from_str(value.get()).ok()?;
    value.get().starts_with('{').then_some(window.window_end)
}

pub(crate) async fn lanes(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let (parts, received) = gateway.receive(request).await?;
    let given = if parts.method == Method::POST {
        read_body(&received.bytes)?
    } else {
        let query = crate::query::Query::parse(parts.uri.query().unwrap_or_default())?;
        let (after, limit) = page_query(&parts.uri)?;
        StreamLanesRequest {
            query_id: query.text("query_id").unwrap_or_default().to_owned(),
            untouched_for_ms: None,
            after: after.map(|after| laneway_wire::Text(after.into())),
            limit: limit.try_into().ok(),
        }
    };
    let query = find_query(&gateway, gateway.principal(), &given.query_id).await?;
    let after = given
        .after
        .as_deref()
        .filter(|after| !after.is_empty())
        .map(str::parse)
        .transpose();
    let after = after
        .map_err(|_| ApiError::bad_request("after must be the next of an earlier page").with_success_key())?;
    let untouched_ms = given
        .untouched_for_ms
        .and_then(|ms| u64::try_from(ms).ok())
        .filter(|ms| *ms > 0);
    let (scope, limit) = (query.scope(LaneId(0)), page_limit(given.limit.or(Some(i64::MAX))));
    let listing = gateway
        .node
        .state()
        .lanes_with_state(scope, after, limit, untouched_ms)
        .await?;
    let partitions = listing.rows.into_iter().filter_map(|(partition_id, scope)| {
        let (partition, written) = scope.lane?;
        Some(StreamLane {
            partition_id,
            partition,
            queue: query.source_queue.clone(),
            updated_at: stamp::micros(written),
        })
    });
    Ok(json::response(
        StatusCode::OK,
        &StreamLanes {
            success: true,
            partitions: partitions.collect(),
            next: listing.next,
        },
    ))
}

pub(crate) async fn claim(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let (_, mut received) = gateway.receive(request).await?;
    let reading = gateway.bodies.parse_reserved(&mut received, |received| {
        let given: StreamClaim = read_body(&received.bytes)?;
        let peak = peak::state_read(received.bytes.len(), given.partition_ids.len());
        Ok::<_, ApiError>((given, peak))
    });
    let given = reading.await?;
    let caller = gateway.principal();
    let query = find_query(&gateway, caller, &given.query_id).await?;
    let group = given
        .consumer_group
        .filter(|group| !group.is_empty())
        .unwrap_or_else(|| format!("streams.{}", query.name));
    check_names(&query.source_queue, None, Some(&group))?;
    let seconds = given
        .lease_seconds
        .and_then(|seconds| u64::try_from(seconds).ok())
        .filter(|seconds| *seconds > 0);
    let lease_seconds = seconds
        .unwrap_or(CLAIM_SECONDS_DEFAULT)
        .min(STREAM_CLAIM_SECONDS_MAX);
    let lanes: Vec<LaneId> = given
        .partition_ids
        .iter()
        .filter_map(|id| id.parse().ok())
        .collect();
    let claimed = gateway
        .node
        .state()
        .claim_idle(&query.source_queue, &group, &lanes, lease_seconds * 1000)
        .await?;
    let partitions = given.partition_ids.into_iter().map(|partition_id| {
        let known = partition_id
            .parse()
            .ok()
            .and_then(|lane| claimed.lanes.get(&lane).cloned());
        let (status, partition) = known.unwrap_or((ClaimStatus::Missing, String::new()));
        let lease_expires_at =
            (status == ClaimStatus::Claimed).then(|| stamp::micros(claimed.now.plus_seconds(lease_seconds)));
        let status = match status {
            ClaimStatus::Missing => "missing",
            ClaimStatus::Busy => "busy",
            ClaimStatus::Backlog => "backlog",
            ClaimStatus::Claimed => "claimed",
        };
        StreamClaimedLane {
            partition_id,
            partition,
            status,
            lease_expires_at,
        }
    });
    let (lease_id, now_ms) = (claimed.lease_id.to_string(), claimed.now.0 / 1000);
    Ok(json::response(
        StatusCode::OK,
        &StreamClaimed {
            success: true,
            lease_id,
            lease_seconds,
            now_ms,
            partitions: partitions.collect(),
        },
    ))
}
