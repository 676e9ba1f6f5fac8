//! The Prometheus series. Labels are bounded: queues, groups, partitions, peers and verbs, but never lanes.

use std::sync::atomic::Ordering;
use std::time::Duration;

use laneway_node::inspect::{LargeHistory, MessageQueueReport};
use laneway_node::lanes::GroupRate;
use laneway_node::memory::{MemoryAccount, MemoryKind};
use laneway_node::quotas::QuotaUsage;
use laneway_node::routing::is_missing;
use laneway_node::state::StateSummary;
use laneway_node::{ClusterStatus, GroupInfo, Metrics, Node, NodeStatus, QueueMetrics, Unsettled};

use crate::exposition::{Page, Value};
use crate::gateway::Gateway;
use crate::gateway::counts::STATUS_CLASSES;
use crate::stamp::age;

#[rustfmt::skip]
pub(super) fn node(page: &mut Page, status: &NodeStatus, metrics: &Metrics) {
    page.add_all(&[("version", status.version)], &[("build_info", 1, "Always 1; the label has the version.")]);
    page.add("uptime_seconds", "Time since the start.", &[], Value::Float(status.uptime.as_secs_f64()));
    for (mode, seconds) in [("user", metrics.cpu_seconds.0), ("system", metrics.cpu_seconds.1)] {
        page.add("cpu_seconds_total", "CPU time of the process.", &[("mode", mode)], Value::Float(seconds));
    }
    let storage = &status.storage;
    page.add_all(&[], &[
        ("memory_resident_bytes", metrics.memory_bytes, "Resident memory of the process."),
        ("disk_free_bytes", status.disk_free_bytes, "Free space on the data directory's file system."),
        ("disk_low", status.disk_low.into(), "1 while pushes are rejected because the disk lacks space or inodes."),
        ("parked_pops", status.parked_pops, "Waiting long polls."),
        ("messages_duplicate_total", metrics.duplicates, "Pushed messages that were duplicates."),
        ("wal_bytes", storage.wal_bytes, "Size of the WAL segments in use."),
        ("wal_syncs_total", storage.wal_syncs, "Syncs of the WAL."),
        ("backlog_bytes", storage.backlog_bytes, "Size of the backlog files."),
        ("backlog_live_bytes", storage.backlog_live_bytes, "Live bytes in the backlog files."),
        ("dedup_bytes", storage.dedup_bytes, "Size of the deduplication store."),
        ("checkpoint_bytes", storage.checkpoint_bytes, "Size of the checkpoint files."),
        ("damaged_files", storage.damaged_files, "Corrupt files that are still needed; /readyz names them."),
    ]);
    for (name, histogram, help) in [
        ("wal_sync_seconds", &metrics.sync_seconds, "Duration of a WAL sync."),
        ("commit_seconds", &metrics.commit_seconds, "Time from proposing an entry to applying it."),
    ] {
        page.add(name, help, &[], Value::NodeHistogram(histogram.clone()));
    }
    for group in &status.groups {
        page.add_all(&[("partition", &group.partition.to_string())], &[
            ("partition_term", group.term, "Raft term."),
            ("partition_leader_node", group.leader.unwrap_or(0).into(), "The leader; 0 if none is known."),
            ("partition_leads", group.leads.into(), "1 if this node leads the partition and has a quorum."),
            ("partition_last_index", group.last_index, "Last index in the log."),
            ("partition_commit_index", group.commit_index, "Last committed index."),
            ("partition_applied_index", group.applied_index, "Last applied index."),
            ("partition_checkpoint_index", group.checkpoint_index, "Index of the newest checkpoint."),
            ("partition_stopped", group.stopped.is_some().into(), "1 if stopped after repeated faults."),
        ]);
    }
}

#[rustfmt::skip]
pub(super) fn memory(page: &mut Page, account: &MemoryAccount, dormant_lanes: u64, dormant_jobs: u64) {
    for kind in MemoryKind::ALL {
        page.add_all(&[("kind", kind.as_str())], &[
            ("memory_bytes", account.used_bytes(kind), "Memory that counts towards memory_bytes_max."),
        ]);
    }
    page.add_all(&[], &[
        ("memory_bytes_max", account.total_bytes(), "The node's memory limit."),
        ("memory_stored_bytes_max", account.stored_bytes_max(), "The part of the memory limit that the kinds catalog, partitions and topics share."),
        ("memory_untracked_bytes", account.untracked_bytes(), "Anonymous memory of the process beyond laneway_memory_bytes, such as caches and free pages."),
        ("dormant_lanes", dormant_lanes, "Idle lanes that this node's replicas keep in packed form."),
        ("dormant_jobs", dormant_jobs, "Waiting, sleeping and dead jobs that this node's replicas keep in packed form."),
    ]);
}

#[rustfmt::skip]
pub(super) fn message_totals(page: &mut Page, metrics: &Metrics) {
    page.add_all(&[], &[
        ("messages_pushed_total", metrics.pushed, "Messages pushed."),
        ("messages_delivered_total", metrics.delivered, "Messages delivered."),
        ("messages_settled_total", metrics.settled, "Messages settled by acks."),
        ("messages_dead_lettered_total", metrics.dead_lettered, "Messages dead-lettered."),
        ("leases_expired_total", metrics.expired_leases, "Leases that expired."),
    ]);
}

#[rustfmt::skip]
pub(super) fn message_queue_totals(page: &mut Page, node: &Node) {
    let messages = node.message_queues();
    page.add_all(&[], &[
        ("message_queues_sent_total", messages.sent_total(), "Messages and jobs sent to message queues through this node, without duplicates."),
        ("message_queues_acknowledged_total", messages.acknowledged_total(), "Messages and jobs of message queues acknowledged through this node."),
        ("job_logs_left_out_total", messages.logs_left_out_total(), "Logs of jobs that came through this node and were left out, for lack of memory or disk."),
    ]);
}

#[rustfmt::skip]
pub(super) fn cluster(page: &mut Page, node: &Node, cluster: &ClusterStatus) {
    let quorum = cluster.unserved.is_empty().into();
    page.add_all(&[], &[("quorum", quorum, "1 if every partition has a reachable leader with a quorum.")]);
    for group in &cluster.groups {
        let quorum = !cluster.unserved.contains_key(&group.partition);
        page.add_all(&[("partition", &group.partition.to_string())], &[
            ("partition_quorum", quorum.into(), "1 if the partition has a reachable leader with a quorum."),
        ]);
    }
    for peer in cluster.nodes.iter().filter(|peer| peer.node != cluster.node && !node.is_outsider(peer.node)) {
        page.add_all(&[("peer", &peer.node.to_string())], &[
            ("peer_up", peer.connected.into(), "1 if the peer is connected and responding."),
        ]);
    }
}

pub(super) fn clock(page: &mut Page, node: &Node, offset_seconds: i64) {
    let help = "How far the timestamps of the partitions that this node leads are ahead of the clock; negative if behind.";
    page.add(
        "clock_offset_seconds",
        help,
        &[],
        Value::Float(offset_seconds as f64),
    );
    let seconds = node.clock_jump().unwrap_or_default().as_secs();
    let help = "Size of a clock jump that awaits confirmation; 0 if none.";
    page.add("clock_jump_seconds", help, &[], Value::Int(seconds));
}

pub(super) fn http(page: &mut Page, gateway: &Gateway) {
    for (verb, counts) in &gateway.counts.verbs {
        let requests = counts.requests();
        for (class, count) in STATUS_CLASSES
            .into_iter()
            .zip(requests)
            .filter(|(_, count)| *count > 0)
        {
            let labels = [("verb", *verb), ("status", class)];
            page.add_all(&labels, &[("http_requests_total", count, "HTTP requests.")]);
        }
        if requests.iter().any(|count| *count > 0) {
            let help = "Time until the response starts, including the wait of a long poll.";
            let latency = Value::Histogram(counts.latency.clone());
            page.add("http_request_duration_seconds", help, &[("verb", verb)], latency);
        }
    }
    let connections = gateway.counts.connections.load(Ordering::Relaxed);
    let (bodies, responses) = (gateway.bodies.held_bytes(), gateway.responses.used_bytes());
    page.add_all(
        &[],
        &[
            ("http_connections", connections, "Open HTTP connections."),
            (
                "http_connections_max",
                gateway.config.connections_max as u64,
                "The limit of open HTTP connections.",
            ),
            (
                "log_lines_dropped_total",
                (gateway.config.dropped_log_lines)(),
                "Log lines lost because standard error was read too slowly.",
            ),
            ("http_body_bytes", bodies, "Request bodies in memory."),
            ("http_response_bytes", responses, "Responses in flight."),
        ],
    );
}

#[rustfmt::skip]
pub(super) fn lane_queue_totals(page: &mut Page, queues: &[QueueMetrics]) {
    let sum = |count: fn(&QueueMetrics) -> u64| queues.iter().map(count).sum();
    page.add_all(&[], &[
        ("queues", queues.len() as u64, "Lane queues."),
        ("messages_ready", sum(|queue| queue.ready), "Sum of laneway_queue_ready_messages."),
        ("messages_leased", sum(|queue| queue.leased), "Leased messages."),
        ("dead_letters", sum(|queue| queue.dead), "Stored dead letters."),
        ("lanes", sum(|queue| queue.lanes), "Lanes of all queues."),
    ]);
}

#[rustfmt::skip]
pub(super) fn lane_queues(page: &mut Page, queues: &[QueueMetrics], large: &[LargeHistory]) {
    for queue in queues {
        let is_large = large.iter().any(|history| history.queue == queue.queue);
        page.add_all(&[("queue", &queue.queue)], &[
            ("queue_ready_messages", queue.ready, "Unleased backlog of each lane's slowest group, summed."),
            ("queue_leased_messages", queue.leased, "Leased messages."),
            ("queue_dead_letters", queue.dead, "Stored dead letters."),
            ("queue_lanes", queue.lanes, "Lanes."),
            ("queue_needs_retention", is_large.into(), "1 if it has no retention, and its settled messages take over a tenth of a node's disk."),
        ]);
    }
}

#[rustfmt::skip]
pub(super) fn group(page: &mut Page, group: &GroupInfo, unsettled: Unsettled) {
    let labels = [("queue", &*group.queue), ("group", &*group.row.name)];
    let oldest = age(group.oldest_ready, group.now);
    page.add_all(&labels, &[
        ("group_lag_messages", group.lag, "Unsettled messages, including leased ones."),
        ("group_oldest_ready_seconds", oldest, "Longest wait of a message in an unleased lane; 0 if none."),
        ("group_oldest_unsettled_seconds", unsettled.oldest_age_ms / 1000, "Age of the oldest unsettled message; 0 if none."),
        ("group_stuck_lanes", unsettled.stuck_lanes, "Lanes whose first unsettled message has failed or timed out."),
    ]);
}

pub(super) fn group_rates(page: &mut Page, rates: &[GroupRate]) {
    let help = "Time in which the group's rate held pops back; only for groups that have a rate.";
    for rate in rates {
        if let Some(micros) = rate.throttled_us {
            let labels = [("queue", &*rate.queue), ("group", &*rate.group)];
            let seconds = Value::Float(Duration::from_micros(micros).as_secs_f64());
            page.add("group_throttled_seconds_total", help, &labels, seconds);
        }
    }
}

#[rustfmt::skip]
pub(super) fn message_queue(page: &mut Page, report: &MessageQueueReport) {
    let (queue, counts) = (&report.queue, &report.counts);
    let labels = [("project", &*queue.project), ("queue", &*queue.name)];
    let oldest = counts.oldest_visible_age_ms.unwrap_or(0) / 1000;
    page.add_all(&labels, &[
        ("message_queue_visible", counts.visible, "Messages that can be received."),
        ("message_queue_in_flight", counts.in_flight, "Messages that are received and not settled."),
        ("message_queue_delayed", counts.delayed, "Messages that wait for their delay to end."),
        ("message_queue_oldest_visible_seconds", oldest, "Age of the oldest visible message that no limit or pause of its group holds back; 0 if none."),
        ("message_queue_dead_letters", counts.dead_lettered, "Its messages now in its dead-letter queue."),
        ("message_queue_dead_lettered_total", counts.dead_lettered_total, "Messages dead-lettered."),
        ("message_queue_is_dead_letter_queue", report.is_dead_letter_queue.into(), "1 if it takes the dead letters of a queue or realm."),
        ("message_queue_oldest_unsettled_seconds", report.unsettled.oldest_age_ms / 1000, "Age of the oldest message, also if it is in flight or delayed; 0 if none."),
        ("message_queue_stuck_lanes", report.unsettled.stuck_lanes, "FIFO groups whose first message has failed or timed out; in a standard queue, such messages."),
    ]);
}

#[rustfmt::skip]
pub(super) async fn retention(page: &mut Page, node: &Node) {
    for (subject, note) in node.inspector().retention_reports().await {
        page.add_all(&[("kind", subject.kind()), ("project", &subject.project), ("queue", &subject.name)], &[
            ("retention_deleted_messages", note.deleted, "Unsettled messages that retention deleted; 0 again after seven days without a deletion."),
            ("retention_deletes_soon", note.deletes_at.is_some().into(), "1 if an unsettled message is in the last quarter of its retention, and will then be deleted."),
        ]);
    }
}

#[rustfmt::skip]
pub(super) fn quotas(page: &mut Page, all: &[QuotaUsage]) {
    for usage in all {
        let labels = [("project", &*usage.project), ("quota", usage.quota)];
        page.add_all(&labels, &[("quota_used", usage.used, "Usage of a quota; storedBytes only where it has a limit.")]);
        if let Some(limit) = usage.limit {
            page.add_all(&labels, &[("quota_limit", limit, "The limit of a quota that has one.")]);
        }
    }
}

#[rustfmt::skip]
pub(super) fn state(page: &mut Page, partitions: &[StateSummary]) {
    let StateSummary { counts, timer_lag_us } = StateSummary::total(partitions);
    let fullest = partitions.iter().map(|partition| partition.counts.bytes).max().unwrap_or(0);
    page.add_all(&[], &[
        ("kv_keys", counts.keys, "Keys in all KV namespaces, without lock permits."),
        ("lock_permits", counts.permits, "Permits of locks and semaphores that are held."),
        ("timers_pending", counts.timers, "Timers that have not fired, including failing ones."),
        ("timers_failing", counts.failing_timers, "Timers whose last attempt to fire failed."),
        ("stream_rows", counts.stream_rows, "Rows of stream state."),
        ("state_memory_bytes", counts.bytes, "Estimated memory of one replica of all keys, permits, timers and stream rows."),
        ("state_fullest_partition_bytes", fullest, "The largest part of laneway_state_memory_bytes in one partition; the limit is 1 GiB, and half of that for one namespace or queue."),
    ]);
    let help = "How long the most overdue timer has waited for its next attempt; 0 if none.";
    page.add("timer_lag_seconds", help, &[], Value::Float(Duration::from_micros(timer_lag_us).as_secs_f64()));
}

#[rustfmt::skip]
pub(super) fn tasks(page: &mut Page, node: &Node) {
    for (task, stats) in node.background().stats() {
        let labels = [("task", task.name())];
        page.add_all(&labels, &[
            ("task_failures_total", stats.failures, "Errors and panics of a background task."),
            ("task_panics_total", stats.panics, "Panics of a background task. It is restarted after each."),
        ]);
        if let Some(at) = stats.last_success {
            let help = "When a round of a background task last succeeded. An idle task runs no rounds.";
            page.add("task_last_success_timestamp_seconds", help, &labels, Value::Int(at.0 / 1_000_000));
        }
    }
}

#[rustfmt::skip]
pub(super) fn timer_totals(page: &mut Page, node: &Node) {
    let (fired, postponed) = node.state().timer_totals();
    page.add_all(&[], &[
        ("timers_fired_total", fired, "Timers that this node fired."),
        ("timers_postponed_total", postponed, "Attempts of this node to fire a timer that failed and will be repeated."),
    ]);
}

#[rustfmt::skip]
pub(super) fn schedule_totals(page: &mut Page, node: &Node) {
    let totals = node.schedules().totals();
    page.add_all(&[], &[
        ("schedule_runs_total", totals.runs, "Runs of schedules that this node sent, without manual ones."),
        ("schedule_failures_total", totals.failures, "Attempts of this node to run a schedule that failed."),
        ("schedules_failing", totals.failing, "Schedules whose last attempt failed; 0 unless this node leads the catalog."),
    ]);
}

#[rustfmt::skip]
pub(super) fn missing_partitions(page: &mut Page, node: &Node) {
    for id in node.group_ids() {
        page.add_all(&[("partition", &id.to_string())], &[
            ("partition_missing", is_missing(id).into(), "1 if the partition is down, so that this page leaves it out."),
        ]);
    }
}
