//! `GET /metrics` (JSON, or text for who prefers it), `/metrics/prometheus` and `/metrics/detailed` (text)

use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::extract::Request;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use laneway_node::routing::counts_are_partial;
use laneway_node::{ClusterStatus, Histogram, Metrics, Node, NodeStatus, QueueMetrics};
use laneway_wire::{
    CpuMetrics, HistogramMetrics, MemoryMetrics, MessageMetrics, MetricsReport, MetricsResponse,
    RequestMetrics,
};

use super::series;
use super::status::{group_status, storage};
use crate::error::ApiError;
use crate::exposition::Page;
use crate::gateway::Gateway;
use crate::json;

/// How long a scrape waits for the partition leaders.
const LEADER_TIMEOUT: Duration = Duration::from_millis(500);

/// The state of the node at one scrape.
struct Scrape {
    status: NodeStatus,
    cluster: ClusterStatus,
    metrics: Metrics,
    /// Whether `metrics.queues` has the counts of every partition.
    counts_known: bool,
    /// Whether the message totals in `metrics` cover every partition.
    totals_known: bool,
}

impl Scrape {
    async fn of(node: &Node) -> Self {
        let (mut status, cluster, mut metrics) = tokio::join!(node.status(), node.cluster(), node.metrics());
        for group in &mut status.groups {
            group.leads &= !cluster.unserved.contains_key(&group.partition);
        }
        let mut counts_known = cluster.unserved.is_empty();
        // An empty list means either that there are no queues or that a leader did not respond.
        if counts_known && metrics.queues.is_empty() {
            match tokio::time::timeout(LEADER_TIMEOUT, node.unconfirmed_queue_gauges()).await {
                Ok(Ok(queues)) => metrics.queues = queues,
                _ => counts_known = false,
            }
        }
        Self {
            status,
            cluster,
            metrics,
            counts_known,
            totals_known: node.knows_all_totals(),
        }
    }
}

pub(crate) async fn negotiated(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    if prefers_text(request.headers()) {
        return text(gateway, request).await;
    }
    let scrape = Scrape::of(&gateway.node).await;
    let report = MetricsReport {
        quorum: scrape.cluster.unserved.is_empty(),
        counts_known: scrape.counts_known && scrape.totals_known,
        metrics: answer(&scrape.status, scrape.metrics, &gateway),
    };
    Ok(json::response(StatusCode::OK, &report))
}

pub(crate) async fn text(gateway: Gateway, _: Request) -> Result<Response, ApiError> {
    let (scrape, placement, clock_offset) = tokio::join!(
        Scrape::of(&gateway.node),
        gateway.node.placement(),
        gateway.node.clock_offset_seconds()
    );
    let mut page = Page::default();
    series::node(&mut page, &scrape.status, &scrape.metrics);
    series::memory(
        &mut page,
        gateway.node.memory(),
        gateway.node.dormant_lanes(),
        gateway.node.dormant_jobs(),
    );
    series::cluster(&mut page, &gateway.node, &scrape.cluster);
    super::placement::metrics(&mut page, &placement);
    super::deployment::series(&mut page, &gateway);
    super::archive::series(&mut page, gateway.node.archive());
    super::load::metrics(&mut page, &gateway.node);
    series::clock(&mut page, &gateway.node, clock_offset);
    series::http(&mut page, &gateway);
    super::topics::totals(&mut page, &gateway);
    super::webhooks::totals(&mut page, gateway.node.message_queues());
    series::tasks(&mut page, &gateway.node);
    series::message_queue_totals(&mut page, &gateway.node);
    series::timer_totals(&mut page, &gateway.node);
    series::schedule_totals(&mut page, &gateway.node);
    super::jobs::throttled(&mut page, gateway.node.message_queues(), gateway.principal());
    super::jobs::ended(&mut page, gateway.node.message_queues(), gateway.principal());
    super::jobs::workflows(&mut page, gateway.node.jobs());
    if scrape.totals_known {
        series::message_totals(&mut page, &scrape.metrics);
    }
    if scrape.counts_known {
        series::lane_queue_totals(&mut page, &scrape.metrics.queues);
    }
    Ok(page.into_response())
}

/// Metrics per queue, consumer group, webhook and project, and the totals of the state store.
pub(crate) async fn detailed(gateway: Gateway, _: Request) -> Result<Response, ApiError> {
    let (node, mut page) = (&gateway.node, Page::default());
    let large = node.inspector().large_histories().await;
    series::lane_queues(&mut page, &node.queue_gauges().await?, &large);
    for (group, unsettled) in node.inspector().group_reports(None).await? {
        series::group(&mut page, &group, unsettled);
    }
    let mut queues = Vec::new();
    for report in node.inspector().message_queue_reports().await? {
        series::message_queue(&mut page, &report);
        queues.push(report.queue);
    }
    super::jobs::queues(&mut page, node.message_queues(), &queues).await?;
    super::topics::backlogs(&mut page, &gateway).await?;
    series::quotas(&mut page, &node.quota_usage().await?);
    series::state(&mut page, &node.state().partition_summaries().await?);
    // With a label of its own, a lower bound never continues the series of a whole figure.
    if counts_are_partial() {
        page.label_all("partial", "true");
    }
    super::webhooks::subscriptions(&mut page, node.message_queues()).await;
    series::group_rates(&mut page, &node.lane_controls().rates(None).await);
    series::retention(&mut page, node).await;
    series::missing_partitions(&mut page, node);
    Ok(page.into_response())
}

/// Whether `Accept` prefers text (as Prometheus does) to JSON. A bare `*/*` gets JSON, which the published
/// clients read.
fn prefers_text(headers: &HeaderMap) -> bool {
    let (mut text, mut json) = (0.0f32, 0.0f32);
    for value in headers
        .get_all(header::ACCEPT)
        .iter()
        .filter_map(|value| value.to_str().ok())
    {
        for range in value.split(',') {
            let mut parts = range.split(';').map(str::trim);
            let kind = parts.next().unwrap_or_default();
            let weight = parts
                .find_map(|part| part.strip_prefix("q="))
                .map_or(1.0, |q| q.parse().unwrap_or(0.0));
            match kind {
                "text/plain" | "application/openmetrics-text" => text = text.max(weight),
                "application/json" => json = json.max(weight),
                _ => {}
            }
        }
    }
    text > json
}

fn answer(status: &NodeStatus, metrics: Metrics, gateway: &Gateway) -> MetricsResponse {
    let sum = |of: fn(&QueueMetrics) -> u64| metrics.queues.iter().map(of).sum();
    MetricsResponse {
        uptime: status.uptime.as_secs_f64(),
        requests: RequestMetrics {
            total: gateway.counts.total(),
            rate: gateway.counts.rate(),
        },
        messages: MessageMetrics {
            pushed: metrics.pushed,
            duplicates: metrics.duplicates,
            delivered: metrics.delivered,
            settled: metrics.settled,
            dead_lettered: metrics.dead_lettered,
            expired_leases: metrics.expired_leases,
            ready: sum(|queue| queue.ready),
            leased: sum(|queue| queue.leased),
            dead: sum(|queue| queue.dead),
        },
        memory: MemoryMetrics {
            rss: metrics.memory_bytes,
        },
        cpu: CpuMetrics {
            user: metrics.cpu_seconds.0,
            system: metrics.cpu_seconds.1,
        },
        parked_pops: status.parked_pops,
        connections: gateway.counts.connections.load(Ordering::Relaxed),
        disk_free_bytes: status.disk_free_bytes,
        partitions: status.groups.iter().map(group_status).collect(),
        storage: storage(&status.storage),
        sync_seconds: histogram(metrics.sync_seconds),
        commit_seconds: histogram(metrics.commit_seconds),
    }
}

fn histogram(histogram: Histogram) -> HistogramMetrics {
    HistogramMetrics {
        bounds: histogram.bounds,
        counts: histogram.counts,
        sum: histogram.sum,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_who_prefers_text_gets_it() {
        let check = |accept: &str, text: bool| {
            let mut headers = HeaderMap::new();
            if !accept.is_empty() {
                headers.insert(header::ACCEPT, accept.parse().unwrap());
            }
            assert_eq!(prefers_text(&headers), text, "{accept}");
        };
        check("", false);
        check("*/*", false);
        check("application/json", false);
        check("application/json, text/plain, */*", false);
        check("text/plain", true);
        check("text/plain;version=0.0.4;q=0.5,application/json;q=0.4", true);
        let prometheus = "application/openmetrics-text;version=1.0.0;q=0.5,application/openmetrics-text;version=0.0.1;q=0.4,\
            text/plain;version=0.0.4;q=0.3,*/*;q=0.2";
        check(prometheus, true);
        check("text/plain;q=x", false);
        check(",;,q=", false);
    }
}
