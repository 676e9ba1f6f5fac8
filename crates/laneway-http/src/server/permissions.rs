//! The requests that need several permissions. A refusal names all that the caller lacks, so that one change
//! of its key is enough.

use axum::extract::Request;
use axum::http::header;
use axum::http::request::Parts;
use http_body::Body as _;
use laneway_node::access::{Denied, Permission, Principal};
use laneway_wire::Operation;

use crate::access::subscriptions;
use crate::error::ApiError;
use crate::gateway::body::Received;
use crate::gateway::{Gateway, peak};
use crate::queen::state::{cycle, kv_permissions_of, locks};
use crate::queen::{redrive, transaction};
use crate::{inspect, queues, topics};

/// A caller that is refused anyway must not make the node hold and parse a large body.
const EXAMINED_BYTES_MAX: u64 = 256 << 10;

/// Returns the permissions that a body asks for, or `None` if it is malformed.
type OfBody = fn(&Gateway, &Parts, &mut Received) -> Option<Vec<Permission>>;

/// What every request of a route needs beside the permission in the route's table.
pub(super) fn further(operation: &Operation) -> &'static [Permission] {
    use Permission::{Peek, Receive, Send, Settle};
    match (operation.method, operation.path) {
        ("post", "/api/v1/pop/queue/{queue}" | "/api/v1/pop/queue/{queue}/partition/{partition}") => {
            &[Settle]
        }
        ("post", "/streams/v1/claim") => &[Receive],
        // Consumers cannot tell a corrected payload, or a schedule's message, from one that a producer sent.
        ("post", "/v1/lanes/resume-corrected" | "/v1/schedules/{name}/run")
        | ("put", "/v1/schedules/{name}") => &[Send],
        // A filter finds jobs as a listing does. A mere sender can cancel only those whose ids it knows.
        ("post", "/v1/job-actions/cancel" | "/v1/job-actions/run-now" | "/v1/job-actions/replay") => &[Peek],
        ("post" | "patch" | "delete", path) if path.starts_with("/v1/topics/{topic}/subscriptions") => {
            subscriptions::permissions(false)
        }
        _ => &[],
    }
}

/// The routes whose handlers check further permissions, depending on the body.
fn of_body(operation: &Operation) -> Option<OfBody> {
    Some(match (operation.method, operation.path) {
        ("post", "/api/v1/transaction") => transaction::permissions_of,
        ("post", "/api/v1/kv") => |_, _, body| kv_permissions_of(&body.bytes),
        ("post", "/api/v1/locks") => |_, _, body| locks::permissions_of(&body.bytes),
        ("post", "/streams/v1/cycle") => |_, _, body| cycle::permissions_of(&body.bytes),
        ("post", "/v1/queues/{id}/receive") => |_, _, body| queues::receive::permissions_of(&body.bytes),
        ("post", "/v1/topics/{topic}/subscriptions") => {
            |_, _, body| topics::subscription::permissions_of(&body.bytes)
        }
        ("post", "/v1/dead-letters/messages/{letter}/replay") => {
            |_, _, body| inspect::dead_letters::permissions_of(&body.bytes)
        }
        ("post", "/api/v1/dlq/{row}/replay" | "/api/v1/messages/{partition}/{transaction}/retry") => {
            |_, _, body| redrive::permissions_of(&body.bytes)
        }
        _ => return None,
    })
}

/// Adds to a route's refusal what the request's body needs as well. It may take the body.
pub(super) async fn complete_refusal(
    gateway: &Gateway,
    operation: &Operation,
    caller: Principal,
    denied: Denied,
    request: &mut Request,
) -> ApiError {
    let Some(of_body) = of_body(operation) else {
        return denied.into();
    };
    let is_compressed = request.headers().contains_key(header::CONTENT_ENCODING);
    let size = request.body().size_hint().exact();
    if is_compressed || size.is_none_or(|bytes| bytes > EXAMINED_BYTES_MAX) {
        return ApiError::forbidden(format!(
            "Insufficient permissions: {denied}; its body may need more"
        ));
    }
    let mut taken = Request::new(std::mem::take(request.body_mut()));
    taken.headers_mut().clone_from(request.headers());
    let gateway = gateway.for_caller(caller);
    let Ok((parts, mut body)) = gateway.receive_reserved(taken, peak::batch).await else {
        return denied.into();
    };
    let needed = of_body(&gateway, &parts, &mut body).unwrap_or_default();
    let also = gateway.principal().check_all(needed).err();
    also.map_or(denied, |also| denied.union(also)).into()
}
