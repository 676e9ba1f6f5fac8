//! What only `laneway dev` serves: faults, injected around the dispatcher, and the routes that control them
//! and the clock. Those routes are not in the tables of `laneway-wire`, which describe `laneway serve`.

mod request;

use std::io;
use std::sync::LazyLock;

use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::http::{StatusCode, header};
use axum::response::Response;
use bytes::Bytes;
use futures_util::FutureExt;
use laneway_node::dev::{Call, Fault, Link, Report, RequestKind};
use laneway_node::messages::QueueRef;
use laneway_node::{DataRequest, ErrorClass, Injection, RequestError};
use laneway_wire::Operation;
use laneway_wire::queues::{Deliveries, IDEMPOTENCY_KEY_HEADER};
use serde::Deserialize;
use serde_json::json;

use super::guard::Permission;
use super::router::Route;
use super::{dispatch, head};
use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::sqs::Protocol;
use crate::sqs::error::Code;
use crate::sqs::service::Service;
use crate::{browser, json, stamp};

const FAULTS_PATH: &str = "/admin/v1/dev/faults";
const ADVANCE_PATH: &str = "/admin/v1/dev/advance";
const OUTAGE_PATH: &str = "/admin/v1/dev/outage";
const HEAL_PATH: &str = "/admin/v1/dev/heal";

const OVERLOAD: &str = "laneway dev injected the fault overload; nothing was done, retry";

static OPERATIONS: LazyLock<[Operation; 5]> = LazyLock::new(|| {
    [
        ("get", FAULTS_PATH),
        ("put", FAULTS_PATH),
        ("post", ADVANCE_PATH),
        ("post", OUTAGE_PATH),
        ("post", HEAL_PATH),
    ]
    .map(|(method, path)| {
        // Only wire can build one, and the dispatcher reads only these fields.
        let mut operation = laneway_wire::operations()[0];
        (operation.method, operation.path, operation.alias) = (method, path, None);
        operation
    })
});

static ROUTES: LazyLock<[Route; 5]> = LazyLock::new(|| {
    OPERATIONS.each_ref().map(|operation| Route {
        operation,
        permission: Permission::Cluster,
        further_permissions: &[],
        label: "cluster",
        may_be_partial: false,
        handler: |gateway, request| Box::pin(control(gateway, request)),
    })
});

/// Stands in for [`dispatch::respond`], which is all that it calls under `laneway serve`.
pub(super) fn respond(gateway: Gateway, request: Request) -> impl Future<Output = Response> + Send {
    // The dispatcher refuses a head that is too large.
    if gateway.node.dev().is_none() || head::check(request.headers()).is_err() {
        dispatch::respond(gateway, request).left_future()
    } else {
        Box::pin(respond_in_dev(gateway, request)).right_future()
    }
}

async fn respond_in_dev(gateway: Gateway, request: Request) -> Response {
    let is_requested = |Route { operation, .. }: &&Route| {
        operation.path == request.uri().path()
            && operation.method.eq_ignore_ascii_case(request.method().as_str())
    };
    if let Some(route) = ROUTES.iter().find(is_requested) {
        return Box::pin(dispatch::respond_by(&gateway, route, request)).await;
    }
    if gateway.node.dev().is_some_and(|link| link.has_faults()) && may_get_faults(&gateway, &request) {
        return Box::pin(inject(gateway, request)).await;
    }
    dispatch::respond(gateway, request).await
}

/// Faults act before the guard, so a request that it could refuse gets none. Nor does one from the console.
fn may_get_faults(gateway: &Gateway, request: &Request) -> bool {
    let headers = request.headers();
    let page = headers.get(header::REFERER).and_then(|page| page.to_str().ok());
    !gateway.requires_credentials()
        && browser::check(headers, true, &gateway.config.allowed_origins).is_ok()
        && !page.is_some_and(|page| page.contains("/console/"))
}

async fn inject(gateway: Gateway, request: Request) -> Response {
    let (request, data, aws) = match request::read(&gateway, request).await {
        Ok(read) => read,
        Err(refusal) => return *refusal,
    };
    // A receive with a key gets the same messages again when it is retried.
    let is_replayable = request.headers().contains_key(IDEMPOTENCY_KEY_HEADER);
    let leases_from = |data: &DataRequest| {
        let is_receive = data.kind == RequestKind::Receive && aws.is_none();
        data.message_queue.clone().filter(|_| is_receive)
    };
    let leased_queue = data.as_ref().and_then(leases_from);
    let injection = match data {
        Some(data) => gateway.node.inject(data).await,
        None => None,
    };
    let Some(mut injection) = injection else {
        return dispatch::respond(gateway, request).await;
    };
    if let Some(status) = injection.decision.overload {
        return overload(status, aws, request.uri().path());
    }
    let response = dispatch::respond(gateway.clone(), request).await;
    tokio::select! {
        () = injection.delay() => {}
        () = gateway.closing() => {}
    }
    if !(response.status().is_success() && injection.loses_response().await) {
        let may_lose = response.status().is_success()
            && gateway
                .node
                .dev()
                .is_some_and(|link| link.has_fault(Fault::LostDelivery));
        return match leased_queue.filter(|_| may_lose) {
            Some(queue) => Box::pin(lose_deliveries(&gateway, &injection, &queue, response)).await,
            None => response,
        };
    }
    // A pop gives its lanes back by itself when its response is dropped.
    if let Some(queue) = leased_queue.filter(|_| !is_replayable) {
        release_deliveries(&gateway, &queue, response).await;
    }
    // hyper closes the connection on this error, before it has sent the head.
    let lost = async { Err::<Bytes, _>(io::Error::other("laneway dev injected the fault lost-response")) };
    Response::new(Body::from_stream(lost.into_stream()))
}

fn overload(status: u16, aws: Option<(Protocol, Service)>, path: &str) -> Response {
    let error = match status {
        429 => ApiError::overloaded(OVERLOAD),
        _ => RequestError::new(ErrorClass::Unavailable, "no_leader", OVERLOAD).into(),
    };
    match aws {
        Some((protocol, service)) if status == 429 => protocol.failure(service, &error.into()),
        Some((protocol, service)) => protocol.failure(service, &Code::ServiceUnavailable.with(OVERLOAD)),
        None => dispatch::error_response(error, path),
    }
}

/// The response stays a success, so that the consumer cannot report the loss, as if its host had vanished.
async fn lose_deliveries(
    gateway: &Gateway,
    injection: &Injection,
    queue: &QueueRef,
    response: Response,
) -> Response {
    let (parts, body) = response.into_parts();
    let body = to_bytes(body, usize::MAX).await.unwrap_or_default();
    let mut deliveries: Deliveries = serde_json::from_slice(&body).unwrap_or_default();
    let messages = std::mem::take(&mut deliveries.messages);
    let leased = messages
        .iter()
        .map(|it| (&*it.message.message_id, &*it.message.receipt));
    let leased = leased.collect();
    if gateway.node.loses_deliveries(injection, queue, leased).await {
        json::response(StatusCode::OK, &deliveries)
    } else {
        Response::from_parts(parts, body.into())
    }
}

/// Otherwise the messages of a lost response would each wait for their timeout, and lose an attempt.
async fn release_deliveries(gateway: &Gateway, queue: &QueueRef, response: Response) {
    let body = to_bytes(response.into_body(), usize::MAX)
        .await
        .unwrap_or_default();
    let Deliveries { messages, .. } = serde_json::from_slice(&body).unwrap_or_default();
    let receipts = messages.into_iter().map(|delivery| delivery.message.receipt);
    Box::pin(gateway.node.release_messages(queue, receipts.collect())).await;
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SetFaults {
    faults: String,
    seed: Option<u32>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Advance {
    ms: u64,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct BeginOutage {
    fault: Fault,
}

async fn control(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let (parts, body) = gateway.receive(request).await?;
    let link: &Link = gateway.node.dev().expect("only laneway dev has these routes");
    let call = match parts.method.as_str() {
        "POST" if parts.uri.path() == OUTAGE_PATH => {
            let BeginOutage { fault } = json::parse(&body.bytes)?;
            if !matches!(fault, Fault::Kill | Fault::Freeze | Fault::CutOff) {
                return Err(ApiError::bad_request("fault must be kill, freeze or cut-off"));
            }
            let outage = gateway.node.begin_outage(link, fault).await?;
            return Ok(json::response(StatusCode::OK, &outage));
        }
        "POST" if parts.uri.path() == HEAL_PATH => {
            gateway.node.end_outage(link).await?;
            Call::Report
        }
        "POST" => {
            let Advance { ms } = json::parse(&body.bytes)?;
            let now = stamp::millis(gateway.node.advance(link, ms).await?);
            let moved = json!({ "now": now, "clockOffsetMs": link.settings().clock_offset_ms });
            return Ok(json::response(StatusCode::OK, &moved));
        }
        "PUT" => {
            let SetFaults { faults, seed } = json::parse(&body.bytes)?;
            Call::SetFaults { faults, seed }
        }
        _ => Call::Report,
    };
    Ok(json::response(StatusCode::OK, &link.call::<Report>(call).await?))
}
