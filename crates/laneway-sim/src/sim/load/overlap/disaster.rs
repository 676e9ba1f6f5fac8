//! Loses a quorum for good, and brings the cluster back by a restore or a recovery.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use laneway_node::backup::{OfflineError, Recovery, restore_on};
use laneway_node::cluster::RecoveryReport;
use laneway_node::{Node, RequestError};
use laneway_storage::vfs::Crash;
use rand::Rng;
use rand::seq::SliceRandom;
use tokio::time::sleep;

use super::ledger::Loss;
use super::{Client, LIVENESS_MAX, Machine, OPERATIONS_MAX, Overlap, hold_down, until};
use crate::sim::load::{Shared, now_us};
use crate::sim::net::PEER_PORT;

impl Overlap {
    pub(super) async fn lose_data(&self, client: &mut Client) -> Result<(), String> {
        let shared = Rc::clone(&client.broker.shared);
        let mut machines = shared.machines.clone();
        machines.shuffle(&mut client.rng);
        shared.data_loss.is_pending.send_replace(true);
        if client.rng.random_bool(0.5) {
            // The victim's files may be damaged, so it must be among the lost.
            machines.sort_by_key(|machine| machine.node != self.victim);
            self.recover_online(client, &machines[..2]).await?;
        } else {
            self.start_anew(client, &machines).await?;
        }
        shared.data_loss.is_pending.send_replace(false);
        Ok(())
    }

    /// Empties the `lost` machines, and recovers their groups while the others run and the faults go on.
    async fn recover_online(&self, client: &mut Client, lost: &[Rc<Machine>]) -> Result<(), String> {
        let shared = Rc::clone(&client.broker.shared);
        let _held = take_down(&shared, lost).await;
        lost.iter().for_each(|machine| machine.vfs.wipe());
        self.ledger.allow(Loss::EndOfEachLane);
        let limit = Duration::from_secs(self.seconds) + OPERATIONS_MAX;
        let report = until("the online recovery", limit, async || {
            let nodes = lost.iter().map(|machine| machine.node).collect();
            let recover = async |node: Node| recover_members(&node, nodes).await;
            client.broker.ask(recover).await
        })
        .await?;
        tracing::info!(?lost, ?report, "the online recovery returned");
        if !report.groups.is_empty() {
            shared.count("online recovery");
        }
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

/// Leaves out the lost nodes that turn out to have been removed already.
async fn recover_members(node: &Node, mut lost: Vec<u16>) -> Result<RecoveryReport, RequestError> {
    loop {
        let error = match node.recover_cluster(&lost, false).await {
            Ok(report) => return Ok(report),
            Err(error) => error,
        };
        let is_removed = |lost: &u16| error.message.contains(&format!("node {lost} is not a member"));
        match lost.iter().position(is_removed) {
            Some(at) => lost.remove(at),
            None => return Err(error),
        };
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
