//! The types and entry points of earlier releases that [`NodeConfig`] supersedes. Programs still use them, so
//! they never change.

use std::io::Read;
use std::path::PathBuf;
use std::sync::Arc;

use laneway_replica::seams::Seams;
use laneway_storage::vfs::RealVfs;

use crate::backup::restore::restore_on;
use crate::backup::{BackupSummary, OfflineError, Recovery};
use crate::node::{Node, Recovered, StartError};
use crate::options::{
    EncryptionKey, NodeConfig, NodeLimits, NodeSettings, PeerNetOptions, RaftOptions, StorageOptions,
};

/// What a node is started with.
#[derive(Clone, Debug)]
pub struct NodeOptions {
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
}

impl NodeOptions {
    /// Defaults for a one-node cluster with its data in `data_dir`.
    pub fn new(data_dir: PathBuf) -> Self {
        NodeConfig::new(data_dir).into()
    }
}

impl From<NodeOptions> for NodeConfig {
    fn from(options: NodeOptions) -> Self {
        Self {
            data_dir: options.data_dir,
            node: options.node,
            cluster: options.cluster,
            partitions: options.partitions,
            limits: options.limits,
            storage: options.storage,
            raft: options.raft,
            peers: options.peers,
            encryption_keys: options.encryption_keys,
            settings: NodeSettings::default(),
        }
    }
}

impl From<NodeConfig> for NodeOptions {
    fn from(config: NodeConfig) -> Self {
        Self {
            data_dir: config.data_dir,
            node: config.node,
            cluster: config.cluster,
            partitions: config.partitions,
            limits: config.limits,
            storage: config.storage,
            raft: config.raft,
            peers: config.peers,
            encryption_keys: config.encryption_keys,
        }
    }
}

impl Node {
    /// Starts a node on its data directory, which is made when missing, and replays what the last process
    /// left.
    ///
    /// Returns when all partitions are recovered; they may still be electing (see [`Node::readiness`]).
    /// Errors: nothing was changed when the data directory is refused. Damaged data of one of three or more
    /// nodes is no error: it is moved aside, and the node gets everything from the others.
    pub async fn start(options: NodeOptions) -> Result<(Self, Recovered), StartError> {
        Self::open(options.into(), Seams::machine()).await
    }

    /// Like [`Node::start`], with further settings.
    pub async fn start_with(
        options: NodeOptions,
        settings: NodeSettings,
    ) -> Result<(Self, Recovered), StartError> {
        Self::start_on_with(options, settings, Seams::machine()).await
    }

    /// Like [`Node::start`], on another disk, clock and network than the machine's.
    #[cfg(any(test, feature = "test-util"))]
    pub async fn start_on(options: NodeOptions, seams: Seams) -> Result<(Self, Recovered), StartError> {
        Self::open(options.into(), seams).await
    }

    /// Like [`Node::start_with`], on the given seams.
    pub async fn start_on_with(
        options: NodeOptions,
        settings: NodeSettings,
        seams: Seams,
    ) -> Result<(Self, Recovered), StartError> {
        let config = NodeConfig {
            settings,
            ..options.into()
        };
        Self::open(config, seams).await
    }
}

/// Restores into an empty or missing data directory. A failure leaves no data there. Blocking.
pub fn restore(backup: impl Read, options: &NodeOptions) -> Result<BackupSummary, OfflineError> {
    restore_on(Arc::new(RealVfs), backup, &options.clone().into(), || Ok(()))
}

impl<'a> Recovery {
    /// Locks the data directory and replays it in memory. Blocking.
    pub fn inspect(options: &'a NodeOptions) -> Result<Self, OfflineError> {
        Self::inspect_on(Arc::new(RealVfs), &options.clone().into())
    }
}
