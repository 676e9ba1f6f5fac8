//! Which node leads a lane's partition. This is only a hint, because every node forwards.

use std::time::Duration;

use laneway_wire::routing::Routing;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use crate::Queue;
use crate::handle::Kind;
use crate::path::push_query;

const REFRESH_INTERVAL: Duration = Duration::from_secs(10);

/// The interval after a failed send, or while the queue does not exist.
const REFRESH_INTERVAL_MIN: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Routes {
    /// The number of the node behind each URL that has responded, with the URL's index.
    nodes: Vec<(u16, usize)>,
    routing: Routing,
    seed: Vec<u8>,
    refreshed: Option<Instant>,
    is_suspect: bool,
}

impl Routes {
    /// The index of the URL whose node leads the lane's partition.
    pub(super) fn leader(&self, lane: &str) -> Option<usize> {
        let slot = match self.routing.queue.as_ref()?.slot {
            Some(slot) => u64::from(slot),
            None => xxh3_64(&[&self.seed, lane.as_bytes()].concat())
                .checked_rem(self.routing.slots.len() as u64)?,
        };
        let partition = *self.routing.slots.get(usize::try_from(slot).ok()?)?;
        let leader = (*self.routing.leaders.get(usize::from(partition))?)?;
        let (_, url) = self.nodes.iter().find(|(node, _)| *node == leader)?;
        Some(*url)
    }

    /// Whether to refresh now. After `true`, the next interval begins.
    pub(super) fn take_due(&mut self) -> bool {
        let interval = if self.is_suspect {
            REFRESH_INTERVAL_MIN
        } else {
            REFRESH_INTERVAL
        };
        let is_due = self.refreshed.is_none_or(|at| at.elapsed() >= interval);
        if is_due {
            (self.refreshed, self.is_suspect) = (Some(Instant::now()), false);
        }
        is_due
    }

    pub(super) fn suspect(&mut self) {
        self.is_suspect = true;
    }

    pub(super) fn update(&mut self, url: usize, routing: Routing) {
        self.nodes.retain(|(_, known)| *known != url);
        self.nodes.push((routing.node, url));
        // A node that knows no leader for some partition is cut off, or sees an election.
        self.is_suspect |= routing.queue.is_none() || routing.leaders.contains(&None);
        if let Some(seed) = routing
            .queue
            .as_ref()
            .and_then(|queue| crate::webhook::from_hex(&queue.seed))
            && routing.leaders.iter().any(Option::is_some)
        {
            (self.seed, self.routing) = (seed, routing);
        }
    }
}

/// Asks one node, unless it is down.
pub(super) async fn fetch(queue: &Queue, node: usize) -> Option<Routing> {
    if queue.cluster.choose(Some(node)) != node {
        return None;
    }
    let mut path = String::from("/v1/routing");
    push_query(&mut path, "queue", &queue.name);
    if queue.kind == Kind::Lane {
        push_query(&mut path, "kind", "lane");
    }
    let get = |client: crate::Client| async move { client.get(&path).await };
    queue.cluster.attempt(node, get).await.ok()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn lane_goes_to_the_url_of_its_leader() {
        // The broker's hash of lane `a` in queue 1.
        let slot = usize::try_from(xxh3_64(b"\x01\0\0\0\0\0\0\0a") % 1024).unwrap();
        let slots: Vec<_> = (0..1024).map(|at| u16::from(at == slot)).collect();
        let view = |node: u16| {
            let queue = json!({"seed": "0100000000000000", "slot": null});
            serde_json::from_value(json!({"node": node, "slots": slots, "leaders": [7, 9], "queue": queue}))
                .unwrap()
        };
        let mut routes = Routes::default();
        routes.update(0, view(7));
        assert_eq!((routes.leader("a"), routes.leader("b")), (None, Some(0)));
        routes.update(1, view(9));
        assert_eq!(routes.leader("a"), Some(1));
    }
}
