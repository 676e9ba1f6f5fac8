//! The operations that lose no data. Each loop runs until it is dropped, which may be in the middle of an
//! operation.

use std::future::poll_fn;

use laneway_node::cluster::OperationId;
use laneway_node::{ErrorClass, Node, PlacementChange};
use rand::Rng;
use rand::seq::IndexedRandom;

use super::{Client, Machine, Overlap, REPLICAS, SimBroker, hold_down};
use crate::sim::net::PEER_PORT;

const PARTITIONS_MAX: u16 = 8;

pub(super) async fn configure(broker: &mut SimBroker, replicas: Option<u16>) -> Result<(), String> {
    let change = PlacementChange::Configure {
        replicas,
        rebuild_after_seconds: Some(broker.rng.random_range(1..=5)),
        move_bytes_per_second: broker.rng.random::<bool>().then_some(1 << 20),
    };
    broker.change(change).await
}

pub(super) async fn grow(mut client: Client) {
    loop {
        client.pause(500..=7_000).await;
        let more = client.rng.random_range(1..=2);
        let grown = client.broker.ask(async move |node| {
            let before = node.growth().status().await?.target;
            let after = node
                .growth()
                .grow((before + more).min(PARTITIONS_MAX), false)
                .await?;
            Ok(after.target > before)
        });
        if grown.await == Ok(true) {
            client.broker.shared.count("growth");
        }
    }
}

/// Most of these outages are long enough for the node's replicas to be rebuilt elsewhere.
pub(super) async fn cause_outages(mut client: Client) {
    loop {
        client.pause(1_000..=12_000).await;
        let node = client.broker.any_node();
        let _held = hold_down(&client.broker.machine(node)).await;
        client.broker.shared.count("long outage");
        client.pause(2_000..=9_000).await;
    }
}

pub(super) async fn add(broker: &mut SimBroker, node: u16) -> Result<(), String> {
    let machine = broker.machine(node);
    announce_address(broker, &machine).await?;
    let peer = Some(machine.address());
    broker.change(PlacementChange::AddNode { node, peer }).await
}

/// Tells the cluster where a machine is, if it was replaced and is a member.
pub(super) async fn announce_address(broker: &mut SimBroker, machine: &Machine) -> Result<(), String> {
    if machine.port.get() == PEER_PORT {
        return Ok(());
    }
    let change = PlacementChange::ReplaceNode {
        node: machine.node,
        peer: machine.address(),
    };
    let announced = broker.ask(async |node| match node.change_placement(change, false).await {
        Err(error) if error.class != ErrorClass::NotFound => Err(error),
        _ => Ok(()),
    });
    announced.await
}

impl Overlap {
    pub(super) async fn change_members(&self, mut client: Client) {
        if self.is_new_cluster.get() {
            // The cluster may get its first layout while it adds its nodes, or never.
            client.pause(0..=self.seconds * 500).await;
            let replicas = client.rng.random::<bool>().then_some(REPLICAS);
            drop(configure(&mut client.broker, replicas).await);
            return;
        }
        loop {
            client.pause(500..=4_000).await;
            let node = client.broker.any_node();
            match client.rng.random_range(0..5) {
                0..2 => {
                    if client
                        .broker
                        .change(PlacementChange::RemoveNode(node))
                        .await
                        .is_ok()
                    {
                        client.broker.shared.count("node removed");
                        client.pause(500..=10_000).await;
                    }
                    while add(&mut client.broker, node).await.is_err() {
                        client.pause(200..=1_000).await;
                    }
                }
                2..4 if client.broker.change(PlacementChange::Drain(node)).await.is_ok() => {
                    client.broker.shared.count("node drained");
                    client.pause(500..=3_000).await;
                    drop(client.broker.change(PlacementChange::Undrain(node)).await);
                }
                4 if client.broker.shared.data_loss.at.get().is_none() => {
                    self.replace_victim(&mut client).await
                }
                _ => {}
            }
        }
    }

    /// An empty machine at another address takes the victim's place.
    async fn replace_victim(&self, client: &mut Client) {
        let machine = client.broker.machine(self.victim);
        let held = hold_down(&machine).await;
        machine.vfs.wipe();
        machine.port.set(machine.port.get() + 1);
        client.broker.shared.count("node replaced");
        client.pause(0..=3_000).await;
        drop(held);
        while announce_address(&mut client.broker, &machine).await.is_err() {
            client.pause(200..=1_000).await;
        }
    }

    pub(super) async fn cancel_operations(&self, mut client: Client) {
        loop {
            client.pause(1_000..=8_000).await;
            let listed = client.broker.ask(async |node| Ok(node.operations().await));
            let mut running = listed.await.unwrap_or_default();
            // A new cluster must add all its nodes without an operator.
            running.retain(|operation| {
                !(self.is_new_cluster.get() && matches!(operation.id, OperationId::AddNode(_)))
            });
            let Some(id) = running.choose(&mut client.rng).map(|operation| operation.id) else {
                continue;
            };
            let cancel = async move |node: Node| node.cancel_operation(id).await;
            if client.broker.ask(cancel).await.is_ok() {
                client.broker.shared.count("operation cancelled");
            }
        }
    }

    pub(super) async fn take_backups(&self, mut client: Client) {
        loop {
            client.pause(300..=5_000).await;
            drop(self.take_backup(&mut client.broker).await);
        }
    }

    pub(super) async fn take_backup(&self, broker: &mut SimBroker) -> Result<(), String> {
        let acknowledged = self.ledger.acknowledged();
        let taken = broker.ask(async |node| {
            let (mut backup, mut bytes) = (node.backup().await?, Vec::new());
            while let Some(chunk) = poll_fn(|context| backup.poll_chunk(context)).await {
                bytes.extend_from_slice(&chunk?);
            }
            Ok(bytes)
        });
        let bytes = taken.await?;
        if let Err(error) = laneway_node::backup::verify(&bytes[..]) {
            broker
                .shared
                .note_odd(format!("a complete backup is invalid: {error}"));
        }
        broker.shared.count("backup");
        self.backup.replace(Some((bytes, acknowledged)));
        Ok(())
    }
}
