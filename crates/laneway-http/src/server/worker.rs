//! The header with which a worker identifies itself on receives and lease renewals.

use std::sync::Arc;

use axum::extract::Request;
use axum::http::HeaderMap;
use axum::response::Response;
use futures_util::future::BoxFuture;
use laneway_core::messages::jobs::{Confirms, DeclaredLimit};
use laneway_node::access::Permission;
use laneway_node::messages::QueueRef;
use laneway_node::waiting::workers::Worker;
use laneway_node::waiting::{ReceiveContext, ReceiveIds};
use laneway_wire::failover::{
    CONFIRMS_START_HEADER, JOB_ATTEMPTS_HEADER, JOB_ATTEMPTS_MAX, JOB_NAMES_BYTES_MAX, JOB_NAMES_HEADER,
};
use laneway_wire::limits::{GROUP_DEFAULT, WORKER_HEADER};

use super::partial;
use super::router::Route;
use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::names::{Segments, values};

const ID_BYTES_MAX: usize = 64;
const HOST_BYTES_MAX: usize = 255;

#[derive(Debug)]
struct Header {
    worker: Worker,
    /// The renewal of a lane queue's lease names neither of these.
    queue: String,
    group: String,
}

/// The route's handler, on behalf of the worker that the request names.
pub(super) fn start_handler(
    route: &Route,
    mut gateway: Gateway,
    ids: Option<ReceiveIds>,
    request: Request,
) -> BoxFuture<'static, Result<Response, ApiError>> {
    let header = values(request.headers(), WORKER_HEADER).next();
    let mut header = header.and_then(|value| parse(value.as_bytes()));
    if route.permission == Permission::Receive {
        gateway.set_receive_context(ReceiveContext {
            worker: header.take().map(|header| header.worker.into()),
            ids: ids.unwrap_or_default(),
            confirms: confirms(request.headers()),
            job_names: job_names(request.headers()),
        });
    }
    let is_lane = route.operation.path.ends_with("/extend");
    if !is_lane && !route.operation.path.ends_with("/visibility") {
        return partial::start_handler(route, gateway, request);
    }
    let names = job_names(request.headers());
    if header.is_none() && names.is_none() {
        return partial::start_handler(route, gateway, request);
    }
    let caller = gateway.principal().clone();
    let in_path = Segments::of(request.uri().path()).get(2).unwrap_or_default();
    let renewal = partial::start_handler(route, gateway.clone(), request);
    Box::pin(async move {
        let response = renewal.await?;
        let inspector = gateway.node.inspector();
        let in_path = QueueRef::new(caller.project(), in_path.trim());
        match header {
            Some(Header { worker, queue, group }) if is_lane => {
                inspector.record_lane_renewal(worker, &caller, &queue, &group);
            }
            Some(Header { worker, .. }) => inspector.record_renewal(worker, &in_path),
            None => {}
        }
        if let Some(form) = names.filter(|_| !is_lane) {
            gateway.node.message_queues().renew_job_names(&in_path, form);
        }
        Ok(response)
    })
}

/// The whole names within the limit.
fn job_names(headers: &HeaderMap) -> Option<Arc<str>> {
    let form = headers.get(JOB_NAMES_HEADER)?.to_str().ok()?;
    if form.len() <= JOB_NAMES_BYTES_MAX {
        return Some(form.into());
    }
    Some(form[..=JOB_NAMES_BYTES_MAX].rsplit_once('&')?.0.into())
}

/// Skips a limit that is not a number, because the worker still enforces its limits itself.
fn confirms(headers: &HeaderMap) -> Confirms {
    if headers
        .get(CONFIRMS_START_HEADER)
        .is_none_or(|value| value != "1")
    {
        return Confirms::Nothing;
    }
    let Some(form) = headers.get(JOB_ATTEMPTS_HEADER) else {
        return Confirms::Last;
    };
    let pairs = url::form_urlencoded::parse(form.as_bytes()).take(JOB_ATTEMPTS_MAX);
    let limits = pairs.filter_map(|(name, limit)| Some(DeclaredLimit::new(&name, limit.parse().ok()?)));
    Confirms::Declared(limits.collect())
}

/// The header only informs operators, so nothing in it fails a request. Without an `id` it counts as absent.
fn parse(value: &[u8]) -> Option<Header> {
    let mut header = Header {
        worker: Worker {
            host: String::new(),
            pid: None,
            id: String::new(),
            concurrency: None,
        },
        queue: String::new(),
        group: GROUP_DEFAULT.to_owned(),
    };
    for (name, text) in url::form_urlencoded::parse(value) {
        let cut = |bytes_max| text[..text.floor_char_boundary(bytes_max)].to_owned();
        match &*name {
            "id" => header.worker.id = cut(ID_BYTES_MAX),
            "host" => header.worker.host = cut(HOST_BYTES_MAX),
            "pid" => header.worker.pid = text.parse().ok(),
            "concurrency" => header.worker.concurrency = text.parse().ok(),
            "queue" => header.queue = text.into_owned(),
            "group" if !text.is_empty() => header.group = text.into_owned(),
            _ => {}
        }
    }
    (!header.worker.id.is_empty()).then_some(header)
}
