//! Keeps Queen's routes from creating a twin: a lane queue with the name of a message queue.
//!
//! Only requests with [`CHECK_KIND_HEADER`] are checked, because Queen's clients expect every name to be
//! free.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::http::HeaderMap;
use axum::http::request::Parts;
use laneway_node::access::Principal;
use laneway_node::messages::Queue;
use laneway_node::{ErrorClass, RequestError};
use laneway_wire::limits::CHECK_KIND_HEADER;

use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::names::quoted;

/// Whether the request has the header.
pub(crate) fn is_checked(headers: &HeaderMap) -> bool {
    crate::names::values(headers, CHECK_KIND_HEADER)
        .next()
        .is_some_and(|value| value == "1")
}

/// The message queue `name`, if no lane queue has that name and the caller may use it.
pub(crate) async fn only_message_queue(
    gateway: &Gateway,
    caller: &Principal,
    name: &str,
) -> Result<Option<Arc<Queue>>, ApiError> {
    if !needs_lookup(gateway, caller, name) {
        return Ok(None);
    }
    Ok(gateway.node.only_message_queues(&[name]).await?.pop())
}

/// Fails if the request has the header and only a message queue has one of the names.
pub(crate) async fn reject_message_queues<'a>(
    gateway: &Gateway,
    parts: &Parts,
    names: impl Iterator<Item = &'a str> + Send,
) -> Result<(), ApiError> {
    let unknown = unknown_names(gateway, parts, names);
    if unknown.is_empty() {
        return Ok(());
    }
    match gateway.node.only_message_queues(&unknown).await?.first() {
        None => Ok(()),
        Some(queue) => Err(wrong_kind(&queue.name).into()),
    }
}

/// The distinct names that this node knows no lane queue for. Empty without the header.
fn unknown_names<'a>(gateway: &Gateway, parts: &Parts, names: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    if !is_checked(&parts.headers) {
        return Vec::new();
    }
    let caller = gateway.principal();
    let (mut unknown, mut previous) = (BTreeSet::new(), None);
    for name in names {
        // A batch usually repeats one name.
        if previous.replace(name) != Some(name) && needs_lookup(gateway, caller, name) {
            unknown.insert(name);
        }
    }
    unknown.into_iter().collect()
}

/// A caller learns nothing about a name outside its project or its patterns.
fn needs_lookup(gateway: &Gateway, caller: &Principal, name: &str) -> bool {
    !gateway.node.has_lane_queue(name) && caller.in_default_project() && caller.can_access(name)
}

fn wrong_kind(name: &str) -> RequestError {
    let message = format!(
        "{} is a message queue, not a lane queue; nothing was done. Use the client's message queue of that name, and its \
         send with a delay in place of a timer. To have both kinds under this name, create the lane queue first",
        quoted(name)
    );
    RequestError {
        class: ErrorClass::Conflict,
        code: "wrong_queue_kind",
        message,
    }
}
