//! What must come about by itself once all clients are gone: a lease that its holder lets be ends, and
//! nothing is left over.

use std::time::Duration;

use laneway_core::ids::LeaseId;
use laneway_node::{ClusterChange, QUEUE_MODE_GROUP};
use tokio::time::Instant;

use super::client::SimBroker;
use super::now_us;
use crate::oracle::history::{LeaseEnd, Leftovers, Record};
use crate::sim::machine::WAL_BYTES_MAX;
use crate::workload::{Broker, GroupPlan, Pop, QueuePlan};

/// Nobody else uses it.
const QUEUE: &str = "left";

const LANE: &str = "lane";

const LEASE: Duration = Duration::from_secs(8);

/// So long after the claim its partition gets another leader.
const HANDED_OVER_AFTER: Duration = Duration::from_secs(6);

/// Longest wait for the lane.
const WAIT: Duration = Duration::from_secs(10);

/// Of attempts that fail, or find nothing where a message is.
const ATTEMPTS_MAX: u32 = 50;

/// A snapshot holds the log for two minutes after its receiver was last heard of.
const PURGE_MAX: Duration = Duration::from_secs(150);

/// Claims a message, does nothing with it, and has one pop wait for it, over a change of the leader. No
/// request but these goes to the cluster: the time that the next leader goes on from must have come into the
/// log by itself.
pub(super) async fn lease_ends(client: &mut SimBroker, other: &mut SimBroker) -> Result<(), String> {
    let node = client.nodes()[0];
    client.push_one(node, QUEUE, LANE).await?;
    let (lease_id, deadline) = loop_for("the message", client, LEASE, false).await?;
    let again = loop_for("the message again", client, WAIT, true);
    let (again, handed_over) = tokio::join!(again, hand_over(other, &lease_id));
    handed_over?;
    let (_, freed) = again?;
    client.shared.record(Record::LeaseEnd(LeaseEnd {
        queue: QUEUE.to_owned(),
        lane: LANE.to_owned(),
        group: QUEUE_MODE_GROUP.to_owned(),
        lease_id,
        deadline: deadline + super::super::clock::micros(LEASE),
        freed: Some(freed),
        watched_until: freed,
    }));
    Ok(())
}

/// Gives the lease's partition another leader.
async fn hand_over(client: &mut SimBroker, lease_id: &str) -> Result<(), String> {
    tokio::time::sleep(HANDED_OVER_AFTER).await;
    let lease: LeaseId = lease_id
        .parse()
        .map_err(|_| format!("{lease_id:?} is no lease id"))?;
    let (asked, partition) = (client.nodes()[0], lease.partition());
    let mut last = String::new();
    for _ in 0..ATTEMPTS_MAX {
        let status = client.at_node(asked, |node| async move { Ok(node.status().await) });
        let groups = status.await.and_then(Result::ok).map(|status| status.groups);
        let group = groups.and_then(|groups| groups.into_iter().find(|group| group.partition == partition));
        let leader = group.and_then(|group| group.leader);
        if let Some(to) = client
            .nodes()
            .into_iter()
            .find(|node| leader.is_some_and(|leader| leader != *node))
        {
            let change = ClusterChange::TransferLeader(Some(partition), to);
            let changed = client.at_node(
                asked,
                move |node| async move { node.change_cluster(change).await },
            );
            match changed.await {
                Some(Ok(_)) => return Ok(()),
                other => last = format!("{other:?}"),
            }
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    Err(format!("partition {partition} gets no other leader: {last}"))
}

/// Pops until something comes; gives the lease and when the answer came.
async fn loop_for(
    what: &str,
    client: &mut SimBroker,
    wait: Duration,
    settle: bool,
) -> Result<(String, u64), String> {
    let mut last = String::new();
    for _ in 0..ATTEMPTS_MAX {
        let pop = Pop {
            queue: QUEUE,
            group: QUEUE_MODE_GROUP,
            wait_ms: Some(wait.as_secs() * 1000),
            auto_ack: settle,
            lease_seconds: Some(LEASE.as_secs()),
            ..Pop::of(&QueuePlan::BASE, &GroupPlan::BASE)
        };
        match client.pop(&pop).await.result {
            Ok(claim) if !claim.lanes.is_empty() => return Ok((claim.lease_id, now_us())),
            other => last = format!("{other:?}"),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Err(format!("nobody gets {what}: {last}"))
}

/// Notes what each node still has.
pub(super) async fn note_leftovers(client: &mut SimBroker) -> Result<(), String> {
    for node in client.nodes() {
        let started = Instant::now();
        loop {
            let asked = client.at_node(node, |node| async move { Ok(node.status().await) });
            let Some(Ok(status)) = asked.await else {
                return Err(format!("node {node} tells no status"));
            };
            let log_bytes = status.storage.wal_bytes;
            if (log_bytes > WAL_BYTES_MAX || status.parked_pops > 0) && started.elapsed() < PURGE_MAX {
                tokio::time::sleep(Duration::from_millis(200)).await;
                continue;
            }
            client.shared.record(Record::Leftovers(Leftovers {
                at: now_us(),
                node: node.into(),
                leased: None,
                parked_pops: Some(status.parked_pops),
                in_flight_bytes: None,
                log_bytes: Some(log_bytes),
                log_bytes_max: Some(WAL_BYTES_MAX),
            }));
            break;
        }
    }
    Ok(())
}
