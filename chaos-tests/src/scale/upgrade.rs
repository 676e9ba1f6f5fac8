//! A rolling upgrade from the previous release with membership changes, a rollback, and the upgrade again
//! with its finalization.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use laneway_sim::oracle::history::{Fault, FaultKind, Record};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::FOUNDERS;
use super::operator::{GROW, GROWTH, Operator, POLL, STEP_TIMEOUT};
use crate::cluster::{READY_MAX, replicas};
use crate::stats::say;
use crate::workload::leftovers::metric;

const CLUSTER: &str = "/admin/v1/cluster";
const CHANGES: &str = "/admin/v1/cluster/changes";
const FEATURES: &str = "/api/v1/cluster/features";
const FINALIZE: &str = "/admin/v1/cluster/finalize";

/// How long the load runs on each mix of versions.
const DWELL: Duration = Duration::from_secs(4);

const WAITING_JOBS: u64 = 100;

impl Operator<'_> {
    pub(super) async fn upgrade(mut self, older: &Path, newer: &Path) -> anyhow::Result<()> {
        let old_level = self.level().await?;
        self.send_jobs().await?;
        // Without node 2, every commit needs both versions: first under a new leader, then under an old one.
        self.roll(&[1], newer).await?;
        self.remove_and_add(2, 1).await?;
        self.roll(&[2], newer).await?;
        self.remove_and_add(2, 3).await?;
        let early = self.nodes.post(1, FINALIZE, &json!({})).await?;
        ensure!(
            early.status == 409,
            "finalized with an old node: {}",
            early.brief()
        );
        // Both versions must apply a split alike.
        self.request(GROW, json!({"partitions": 6})).await?;
        self.wait_for(GROWTH, |growth| growth["partitions"] == 6).await?;
        self.roll(&[3], newer).await?;

        self.roll(&[3, 2, 1], older).await?;
        ensure!(
            self.level().await? == old_level,
            "the level rose before finalizing"
        );
        say(format_args!("PASS rolled back at feature level {old_level}"));

        self.roll(&FOUNDERS, newer).await?;
        self.request(FINALIZE, json!({})).await?;
        self.wait_for(FEATURES, |features| features["level"].as_u64() > Some(old_level))
            .await?;
        self.wait_for_dormant_jobs().await?;
        let from = self.replace_binary(2, older)?;
        let ended = self.nodes.ended(2, READY_MAX)?;
        ensure!(
            ended.is_some_and(|status| !status.success()),
            "the old binary runs on finalized data"
        );
        newer.clone_into(&mut self.nodes.options_mut(2)?.binary);
        self.nodes.start(2)?;
        self.rejoin(2, FaultKind::Kill, from).await?;
        self.wait_for_dormant_jobs().await?;
        say(format_args!(
            "PASS finalized at feature level {}",
            self.level().await?
        ));
        Ok(())
    }

    /// Nobody receives them. They share a FIFO group, so they fit one pack and a retry adds none.
    async fn send_jobs(&self) -> anyhow::Result<()> {
        self.request("/v1/queues", json!({"name": "waiting", "type": "fifo"}))
            .await?;
        let job = |n: u64| json!({"body": "job", "keep": "1d", "groupId": "g", "dedupId": n.to_string()});
        let jobs: Vec<_> = (0..WAITING_JOBS).map(job).collect();
        self.request("/v1/queues/waiting/messages", json!({"messages": jobs}))
            .await
    }

    /// A node's files do not show this, because it may defer a small checkpoint.
    async fn wait_for_dormant_jobs(&self) -> anyhow::Result<()> {
        let started = Instant::now();
        for node in FOUNDERS {
            loop {
                let page = self.nodes.get_bytes(node, "/metrics/prometheus").await?;
                let jobs = metric(&String::from_utf8_lossy(&page), "laneway_dormant_jobs");
                if jobs == Some(WAITING_JOBS) {
                    break;
                }
                ensure!(
                    started.elapsed() < STEP_TIMEOUT,
                    "node {node} has {jobs:?} dormant jobs"
                );
                sleep(POLL).await;
            }
        }
        say(format_args!("PASS every node has {WAITING_JOBS} dormant jobs"));
        Ok(())
    }

    async fn level(&self) -> anyhow::Result<u64> {
        let features: Value = self.nodes.get(1, FEATURES).await?;
        features["level"].as_u64().context("no feature level")
    }

    async fn roll(&mut self, nodes: &[u16], binary: &Path) -> anyhow::Result<()> {
        for node in nodes {
            let from = self.replace_binary(*node, binary)?;
            self.rejoin(*node, FaultKind::Kill, from).await?;
            say(format_args!("node {node} runs {}", binary.display()));
        }
        Ok(())
    }

    /// Gives all groups to `leader`, which then takes `node` out of them and puts it back.
    async fn remove_and_add(&mut self, node: u16, leader: u16) -> anyhow::Result<()> {
        let from = self.recorder.now();
        self.request(CHANGES, json!({"change": "transfer_leader", "node": leader}))
            .await?;
        for (change, votes) in [("remove_node", false), ("add_node", true)] {
            self.request(CHANGES, json!({"change": change, "node": node}))
                .await?;
            self.wait_for(CLUSTER, |view| all_groups_agree(view, node, votes))
                .await?;
        }
        self.rejoin(node, FaultKind::Membership, from).await?;
        say(format_args!(
            "PASS node {node} was removed and added under leader {leader}"
        ));
        Ok(())
    }

    /// Returns when the node was stopped.
    fn replace_binary(&mut self, node: u16, binary: &Path) -> anyhow::Result<u64> {
        let from = self.recorder.now();
        self.nodes.stop(node)?;
        binary.clone_into(&mut self.nodes.options_mut(node)?.binary);
        self.nodes.start(node)?;
        Ok(from)
    }

    /// Waits for a node that has been away since `from`, and then compares the replicas under load.
    async fn rejoin(&mut self, node: u16, kind: FaultKind, from: u64) -> anyhow::Result<()> {
        self.nodes.ready_all(READY_MAX).await?;
        self.recorder.record(&Record::Fault(Fault {
            kind,
            name: "upgrade".to_owned(),
            nodes: vec![node.into()],
            from,
            until: Some(self.recorder.now()),
            quorum: true,
        }));
        sleep(DWELL).await;
        replicas::sample(self.nodes, self.recorder).await;
        Ok(())
    }
}

/// Whether `node` is a voter of every group, or with `votes` false, of none.
fn all_groups_agree(view: &Value, node: u16, votes: bool) -> bool {
    let has_voter = |group: &Value| {
        let mut members = group["members"].as_array().into_iter().flatten();
        members.any(|member| member["node"] == node && member["voter"] == true)
    };
    let groups = view["groups"].as_array().filter(|groups| !groups.is_empty());
    groups.is_some_and(|groups| groups.iter().all(|group| has_voter(group) == votes))
}
