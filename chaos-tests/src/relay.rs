//! Relays between nodes, in this process: one for each ordered pair, at whose address the one finds the
//! other.
//!
//! They do to a connection's bytes what a bad network does to packets and the kernel's filter cannot: hold
//! them up, let few through, and deliver those of a broken connection after those of the next. Bytes of one
//! connection keep their order, as TCP promises.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use parking_lot::Mutex;
use rand::Rng;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::AbortHandle;
use tokio::time::Instant;

/// Bytes read at once.
const PART_BYTES: usize = 16 << 10;

/// Parts of one direction of a connection that are held up at a time; beyond it the sender waits.
const PARTS_MAX: usize = 4096;

/// How a relay treats what goes through it, now.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Weather {
    /// Bounds of the time for which each part is held up, in each direction.
    pub(crate) delay: (Duration, Duration),
    /// Bytes a second, in each direction; `None` = as many as come.
    pub(crate) bytes_per_second: Option<u32>,
    /// Connections break after a random time up to this, and what was under way in them still arrives.
    pub(crate) breaks_within: Option<Duration>,
    /// Bytes to the node that asks are withheld until then.
    pub(crate) withholds_responses: Option<Instant>,
    /// The same for bytes to the node that is asked.
    pub(crate) withholds_requests: Option<Instant>,
}

/// All relays of a run; dropped, they end, and the connections through them.
#[derive(Debug)]
pub(crate) struct Relays {
    /// By node that asks and node that is asked.
    of_pair: BTreeMap<(u16, u16), Relay>,
}

#[derive(Debug)]
struct Relay {
    address: String,
    weather: Arc<Mutex<Weather>>,
    task: AbortHandle,
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Relays {
    /// Relays on `own_ip` between nodes at these addresses, node 1 first.
    pub(crate) async fn between(own_ip: &str, nodes: &[String]) -> anyhow::Result<Self> {
        let mut of_pair = BTreeMap::new();
        for (from, _) in (1..).zip(nodes) {
            for (to, target) in (1..).zip(nodes) {
                if from != to {
                    of_pair.insert((from, to), Relay::start(own_ip, target.clone()).await?);
                }
            }
        }
        Ok(Self { of_pair })
    }

    /// Where `from` finds each node, node 1 first: itself where it is, the others at relays.
    pub(crate) fn peers_of(&self, from: u16, nodes: &[String]) -> Arc<[String]> {
        let found = (1..).zip(nodes).map(|(to, own)| {
            let relay = self.of_pair.get(&(from, to));
            relay.map_or_else(|| own.clone(), |relay| relay.address.clone())
        });
        found.collect()
    }

    /// Changes the weather of the pairs that this gives some for.
    pub(crate) fn set(&self, weather: impl Fn(u16, u16) -> Option<Weather>) {
        for ((from, to), relay) in &self.of_pair {
            if let Some(weather) = weather(*from, *to) {
                *relay.weather.lock() = weather;
            }
        }
    }

    /// Withholds all bytes to `node` for this long, while its own arrive. A packet filter cannot do that,
    /// because TCP stops sending without acknowledgments.
    pub(crate) fn deafen(&self, node: u16, duration: Duration) {
        let end = Instant::now() + duration;
        self.set(|from, to| {
            Some(Weather {
                withholds_responses: (from == node).then_some(end),
                withholds_requests: (to == node).then_some(end),
                ..Weather::default()
            })
        });
    }

    /// Good weather everywhere.
    pub(crate) fn clear(&self) {
        self.set(|_, _| Some(Weather::default()));
    }
}

impl Relay {
    async fn start(own_ip: &str, target: String) -> anyhow::Result<Self> {
        let listener = TcpListener::bind((own_ip, 0))
            .await
            .context("a relay's address")?;
        let address = listener.local_addr()?.to_string();
        let weather: Arc<Mutex<Weather>> = Arc::default();
        let task = tokio::spawn(accept(listener, target, Arc::clone(&weather))).abort_handle();
        Ok(Self {
            address,
            weather,
            task,
        })
    }
}

async fn accept(listener: TcpListener, target: String, weather: Arc<Mutex<Weather>>) {
    // Ended with this task, when the set is dropped.
    let mut connections = tokio::task::JoinSet::new();
    loop {
        let Ok((asking, _)) = listener.accept().await else {
            continue;
        };
        while connections.try_join_next().is_some() {}
        connections.spawn(join(asking, target.clone(), Arc::clone(&weather)));
    }
}

/// Connects to the target, and carries bytes both ways until both sides are done.
async fn join(asking: TcpStream, target: String, weather: Arc<Mutex<Weather>>) {
    // The side that asks learns from the end of its connection that nobody is there.
    let Ok(asked) = TcpStream::connect(target).await else {
        return;
    };
    if asking.set_nodelay(true).is_err() || asked.set_nodelay(true).is_err() {
        return;
    }
    let (from_asking, to_asking) = asking.into_split();
    let (from_asked, to_asked) = asked.into_split();
    let broken = Arc::new(tokio::sync::Notify::new());
    let there = carry(
        from_asking,
        to_asked,
        Arc::clone(&weather),
        Arc::clone(&broken),
        |now| now.withholds_requests,
    );
    let back = carry(
        from_asked,
        to_asking,
        Arc::clone(&weather),
        Arc::clone(&broken),
        |now| now.withholds_responses,
    );
    let breaking = break_in_time(weather, broken);
    tokio::pin!(breaking);
    let carrying = async { tokio::join!(there, back) };
    tokio::pin!(carrying);
    tokio::select! {
        _ = &mut carrying => {}
        // Both directions stop reading, and deliver what they have.
        () = &mut breaking => {
            carrying.await;
        }
    }
}

/// Ends when the connection is to break, and says so to both directions.
async fn break_in_time(weather: Arc<Mutex<Weather>>, broken: Arc<tokio::sync::Notify>) {
    const LOOK: Duration = Duration::from_millis(100);
    loop {
        tokio::time::sleep(LOOK).await;
        let within = weather.lock().breaks_within;
        if let Some(within) = within {
            let after = rand::rng().random_range(Duration::ZERO..=within);
            tokio::time::sleep(after).await;
            broken.notify_waiters();
            return;
        }
    }
}

async fn carry(
    mut from: OwnedReadHalf,
    to: OwnedWriteHalf,
    weather: Arc<Mutex<Weather>>,
    broken: Arc<tokio::sync::Notify>,
    withheld_until: fn(Weather) -> Option<Instant>,
) {
    let (held, due_parts) = mpsc::channel(PARTS_MAX);
    let delivering = deliver(to, due_parts);
    let reading = async move {
        let mut last_due = Instant::now();
        let mut room = vec![0; PART_BYTES];
        let breaks = broken.notified();
        tokio::pin!(breaks);
        loop {
            let read = tokio::select! {
                read = from.read(&mut room) => read,
                () = &mut breaks => return,
            };
            let Ok(length @ 1..) = read else { return };
            let now = *weather.lock();
            last_due = due(now, last_due, length).max(withheld_until(now).unwrap_or(last_due));
            if held.send((last_due, room[..length].to_vec())).await.is_err() {
                return;
            }
        }
    };
    tokio::join!(reading, delivering);
}

/// When a part of this length is to go on: never before the one before it.
fn due(weather: Weather, last: Instant, length: usize) -> Instant {
    let (shortest, longest) = weather.delay;
    let held_up = Instant::now() + rand::rng().random_range(shortest..=longest);
    let pace = weather.bytes_per_second.map_or(Duration::ZERO, |rate| {
        let micros = u64::try_from(length)
            .unwrap_or(u64::MAX)
            .saturating_mul(1_000_000);
        Duration::from_micros(micros / u64::from(rate.max(1)))
    });
    held_up.max(last + pace)
}

/// Writes each part when it is due; then ends the connection, in this direction.
async fn deliver(mut to: OwnedWriteHalf, mut parts: mpsc::Receiver<(Instant, Vec<u8>)>) {
    while let Some((due, part)) = parts.recv().await {
        // The timer rounds up to a millisecond, which would slow a link that has no delay.
        if due > Instant::now() {
            tokio::time::sleep_until(due).await;
        }
        if to.write_all(&part).await.is_err() {
            return;
        }
    }
    let _ended_already = to.shutdown().await;
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn echo() -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (mut from, mut to) = stream.into_split();
                tokio::spawn(async move { tokio::io::copy(&mut from, &mut to).await });
            }
        });
        address
    }

    async fn round_trip(address: &str, bytes: &[u8]) -> Duration {
        let mut stream = TcpStream::connect(address).await.unwrap();
        let started = Instant::now();
        stream.write_all(bytes).await.unwrap();
        stream.shutdown().await.unwrap();
        let mut back = Vec::new();
        stream.read_to_end(&mut back).await.unwrap();
        assert_eq!(back, bytes, "bytes keep their order, and none is lost");
        started.elapsed()
    }

    #[tokio::test]
    async fn bytes_are_held_up_and_slowed_down_in_their_order() {
        let nodes = [echo().await, echo().await];
        let relays = Relays::between("127.0.0.1", &nodes).await.unwrap();
        let peers = relays.peers_of(1, &nodes);
        assert_eq!(peers[0], nodes[0], "a node finds itself where it is");
        let bytes: Vec<u8> = (0..100_000_u32).flat_map(u32::to_le_bytes).collect();
        round_trip(&peers[1], &bytes).await;

        let held = Duration::from_millis(60);
        relays.set(|from, to| {
            ((from, to) == (1, 2)).then_some(Weather {
                delay: (held, held * 2),
                ..Weather::default()
            })
        });
        assert!(round_trip(&peers[1], &bytes).await >= held * 2, "both ways");

        relays.set(|_, _| {
            Some(Weather {
                bytes_per_second: Some(4_000_000),
                ..Weather::default()
            })
        });
        assert!(round_trip(&peers[1], &bytes).await >= Duration::from_millis(80));
        relays.clear();
        assert!(round_trip(&peers[1], b"x").await < held);
    }

    #[tokio::test]
    async fn connection_that_breaks_delivers_what_was_under_way() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let nodes = ["unused".to_owned(), listener.local_addr().unwrap().to_string()];
        let relays = Relays::between("127.0.0.1", &nodes).await.unwrap();
        relays.set(|_, _| {
            Some(Weather {
                delay: (Duration::from_millis(300), Duration::from_millis(300)),
                breaks_within: Some(Duration::ZERO),
                ..Weather::default()
            })
        });
        let mut asking = TcpStream::connect(&*relays.peers_of(1, &nodes)[1]).await.unwrap();
        let (mut asked, _) = listener.accept().await.unwrap();
        asking.write_all(b"late").await.unwrap();
        let mut received = Vec::new();
        asked.read_to_end(&mut received).await.unwrap();
        assert_eq!(received, b"late");
    }
}
