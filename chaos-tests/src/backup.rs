//! Takes a backup under load while a leader is killed, restores it to one node and to five, and checks both
//! histories.

mod history;
mod redrive;

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use laneway_sim::oracle::history::History;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::time::sleep;

use self::redrive::Redrive;
use crate::cluster::nodes::Nodes;
use crate::cluster::{DEADLINE, READY_MAX, replicas};
use crate::judge::Judgement;
use crate::server::Settings;
use crate::stats::say;
use crate::workload::named::Workload;
use crate::workload::setup::Fleet;

/// Successful requests before the backup begins.
const WARM_UP_REQUESTS: u64 = 1000;

/// Failed requests that each drain tolerates while leadership is rebalanced.
const DRAIN_PATIENCE: u32 = 50;

const WAIT_MAX: Duration = Duration::from_secs(180);
const POLL: Duration = Duration::from_millis(50);

/// One run, in the empty folder `dir`.
#[derive(Debug)]
pub struct Scenario<'a> {
    pub binary: &'a Path,
    pub settings: Settings,
    pub seed: u64,
    pub dir: &'a Path,
}

impl Scenario<'_> {
    /// Any violation is an error.
    pub async fn run(&self) -> anyhow::Result<()> {
        let (history, redrive) = self.back_up().await?;
        for size in [1, 5] {
            self.restore(size, history.clone(), &redrive)
                .await
                .with_context(|| format!("restored to {size}"))?;
            say(format_args!("PASS restored to {size} node(s)"));
        }
        Ok(())
    }

    fn cluster(&self, name: &str, size: u16) -> anyhow::Result<(Nodes, Fleet)> {
        let dir = self.dir.join(name);
        std::fs::create_dir(&dir)?;
        let nodes = Nodes::new(&dir, self.binary, size, self.settings)?;
        let (transfers, dead_letters) = (Workload::Transfers.queues(), Workload::DeadLetter.queues());
        let fleet = Fleet::new(
            &dir,
            nodes.addresses(),
            self.seed,
            DEADLINE,
            transfers,
            dead_letters,
        )?;
        Ok((nodes, fleet))
    }

    async fn back_up(&self) -> anyhow::Result<(History, Redrive)> {
        let (mut nodes, mut fleet) = self.cluster("source", 3)?;
        nodes.start_all()?;
        nodes.ready_all(READY_MAX).await?;
        fleet.prepare().await?;
        let mut client = fleet.client();
        let mut redrive = Redrive::prepare(&mut client.broker).await?;
        fleet.start_load();
        let recorder = &fleet.shared.recorder;
        until("the warm-up", async || {
            (recorder.counts().ok >= WARM_UP_REQUESTS).then_some(())
        })
        .await?;
        redrive.start(&mut client.broker).await?;

        let leader = nodes.leader_of("0", READY_MAX).await?;
        let gateway = nodes
            .addresses()
            .into_iter()
            .find(|address| address.node != leader)
            .context("no other node")?;
        let mut create = Command::new(self.binary);
        create
            .args(["ctl", "--json", "--url", &gateway.authority, "backup", "create"])
            .arg(self.dir.join("backup"));
        let began = recorder.now();
        let creating = tokio::task::spawn_blocking(move || output_of(&mut create));
        sleep(Duration::from_millis(
            StdRng::seed_from_u64(self.seed).random_range(0..200),
        ))
        .await;
        let when = if creating.is_finished() { "after" } else { "during" };
        nodes.kill(&[leader])?;
        let summary: serde_json::Value = serde_json::from_slice(&creating.await??)?;
        let window = began..recorder.now();
        say(format_args!(
            "killed leader {leader} {when} the backup: {summary}"
        ));
        fleet.end_load().await?;
        let last_indexes: BTreeMap<String, u64> = serde_json::from_value(summary["lastIndexes"].clone())?;
        Ok((
            history::as_of_backup(finish(nodes, &fleet)?, &window, &last_indexes),
            redrive,
        ))
    }

    async fn restore(&self, size: u16, mut history: History, redrive: &Redrive) -> anyhow::Result<()> {
        let (mut nodes, mut fleet) = self.cluster(&format!("restored-{size}"), size)?;
        let mut restore = Command::new(self.binary);
        output_of(
            restore
                .arg("restore")
                .arg(self.dir.join("backup"))
                .arg("--config")
                .arg(nodes.options_mut(size)?.write_config()?),
        )?;
        nodes.start_all()?;
        until("a vote of every node in every group", async || {
            let groups = nodes.view(size).await.ok()?.groups;
            let mut voters = groups
                .iter()
                .map(|group| group.members.iter().filter(|member| member.voter).count());
            voters.all(|voters| voters == usize::from(size)).then_some(())
        })
        .await?;
        nodes.ready_all(READY_MAX).await?;
        let mut client = fleet.client();
        tokio::try_join!(
            fleet.drain(&[], DRAIN_PATIENCE),
            redrive.check(&mut client.broker)
        )?;
        // Any earlier, a request of the redrive's client would count as a leak.
        fleet.note_leftovers(&nodes.all()).await?;
        replicas::converge(&nodes, &fleet.shared.recorder)
            .await
            .map_err(anyhow::Error::msg)?;
        history::append(&mut history, finish(nodes, &fleet)?);
        let judgement = Judgement::of(history);
        judgement.print();
        ensure!(judgement.passed(), "the history has violations");
        Ok(())
    }
}

/// Stops the nodes and reads their clients' history.
fn finish(mut nodes: Nodes, fleet: &Fleet) -> anyhow::Result<History> {
    nodes.kill(&nodes.lively())?;
    ensure!(nodes.panics() == 0, "a node panicked");
    let breaches = fleet.shared.recorder.finish()?;
    ensure!(breaches.is_empty(), "breaches of the contract: {breaches:?}");
    Ok(History::read(&std::fs::read(fleet.shared.recorder.path())?[..])?)
}

fn output_of(command: &mut Command) -> anyhow::Result<Vec<u8>> {
    let output = command.stderr(std::process::Stdio::inherit()).output()?;
    ensure!(output.status.success(), "{command:?}: {}", output.status);
    Ok(output.stdout)
}

async fn until<T>(what: &str, mut probe: impl AsyncFnMut() -> Option<T>) -> anyhow::Result<T> {
    let started = Instant::now();
    loop {
        if let Some(value) = probe().await {
            return Ok(value);
        }
        ensure!(started.elapsed() < WAIT_MAX, "timed out waiting for {what}");
        sleep(POLL).await;
    }
}
