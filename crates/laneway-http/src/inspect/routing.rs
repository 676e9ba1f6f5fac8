//! `GET /v1/routing`

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use laneway_node::access::Denied;
use laneway_node::inspect::Kind;
use laneway_wire::routing::{QueueRouting, Routing};

use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::json;
use crate::queues::call::Call;

pub(crate) async fn get(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &["kind", "queue"]).await?;
    let (scope, node) = (super::scope(&call)?, &call.gateway.node);
    let queue = match scope.kind.unwrap_or(Kind::Message) {
        Kind::Realm => return Err(ApiError::bad_request("kind must be lane or message")),
        Kind::Lane if !scope.caller.in_default_project() => return Err(Denied::Project.into()),
        Kind::Lane => scope
            .name
            .and_then(|name| Some((node.known_queue(name)?.id, None))),
        Kind::Message => scope
            .name
            .and_then(|name| node.message_queue_slots(scope.caller.project(), name)),
    };
    let routing = node.routing();
    let mut body = Routing::default();
    body.node = routing.node;
    body.slots = routing.slots.into_iter().map(|partition| partition.0).collect();
    body.leaders = routing.leaders;
    body.queue = queue.map(|(id, slot)| {
        let mut queue = QueueRouting::default();
        // `Slot::of` hashes the id's bytes in little-endian order.
        queue.seed = format!("{:016x}", id.0.swap_bytes());
        queue.slot = slot.map(|slot| slot.0);
        queue
    });
    Ok(json::response(StatusCode::OK, &body))
}
