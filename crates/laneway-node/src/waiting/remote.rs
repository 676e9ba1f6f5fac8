//! Parked pops of other gateways: what they wait for, and the hints that go to them.
//!
//! Once a second, and at once for what is new, a gateway tells every node that leads a partition which (queue, group) pairs its
//! parked pops wait for, or which single lanes. The leader hints at a lane that becomes claimable; what is claimable when it hears of the
//! interest is hinted at then, so a lost hint costs a second and no more. It looks after its own parked pops as often: a lane may have been
//! offered to a gateway whose pop ended without using it.

use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use laneway_core::ids::{PartitionId, Slot};
use laneway_raft::{Peers, node_number};
use laneway_storage::codec;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{Interest, Parking, ParkingKey, Waiters, locked};
use crate::routing::Verb;

/// Between two tellings of everything that is waited for.
const TELL_EVERY: Duration = Duration::from_secs(1);

/// What is new is gathered for so long before it is told.
const GATHER: Duration = Duration::from_millis(2);

/// An interest that was not told again for so long is over.
const INTEREST_LASTS: Duration = Duration::from_millis(3_500);

/// Longest wait for a peer to take interests or a hint.
const TELL_WAIT: Duration = Duration::from_secs(1);

/// Interests kept of all peers together; further ones are served by the next telling at best.
const INTERESTS_MAX: usize = 1_000_000;

/// What the pops parked at other gateways wait for.
#[derive(Debug, Default)]
pub(crate) struct Interests {
    by_key: Mutex<HashMap<ParkingKey, Vec<(u16, Instant)>>>,
    turn: AtomicUsize,
}

impl Interests {
    fn note(&self, node: u16, interests: &[Interest]) {
        let until = Instant::now() + INTEREST_LASTS;
        let mut by_key = locked(&self.by_key);
        for (key, _) in interests {
            if by_key.len() >= INTERESTS_MAX && !by_key.contains_key(key) {
                continue;
            }
            let nodes = by_key.entry(key.clone()).or_default();
            match nodes.iter_mut().find(|(known, _)| *known == node) {
                Some((_, known_until)) => *known_until = until,
                None => nodes.push((node, until)),
            }
        }
    }

    fn forget_old(&self) {
        let now = Instant::now();
        locked(&self.by_key).retain(|_, nodes| {
            nodes.retain(|(_, until)| *until > now);
            !nodes.is_empty()
        });
    }

    /// Who waits for `key`, beginning with whose turn it is; `None` is this node's own turn.
    pub(super) fn in_turn(&self, key: &ParkingKey) -> Vec<Option<u16>> {
        let now = Instant::now();
        let mut all = vec![None];
        if let Some(nodes) = locked(&self.by_key).get(key) {
            all.extend(
                nodes
                    .iter()
                    .filter(|(_, until)| *until > now)
                    .map(|(node, _)| Some(*node)),
            );
        }
        if all.len() > 1 {
            let turn = self.turn.fetch_add(1, Ordering::Relaxed);
            let first = turn % all.len();
            all.rotate_left(first);
        }
        all
    }
}

/// A hint on its way to a gateway. Without a lane: look at the partition.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReadyFrame {
    key: ParkingKey,
    partition: PartitionId,
    lane: Option<Arc<str>>,
}

impl Parking {
    pub(super) async fn offer_round(
        self: Arc<Self>,
        gateways: Vec<Option<u16>>,
        key: ParkingKey,
        partition: PartitionId,
        lane: Arc<str>,
    ) {
        for gateway in gateways {
            let taken = match gateway {
                None => self.lane_ready(&key, partition, &lane),
                Some(node) => self.hint(node, &key, partition, Some(&lane)).await,
            };
            if taken {
                return;
            }
        }
    }

    /// Wakes a pop here for this lane, or all that take any lane; false when there is none for it.
    fn wake(&self, key: &ParkingKey, partition: PartitionId, lane: Option<&Arc<str>>) -> bool {
        match lane {
            Some(lane) => self.lane_ready(key, partition, lane),
            None => {
                self.look_again(key);
                true
            }
        }
    }

    /// True: a pop there was woken.
    async fn hint(
        &self,
        node: u16,
        key: &ParkingKey,
        partition: PartitionId,
        lane: Option<&Arc<str>>,
    ) -> bool {
        let Some(peers) = &self.peers else { return false };
        let frame = ReadyFrame {
            key: key.clone(),
            partition,
            lane: lane.cloned(),
        };
        let answer = tell(peers, node, ReadyFrame::NUMBER, &frame).await;
        answer.is_some_and(|answer| answer.first() == Some(&1))
    }
}

async fn tell(peers: &Peers, node: u16, verb: u8, frame: &impl Serialize) -> Option<Bytes> {
    let body = vec![Bytes::from(vec![verb]), codec::encode(frame).into()];
    // What is lost is told again.
    peers.call(node, TELL_WAIT, body).await.ok()
}

/// Tells leaders on other nodes what the pops parked here wait for. Runs until the task is aborted.
pub(crate) async fn tell_interests(node: Waiters, peers: Peers) {
    let parking = Arc::clone(&node.parking);
    let mut ticks = tokio::time::interval(TELL_EVERY);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    // A partition may be slow to answer, and nobody else's pops are to wait for it.
    let mut own_look: Option<tokio::task::JoinHandle<()>> = None;
    loop {
        let (interests, is_all) = tokio::select! {
            _ = ticks.tick() => {
                parking.interests.forget_old();
                (parking.all_interests(), true)
            }
            () = parking.news.notified() => {
                tokio::time::sleep(GATHER).await;
                (parking.take_news(), false)
            }
        };
        if interests.is_empty() {
            continue;
        }
        for leader in leaders_elsewhere(&node) {
            let (peers, interests) = (peers.clone(), interests.clone());
            tokio::spawn(async move { tell(&peers, leader, Interests::NUMBER, &interests).await });
        }
        if is_all && own_look.as_ref().is_none_or(tokio::task::JoinHandle::is_finished) {
            let node = node.clone();
            own_look = Some(tokio::spawn(async move {
                for (partition, (key, lane)) in node.ready_of(interests).await {
                    node.parking.wake(&key, partition, lane.as_ref());
                }
            }));
        }
    }
}

/// Nodes that lead a partition and are not this one.
fn leaders_elsewhere(node: &Waiters) -> BTreeSet<u16> {
    let partitions = node.replicas.partitions.iter();
    let seen = partitions.map(|partition| *partition.leadership.borrow());
    seen.filter(|seen| !seen.is_self)
        .filter_map(|seen| seen.leader.map(node_number))
        .collect()
}

impl Waiters {
    /// A gateway says what its parked pops wait for: what is claimable already is hinted at now.
    pub(crate) async fn interests_of(&self, gateway: u16, frame: &[u8]) -> Result<Vec<Bytes>, String> {
        let interests: Vec<Interest> = codec::decode(frame).map_err(|error| error.to_string())?;
        let parking = &self.parking;
        parking.interests.note(gateway, &interests);
        for (partition, (key, lane)) in self.ready_of(interests).await {
            let parking = Arc::clone(parking);
            tokio::spawn(async move { parking.hint(gateway, &key, partition, lane.as_ref()).await });
        }
        Ok(Vec::new())
    }

    /// What of these can be claimed from the partitions that this node leads.
    async fn ready_of(&self, interests: Vec<Interest>) -> Vec<(PartitionId, Interest)> {
        let interests = Arc::new(interests);
        let mut ready = Vec::new();
        for partition in &self.replicas.partitions {
            if !partition.serving.load(Ordering::Acquire) {
                continue;
            }
            let (asked, id, node) = (Arc::clone(&interests), partition.id, self.clone());
            let claimable = partition.look(move |running| {
                let now = running.now();
                let machine = &running.machine;
                let claimable = |((queue, group), lane): &&Interest| {
                    let is_elsewhere = |name| node.router.partition_of_slot(Slot::of(*queue, name)) != id;
                    if lane.as_deref().is_some_and(is_elsewhere) {
                        return false;
                    }
                    let lane = lane.as_ref().map(|name| machine.lane_id(*queue, name));
                    // A lane that is not born has nothing.
                    lane != Some(None) && machine.claimable(*queue, group, lane.flatten(), now)
                };
                asked.iter().filter(claimable).cloned().collect::<Vec<_>>()
            });
            let claimable = claimable.await.unwrap_or_default();
            ready.extend(claimable.into_iter().map(|interest| (partition.id, interest)));
        }
        ready
    }

    /// A leader says that there is something for a pop parked here.
    pub(crate) async fn ready_hint(&self, _from: u16, frame: &[u8]) -> Result<Vec<Bytes>, String> {
        let ReadyFrame { key, partition, lane } = codec::decode(frame).map_err(|error| error.to_string())?;
        let taken = self.parking.wake(&key, partition, lane.as_ref());
        Ok(vec![Bytes::from(vec![u8::from(taken)])])
    }
}
