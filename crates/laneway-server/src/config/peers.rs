//! The list of nodes: its checks, and the hash by which nodes see that their cluster files agree.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use laneway_node::{NodeSettings, PeerNetOptions, is_peer_address};
use xxhash_rust::xxh3::xxh3_64;

use super::ConfigError;
use super::check::{Checker, quoted};
use super::raw::{RawClusterFile, RawClusterLimits, RawNodeFile, RawRaft};
use super::values::listen_address;

/// Most nodes of a cluster: one for each of the most partitions.
const NODES_MAX: usize = 1024;

/// First line of what is hashed. Another number means that the rest is written another way.
const CANONICAL_HEADER: &str = "laneway-cluster 1";

/// Checks the list of nodes and this node's place in it. `None` = there is no list.
pub(super) fn options(
    raw_cluster: &RawClusterFile,
    cluster: &Checker<'_>,
    raw_node: &RawNodeFile,
    node: &Checker<'_>,
) -> Result<Option<PeerNetOptions>, ConfigError> {
    let addresses = addresses(raw_cluster, cluster)?;
    let given = &raw_node.peer_listen;
    if addresses.is_empty() {
        if !given.is_empty() {
            let wanted = "left out unless the cluster file has [[nodes]]";
            return Err(node.refusal("peer_listen", quoted(given), wanted));
        }
        return Ok(None);
    }
    let Some(own) = addresses.get(&raw_node.node) else {
        let listed = addresses
            .keys()
            .map(u16::to_string)
            .collect::<Vec<_>>()
            .join(", ");
        let wanted = format!("one of the nodes that the cluster file lists in [[nodes]]: {listed}");
        return Err(node.refusal("node", raw_node.node, wanted));
    };
    let listen = match listen_address(given) {
        _ if given.is_empty() => own.clone(),
        Ok(address) if address.port() != 0 => address.to_string(),
        _ => {
            let wanted = "an IP address and a port from 1 to 65535, such as 0.0.0.0:7632";
            return Err(node.refusal("peer_listen", quoted(given), wanted));
        }
    };
    if listen_address(&listen) == listen_address(&raw_node.listen) {
        let wanted = format!("different from the peer address, {listen}");
        return Err(node.refusal("listen", quoted(&raw_node.listen), wanted));
    }
    Ok(Some(PeerNetOptions {
        listen,
        addresses,
        fingerprint: fingerprint(raw_cluster),
        takeover_ms: raw_cluster.generation_takeover_ms,
    }))
}

/// The list by number.
fn addresses(raw: &RawClusterFile, checker: &Checker<'_>) -> Result<BTreeMap<u16, String>, ConfigError> {
    if raw.nodes.len() > NODES_MAX {
        let wanted = format!("at most {NODES_MAX} tables");
        return Err(checker.refusal("[[nodes]]", format_args!("{} tables", raw.nodes.len()), wanted));
    }
    let (mut by_node, mut seen) = (BTreeMap::new(), BTreeSet::new());
    for entry in &raw.nodes {
        checker.at_least("nodes.node", entry.node.into(), 1)?;
        let peer = entry.peer.trim().trim_end_matches('/');
        if !is_peer_address(peer) {
            let wanted = "a reachable host:port without a scheme, such as 10.0.0.1:7632";
            return Err(checker.refusal("nodes.peer", quoted(&entry.peer), wanted));
        }
        if by_node.insert(entry.node, peer.to_owned()).is_some() {
            let wanted = "unique in [[nodes]]";
            return Err(checker.refusal("nodes.node", entry.node, wanted));
        }
        if !seen.insert(peer.to_ascii_lowercase()) {
            let wanted = "unique in [[nodes]]";
            return Err(checker.refusal("nodes.peer", quoted(&entry.peer), wanted));
        }
    }
    Ok(by_node)
}

/// Hash of every value that all nodes must have alike: all of the cluster file but `replicas` and the list
/// of nodes, which may change from node to node while a cluster grows or shrinks.
fn fingerprint(raw: &RawClusterFile) -> u64 {
    let fingerprint = xxh3_64(canonical(raw).as_bytes());
    let prefix = &raw.attribute_prefix;
    // The default prefix adds nothing, so that nodes of release 0.2 still match.
    if *prefix == NodeSettings::default().attribute_prefix {
        return fingerprint;
    }
    xxh3_64(format!("{fingerprint}\nattribute_prefix = {prefix}\n").as_bytes())
}

/// One line for each value, in this order. The patterns name every field, so that a new one cannot be
/// forgotten.
fn canonical(raw: &RawClusterFile) -> String {
    let RawClusterFile {
        name,
        partitions,
        generation_takeover_ms,
        limits,
        raft,
        nodes: _,
        replicas: _,
        attribute_prefix: _,
    } = raw;
    let RawClusterLimits {
        lanes_max,
        queues_max,
        groups_max,
        kept_answers_max,
        kept_answer_ms,
        names_bytes_max,
        transaction_id_bytes_max,
    } = limits;
    let RawRaft {
        heartbeat_ms,
        election_ms_min,
        election_ms_max,
    } = raft;
    let size = |value: &usize| u64::try_from(*value).expect("usize is at most 64 bits");
    let numbers = [
        ("partitions", u64::from(*partitions)),
        ("generation_takeover_ms", *generation_takeover_ms),
        ("limits.lanes_max", (*lanes_max).into()),
        ("limits.queues_max", (*queues_max).into()),
        ("limits.groups_max", (*groups_max).into()),
        ("limits.kept_answers_max", (*kept_answers_max).into()),
        ("limits.kept_answer_ms", *kept_answer_ms),
        ("limits.names_bytes_max", size(names_bytes_max)),
        ("limits.transaction_id_bytes_max", size(transaction_id_bytes_max)),
        ("raft.heartbeat_ms", *heartbeat_ms),
        ("raft.election_ms_min", *election_ms_min),
        ("raft.election_ms_max", *election_ms_max),
    ];
    let mut text = format!("{CANONICAL_HEADER}\nname = {name}\n");
    for (key, value) in numbers {
        let _ = writeln!(text, "{key} = {value}");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fingerprint_is_of_all_values_but_the_nodes() {
        let plain = RawClusterFile::default();
        let changed = |change: fn(&mut RawClusterFile)| {
            let mut raw = RawClusterFile::default();
            change(&mut raw);
            fingerprint(&raw)
        };
        let node = |raw: &mut RawClusterFile| {
            raw.nodes.push(crate::config::raw::RawClusterNode {
                node: 1,
                peer: "a:1".to_owned(),
            });
        };
        assert_eq!(changed(node), fingerprint(&plain));
        let others = [
            changed(|raw| raw.name.push('x')),
            changed(|raw| raw.partitions += 1),
            changed(|raw| raw.generation_takeover_ms += 1),
            changed(|raw| raw.limits.kept_answer_ms += 1),
            changed(|raw| raw.raft.heartbeat_ms += 1),
            fingerprint(&plain),
        ];
        assert_eq!(BTreeSet::from(others).len(), others.len());
    }

    /// Nodes of different builds compare it.
    #[test]
    fn fingerprint_is_golden() {
        let raw = RawClusterFile {
            name: "three".to_owned(),
            partitions: 4,
            generation_takeover_ms: 10_000,
            limits: RawClusterLimits {
                lanes_max: 1,
                queues_max: 2,
                groups_max: 3,
                kept_answers_max: 4,
                kept_answer_ms: 5,
                names_bytes_max: 6,
                transaction_id_bytes_max: 7,
            },
            raft: RawRaft {
                heartbeat_ms: 8,
                election_ms_min: 9,
                election_ms_max: 10,
            },
            ..RawClusterFile::default()
        };
        let text = canonical(&raw);
        assert!(
            text.starts_with(
                "laneway-cluster 1\nname = three\npartitions = 4\ngeneration_takeover_ms = 10000\n"
            ),
            "{text}"
        );
        assert!(text.ends_with("raft.election_ms_max = 10\n"), "{text}");
        assert_eq!(fingerprint(&raw), 0x9043_75ef_ada1_17d6);
    }

    #[test]
    fn peer_address_is_host_and_port() {
        for good in [
            "127.0.0.1:7632",
            "node-1.example:1",
            "[::1]:65535",
            "localhost:7632",
            "a_b:7",
            "10.example:1",
        ] {
            assert!(is_peer_address(good), "{good}");
        }
        for bad in [
            "",
            ":",
            ":7632",
            "a",
            "a:",
            "a:0",
            "a:65536",
            "a:+1",
            "a:-1",
            "a: 1",
            "a b:1",
            "::1:7632",
            "[::1]",
            "[::1:7",
            "[a]:1",
            "0.0.0.0:1",
            "[::]:1",
            "127.0.0:1",
            "999.0.0.1:1",
            "http://a:1",
            "é:1",
        ] {
            assert!(!is_peer_address(bad), "{bad}");
        }
        assert!(!is_peer_address(&format!("{}:1", "a".repeat(254))));
    }
}
