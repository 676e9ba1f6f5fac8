//! The changes to the cluster, and the kills during each.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use laneway_rig::free_port;
use laneway_sim::oracle::history::{Fault, FaultKind, Record};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::cluster::READY_MAX;
use crate::cluster::nodes::{CATALOG, Nodes};
use crate::recorder::Recorder;
use crate::stats::say;

const PLACEMENT: &str = "/admin/v1/cluster/placement";
const PROGRESS: &str = "/api/v1/cluster/placement";
pub(super) const GROW: &str = "/admin/v1/cluster/growth";
pub(super) const GROWTH: &str = "/api/v1/cluster/growth";
/// The count that the cluster grows to.
pub(super) const PARTITIONS: u16 = 16;
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(180);
pub(super) const POLL: Duration = Duration::from_millis(200);
/// A member from start to end, which gets all requests.
const CONTACT: u16 = 3;

pub(super) struct Operator<'a> {
    pub(super) nodes: &'a mut Nodes,
    pub(super) recorder: &'a Recorder,
    rng: StdRng,
    kills: u32,
    started: Instant,
}

impl<'a> Operator<'a> {
    pub(super) fn new(nodes: &'a mut Nodes, recorder: &'a Recorder, seed: u64) -> Self {
        Self {
            nodes,
            recorder,
            rng: StdRng::seed_from_u64(seed),
            kills: 0,
            started: Instant::now(),
        }
    }

    pub(super) async fn run(mut self) -> anyhow::Result<()> {
        self.request(PLACEMENT, json!({"action": "configure", "replicas": 3}))
            .await?;
        for node in 4..=6 {
            let peer = self.start(node)?;
            self.request(
                PLACEMENT,
                json!({"action": "add-node", "node": node, "peer": peer}),
            )
            .await?;
        }
        self.kill_and_settle("3 to 6 nodes").await?;

        self.request(GROW, json!({"partitions": PARTITIONS})).await?;
        for partitions in [8, 12, PARTITIONS.into()] {
            self.kill().await?;
            self.wait_for(GROWTH, |growth| growth["partitions"].as_u64() >= Some(partitions))
                .await?;
        }
        self.settle("4 to 16 partitions").await?;

        self.take_journals(&[2]).await?;
        self.nodes.kill(&[2])?;
        self.nodes.wipe(2)?;
        self.readdress(2)?;
        let peer = self.start(2)?;
        self.request(
            PLACEMENT,
            json!({"action": "replace-node", "node": 2, "peer": peer}),
        )
        .await?;
        self.kill_and_settle("dead node replaced").await?;

        let leaving = [1, 4, 5];
        for node in leaving {
            self.request(PLACEMENT, json!({"action": "remove-node", "node": node}))
                .await?;
        }
        self.kill_and_settle("6 to 3 nodes").await?;
        self.take_journals(&leaving).await?;
        self.nodes.kill(&leaving)?;
        self.nodes.ready_all(READY_MAX).await.map(drop)
    }

    /// A node that goes may be the only one to have applied some entries.
    async fn take_journals(&self, nodes: &[u16]) -> anyhow::Result<()> {
        let dir = self
            .recorder
            .path()
            .parent()
            .context("the history has no folder")?;
        self.nodes.take_journals_of(nodes, PARTITIONS, dir).await
    }

    /// Gives a node a peer address that no other node's files have.
    fn readdress(&mut self, node: u16) -> anyhow::Result<()> {
        let member = self
            .nodes
            .options_mut(node)?
            .member
            .as_mut()
            .context("the node has no peers")?;
        let mut peers = member.peers.to_vec();
        peers[usize::from(node) - 1] = format!("127.0.0.1:{}", free_port()?);
        member.peers = peers.into();
        Ok(())
    }

    /// Returns its peer address.
    fn start(&mut self, node: u16) -> anyhow::Result<String> {
        self.nodes.start(node)?;
        let member = self
            .nodes
            .options_mut(node)?
            .member
            .as_ref()
            .context("the node has no peers")?;
        Ok(member.peers[usize::from(node) - 1].clone())
    }

    async fn kill_and_settle(&mut self, phase: &str) -> anyhow::Result<()> {
        self.kill().await?;
        self.kill().await?;
        self.settle(phase).await
    }

    async fn settle(&self, phase: &str) -> anyhow::Result<()> {
        // Moves that involve a node are planned only once it is back.
        let is_settled = |placement: &Value| {
            let mut nodes = placement["nodes"].as_array().into_iter().flatten();
            placement["settled"] == true && nodes.all(|node| node["health"] == "up")
        };
        self.wait_for(PROGRESS, is_settled)
            .await
            .context(phase.to_owned())?;
        say(format_args!(
            "{phase}: done after {} s and {} kills",
            self.started.elapsed().as_secs(),
            self.kills
        ));
        Ok(())
    }

    /// Kills and restarts the coordinator and any node in turn.
    async fn kill(&mut self) -> anyhow::Result<()> {
        sleep(Duration::from_millis(self.rng.random_range(200..1200))).await;
        let node = match self.kills % 2 {
            0 => self.nodes.leader_of(CATALOG, READY_MAX).await?,
            _ => *self
                .nodes
                .lively()
                .choose(&mut self.rng)
                .context("no node runs")?,
        };
        let from = self.recorder.now();
        self.nodes.kill(&[node])?;
        self.kills += 1;
        sleep(Duration::from_millis(self.rng.random_range(0..1500))).await;
        self.nodes.start(node)?;
        // Another node may be dead or still starting, so no quorum is promised.
        self.recorder.record(&Record::Fault(Fault {
            kind: FaultKind::Kill,
            name: "kill".to_owned(),
            nodes: vec![node.into()],
            from,
            until: Some(self.recorder.now()),
            quorum: false,
        }));
        Ok(())
    }

    pub(super) async fn request(&self, path: &str, body: Value) -> anyhow::Result<()> {
        let started = Instant::now();
        self.recorder.note(body.to_string());
        loop {
            let problem = match self.nodes.post(CONTACT, path, &body).await {
                Ok(response) if matches!(response.status, 200 | 201) => return Ok(()),
                Ok(response) => response.brief(),
                Err(error) => error.to_string(),
            };
            ensure!(started.elapsed() < READY_MAX, "{body} is not accepted: {problem}");
            sleep(POLL).await;
        }
    }

    pub(super) async fn wait_for(&self, path: &str, reached: impl Fn(&Value) -> bool) -> anyhow::Result<()> {
        let started = Instant::now();
        loop {
            let last = match self.nodes.get::<Value>(CONTACT, path).await {
                Ok(status) if reached(&status) => return Ok(()),
                Ok(status) => status.to_string(),
                Err(error) => error.to_string(),
            };
            ensure!(started.elapsed() < STEP_TIMEOUT, "no end in sight: {last}");
            sleep(POLL).await;
        }
    }
}
