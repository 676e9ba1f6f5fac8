//! A split moves some of a partition's lanes to a new partition, its *child*. This file writes the child's
//! directory: a checkpoint of its rows, and hard links to the parent's backlog and dedup files.
//!
//! It is built under a temporary name and published by one rename. It then opens like a received snapshot.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use laneway_core::ids::PartitionId;
use laneway_core::rows::{Row, RowKey};

use crate::checkpoint::{CheckpointError, CheckpointStore};
use crate::dedup::DedupStore;
use crate::payload::PayloadStore;
use crate::sealed::FileError;
use crate::snapshot::Generation;
use crate::vfs::Vfs;
use crate::wal::LogPosition;
use crate::{codec, failpoint};

const STAGING_EXTENSION: &str = "fork";

/// A new partition, and the stores of its parent.
#[derive(Debug)]
pub struct Fork<'a> {
    pub child: PartitionId,
    /// The child's log starts after this position.
    pub applied: LogPosition,
    pub membership: Bytes,
    pub payloads: &'a PayloadStore,
    pub dedup: &'a DedupStore,
}

impl Fork<'_> {
    /// Creates `dir`, unless it exists. Blocking; the parent must apply nothing meanwhile.
    ///
    /// The child refers to payloads in the WAL, so no segment may be recycled from this call until the child
    /// is open. Durability: after `Ok` the directory survives power loss. After an error the call can be
    /// repeated.
    pub fn write(
        self,
        vfs: &Arc<dyn Vfs>,
        dir: &Path,
        rows: impl Iterator<Item = (RowKey, Row)>,
    ) -> Result<(), CheckpointError> {
        let io = |error| FileError::io(dir, error);
        if !vfs.exists(dir).map_err(io)? {
            Self::discard_unfinished(&**vfs, dir)?;
            let staging = dir.with_extension(STAGING_EXTENSION);
            self.stage(vfs, &staging, rows)?;
            failpoint::hit("split-staged");
            vfs.rename(&staging, dir).map_err(io)?;
            failpoint::hit("split-renamed");
        }
        vfs.sync_dir(dir.parent().unwrap_or(dir)).map_err(io)?;
        failpoint::hit("split-dir-synced");
        Ok(())
    }

    /// Removes what an interrupted [`Self::write`] of `dir` left.
    pub fn discard_unfinished(vfs: &dyn Vfs, dir: &Path) -> Result<(), FileError> {
        let staging = dir.with_extension(STAGING_EXTENSION);
        vfs.remove_dir_all(&staging)
            .map_err(|error| FileError::io(&staging, error))
    }

    fn stage(
        self,
        vfs: &Arc<dyn Vfs>,
        dir: &Path,
        rows: impl Iterator<Item = (RowKey, Row)>,
    ) -> Result<(), CheckpointError> {
        let (store, _) = CheckpointStore::open(Arc::clone(vfs), dir.to_owned(), self.child)?;
        let mut checkpoint = store.begin(true)?;
        let mut last = None;
        for (key, row) in rows {
            debug_assert!(
                last.replace(key) < Some(key),
                "a merge of deltas needs sorted rows"
            );
            checkpoint.row(&codec::encode(&key), Some(&codec::encode(&row)))?;
        }
        self.payloads.share(dir, &mut checkpoint)?;
        let dedup = self.dedup.share(dir)?;
        failpoint::hit("split-linked");
        // This syncs the directory, and with it the links.
        checkpoint.finish(self.applied, self.membership, dedup)?;
        Ok(Generation::switch(vfs, dir, 0, self.applied)?)
    }
}
