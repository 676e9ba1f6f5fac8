//! `laneway ctl status` and `ready`.

use std::fmt::Write as _;

use anyhow::Result;
use laneway_client::Client;
use laneway_client::wire::{GroupStatus, StatusResponse};

use super::table::{Table, masked};
use super::{fail_after_printing, known_id, shown};

pub(super) async fn run(client: &Client, json: bool) -> Result<String> {
    let response = client.status().await?;
    let report = shown(json, &response, status)?;
    if response.ready {
        return Ok(report);
    }
    let reason = response.reasons.first().map_or("", String::as_str);
    fail_after_printing(&report, &format!("node {} is not ready: {reason}", response.node))
}

pub(super) async fn ready(client: &Client, only_node: bool, json: bool) -> Result<String> {
    let probe = if only_node {
        client.node_ready().await?
    } else {
        client.ready().await?
    };
    shown(json, &probe, |_| "ready\n".to_owned())
}

fn status(status: &StatusResponse) -> String {
    let mut text = String::new();
    let ready = if status.ready { "ready" } else { "not ready" };
    let StatusResponse {
        version,
        node,
        cluster,
        cluster_id,
        uptime_seconds,
        data_dir,
        ..
    } = status;
    let cluster_id = known_id(cluster_id);
    let _ = writeln!(
        text,
        "laneway {version}, node {node} of cluster {cluster} ({cluster_id}): {ready}, up {uptime_seconds:.0} s"
    );
    for reason in &status.reasons {
        let _ = writeln!(text, "  {}", masked(reason));
    }
    let low = if status.disk_low {
        ", pushes are rejected"
    } else {
        ""
    };
    let _ = writeln!(
        text,
        "data in {data_dir}, {} MiB free{low}",
        mib(status.disk_free_bytes)
    );
    let storage = &status.storage;
    let (backlog, live) = (mib(storage.backlog_bytes), mib(storage.backlog_live_bytes));
    let (wal, dedup, checkpoint) = (
        mib(storage.wal_bytes),
        mib(storage.dedup_bytes),
        mib(storage.checkpoint_bytes),
    );
    let _ = writeln!(
        text,
        "MiB: wal {wal}, backlog {backlog} ({live} live), dedup {dedup}, checkpoints {checkpoint}"
    );
    let _ = writeln!(
        text,
        "long polls: {}, wal syncs: {}\n",
        status.parked_pops, storage.wal_syncs
    );
    text + &groups(&status.groups)
}

fn groups(groups: &[GroupStatus]) -> String {
    let mut table = Table::new([
        "PARTITION",
        "TERM",
        "LEADER",
        "LAST",
        "COMMITTED",
        "APPLIED",
        "CHECKPOINT",
        "STATE",
    ]);
    for group in groups {
        let state = group
            .stopped
            .clone()
            .unwrap_or_else(|| if group.leads { "leads" } else { "follows" }.to_owned());
        table.whole_row([
            group.partition.clone(),
            group.term.to_string(),
            group
                .leader
                .map_or_else(|| "-".to_owned(), |leader| leader.to_string()),
            group.last_index.to_string(),
            group.commit_index.to_string(),
            group.applied_index.to_string(),
            group.checkpoint_index.to_string(),
            state,
        ]);
    }
    table.to_string()
}

fn mib(bytes: u64) -> u64 {
    bytes / (1024 * 1024)
}
