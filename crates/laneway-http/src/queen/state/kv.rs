//! `/api/v1/kv`

mod audit;
mod plain_keys;
mod request;
mod results;
mod wait;

use axum::extract::Request;
use axum::http::{Method, StatusCode};
use axum::response::Response;
use laneway_node::TransactRequest;
use laneway_node::access::Principal;
use laneway_node::transactions::{Aborted, StateRequest, StateResult};
use laneway_wire::state::{KV_OPERATIONS_MAX, KvOperation, KvPrecondition};
use tokio::time::Instant;

pub(crate) use self::request::check_namespace;
pub(super) use self::request::{KV, KvCall, Prefix};
pub(super) use self::results::row;
pub(crate) use self::wait::wait;
use super::{aborted, scope_and_name};
use crate::error::ApiError;
use crate::gateway::{Gateway, peak};
use crate::json;
use crate::query::Query;

pub(super) fn parse(body: &[u8]) -> Result<KvCall, ApiError> {
    KvCall::parse(&KV.operations(body, KV_OPERATIONS_MAX)?, false)
}

pub(crate) async fn call(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let (parts, mut received) = gateway.receive_reserved(request, peak::batch).await?;
    // Earlier releases ignore the query, even a malformed one.
    let query = Query::parse(parts.uri.query().unwrap_or_default());
    let is_draining = query.is_ok_and(|query| query.text("draining") == Some("true"));
    let mut call = parse(&std::mem::take(&mut received.bytes))?;
    Ok(
        match run(&gateway, gateway.principal(), &mut call, is_draining).await? {
            Ok(results) => {
                json::encoded_response(StatusCode::OK, call.encode_results(&gateway, &results).await?)
            }
            Err(failed) => json::response(StatusCode::OK, &failed),
        },
    )
}

/// `GET`, `PUT` and `DELETE` of one key.
pub(crate) async fn one(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let (parts, received) = gateway.receive(request).await?;
    if parts.uri.query().is_some_and(|query| !query.is_empty()) {
        return Err(KV.invalid(
            "kv_bad_key",
            "this route takes no query; write a ? in a key as %3F",
        ));
    }
    let given: KvOperation = json::parse(&received.bytes).map_err(|error| KV.malformed(error))?;
    if given.op.is_some() || given.ns.is_some() || given.key.is_some() {
        return Err(KV.invalid(
            KV.bad_body,
            "the method and the path give op, ns and key; leave them out of the body",
        ));
    }
    let op = match parts.method {
        Method::PUT => "put",
        Method::DELETE => "delete",
        _ => "get",
    };
    let (ns, key) = scope_and_name(parts.uri.path(), 3)?;
    let operation = KvOperation {
        op: Some(op.to_owned()),
        ns: Some(ns),
        key: Some(key),
        ..given
    };
    let mut call = KvCall::new(vec![operation], false)?;
    Ok(
        match run(&gateway, gateway.principal(), &mut call, false).await? {
            Ok(results) => json::response(StatusCode::OK, &call.results(&gateway, &results).await?[0]),
            Err(failed) => json::response(StatusCode::OK, &failed),
        },
    )
}

async fn run(
    gateway: &Gateway,
    caller: &Principal,
    call: &mut KvCall,
    is_draining: bool,
) -> Result<Result<Vec<StateResult>, KvPrecondition>, ApiError> {
    let caller = caller.clone().requiring(call.permissions());
    call.admit(gateway, &caller).await?;
    let mut state = StateRequest::default();
    call.add_to(&mut state);
    // A leader limits only the new keys of such a call, so overwrites could keep any number of replies.
    state.is_draining = is_draining && (call.must_create_key() || !gateway.node.memory().is_overfull());
    let started = Instant::now();
    match gateway
        .node
        .state()
        .transact(&TransactRequest::default(), &state)
        .await?
        .outcome
    {
        Ok(mut committed) => {
            call.forget_expired(gateway, started.elapsed(), &mut committed.results);
            Ok(Ok(committed.results))
        }
        Err(Aborted::Precondition(at, result)) => Ok(Err(call.precondition(at, &result)?)),
        Err(other) => Err(aborted(other)),
    }
}
