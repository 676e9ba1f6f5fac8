//! `POST /api/v1/kv/wait`

use std::time::Duration;

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use laneway_node::state::KnownKey;
use laneway_node::transactions::Fetch;
use laneway_wire::state::{KV_WAIT_KEYS_MAX, KV_WAIT_MS_MAX, KvChanges, KvWait};

use super::plain_keys;
use super::request::{KV, check_key, check_namespace, key, too_many_keys};
use super::results::row;
use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::gateway::reader::Reader;
use crate::json;

pub(crate) async fn wait(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let (_, received) = gateway.receive(request).await?;
    let given: KvWait = json::parse_limited(&received.bytes, KV_WAIT_KEYS_MAX, too_many_keys)
        .map_err(|error| KV.malformed(error))?;
    // A request that waits must not keep its share of the room for bodies.
    drop(received);
    if given.wait_ms > KV_WAIT_MS_MAX {
        return Err(KV.invalid(KV.bad_body, format!("waitMs must be from 0 to {KV_WAIT_MS_MAX}")));
    }
    if given.keys.is_empty() {
        return Err(KV.invalid("kv_bad_key", "a wait needs at least one key"));
    }
    let ns = check_namespace(&given.ns)?;
    let mut keys = Vec::with_capacity(given.keys.len());
    for known in given.keys {
        keys.push(KnownKey {
            key: key(ns, &known.key)?,
            version: known.version,
        });
    }
    let all = keys.iter_mut().map(|known| &mut known.key);
    plain_keys::resolve(&gateway, all.filter(|key| key.is_namespaced_permit()).collect()).await?;
    for known in &keys {
        check_key(gateway.principal(), &known.key)?;
    }
    let reader = Reader::admit_if(given.wait_ms > 0, &gateway);
    let wait = Duration::from_millis(if reader.is_ok() { given.wait_ms } else { 0 });
    let changed = gateway
        .node
        .state()
        .wait(&keys, wait, Box::pin(gateway.closing()))
        .await?;
    if changed.found.is_empty() && changed.missing.is_empty() {
        reader?;
    }
    let mut body = KvChanges::default();
    for found in &changed.found {
        let row = row(found, Fetch::IfRoom)?;
        if row.value.is_some() {
            body.rows.push(row);
        } else {
            body.truncated = true;
        }
    }
    body.missing = changed.missing.iter().map(|key| key.name().to_owned()).collect();
    Ok(json::response(StatusCode::OK, &body))
}
