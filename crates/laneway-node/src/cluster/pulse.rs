//! Which peers answer. A process that is frozen keeps its connections; only its silence tells.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use laneway_raft::Peers;
use laneway_replica::clock::Clock;

use super::{Cluster, catch_up, outside};
use crate::routing::Verb;
use crate::routing::liveness::{Fitness, SILENT_AFTER};

/// Between two questions to a peer that answers.
const ASK_EVERY: Duration = Duration::from_millis(300);

/// The same to one that does not: its first answer is waited for.
const TRY_EVERY: Duration = Duration::from_millis(50);

/// Asks every peer again and again, also whether they count on this node and what it lacks. Runs until the task is aborted.
pub(crate) async fn feel_pulses(cluster: Arc<Cluster>, peers: Peers) {
    let asking = peers.nodes().map(|peer| ask(&cluster, &peers, peer));
    let asking = futures_util::future::join_all(asking);
    futures_util::future::join3(
        asking,
        outside::watch(&cluster, &peers),
        catch_up::watch(&cluster),
    )
    .await;
}

async fn ask(cluster: &Cluster, peers: &Peers, peer: u16) {
    let clock = &cluster.replicas.clock;
    loop {
        let question = vec![Bytes::from_static(&[Pong::NUMBER])];
        let asked = clock.monotonic_us();
        let answered = peers.call_small(peer, SILENT_AFTER, question).await;
        let Some(pong) = answered.ok().and_then(|answer| Pong::decode(&answer)) else {
            tokio::time::sleep(TRY_EVERY).await;
            continue;
        };
        clock.heard(peer, pong.wall_us, asked);
        cluster.router.pulses.heard(peer, pong.fitness);
        cluster.clock_guard.on_peer_time(pong.wall_us).await;
        tokio::time::sleep(ASK_EVERY).await;
    }
}

/// The answer to a ping: `fitness u8 ‖ wall clock in µs, u64 LE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Pong {
    fitness: Fitness,
    /// What the machine believes.
    wall_us: u64,
}

impl Cluster {
    pub(crate) async fn ping(&self, _from: u16, _body: &[u8]) -> Result<Vec<Bytes>, String> {
        let pong = Pong {
            fitness: self.fitness(),
            wall_us: self.replicas.clock.own_wall_us(),
        };
        Ok(vec![pong.encode()])
    }
}

impl Pong {
    pub(crate) fn encode(self) -> Bytes {
        let mut bytes = vec![self.fitness as u8];
        bytes.extend_from_slice(&self.wall_us.to_le_bytes());
        bytes.into()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (fitness, wall_us) = bytes.split_first()?;
        Some(Self {
            fitness: Fitness::of(*fitness),
            wall_us: u64::from_le_bytes(wall_us.try_into().ok()?),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pong_is_golden_and_cut_ones_are_refused() {
        let pong = Pong {
            fitness: Fitness::Impaired,
            wall_us: 0x0102_0304_0506_0708,
        };
        let bytes = pong.encode();
        assert_eq!(&bytes[..], [1, 8, 7, 6, 5, 4, 3, 2, 1]);
        assert_eq!(Pong::decode(&bytes), Some(pong));
        for end in 0..bytes.len() {
            assert_eq!(Pong::decode(&bytes[..end]), None);
        }
        assert_eq!(Pong::decode(&[&bytes[..], &[0]].concat()), None);
    }

    #[test]
    fn fitness_is_read_back_and_unknown_ones_are_impaired() {
        for fitness in [Fitness::Whole, Fitness::Impaired, Fitness::Slow] {
            assert_eq!(Fitness::of(fitness as u8), fitness);
        }
        assert_eq!(Fitness::of(3), Fitness::Impaired);
    }
}
