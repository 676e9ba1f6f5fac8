//! Confirms the leadership of many groups with one call to each follower, for linearizable reads.
//!
//! For each group, the request has `partition u16 ‖ term u64 ‖ leader's Raft id u64`. The response has one
//! byte, which is 1 if the follower's vote is still for that leader. A read only ever joins a request that
//! has not been sent yet. `group/read.rs` has the other rules.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use laneway_core::ids::PartitionId;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};

use super::{Inner, Peers, Verb};
use crate::polling::{requeue, timeout_unless_ready};
use crate::types::LeaderId;

const ITEM_BYTES: usize = 18;
const RPC_TIMEOUT: Duration = Duration::from_secs(2);

/// Calls in flight to one follower. Further reads gather for the next one.
const CALLS_MAX: usize = 2;

/// A batch leaves after this long even if the read that opened it is not polled again.
const GATHER_MAX: Duration = Duration::from_millis(10);

/// The next request to each follower, by Raft id.
#[derive(Default)]
pub(super) struct Batches(Mutex<BTreeMap<u64, Batch>>);

struct Batch {
    reads: Vec<Arc<Read>>,
    calls: Arc<Semaphore>,
}

impl Default for Batch {
    fn default() -> Self {
        Self {
            reads: Vec::new(),
            calls: Arc::new(Semaphore::new(CALLS_MAX)),
        }
    }
}

/// A read that waits in the batches of its followers. It fails when the last of them drops it.
struct Read {
    partition: PartitionId,
    leader: LeaderId,
    /// `None` once it is decided.
    tally: Mutex<Option<Tally>>,
}

struct Tally {
    missing: usize,
    confirmed: oneshot::Sender<()>,
}

impl Read {
    fn is_waiting(&self) -> bool {
        self.tally
            .lock()
            .as_ref()
            .is_some_and(|tally| !tally.confirmed.is_closed())
    }

    /// One rejection fails the read, because the follower may know of a later leader.
    fn count(&self, is_confirmed: bool) {
        let mut slot = self.tally.lock();
        let Some(mut tally) = slot.take().filter(|_| is_confirmed) else {
            return;
        };
        tally.missing -= 1;
        if tally.missing == 0 {
            let _ = tally.confirmed.send(()); // the caller may have gone
        } else {
            *slot = Some(tally);
        }
    }
}

impl Peers {
    /// Whether enough `followers` for a quorum still vote for `leader` at some time after this call began.
    /// They must be all other voters, and at least one. Cancel safe.
    pub(crate) async fn confirm_leader(
        &self,
        partition: PartitionId,
        leader: LeaderId,
        followers: &[u64],
    ) -> bool {
        let (confirmed, confirmation) = oneshot::channel();
        let missing = followers.len().div_ceil(2);
        let tally = Mutex::new(Some(Tally { missing, confirmed }));
        let opened = self.enqueue(
            Read {
                partition,
                leader,
                tally,
            },
            followers,
        );
        if !opened.is_empty() {
            // The caller's task starts its other reads before it polls this one again. Unlike a pause in
            // the sending task, that also holds when another thread is idle.
            requeue().await;
        }
        drop(opened);
        confirmation.await.is_ok()
    }

    /// Returns a guard for each batch that the read opens. Dropping it lets the batch leave.
    fn enqueue(&self, read: Read, followers: &[u64]) -> Vec<oneshot::Sender<()>> {
        let (read, mut opened) = (Arc::new(read), Vec::new());
        let mut batches = self.inner.confirmations.0.lock();
        for &follower in followers {
            let Batch { reads, calls } = batches.entry(follower).or_default();
            if reads.is_empty() {
                let (guard, gathered) = oneshot::channel();
                opened.push(guard);
                tokio::spawn(send(self.clone(), follower, gathered, Arc::clone(calls)));
            } else if reads.len() == reads.capacity() {
                // A frozen follower's batch must not keep the reads that the others have confirmed.
                reads.retain(|read| read.is_waiting());
                reads.reserve(reads.len());
            }
            reads.push(Arc::clone(&read));
        }
        opened
    }
}

async fn send(peers: Peers, follower: u64, gathered: oneshot::Receiver<()>, calls: Arc<Semaphore>) {
    let _ = timeout_unless_ready(GATHER_MAX, gathered).await;
    let _permit = calls.acquire().await;
    let batches = &peers.inner.confirmations.0;
    let mut reads = std::mem::take(&mut batches.lock().entry(follower).or_default().reads);
    reads.retain(|read| read.is_waiting());
    if reads.is_empty() {
        return;
    }
    reads.sort_by_key(|read| (read.partition, read.leader));
    let mut body = Vec::new();
    for group in reads.chunk_by(is_same_item) {
        body.put_u16_le(group[0].partition.0);
        body.put_u64_le(group[0].leader.term);
        body.put_u64_le(group[0].leader.node_id);
    }
    // This fails unless the peer has the voter's Raft id, so an emptied node confirms nothing.
    let call = peers.call_raft(
        follower,
        PartitionId::CATALOG,
        RPC_TIMEOUT,
        Verb::Confirm,
        vec![body.into()],
    );
    let response = call.await.unwrap_or_default();
    for (group, confirmed) in reads.chunk_by(is_same_item).zip(response) {
        for read in group {
            read.count(confirmed == 1);
        }
    }
}

fn is_same_item(one: &Arc<Read>, other: &Arc<Read>) -> bool {
    (one.partition, one.leader) == (other.partition, other.leader)
}

pub(super) fn decode(body: &[u8]) -> impl Iterator<Item = (PartitionId, LeaderId)> {
    body.chunks_exact(ITEM_BYTES).map(|mut item| {
        let partition = PartitionId(item.get_u16_le());
        let term = item.get_u64_le();
        let node_id = item.get_u64_le();
        (partition, LeaderId { term, node_id })
    })
}

/// The follower's response.
pub(super) fn respond(inner: &Inner, body: &[u8]) -> Bytes {
    let groups = inner.groups.read();
    let confirms = |(partition, leader)| {
        let replica = groups.get(&partition);
        replica.is_some_and(|replica| replica.timers.hard_state.votes_for(leader))
    };
    decode(body).map(confirms).map(u8::from).collect()
}
