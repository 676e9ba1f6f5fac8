//! Shows a client that the node of its long poll is alive, so that it need not probe.
//!
//! The first heartbeat needs a status, long before the real one is known. So the response is always a 200,
//! and its body has the spaces, a line with the real status, and the real body.

use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::HeaderValue;
use axum::response::Response;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, StreamExt};
use laneway_wire::failover::{AVOID_HEADER, HEARTBEAT_HEADER};
use tokio::time::{Instant, timeout_at};

use super::failover;
use crate::gateway::Gateway;

/// Before a client would probe. A quicker response keeps its usual form.
const FIRST_BEAT: Duration = Duration::from_millis(500);

/// Without peers, the client has no other node to go to.
pub(super) fn is_wanted(gateway: &Gateway, request: &Request) -> bool {
    let value = request.headers().get(HEARTBEAT_HEADER);
    value.is_some_and(|value| value == "1") && gateway.node.has_peers()
}

/// The handler runs inside the body, so a client that disconnects still drops it.
pub(super) async fn respond(gateway: Gateway, handler: BoxFuture<'static, Response>) -> Response {
    let mut waiting = Waiting {
        gateway: gateway.clone(),
        handler,
        beat_at: Instant::now() + FIRST_BEAT,
    };
    if let Some(response) = waiting.until_beat().await {
        return response;
    }
    let rest = stream::unfold(Some(waiting), async |waiting| {
        let mut waiting = waiting?;
        Some(match waiting.until_beat().await {
            None => ([Body::empty(), Body::from(" ")], Some(waiting)),
            Some(response) => ([status_line(&response).into(), response.into_body()], None),
        })
    });
    let parts = stream::iter([Body::from(" ")]).chain(rest.flat_map(stream::iter));
    let mut response = Response::new(Body::from_stream(parts.flat_map(Body::into_data_stream)));
    failover::describe_cluster(&gateway, false, &mut response);
    for (name, value) in [
        // Proxies hold back what they compress, and leave this type alone.
        ("content-type", "application/octet-stream"),
        ("cache-control", "no-store"),
        // nginx buffers without it.
        ("x-accel-buffering", "no"),
    ] {
        response
            .headers_mut()
            .insert(name, HeaderValue::from_static(value));
    }
    response
}

struct Waiting {
    gateway: Gateway,
    handler: BoxFuture<'static, Response>,
    beat_at: Instant,
}

impl Waiting {
    /// Returns the response, or `None` when a heartbeat is due.
    async fn until_beat(&mut self) -> Option<Response> {
        loop {
            if let Ok(response) = timeout_at(self.beat_at, &mut self.handler).await {
                return Some(response);
            }
            // All polls share the node's whole seconds, so that it wakes once for them.
            let started = self.gateway.started;
            self.beat_at = started + Duration::from_secs(started.elapsed().as_secs() + 1);
            // Silence makes the client probe, and so hear the advice.
            if failover::reason_to_avoid(&self.gateway).is_none() && !self.gateway.node.is_withdrawn() {
                break;
            }
        }
        None
    }
}

fn status_line(response: &Response) -> String {
    let status = response.status().as_u16();
    match response.headers().get(AVOID_HEADER).map(HeaderValue::to_str) {
        Some(Ok(reason)) => format!("{status} {reason}\n"),
        _ => format!("{status}\n"),
    }
}
