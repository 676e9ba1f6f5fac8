//! The header with which a worker identifies itself on receives and lease renewals.

use axum::extract::Request;
use axum::response::Response;
use futures_util::future::BoxFuture;
use laneway_node::access::Permission;
use laneway_node::internal::{ReceiveContext, ReceiveIds, Worker};
use laneway_node::messages::QueueRef;
use laneway_wire::failover::CONFIRMS_START_HEADER;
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
        let confirms = request.headers().get(CONFIRMS_START_HEADER);
        gateway.set_receive_context(ReceiveContext {
            worker: header.take().map(|header| header.worker.into()),
            ids: ids.unwrap_or_default(),
            confirms_start: confirms.is_some_and(|value| value == "1"),
        });
    }
    let Some(Header { worker, queue, group }) = header else {
        return partial::start_handler(route, gateway, request);
    };
    let is_lane = route.operation.path.ends_with("/extend");
    if !is_lane && !route.operation.path.ends_with("/visibility") {
        return partial::start_handler(route, gateway, request);
    }
    let caller = gateway.principal().clone();
    let in_path = Segments::of(request.uri().path()).get(2).unwrap_or_default();
    let renewal = partial::start_handler(route, gateway.clone(), request);
    Box::pin(async move {
        let response = renewal.await?;
        let inspector = gateway.node.inspector();
        if is_lane {
            inspector.record_lane_renewal(worker, &caller, &queue, &group);
        } else {
            inspector.record_renewal(worker, &QueueRef::new(caller.project(), in_path.trim()));
        }
        Ok(response)
    })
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
