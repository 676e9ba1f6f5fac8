//! Which node holds which keys, and what follows: the key to encrypt with, and the keys that this node lacks.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::cipher::KeyId;

/// The ids of one node's keys. Nodes exchange them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeyIds {
    /// In order of preference.
    pub(super) encryption: Vec<KeyId>,
    /// The active one.
    pub(super) master: Option<KeyId>,
}

#[derive(Debug, Default)]
pub(super) struct Inventory {
    pub(super) own: KeyIds,
    /// The last report of each peer. It stays while the peer is down, which probably returns with the same
    /// keys.
    pub(super) peers: BTreeMap<u16, KeyIds>,
    /// Keys that a peer holds and that a read here needed.
    pub(super) needed: BTreeSet<KeyId>,
    /// All master keys of this node, in order of preference.
    pub(super) own_masters: Vec<KeyId>,
    /// All master keys of each peer that has listed them.
    pub(super) peer_masters: BTreeMap<u16, Vec<KeyId>>,
}

impl Inventory {
    /// The key that `node` encrypts with: its first that all nodes hold, or else its first that a majority
    /// holds.
    ///
    /// A new key is thus unused until it is everywhere, and a node with a wrong key writes nothing that the
    /// others cannot read. Nodes without any key do not count.
    pub(super) fn active_key(&self, node: &KeyIds) -> Option<KeyId> {
        let total = self.count(|ids| !ids.encryption.is_empty());
        let held_by = |nodes| {
            node.encryption
                .iter()
                .copied()
                .find(|key| self.count(|ids| ids.encryption.contains(key)) >= nodes)
        };
        held_by(total).or_else(|| held_by(total / 2 + 1))
    }

    /// The keys that this node needs and lacks, each with a peer that holds it.
    pub(super) fn missing_keys(&self) -> BTreeMap<KeyId, u16> {
        let can_encrypt = self.active_key(&self.own).is_some();
        let mut missing = BTreeMap::new();
        for (&peer, ids) in &self.peers {
            let preferred = ids.encryption.first().copied().filter(|_| !can_encrypt);
            let needed = ids
                .encryption
                .iter()
                .copied()
                .filter(|key| self.needed.contains(key));
            missing.extend(
                needed
                    .chain(self.active_key(ids).or(preferred))
                    .map(|key| (key, peer)),
            );
        }
        missing.retain(|key, _| !self.own.encryption.contains(key));
        missing
    }

    /// The first of the master keys that the most nodes hold, so that a new one is unused until it is
    /// everywhere.
    pub(super) fn active_master_key(&self) -> Option<KeyId> {
        let holders = |key: &KeyId| {
            let lists = |peer: &u16| self.peer_masters.get(peer).is_some_and(|keys| keys.contains(key));
            let peers = self.peers.iter();
            peers
                .filter(|(peer, ids)| ids.master == Some(*key) || lists(peer))
                .count()
        };
        self.own_masters
            .iter()
            .copied()
            .min_by_key(|key| Reverse(holders(key)))
    }

    /// Whether this node has master keys, but not those that a majority uses.
    pub(super) fn master_key_differs(&self) -> bool {
        let agreeing = self.count(|ids| ids.master.is_some_and(|key| self.own_masters.contains(&key)));
        self.own.master.is_some() && 2 * agreeing <= self.count(|ids| ids.master.is_some())
    }

    pub(super) fn count(&self, holds: impl Fn(&KeyIds) -> bool) -> usize {
        self.peers
            .values()
            .chain([&self.own])
            .filter(|ids| holds(ids))
            .count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The view of node `own`. Each letter is a key, which is also a master key.
    fn inventory(nodes: [&str; 3], own: u16) -> Inventory {
        let ids = nodes.map(|keys| {
            let encryption: Vec<_> = keys.bytes().map(|key| KeyId([key; 4])).collect();
            KeyIds {
                master: encryption.last().copied(),
                encryption,
            }
        });
        let mut peers: BTreeMap<_, _> = (0..).zip(ids).collect();
        Inventory {
            own_masters: peers[&own].encryption.clone(),
            peer_masters: peers
                .iter()
                .map(|(node, ids)| (*node, ids.encryption.clone()))
                .collect(),
            own: peers.remove(&own).unwrap(),
            peers,
            needed: BTreeSet::new(),
        }
    }

    /// Each node's active key, then `-` and each key that it lacks.
    fn states(nodes: [&str; 3]) -> [String; 3] {
        [0, 1, 2].map(|own| {
            let view = inventory(nodes, own);
            let letter = |key: KeyId| char::from(key.0[0]);
            let missing = view.missing_keys().into_keys().flat_map(|key| ['-', letter(key)]);
            view.active_key(&view.own)
                .map(letter)
                .into_iter()
                .chain(missing)
                .collect()
        })
    }

    #[test]
    fn rotation_keeps_every_node_ready() {
        assert_eq!(states(["BA", "A", "A"]), ["A"; 3]);
        assert_eq!(states(["BA", "BA", "A"]), ["A"; 3]);
        assert_eq!(states(["BA", "BA", "BA"]), ["B"; 3]);
        assert_eq!(states(["B", "BA", "BA"]), ["B"; 3]);
    }

    #[test]
    fn new_master_key_is_used_once_every_node_has_it() {
        for (nodes, active) in [
            (["BA", "A", "A"], b'A'),
            (["BA", "BA", "A"], b'A'),
            (["BA", "BA", "BA"], b'B'),
            (["B", "BA", "BA"], b'B'),
        ] {
            let chosen = [0, 1, 2].map(|own| inventory(nodes, own).active_master_key());
            assert_eq!(chosen, [Some(KeyId([active; 4])); 3], "{nodes:?}");
        }
    }

    #[test]
    fn one_misconfigured_node_does_not_affect_the_others() {
        assert_eq!(states(["A", "A", "B"]), ["A", "A", "-A"]);
        assert_eq!(states(["A", "", ""]), ["A", "-A", "-A"]);
        assert_eq!(
            [0, 1, 2].map(|own| inventory(["A", "A", "B"], own).master_key_differs()),
            [false, false, true]
        );
    }

    #[test]
    fn without_a_majority_no_node_encrypts() {
        assert_eq!(states(["A", "B", "C"]), ["-B-C", "-A-C", "-A-B"]);
    }
}
