//! Options of a node. Every limit has a documented default; the binary's configuration reference is made from
//! these.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use ring::rand::{SecureRandom, SystemRandom};

pub use laneway_replica::options::{NAMES_BYTES_MAX, NodeLimits, NodeSettings, RaftOptions, StorageOptions};

/// Largest number of partitions of a cluster.
pub const PARTITIONS_MAX: u16 = 1024;

/// Default number of partitions; it is set when the data directory is made.
pub const PARTITIONS_DEFAULT: u16 = 4;

/// What a node is started with.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// Where all of the node's files live. Made when missing.
    pub data_dir: PathBuf,
    /// This node's number in the cluster, from 1.
    pub node: u16,
    /// Name of the cluster; a data directory of another cluster is refused.
    pub cluster: String,
    /// Number of partitions when the data directory is made; later it must be the same (0 = whatever it was
    /// made with).
    pub partitions: u16,
    /// Bounds.
    pub limits: NodeLimits,
    /// Durable storage.
    pub storage: StorageOptions,
    /// Raft timing.
    pub raft: RaftOptions,
    /// The way to the other nodes; without it the node is a cluster of its own.
    pub peers: Option<PeerNetOptions>,
    /// For queues that store their messages encrypted. The first one encrypts, each decrypts what it has
    /// encrypted. The same on all nodes.
    pub encryption_keys: Vec<EncryptionKey>,
    /// What the replicas hold, for themselves and for the layers above them.
    pub settings: NodeSettings,
}

/// A key of AES-256.
#[derive(Clone, PartialEq, Eq)]
pub struct EncryptionKey(pub [u8; 32]);

impl EncryptionKey {
    /// A new one, from the operating system's random numbers.
    pub fn random() -> std::io::Result<Self> {
        let mut key = [0; 32];
        let filled = SystemRandom::new().fill(&mut key);
        filled.map_err(|_| std::io::Error::other("the operating system gives no random numbers"))?;
        Ok(Self(key))
    }
}

impl fmt::Debug for EncryptionKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("EncryptionKey")
    }
}

/// The cluster's nodes and how they reach each other.
#[derive(Clone, Debug)]
pub struct PeerNetOptions {
    /// `host:port` at which each node, this one included, takes its peers' connections.
    pub addresses: BTreeMap<u16, String>,
    /// `host:port` on which this node listens for them.
    pub listen: String,
    /// Hash of what must be the same on all nodes; a node with another one is refused.
    pub fingerprint: u64,
    /// How long nothing may have been heard of a node's old data before the same node with new, empty data
    /// takes its place, in ms.
    pub takeover_ms: u64,
}

impl NodeConfig {
    /// Defaults for a one-node cluster with its data in `data_dir`.
    pub fn new(data_dir: PathBuf) -> Self {
        Self {
            data_dir,
            node: 1,
            cluster: "dev".to_owned(),
            partitions: 0,
            limits: NodeLimits::default(),
            storage: StorageOptions::default(),
            raft: RaftOptions::default(),
            peers: None,
            encryption_keys: Vec::new(),
            settings: NodeSettings::default(),
        }
    }
}
