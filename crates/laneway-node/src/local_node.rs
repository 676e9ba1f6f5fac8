//! This node's identity in the cluster. It is stored in the identity file, and sent to peers.

use std::path::PathBuf;
use std::sync::Arc;

use laneway_raft::{FeatureLevel, NodeIntroduction, Peers};
use laneway_storage::failpoint;
use laneway_storage::vfs::Vfs;
use parking_lot::Mutex;

use crate::bootstrap_record::BootstrapRecord;
use crate::identity::{Identity, IdentityError, write_whole};

/// The identity, and the files beside it. Its cluster id is set once.
#[derive(Debug)]
pub(crate) struct LocalNode {
    identity: Mutex<Identity>,
    /// The level that this process has stored in the level file. The lock serializes those writes.
    pinned: Mutex<Option<FeatureLevel>>,
    vfs: Arc<dyn Vfs>,
    dir: PathBuf,
    fingerprint: u64,
    /// Random for each start.
    process: u64,
    has_data_aside: bool,
    pub(crate) bootstrap_record: BootstrapRecord,
    /// This process has made the data directory.
    pub(crate) started_empty: bool,
    /// Held while this node migrates the catalog.
    pub(crate) migrating: tokio::sync::Mutex<()>,
}

impl LocalNode {
    pub(crate) fn new(
        identity: Identity,
        vfs: Arc<dyn Vfs>,
        dir: PathBuf,
        fingerprint: u64,
        has_data_aside: bool,
        bootstrap_record: BootstrapRecord,
        started_empty: bool,
    ) -> Self {
        Self {
            identity: Mutex::new(identity),
            pinned: Mutex::default(),
            vfs,
            dir,
            fingerprint,
            process: rand::random(),
            has_data_aside,
            bootstrap_record,
            started_empty,
            migrating: tokio::sync::Mutex::default(),
        }
    }

    /// The file system of the data directory.
    pub(crate) fn vfs(&self) -> &Arc<dyn Vfs> {
        &self.vfs
    }

    pub(crate) fn identity(&self) -> Identity {
        self.identity.lock().clone()
    }

    /// How this node introduces itself now.
    pub(crate) fn introduction(&self) -> NodeIntroduction {
        let identity = self.identity();
        NodeIntroduction {
            cluster_id: identity.cluster_id,
            fingerprint: self.fingerprint,
            raft_id: identity.raft_id(),
            process: self.process,
            founded: identity.cluster_id != 0 || self.bootstrap_record.forbids_bootstrap(),
            has_data_aside: self.has_data_aside,
            cluster: identity.cluster,
        }
    }

    /// Writes a file beside the identity, whole or not at all. Blocking.
    pub(crate) fn write_beside(
        &self,
        file: &str,
        bytes: &[u8],
        steps: failpoint::Steps,
    ) -> std::io::Result<()> {
        // Two leaders may mark the data as corrupt at the same time.
        let _writing = self.identity.lock();
        write_whole(&*self.vfs, &self.dir, &self.dir.join(file), bytes, steps)
    }

    /// See [`crate::level_file::raise`]. Blocking.
    pub(crate) fn pin_level(&self, level: FeatureLevel) -> std::io::Result<FeatureLevel> {
        let mut pinned = self.pinned.lock();
        match *pinned {
            Some(pinned) if pinned >= level => Ok(pinned),
            _ => Ok(*pinned.insert(crate::level_file::raise(&*self.vfs, &self.dir, level)?)),
        }
    }

    /// Durably joins `cluster_id`. Only a founder gives `voters`. Returns false if the node belongs to
    /// another cluster. Blocking.
    pub(crate) fn join(
        &self,
        peers: &Peers,
        cluster_id: u64,
        voters: Vec<u64>,
    ) -> Result<bool, IdentityError> {
        let mut identity = self.identity.lock();
        if identity.cluster_id != 0 {
            return Ok(identity.cluster_id == cluster_id);
        }
        let joined = Identity {
            cluster_id,
            voters,
            ..identity.clone()
        };
        joined.write(&*self.vfs, &self.dir)?;
        self.bootstrap_record.save(&*self.vfs);
        *identity = joined;
        drop(identity);
        peers.introduce_as(self.introduction());
        tracing::info!(cluster_id = format!("{cluster_id:016x}"), "joined the cluster");
        Ok(true)
    }
}
