//! Loses a quorum for good, and brings the cluster back by a restore or a recovery.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use laneway_node::backup::{OfflineError, Recovery};
use laneway_node::internal::restore_on;
use laneway_storage::vfs::Crash;
use rand::Rng;
use rand::seq::SliceRandom;
use tokio::time::sleep;

use super::ledger::Loss;
use super::{Client, LIVENESS_MAX, Machine, Overlap, hold_down, until};
use crate::sim::load::{Shared, now_us};
use crate::sim::net::PEER_PORT;

impl Overlap {
    pub(super) async fn lose_data(&self, client: &mut Client) -> Result<(), String> {
        let shared = Rc::clone(&client.broker.shared);
        let mut machines = shared.machines.clone();
        machines.shuffle(&mut client.rng);
        shared.data_loss.is_pending.send_replace(true);
        self.start_anew(client, &machines).await?;
        shared.data_loss.is_pending.send_replace(false);
        Ok(())
    }

    /// Stops the cluster, and makes a new one from the latest backup or from one node's data.
    async fn start_anew(&self, client: &mut Client, machines: &[Rc<Machine>]) -> Result<(), String> {
        let shared = Rc::clone(&client.broker.shared);
        let held = take_down(&shared, machines).await;
        // Restored nodes that cannot reach each other would all serve, and only one's writes could be kept.
        shared.scripted.set(true);
        self.ends_faults.set(true);
        sleep(Duration::from_millis(100)).await;
        let prefers_restore = client.rng.random();
        let is_new = prefers_restore && self.restore(client, machines)?
            || self.recover_offline(&shared, machines)?
            || self.restore(client, machines)?;
        self.is_new_cluster.set(is_new);
        for (machine, held) in machines.iter().zip(held) {
            machine.vfs.crash(Crash::Synced);
            drop(held);
            let pause_ms = if client.rng.random() { 0 } else { 300 };
            client.pause(0..=pause_ms).await;
        }
        until("starting all nodes", LIVENESS_MAX, async || {
            let down = machines.iter().find(|machine| !machine.is_up());
            down.map_or(Ok(()), |machine| Err(format!("{machine:?}")))
        })
        .await?;
        shared.scripted.set(false);
        if client.rng.random() {
            // While some nodes vote in only some groups.
            client.pause(0..=4_000).await;
            join_all(machines.iter().map(|machine| hold_down(machine))).await;
        }
        Ok(())
    }

    /// Restores on the first machine, or on all. Returns false if there is no backup.
    fn restore(&self, client: &mut Client, machines: &[Rc<Machine>]) -> Result<bool, String> {
        let Some((backup, acknowledged)) = self.backup.take() else {
            return Ok(false);
        };
        let (name, count) = match client.rng.random() {
            true => ("restore", 1),
            false => ("restore on every node", machines.len()),
        };
        machines.iter().for_each(|machine| reinstall(machine));
        for machine in &machines[..count] {
            restore_on(
                Arc::new(machine.vfs.clone()),
                &backup[..],
                &machine.options(),
                || Ok(()),
            )
            .map_err(|error| format!("the restore failed: {error}"))?;
        }
        tracing::info!(name, node = machines[0].node, "a backup was restored");
        client.broker.shared.count(name);
        self.ledger.allow(Loss::After(acknowledged));
        Ok(true)
    }

    /// Recovers the first machine that holds every partition. Returns false if none does.
    fn recover_offline(&self, shared: &Shared, machines: &[Rc<Machine>]) -> Result<bool, String> {
        // The victim's files may be damaged.
        for survivor in machines.iter().filter(|machine| machine.node != self.victim) {
            let (node, options) = (survivor.node, survivor.options());
            match Recovery::inspect_on(Arc::new(survivor.vfs.clone()), &options).and_then(Recovery::commit) {
                Ok(()) => tracing::info!(node, "a node was recovered"),
                Err(OfflineError::Rejected(_)) => continue,
                Err(error) => return Err(format!("the recovery of node {node} failed: {error}")),
            }
            machines
                .iter()
                .filter(|machine| machine.node != node)
                .for_each(|machine| reinstall(machine));
            shared.count("offline recovery");
            self.ledger.allow(Loss::EndOfEachLane);
            return Ok(true);
        }
        Ok(false)
    }
}

/// Takes the machines down at one moment, at which the judged history ends.
async fn take_down(shared: &Shared, machines: &[Rc<Machine>]) -> Vec<Rc<()>> {
    let held = join_all(machines.iter().map(|machine| hold_down(machine))).await;
    shared.data_loss.at.set(Some(now_us()));
    shared.read_journals();
    held
}

/// Empties a machine, and puts it at the address that the cluster file has.
fn reinstall(machine: &Machine) {
    machine.vfs.wipe();
    machine.port.set(PEER_PORT);
}
