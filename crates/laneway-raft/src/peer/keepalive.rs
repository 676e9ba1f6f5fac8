//! Replaces the heartbeats of all groups with one call per peer and interval, the *keepalive*.
//!
//! A group that relies on it is called *quiet* (`timers/quiet.rs`). For each group, the request has
//! `partition u16 ‖ term u64 ‖ commit index u64`, and the response has one byte, which is 1 if the follower
//! accepts it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use laneway_core::ids::PartitionId;
use tokio::time::{Instant, sleep};

use super::{Inner, Peers, Verb};
use crate::group::HEARTBEAT_MS;
use crate::timers::Timers;

const ITEM_BYTES: usize = 18;
const RPC_TIMEOUT: Duration = Duration::from_secs(2);

/// The request to one follower, and the timers of its groups in the same order.
#[derive(Default)]
struct Keepalive {
    body: Vec<u8>,
    groups: Vec<Arc<Timers>>,
}

/// Runs until the node stops.
pub(super) async fn run(inner: Arc<Inner>) {
    loop {
        let interval = poll_groups(&inner);
        tokio::select! {
            biased;
            () = inner.stopping.cancelled() => return,
            () = sleep(interval) => {}
        }
    }
}

/// Sends the keepalives that are due, and returns the heartbeat interval.
fn poll_groups(inner: &Arc<Inner>) -> Duration {
    let groups = inner.groups.read();
    let now = Instant::now();
    let mut due = BTreeMap::<u64, Keepalive>::new();
    for (partition, replica) in &*groups {
        let Some((last, followers)) = replica.timers.poll_quiet(&replica.raft, now) else {
            continue;
        };
        for follower in followers {
            let Keepalive { body, groups } = due.entry(follower).or_default();
            body.put_u16_le(partition.0);
            body.put_u64_le(last.leader_id.term);
            body.put_u64_le(last.index);
            groups.push(Arc::clone(&replica.timers));
        }
    }
    for (follower, keepalive) in due {
        let inner = Arc::clone(inner);
        tokio::spawn(send(Peers { inner }, follower, keepalive));
    }
    groups
        .values()
        .next()
        .map_or(Duration::from_millis(HEARTBEAT_MS), |replica| {
            replica.timers.heartbeat()
        })
}

async fn send(peers: Peers, follower: u64, Keepalive { body, groups }: Keepalive) {
    let sent = Instant::now();
    let call = peers.call_raft(
        follower,
        PartitionId::CATALOG,
        RPC_TIMEOUT,
        Verb::Keepalive,
        vec![body.into()],
    );
    for (timers, accepted) in groups.iter().zip(call.await.unwrap_or_default()) {
        timers.record_keepalive(follower, sent, accepted == 1);
    }
}

/// Partition, term and commit index of each group.
pub(super) fn decode(body: &[u8]) -> impl Iterator<Item = (PartitionId, u64, u64)> {
    body.chunks_exact(ITEM_BYTES).map(|mut item| {
        (
            PartitionId(item.get_u16_le()),
            item.get_u64_le(),
            item.get_u64_le(),
        )
    })
}

/// The follower's response to a keepalive from `node`.
pub(super) fn respond(inner: &Inner, node: u16, body: &[u8]) -> Bytes {
    let groups = inner.groups.read();
    let accepts = |(partition, term, index)| {
        groups
            .get(&partition)
            .is_some_and(|replica| replica.timers.accept_keepalive(&replica.raft, node, term, index))
    };
    decode(body).map(accepts).map(u8::from).collect()
}
