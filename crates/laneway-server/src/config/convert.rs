//! From the files' tables, whose ranges are checked, to the configuration of the node and its gateway.

use std::time::Duration;

use laneway_core::settings::GroupStart;
use laneway_http::{HttpConfig, Origin};
use laneway_node::memory::ProcessLimit;
use laneway_node::{
    FeatureLevel, NodeConfig, NodeLimits, NodeSettings, PeerNetOptions, RaftOptions, StorageOptions,
};
use laneway_webhook::AddressPolicy;

use super::check::{Checker, quoted};
use super::raw::{
    RawClusterFile, RawClusterLimits, RawGroupStart, RawLimitSettings, RawNodeFile, RawRaft, RawStorage,
    RawWebhooks,
};
use super::{ConfigError, sqs};

pub(super) fn node(
    cluster: &RawClusterFile,
    raw: &RawNodeFile,
    peers: Option<PeerNetOptions>,
    checker: &Checker<'_>,
) -> Result<NodeConfig, ConfigError> {
    Ok(NodeConfig {
        data_dir: checker.resolve("data_dir", &raw.data_dir)?,
        node: raw.node,
        cluster: cluster.name.clone(),
        partitions: cluster.partitions,
        limits: limits(&cluster.limits, &raw.limits),
        storage: storage(&raw.storage),
        raft: raft(&cluster.raft),
        peers,
        encryption_keys: Vec::new(),
        settings: settings(cluster, raw),
    })
}

fn settings(cluster: &RawClusterFile, raw: &RawNodeFile) -> NodeSettings {
    let mut settings = NodeSettings::default();
    settings.replicas = (cluster.replicas > 0).then_some(cluster.replicas);
    settings.attribute_prefix.clone_from(&cluster.attribute_prefix);
    settings.zone = (!raw.zone.is_empty()).then(|| raw.zone.clone());
    settings.may_bootstrap = raw.bootstrap;
    settings.trust_local_keys = raw.trust_local_keys;
    settings.clock_jump_ms_max = raw.clock_jump_ms_max;
    settings.messages_in_flight_max = raw.limits.messages_in_flight_max;
    settings.entries_in_flight_max = raw.limits.entries_in_flight_max;
    if raw.feature_level_max > 0 {
        settings.feature_level_max = FeatureLevel(raw.feature_level_max);
    }
    if raw.memory_bytes_max > 0 {
        settings.memory_bytes_max = raw.memory_bytes_max;
    }
    settings.process_limit = (raw.process_bytes_max > 0).then_some(ProcessLimit {
        bytes: raw.process_bytes_max,
        is_configured: true,
    });
    settings
}

fn limits(cluster: &RawClusterLimits, node: &RawLimitSettings) -> NodeLimits {
    NodeLimits {
        commands_max: node.commands_max,
        in_flight_bytes_max: node.in_flight_bytes_max,
        entry_bytes_max: node.entry_bytes_max,
        parked_pops_max: node.parked_pops_max,
        lanes_max: cluster.lanes_max,
        queues_max: cluster.queues_max,
        groups_max: cluster.groups_max,
        kept_answers_max: cluster.kept_answers_max,
        kept_answer_ms: cluster.kept_answer_ms,
        pop_bytes_max: node.pop_bytes_max,
        pop_messages_max: node.pop_messages_max,
        ack_items_max: node.ack_items_max,
        resolve_scan_max: node.resolve_scan_max,
        span_cache_messages_max: node.span_cache_messages_max,
        dedup_bytes_max: node.dedup_bytes_max,
        disk_free_bytes_min: node.disk_free_bytes_min,
        leader_wait_ms: node.leader_wait_ms,
        outcome_wait_ms: node.outcome_wait_ms,
        names_bytes_max: cluster.names_bytes_max,
        transaction_id_bytes_max: cluster.transaction_id_bytes_max,
    }
}

fn storage(raw: &RawStorage) -> StorageOptions {
    StorageOptions {
        wal_segment_bytes: raw.wal_segment_bytes,
        wal_segments_max: raw.wal_segments_max,
        tail_cache_bytes: raw.tail_cache_bytes,
        checkpoint_ms_max: raw.checkpoint_ms_max,
        runs_in_memory_max: raw.runs_in_memory_max,
        dedup_rows_in_memory_max: raw.dedup_rows_in_memory_max,
        debug_journal_bytes_max: raw.debug_journal_bytes_max,
    }
}

fn raft(raw: &RawRaft) -> RaftOptions {
    RaftOptions {
        heartbeat_ms: raw.heartbeat_ms,
        election_ms_min: raw.election_ms_min,
        election_ms_max: raw.election_ms_max,
    }
}

pub(super) fn http(file: &RawNodeFile, checker: &Checker<'_>) -> Result<HttpConfig, ConfigError> {
    let raw = &file.http;
    Ok(HttpConfig {
        body_bytes_max: raw.body_bytes_max,
        bodies_bytes_max: raw.bodies_bytes_max,
        connections_max: raw.connections_max,
        head_read_timeout: Duration::from_millis(raw.head_read_timeout_ms),
        body_read_timeout: Duration::from_millis(raw.body_read_timeout_ms),
        shutdown_timeout: Duration::from_millis(raw.shutdown_timeout_ms),
        group_start_default: match raw.group_start_default {
            RawGroupStart::New => GroupStart::Registration,
            RawGroupStart::All => GroupStart::Beginning,
        },
        responses_bytes_max: raw.responses_bytes_max,
        api_keys: raw.api_keys,
        allowed_origins: origins(&raw.allowed_origins, checker)?,
        webhook_addresses: webhook_addresses(&file.webhooks, checker)?,
        sqs: sqs::settings(&file.sqs, checker)?,
        ..HttpConfig::default()
    })
}

fn origins(raw: &[String], checker: &Checker<'_>) -> Result<Vec<Origin>, ConfigError> {
    let wanted =
        "a scheme, a host and an optional port, such as https://app.example.com, with no path or wildcard";
    let parse = |origin: &String| {
        Origin::parse(origin).ok_or_else(|| checker.refusal("http.allowed_origins", quoted(origin), wanted))
    };
    raw.iter().map(parse).collect()
}

fn webhook_addresses(raw: &RawWebhooks, checker: &Checker<'_>) -> Result<AddressPolicy, ConfigError> {
    let invalid =
        |key, range: &str| checker.refusal(key, quoted(range), "an IP address or a range such as 10.0.0.0/8");
    let mut policy = AddressPolicy::default();
    for range in &raw.allow {
        policy
            .allow(range)
            .map_err(|_| invalid("webhooks.allow", range))?;
    }
    for range in &raw.deny {
        policy.deny(range).map_err(|_| invalid("webhooks.deny", range))?;
    }
    Ok(policy)
}
