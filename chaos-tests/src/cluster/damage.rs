//! Damaged and exchanged data: repaired from the others, or refused; never served.

use std::time::{Duration, Instant};

use anyhow::ensure;
use rand::Rng;

use super::nodes::damage::Damage;
use super::{READY_MAX, Run};
use crate::cluster::faults::CATCH_UP_MAX;
use crate::stats::{millis, say};

/// A node that is ready and finds no damage for so long has found none, or none that matters.
const SETTLED: Duration = Duration::from_secs(6);

/// A node that has found damage ends within this: it gives its leads away first, and waits until the others
/// are whole.
const CONDEMNED_MAX: Duration = Duration::from_secs(60);

/// What its log says then.
const DAMAGE_FOUND: &str = "a file is corrupt";

/// Starts of a node that ends again and again.
const STARTS_MAX: u32 = 5;

/// A node must refuse what is not its own within this.
const REFUSE_MAX: Duration = Duration::from_secs(10);

impl Run {
    pub(super) async fn damage_one(&mut self, damage: Damage) -> anyhow::Result<()> {
        let victim = self.any_node();
        let led = self.nodes.led_by(victim).await;
        let others = self.nodes.others(victim);
        self.begins(&[victim]);
        self.note(format!("kill node {victim}, to damage its data"));
        self.measure(&led, &others, |nodes| nodes.kill(&[victim])).await?;
        self.tally.kills += 1;
        let done = self.nodes.damage(victim, damage, &mut self.rng)?;
        self.note(format!("node {victim}: {done}"));
        say(format_args!("node {victim}: {done}"));
        self.start_until_well(victim).await?;
        self.wait_caught_up(victim, Instant::now()).await?;
        self.nodes.remove_damaged(victim)
    }

    /// Starts a node with damaged data as often as it ends by itself; when it refuses for good, it gets an
    /// empty directory.
    pub(super) async fn start_until_well(&mut self, victim: u16) -> anyhow::Result<()> {
        let started = Instant::now();
        for _ in 0..STARTS_MAX {
            self.note(format!("start node {victim}"));
            self.nodes.start(victim)?;
            let ready = self.nodes.ready(victim, READY_MAX + CATCH_UP_MAX).await;
            let look = if ready.is_ok() { SETTLED } else { Duration::ZERO };
            let mut ended = tokio::task::block_in_place(|| self.nodes.ended(victim, look))?;
            if ended.is_none() && self.nodes.log_since_start(victim).contains(DAMAGE_FOUND) {
                ended = tokio::task::block_in_place(|| self.nodes.ended(victim, CONDEMNED_MAX))?;
            }
            match (ready, ended) {
                (Ok(_), None) => {
                    self.tally.catch_ups.push(started.elapsed());
                    self.note(format!(
                        "node {victim} is well after {:.0} ms",
                        millis(started.elapsed())
                    ));
                    return Ok(());
                }
                (_, Some(status)) => {
                    self.tally.ended_by_themselves += 1;
                    let tail = self.nodes.log_tail(victim);
                    self.note(format!("node {victim} ended by itself with {status}: {tail}"));
                }
                (Err(error), None) => return Err(error),
            }
        }
        say(format_args!(
            "node {victim} refuses to start with damaged data; it gets an empty directory"
        ));
        self.note(format!(
            "node {victim} refuses {STARTS_MAX} times: its data is removed"
        ));
        self.tally.refused_damage += 1;
        self.nodes.wipe(victim)?;
        self.nodes.start(victim)?;
        self.nodes.ready(victim, READY_MAX + CATCH_UP_MAX).await?;
        self.tally.catch_ups.push(started.elapsed());
        Ok(())
    }

    /// Two nodes with each other's data must not start; with their own they serve again.
    pub(super) async fn swap_data(&mut self) -> anyhow::Result<()> {
        let one = self.any_node();
        let others = self.nodes.others(one);
        let other = others[self.rng.random_range(0..others.len())];
        let both = [one, other];
        self.begins(&both);
        self.note(format!("nodes {both:?} get each other's data"));
        tokio::task::block_in_place(|| self.nodes.kill(&both))?;
        self.tally.kills += 2;
        self.nodes.swap_data(one, other)?;
        for node in both {
            self.nodes.start(node)?;
            let ended = tokio::task::block_in_place(|| self.nodes.ended(node, REFUSE_MAX))?;
            ensure!(
                ended.is_some_and(|status| !status.success()),
                "node {node} started with another node's data, and {}",
                ended.map_or_else(|| "runs".to_owned(), |status| format!("ended with {status}"))
            );
            let why = self.nodes.log_tail(node);
            self.note(format!("node {node} refused: {why}"));
            self.tally.ended_by_themselves += 1;
        }
        self.nodes.swap_data(one, other)?;
        self.nodes.start_all()?;
        for node in both {
            let took = self.nodes.ready(node, READY_MAX).await?;
            self.tally.restarts.push(took);
        }
        Ok(())
    }
}
