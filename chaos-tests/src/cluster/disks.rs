//! Faults of disks: full, read-only, slow, failing.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use rand::Rng;

use super::Run;
use super::nodes::Nodes;
use crate::host::tracer::Syncs;

/// Left free where a disk is low: below the mark from which pushes are refused, and enough for everything
/// else.
const LOW_BYTES: u64 = 200 << 20;

/// A node whose log cannot be written ends within this.
const END_MAX: Duration = Duration::from_secs(20);

/// By how much both nodes' syncs are late before they lose their power.
const LATE: Duration = Duration::from_millis(300);

impl Run {
    /// In turn: one disk low, one full, all full.
    pub(super) async fn fill_disks(&mut self, partition: u16, round: u32) -> anyhow::Result<()> {
        let victim = self.leader(partition).await?;
        let all = self.nodes.all();
        let (filled, bytes_left) = match round % 3 {
            0 => (vec![victim], LOW_BYTES),
            1 => (vec![victim], 0),
            _ => (all.clone(), 0),
        };
        let fill = |nodes: &mut Nodes| {
            filled
                .iter()
                .try_for_each(|node| nodes.disk(*node)?.fill(bytes_left))
        };
        self.begins(&filled);
        self.note(format!("disks of {filled:?} have {bytes_left} bytes left"));
        let survive = filled.len() < all.len();
        match survive {
            // The others take over what the node leads.
            true => self.measure(&Self::all_partitions(), &all, fill).await?,
            false => tokio::task::block_in_place(|| fill(&mut self.nodes))?,
        }
        self.pause(3000, 6000).await;
        self.note(format!("disks of {filled:?} have room again"));
        let free = |nodes: &mut Nodes| filled.iter().try_for_each(|node| nodes.disk(*node)?.free());
        self.measure(&Self::all_partitions(), &all, free).await?;
        self.restart_ended(&filled).await
    }

    /// A node may give up for want of space; then it must come back.
    async fn restart_ended(&mut self, nodes: &[u16]) -> anyhow::Result<()> {
        for node in nodes {
            if let Some(status) = self.nodes.ended(*node, Duration::ZERO)? {
                self.note(format!("node {node} had ended by itself with {status}"));
                self.tally.ended_by_themselves += 1;
                self.restart(*node).await?;
            }
        }
        Ok(())
    }

    pub(super) async fn read_only(&mut self, partition: u16) -> anyhow::Result<()> {
        let victim = self.leader(partition).await?;
        let led = self.nodes.led_by(victim).await;
        let others = self.nodes.others(victim);
        self.begins(&[victim]);
        self.note(format!(
            "the disk of node {victim} is read-only, which leads {led:?}"
        ));
        self.measure(&led, &others, |nodes| nodes.disk(victim)?.turn_read_only())
            .await?;
        self.must_end(victim)?;
        tokio::task::block_in_place(|| self.nodes.disk(victim)?.power_on())?;
        // It may find that it lacks what it had, and get everything from the others.
        self.start_until_well(victim).await?;
        self.wait_caught_up(victim, Instant::now()).await?;
        self.nodes.remove_damaged(victim)
    }

    /// Waits for the end of a node that cannot write any more.
    fn must_end(&mut self, node: u16) -> anyhow::Result<()> {
        let ended = tokio::task::block_in_place(|| self.nodes.ended(node, END_MAX))?;
        let status = ended
            .with_context(|| format!("node {node} cannot write its log and still runs {END_MAX:?} later"))?;
        ensure!(
            !status.success(),
            "node {node} cannot write its log, and ends with {status}"
        );
        self.note(format!("node {node} ended by itself with {status}"));
        self.tally.ended_by_themselves += 1;
        Ok(())
    }

    pub(super) async fn slow_syncs(&mut self, partition: u16) -> anyhow::Result<()> {
        let victim = self.leader(partition).await?;
        let late = Duration::from_millis(self.rng.random_range(50..=400));
        self.begins(&[victim]);
        self.note(format!("syncs of node {victim} take {late:?} longer"));
        let all = self.nodes.all();
        self.measure(&Self::all_partitions(), &all, |nodes| {
            nodes.trouble_syncs(victim, Syncs::Late(late))
        })
        .await?;
        self.pause(3000, 6000).await;
        tokio::task::block_in_place(|| self.nodes.leave_syncs(victim))
    }

    /// What they acked without having it on disk would be on at most one node now.
    pub(super) async fn slow_syncs_then_power_loss(&mut self, partition: u16) -> anyhow::Result<()> {
        let leader = self.leader(partition).await?;
        let others = self.nodes.others(leader);
        let victims = [leader, others[self.rng.random_range(0..others.len())]];
        self.begins(&victims);
        self.note(format!("syncs of nodes {victims:?} take {LATE:?} longer"));
        tokio::task::block_in_place(|| {
            victims
                .iter()
                .try_for_each(|node| self.nodes.trouble_syncs(*node, Syncs::Late(LATE)))
        })?;
        self.pause(1000, 4000).await;
        self.lose_power(&victims).await
    }

    /// What the node wrote since is neither known to be there nor to be gone: then it is gone.
    pub(super) async fn failing_syncs(&mut self, partition: u16) -> anyhow::Result<()> {
        let victim = self.leader(partition).await?;
        let led = self.nodes.led_by(victim).await;
        let others = self.nodes.others(victim);
        self.begins(&[victim]);
        self.note(format!("syncs of node {victim} fail, which leads {led:?}"));
        self.measure(&led, &others, |nodes| nodes.trouble_syncs(victim, Syncs::Fail))
            .await?;
        self.must_end(victim)?;
        self.note(format!("node {victim} loses its power"));
        tokio::task::block_in_place(|| {
            self.nodes.disk(victim)?.power_off()?;
            self.nodes.disk(victim)?.power_on()
        })?;
        self.tally.power_losses += 1;
        self.restart(victim).await
    }
}
