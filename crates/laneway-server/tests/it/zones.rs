//! Replicas spread over zones.

use std::collections::BTreeSet;

use crate::broker::{eventually, retry_write};
use crate::deployed::{Deployed, block_on};

#[test]
fn partition_has_one_replica_per_zone_and_survives_the_loss_of_a_zone() {
    let zones = ["a", "a", "b", "b", "c"];
    let mut cluster = Deployed::init(5);
    for (node, zone) in (1..).zip(zones) {
        cluster.start(node, &format!("zone = {zone:?}"), "");
    }
    cluster.wait_ready("https");
    let load = cluster.load("https");
    retry_write(&[], || cluster.ctl(1, "cluster configure --replicas 3"));
    eventually(|| {
        let placement = block_on(cluster.client("https", 5).placement()).ok()?;
        let voters = &placement
            .partitions
            .iter()
            .find(|row| row.partition == "0")?
            .voters;
        let covered: BTreeSet<_> = voters.iter().map(|node| zones[usize::from(node - 1)]).collect();
        (placement.settled && voters.len() == 3 && covered.len() == 3).then_some(())
    });

    cluster.nodes.remove(&1);
    cluster.nodes.remove(&2);
    load.advance();
    load.verify(|| cluster.client("https", 5));
}
