//! Sticky sends. Each response gives a prefix for the next idempotency key, which names a slot that the node
//! leads. A retry has the same key, so it reaches the same slot through any node.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

const PREFIX_LIFETIME: Duration = Duration::from_secs(10);

/// A prefix in use ends this soon unless a response renews it, so that new sends leave a silent partition.
const USED_PREFIX_LIFETIME: Duration = Duration::from_millis(100);

/// The sends move on to the next node after so many messages, so that one producer loads all nodes.
const MESSAGES_PER_NODE: usize = 1_000;

/// Nodes are named by the index of their URL.
#[derive(Default)]
pub(super) struct Sticky {
    /// The node for messages without an order. `None` stands for the cluster's current node.
    pub(super) node: Option<usize>,
    /// Each node's prefix, and when it expires.
    prefixes: BTreeMap<usize, (String, Instant)>,
    messages: usize,
}

impl Sticky {
    pub(super) fn key_prefix(&mut self, node: usize, now: Instant) -> &str {
        match self.prefixes.get_mut(&node) {
            Some((prefix, expires_at)) if now < *expires_at => {
                *expires_at = (now + USED_PREFIX_LIFETIME).min(*expires_at);
                prefix
            }
            _ => "",
        }
    }

    pub(super) fn on_response(&mut self, node: usize, node_count: usize, prefix: String, messages: usize) {
        self.prefixes
            .insert(node, (prefix, Instant::now() + PREFIX_LIFETIME));
        self.messages += messages;
        if self.messages >= MESSAGES_PER_NODE {
            self.messages = 0;
            self.node = Some((self.node.unwrap_or(node) + 1) % node_count);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_is_for_its_node_and_ends_when_a_response_is_late() {
        let mut sticky = Sticky::default();
        let now = Instant::now() + PREFIX_LIFETIME / 2;
        sticky.on_response(2, 3, "p.".into(), MESSAGES_PER_NODE);
        assert_eq!(sticky.node, Some(0));
        assert_eq!(sticky.key_prefix(0, now), "");
        assert_eq!(sticky.key_prefix(2, now), "p.");
        assert_eq!(sticky.key_prefix(2, now + USED_PREFIX_LIFETIME), "");
    }
}
