//! Whether this node and its peers are members of the cluster, in words for error messages.

use std::collections::BTreeMap;

use laneway_core::ids::PartitionId;
use laneway_raft::{Peers, node_number};

use super::Router;
use crate::api::{ErrorClass, ErrorCode, RequestError};
use crate::bootstrap_record::refusal_of_peers;

/// Why this node is a member of no group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NonMember {
    /// Its data shows that it was a member.
    Removed,
    /// It has yet to be added.
    NotAdded,
    /// It lost its data, and the leaders have not added its new data directory yet.
    Rejoining,
    /// The given peer was restored from the same backup, and serves as another cluster.
    Duplicate(u16),
}

impl NonMember {
    pub(crate) fn told(self, node: u16) -> String {
        match self {
            Self::Removed => format!(
                "node {node} is not a member of the cluster any more, it was removed: stop it, or add it again with laneway ctl cluster add-node {node} at another node"
            ),
            Self::Rejoining => format!(
                "node {node} has a new data directory and rejoins the cluster by itself after generation_takeover_ms"
            ),
            Self::Duplicate(peer) => format!(
                "nodes {node} and {peer} are separate clusters that were restored from the same backup: stop one of them and start it with an empty data directory, which loses the writes that it took"
            ),
            Self::NotAdded => format!(
                "node {node} is not a member of the cluster yet: laneway ctl cluster add-node {node} at another node adds it"
            ),
        }
    }
}

/// Whether this node is a member of the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Membership {
    /// No leader was reached since this process started.
    #[default]
    Unknown,
    /// It is a member of some group.
    Member,
    /// It is a member of no group.
    NonMember(NonMember),
}

impl Router {
    /// Why this node has no part in the cluster, if it has none.
    pub(crate) fn apart(&self) -> Option<String> {
        let us = self.local.identity();
        if us.cluster_id != 0 {
            return match self.liveness.membership() {
                Membership::NonMember(non_member) => Some(non_member.told(us.node)),
                // Without peers there is nobody who could know better.
                Membership::Unknown if self.peers.is_some() => {
                    let refused = self.refusals().map(|refused| format!("; {refused}"));
                    Some(format!(
                        "node {} is waiting for a leader to confirm its membership{}",
                        us.node,
                        refused.unwrap_or_default()
                    ))
                }
                Membership::Unknown | Membership::Member => None,
            };
        }
        if let Some(refused) = self.refusals().or_else(|| self.bootstrap_refusal()) {
            return Some(refused);
        }
        let mut why =
            "not bootstrapped yet: all nodes of the cluster file must run and reach each other".to_owned();
        let missing: Vec<String> = self.silent_peers().iter().map(u16::to_string).collect();
        if !missing.is_empty() {
            why.push_str(&format!("; no response yet from {}", numbered(&missing)));
        }
        Some(why)
    }

    /// The error of a request that came to a node without any part in the cluster: no wait will help.
    pub(crate) fn outsider_refusal(&self) -> Option<RequestError> {
        let unavailable = |message| RequestError::of(ErrorClass::Unavailable, ErrorCode::NoLeader, message);
        if self.liveness.membership() == Membership::Unknown
            && let Some(refusal) = self.bootstrap_refusal()
        {
            return Some(unavailable(refusal));
        }
        let fenced_by = self.peers.as_ref().and_then(Peers::fenced_by);
        let reason = match self.liveness.membership() {
            _ if fenced_by.is_some() => lost_reason(fenced_by?),
            Membership::NonMember(non_member) => non_member.told(self.local.identity().node),
            // A node without data that its peers reject cannot even ask them.
            Membership::Unknown => self
                .refusals()
                .filter(|_| self.local.identity().cluster_id == 0)?,
            Membership::Member => return None,
        };
        Some(unavailable(format!("{reason}; send requests to the other nodes")))
    }

    /// Why no cluster is bootstrapped, if all nodes have responded without data and any of them forbids it.
    pub(crate) fn bootstrap_refusal(&self) -> Option<String> {
        let is_empty = |_: &&Peers| self.local.identity().cluster_id == 0;
        let (peers, mut refusing) = (self.peers.as_ref().filter(is_empty)?, Vec::new());
        for node in peers.nodes() {
            let peer = peers.view(node)?.borrow().peer.clone();
            let peer = peer.filter(|peer| peer.cluster_id == 0)?;
            refusing.extend(peer.founded.then(|| node.to_string()));
        }
        let of_peers = || (!refusing.is_empty()).then(|| refusal_of_peers(&numbered(&refusing)));
        self.local.bootstrap_record.refusal().or_else(of_peers)
    }

    /// Who does not let this node in, and why.
    pub(crate) fn refusals(&self) -> Option<String> {
        let peers = self.peers.as_ref()?;
        let refusals = peers.nodes().filter_map(|peer| {
            let refusal = peers.view(peer)?.borrow().refusal.clone()?;
            Some((peer, refusal))
        });
        told_refusals(refusals)
    }

    /// It is of a cluster, and nobody was reached who knows whether it still is: there may be no leader at
    /// all.
    pub(crate) fn awaits_word(&self) -> bool {
        self.local.identity().cluster_id != 0 && self.liveness.membership() == Membership::Unknown
    }

    fn silent_peers(&self) -> Vec<u16> {
        let peers = self.peers.iter().flat_map(Peers::nodes);
        peers.filter(|peer| self.raft_id_of(*peer).is_none()).collect()
    }

    /// Why a node does not count as connected.
    pub(crate) fn trouble_with(&self, node: u16) -> Option<String> {
        let peers = self.peers.as_ref()?;
        if let (true, Membership::NonMember(non_member)) =
            (node == self.local.identity().node, self.liveness.membership())
        {
            return Some(non_member.told(node));
        }
        let view = peers.view(node)?.borrow().clone();
        if let Some(refusal) = view.refusal {
            return Some(format!("rejects this node: {refusal}"));
        }
        let Some(peer) = view.peer else {
            return Some(unreachable(node, view.gone, self.is_outsider(node)));
        };
        if peers.keeps_out(peer.raft_id) {
            let why = "runs with new data, which replaces its earlier data after generation_takeover_ms";
            return Some(why.to_owned());
        }
        let silent = !self.liveness.answers(node);
        silent.then(|| "is connected and does not respond".to_owned())
    }

    /// Whether no group counts on a node, as far as the replicas here know; of a group that is not open here
    /// nothing is known.
    pub(crate) fn is_outsider(&self, node: u16) -> bool {
        if let Some(layout) = self.layout() {
            return !layout.nodes.contains_key(&node);
        }
        let is_without = |group: PartitionId| {
            let members = self.replicas.group(group).map(|group| group.members());
            let ids = members.map(|members| members.voters.into_iter().chain(members.learners));
            let mut numbers = ids.into_iter().flatten().map(node_number).peekable();
            numbers.peek().is_some() && numbers.all(|number| number != node)
        };
        self.group_ids().all(is_without)
    }
}

/// Why a node that a peer has fenced cannot go on.
pub(crate) fn lost_reason(by: u16) -> String {
    format!("node {by} reports that laneway ctl cluster recover declared this node's data lost")
}

/// What is to be said of a node that runs nowhere or cannot be reached.
fn unreachable(node: u16, gone: bool, outsider: bool) -> String {
    if outsider {
        return format!(
            "is not a member, it was removed or not added yet: take it out of [[nodes]], or start it and add it with laneway ctl cluster add-node {node}"
        );
    }
    let why = if gone {
        "nothing listens at its address: start it"
    } else {
        "cannot be reached"
    };
    why.to_owned()
}

/// Those who say the same in one sentence.
fn told_refusals(refusals: impl Iterator<Item = (u16, String)>) -> Option<String> {
    let mut by_words: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (peer, words) in refusals {
        by_words.entry(words).or_default().push(peer.to_string());
    }
    let told = by_words.into_iter().map(|(words, nodes)| {
        let reject = if nodes.len() == 1 { "rejects" } else { "reject" };
        format!("{} {reject} this node: {words}", numbered(&nodes))
    });
    let told: Vec<String> = told.collect();
    (!told.is_empty()).then(|| told.join("; "))
}

fn numbered(nodes: &[String]) -> String {
    let s = if nodes.len() == 1 { "" } else { "s" };
    format!("node{s} {}", nodes.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_of_the_same_words_are_told_once() {
        let told = |refusals: &[(u16, &str)]| {
            told_refusals(refusals.iter().map(|(peer, words)| (*peer, (*words).to_owned())))
        };
        assert_eq!(told(&[]), None);
        assert_eq!(
            told(&[(1, "wait"), (2, "wait")]).as_deref(),
            Some("nodes 1, 2 reject this node: wait")
        );
        assert_eq!(
            told(&[(1, "b"), (2, "a")]).as_deref(),
            Some("node 2 rejects this node: a; node 1 rejects this node: b")
        );
    }

    #[test]
    fn node_that_is_no_member_need_not_be_started() {
        assert!(unreachable(2, true, false).contains("start it"));
        assert_eq!(unreachable(2, false, false), "cannot be reached");
        for gone in [true, false] {
            let told = unreachable(2, gone, true);
            assert!(
                told.contains("is not a member")
                    && told.contains("out of [[nodes]]")
                    && told.contains("add-node 2"),
                "{told}"
            );
        }
    }

    #[test]
    fn outsider_is_told_what_to_do() {
        let removed = NonMember::Removed.told(3);
        assert!(removed.contains("was removed: stop it") && removed.contains("add-node 3"));
        assert!(NonMember::NotAdded.told(4).contains("add-node 4 at another node"));
    }
}
