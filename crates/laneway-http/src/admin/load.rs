//! `GET /api/v1/cluster/load`, `POST /admin/v1/cluster/leaders`, and the load metrics.

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use laneway_node::Node;
use laneway_node::cluster::{LeaderChange, PartitionLoad};
use laneway_wire::load as wire;

use super::cluster::group;
use crate::audit_note::AuditNote;
use crate::error::ApiError;
use crate::exposition::{Page, Value};
use crate::gateway::Gateway;
use crate::json;
use crate::queue_kind::kind_name;

pub(crate) async fn show(gateway: Gateway, _: Request) -> Result<Response, ApiError> {
    let reports = gateway.node.load().await;
    let names = gateway.node.inspector().listable_queues(gateway.principal());
    let mut nodes = Vec::new();
    let mut partitions = Vec::new();
    for report in &reports {
        nodes.push(sum(report.node, &Vec::from_iter(report.led.values())));
        for (id, load) in &report.led {
            let hottest = load.hottest.iter().filter_map(|spot| {
                let (kind, queue) = names.get(&spot.queue)?;
                Some(wire::HotSpot {
                    kind: kind_name(*kind).to_owned(),
                    queue: queue.clone(),
                    lane: spot.lane.clone(),
                    messages_per_second: spot.messages,
                })
            });
            partitions.push(wire::PartitionLoad {
                partition: id.to_string(),
                leader: sum(report.node, &[load]),
                hottest: hottest.collect(),
            });
        }
    }
    let commands = |load: &wire::PartitionLoad| load.leader.commands_per_second;
    partitions.sort_by(|a, b| commands(b).total_cmp(&commands(a)));
    let load = wire::ClusterLoad {
        leaders: settings(&gateway.node),
        nodes,
        partitions,
    };
    Ok(json::response(StatusCode::OK, &load))
}

fn sum(node: u16, loads: &[&PartitionLoad]) -> wire::LoadRates {
    // `Iterator::sum` of no floats is -0.
    let of = |rate: fn(&PartitionLoad) -> f64| loads.iter().fold(0.0, |sum, load| sum + rate(load));
    wire::LoadRates {
        node,
        commands_per_second: of(|load| load.commands),
        bytes_per_second: of(|load| load.bytes),
        busy: of(|load| load.actor_seconds),
    }
}

pub(crate) async fn change(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let (_, received) = gateway.receive(request).await?;
    let request: wire::LeadersRequest = json::parse(&received.bytes)?;
    let only = group(request.partition.as_deref())?;
    let change = match (request.action.as_str(), request.node, request.balance_above) {
        ("pin", Some(node), None) => LeaderChange::Pin(only, node),
        ("unpin", None, None) => LeaderChange::Unpin(only),
        ("balance", None, Some(commands)) if only.is_none() => LeaderChange::BalanceAbove(commands),
        _ => {
            return Err(ApiError::bad_request(
                "action must be pin with node, or unpin, each with an optional partition; or balance with balanceAbove",
            ));
        }
    };
    let changed = gateway.node.change_leaders(change).await;
    let response = changed.map(|()| json::response(StatusCode::OK, &settings(&gateway.node)));
    Ok(AuditNote::body(&request, false).on_result(response))
}

fn settings(node: &Node) -> wire::LeaderSettings {
    let overrides = node.leader_overrides();
    let pins = overrides.pinned.iter().map(|(id, node)| wire::LeaderPin {
        partition: id.to_string(),
        node: *node,
    });
    wire::LeaderSettings {
        balance_above: overrides.balance_above(),
        pins: pins.collect(),
    }
}

#[rustfmt::skip]
pub(super) fn metrics(page: &mut Page, node: &Node) {
    page.add_all(&[], &[("peer_requests_total", node.peer_requests(), "Requests sent to other nodes, including Raft's.")]);
    for (id, work) in node.partition_work() {
        let id = id.to_string();
        let labels = [("partition", id.as_str())];
        page.add_all(&labels, &[
            ("partition_commands_total", work.commands, "Commands that this replica applied, without ticks."),
            ("partition_bytes_total", work.bytes, "Size of the entries that this replica applied."),
        ]);
        let help = "Time in which this replica's actor was busy.";
        page.add("partition_actor_seconds_total", help, &labels, Value::Float(work.actor_time.as_secs_f64()));
    }
}
