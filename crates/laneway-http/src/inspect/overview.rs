//! The caller, totals, and lists of queues, groups and nodes.

use std::cmp::Reverse;

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use laneway_node::access::{Denied, Permission};
use laneway_node::inspect::{Depth, QueueSummary};
use laneway_wire::inspect as wire;

use super::{kind_name, page, scope};
use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::json;
use crate::queues::call::Call;

const ATTENTION_AGE_MS: u64 = 60_000;
const ATTENTION_LISTED: usize = 10;
const BUSIEST_LISTED: usize = 5;

const PERMISSIONS: [(&str, Permission); 8] = [
    ("send", Permission::Send),
    ("peek", Permission::Peek),
    ("update", Permission::QueuesUpdate),
    ("purge", Permission::Purge),
    ("replay", Permission::RedrivesStart),
    ("listRedrives", Permission::RedrivesList),
    ("cancelRedrives", Permission::RedrivesCancel),
    ("monitor", Permission::Monitor),
];

pub(crate) async fn me(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let authenticated = gateway.settings.api_keys || gateway.options.auth.is_some();
    let call = Call::read(gateway, request, &[]).await?;
    let caller = call.caller();
    let granted = PERMISSIONS
        .iter()
        .filter(|(_, permission)| caller.check(*permission).is_ok());
    let body = wire::Caller {
        actor: caller.actor().to_owned(),
        project: caller.project().to_owned(),
        authenticated,
        permissions: granted.map(|(name, _)| (*name).to_owned()).collect(),
    };
    Ok(json::response(StatusCode::OK, &body))
}

pub(crate) async fn overview(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &[]).await?;
    let (mut queues, timeline) = call.gateway.node.inspector().overview(call.caller()).await?;
    let count = queues.len();
    queues.retain(|queue| !queue.is_dead_letter_queue);
    let is_late = |queue: &QueueSummary| queue.depth.oldest_age_ms > ATTENTION_AGE_MS;
    let mut attention: Vec<_> = queues
        .iter()
        .filter(|queue| queue.paused || is_late(queue) || queue.depth.dead_letters > 0)
        .cloned()
        .collect();
    attention.sort_by_key(|queue| Reverse((queue.depth.dead_letters, queue.depth.oldest_age_ms)));
    queues.sort_by_key(|queue| Reverse(queue.depth.backlog));
    let timeline = timeline.into_iter().map(|point| wire::TimelinePoint {
        time_ms: point.at.0 / 1000,
        load: load(point.depth),
        sent_per_second: point.rates.map(|(sent, _)| sent),
        completed_per_second: point.rates.map(|(_, completed)| completed),
    });
    let body = wire::ClusterOverview {
        queues: count,
        load: load(Depth::total(&queues)),
        attention: wire::QueueSummaries {
            total: attention.len(),
            queues: attention
                .into_iter()
                .take(ATTENTION_LISTED)
                .map(summary)
                .collect(),
        },
        busiest: queues.into_iter().take(BUSIEST_LISTED).map(summary).collect(),
        timeline: timeline.collect(),
    };
    Ok(json::response(StatusCode::OK, &body))
}

pub(crate) async fn queues(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(
        gateway,
        request,
        &["kind", "queue", "search", "sort", "limit", "offset"],
    )
    .await?;
    let key: fn(Depth) -> u64 = match call.query.text("sort").map(str::to_lowercase).as_deref() {
        None | Some("name") => |_| 0,
        Some("backlog") => |depth| depth.backlog,
        Some("inflight") => |depth| depth.in_flight,
        Some("deadletters") => |depth| depth.dead_letters,
        Some("age") => |depth| depth.oldest_age_ms,
        Some(_) => {
            return Err(ApiError::bad_request(
                "sort must be name, backlog, inFlight, deadLetters or age",
            ));
        }
    };
    let mut queues = call.gateway.node.inspector().queues(scope(&call)?).await?;
    if let Some(search) = call.query.text("search").map(str::to_lowercase) {
        queues.retain(|queue| queue.name.to_lowercase().contains(&search));
    }
    queues.sort_by_key(|queue| Reverse(key(queue.depth)));
    let body = wire::QueueSummaries {
        total: queues.len(),
        queues: page(&call, queues)?.map(summary).collect(),
    };
    Ok(json::response(StatusCode::OK, &body))
}

pub(crate) async fn groups(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &["queue", "limit", "offset"]).await?;
    if !call.caller().in_default_project() {
        return Err(Denied::Project.into());
    }
    let queue = scope(&call)?
        .name
        .ok_or_else(|| ApiError::bad_request("queue is required"))?;
    let mut groups = call.gateway.node.inspector().groups(queue).await?;
    groups.sort_by_key(|group| Reverse(group.lag));
    let total = groups.len();
    let groups = page(&call, groups)?.map(|group| wire::GroupLag {
        name: group.row.name,
        lag: group.lag,
        lanes_behind: group.lanes_behind,
        leases: group.leased_lanes,
        oldest_age_ms: group
            .oldest
            .map_or(0, |oldest| group.now.0.saturating_sub(oldest.0) / 1000),
    });
    Ok(json::response(
        StatusCode::OK,
        &wire::GroupLags {
            total,
            groups: groups.collect(),
        },
    ))
}

pub(crate) async fn nodes(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &[]).await?;
    let nodes = call
        .gateway
        .node
        .inspector()
        .nodes()
        .await
        .into_iter()
        .map(|usage| wire::NodeUsage {
            node: usage.node,
            version: usage.version,
            disk_free_bytes: usage.disk_free_bytes,
            disk_low: usage.disk_low,
            memory_bytes: usage.memory_bytes,
        });
    Ok(json::response(
        StatusCode::OK,
        &wire::NodeUsages {
            nodes: nodes.collect(),
        },
    ))
}

fn load(depth: Depth) -> wire::Load {
    wire::Load {
        backlog: depth.backlog,
        in_flight: depth.in_flight,
        dead_letters: depth.dead_letters,
        oldest_age_ms: depth.oldest_age_ms,
    }
}

fn summary(queue: QueueSummary) -> wire::QueueSummary {
    wire::QueueSummary {
        kind: kind_name(queue.kind).to_owned(),
        name: queue.name,
        load: load(queue.depth),
        paused: queue.paused,
        dead_letter_queue: queue.dead_letter_queue,
        is_dead_letter_queue: queue.is_dead_letter_queue,
    }
}
