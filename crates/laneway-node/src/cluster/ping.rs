//! Pings the peers. A frozen process keeps its connections, so only missing responses reveal it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use laneway_raft::{PeerCallError, Peers, node_number};
use laneway_replica::clock::Clock;
use laneway_storage::codec;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::Cluster;
use crate::routing::hints::Led;
use crate::routing::liveness::{Health, RECOVERY_TIME, SILENT_AFTER};
use crate::routing::{AskError, AtNode, Body, Connection};

/// The pause between two pings of a peer that responds.
pub(super) const PING_INTERVAL: Duration = Duration::from_millis(300);

/// The same for a peer that does not.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The same while a request waits for a leader hint.
const TRIGGERED_INTERVAL: Duration = Duration::from_millis(20);

/// After this many unanswered pings in a row, about ten seconds, the peer's address is dialled again. A hung
/// process keeps its connections, while its host name may lead to a replacement.
const UNANSWERED_MAX: u32 = 7;

/// A quicker response is not late, however short the election timeout is.
const LATE_MIN: Duration = Duration::from_millis(200);

/// As the body of a ping, it asks whether the peer serves all partitions. In the first byte of the response,
/// it says yes.
const SERVES_ALL: u8 = 0x80;

/// Pings a peer until the task is aborted.
pub(super) async fn ask(cluster: Arc<Cluster>, peers: Peers, peer: u16) {
    let (trigger, mut led) = (cluster.router.liveness.ping_trigger(peer), Led::new());
    cluster.placement.mark_alive(peer);
    let clock = &cluster.replicas.clock;
    let mut unanswered = 0;
    let late_after = LATE_MIN.max(cluster.router.quorum_lost_after / 6);
    let mut was_late = false;
    let mut recovery = JoinSet::new();
    loop {
        let asked = clock.monotonic_us();
        let sent = Instant::now();
        let ping = Ping {
            asks_serves_all: cluster.withdrawal.should_ask(sent),
        };
        let answered = cluster.router.ask_node(peer, SILENT_AFTER, &ping).await;
        unanswered = match answered {
            Err(AskError::Call(PeerCallError::NoAnswer { .. })) => unanswered + 1,
            _ => 0,
        };
        if unanswered == UNANSWERED_MAX {
            tracing::info!(node = peer, "reconnecting to a peer that does not respond");
            peers.reconnect(peer);
        }
        let Ok(pong) = answered else {
            tokio::time::sleep(RETRY_INTERVAL).await;
            continue;
        };
        // One late response may only be the end of an outage.
        let is_late = sent.elapsed() > late_after;
        if is_late && was_late {
            cluster.withdrawal.record_late_pings();
        }
        was_late = is_late;
        clock.heard(peer, pong.wall_us, asked);
        cluster.router.liveness.heard(peer, pong.health);
        cluster.withdrawal.record(peer, sent, pong.serves_all);
        drop(recovery.try_join_next());
        if recovery.is_empty() && cluster.router.liveness.is_recovering(peer) {
            recovery.spawn(confirm_recovery(Arc::clone(&cluster), peer));
        }
        cluster.clock_guard.on_peer_time(pong.wall_us).await;
        cluster.placement.mark_alive(peer);
        cluster.router.record_hints(peer, &led, &pong.led);
        led = pong.led;
        cluster.fetch_layout(peer, pong.layout_revision).await;
        tokio::time::sleep(TRIGGERED_INTERVAL).await;
        let _ = tokio::time::timeout(PING_INTERVAL - TRIGGERED_INTERVAL, trigger.notified()).await;
    }
}

/// Pings over the connection that carries requests. It may be stalled, so the other pings do not wait for it.
async fn confirm_recovery(cluster: Arc<Cluster>, peer: u16) {
    let ping = cluster
        .router
        .ask_node_on(Connection::Bulk, peer, RECOVERY_TIME, &Ping::PLAIN);
    if ping.await.is_ok() {
        cluster.router.liveness.mark_recovered(peer);
    }
}

/// The answer to a ping: `health u8 ‖ wall clock in µs, u64 LE ‖ encoded layout revision and led partitions`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Pong {
    health: Health,
    serves_all: bool,
    /// The peer's own wall clock.
    wall_us: u64,
    layout_revision: u64,
    led: Led,
}

impl Cluster {
    /// Whether the process with this Raft id responds to a new ping. The periodic ones reveal a failure only
    /// after a while.
    pub(super) async fn responds_now(&self, raft_id: u64) -> bool {
        let node = node_number(raft_id);
        let responds = self.router.peers.is_none()
            || self.is_node(node)
            || self
                .router
                .ask_node(node, SILENT_AFTER, &Ping::PLAIN)
                .await
                .is_ok();
        responds && self.router.raft_id_of(node) == Some(raft_id)
    }
}

impl Body for Pong {
    fn to_bytes(&self) -> Bytes {
        let flag = if self.serves_all { SERVES_ALL } else { 0 };
        let mut bytes = vec![self.health as u8 | flag];
        bytes.extend_from_slice(&self.wall_us.to_le_bytes());
        bytes.extend(codec::encode(&(self.layout_revision, &self.led)));
        bytes.into()
    }

    fn from_bytes(bytes: Bytes) -> Result<Self, String> {
        let (health, rest) = bytes.split_first().ok_or("it is empty")?;
        let (wall_us, rest) = rest.split_first_chunk().ok_or("it is truncated")?;
        let (layout_revision, led) = codec::decode(rest).map_err(|error| error.to_string())?;
        Ok(Self {
            health: Health::of(health & !SERVES_ALL),
            serves_all: health & SERVES_ALL != 0,
            wall_us: u64::from_le_bytes(*wall_us),
            layout_revision,
            led,
        })
    }
}

/// Asks a node for a [`Pong`].
#[derive(Debug)]
pub(crate) struct Ping {
    asks_serves_all: bool,
}

impl Ping {
    pub(super) const PLAIN: Self = Self {
        asks_serves_all: false,
    };
}

impl Body for Ping {
    fn to_bytes(&self) -> Bytes {
        Bytes::from_static(if self.asks_serves_all { &[SERVES_ALL] } else { &[] })
    }

    fn from_bytes(bytes: Bytes) -> Result<Self, String> {
        Ok(Self {
            asks_serves_all: bytes[..] == [SERVES_ALL],
        })
    }
}

impl AtNode for Ping {
    const CONNECTION: Connection = Connection::Control;
    type Host = Cluster;
    type Answer = Pong;

    async fn run(self, cluster: &Cluster, from: u16) -> Result<Pong, String> {
        Ok(Pong {
            health: cluster.health(),
            serves_all: self.asks_serves_all && cluster.serves_all(),
            wall_us: cluster.replicas.clock.own_wall_us(),
            led: cluster.router.led_partitions(from),
            layout_revision: cluster.router.known_layout.borrow().revision,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pong_is_golden_and_cut_ones_are_refused() {
        let pong = Pong {
            health: Health::Impaired,
            serves_all: false,
            wall_us: 0x0102_0304_0506_0708,
            layout_revision: 9,
            led: vec![(laneway_core::ids::PartitionId(3), 4)],
        };
        let bytes = pong.to_bytes();
        assert_eq!(&bytes[..], [1, 8, 7, 6, 5, 4, 3, 2, 1, 1, 9, 1, 3, 4]);
        assert_eq!(Pong::from_bytes(bytes.clone()), Ok(pong));
        for end in 0..bytes.len() {
            assert!(Pong::from_bytes(bytes.slice(..end)).is_err());
        }
        assert!(Pong::from_bytes([&bytes[..], &[0]].concat().into()).is_err());
    }

    #[test]
    fn health_is_read_back_and_unknown_values_are_impaired() {
        for health in [
            Health::Healthy,
            Health::Impaired,
            Health::Slow,
            Health::NoArchive,
            Health::CutOff,
        ] {
            assert_eq!(Health::of(health as u8), health);
        }
        assert_eq!(Health::of(5), Health::Impaired);
    }
}
