//! Finds what would keep a follower's state from serving all its messages.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use laneway_replica::Replicas;
use laneway_storage::wal::WalError;

use super::{Follower, blocking, feed};
use crate::backup::OfflineError;

/// What [`Follower::verify`] found.
#[derive(Clone, Debug, Default)]
pub struct Defects {
    /// Names a file that is corrupt or missing.
    pub damage: Option<String>,
    /// Names a key that this node lacks, and that a backlog file uses.
    pub missing_key: Option<String>,
}

impl Follower {
    /// The damage that opening the state or the background scrub has found so far.
    pub async fn damage(&mut self) -> Option<String> {
        match self.opened().await {
            Ok((feed, _)) => first_damaged_file(&feed.replicas),
            Err(error) => as_damage(&error),
        }
    }

    /// Opens the state again as a start would, and reads every file in use. The time grows with the data.
    pub async fn verify(&mut self) -> Result<Defects, OfflineError> {
        self.close().await;
        let has_keys = !self.target.config.encryption_keys.is_empty();
        let read = async {
            let replicas = Arc::clone(&self.opened().await?.0.replicas);
            let vfs = Arc::clone(&replicas.vfs);
            // Without any key, `key_problem` reports every encrypted queue.
            blocking(&*vfs, move || Ok(read_files(&replicas, has_keys)?)).await
        };
        let mut defects = Defects::default();
        match read.await {
            Ok(keys) => {
                let advice = "copy the cluster's encryption_key_file to this node";
                let describe = |key| format!("encryption key {key:08x} is missing: {advice}");
                defects.missing_key = self.lacks(keys.iter()).pop_first().map(describe);
            }
            Err(error) => defects.damage = Some(as_damage(&error).ok_or(error)?),
        }
        Ok(defects)
    }
}

/// Damage is `InvalidData`. With `wants_keys`, it returns the encryption keys that the backlog files use.
/// Blocking.
fn read_files(replicas: &Replicas, wants_keys: bool) -> io::Result<BTreeSet<u32>> {
    let damaged = |what: String| io::Error::new(io::ErrorKind::InvalidData, what);
    // Opening the log has read the newest segment.
    for segment in replicas.wal.segments().iter().rev().skip(1) {
        match replicas.wal.verify_segment(segment.id) {
            Ok(()) | Err(WalError::NoSegment { .. }) => {}
            Err(error @ WalError::Corrupt { .. }) => return Err(damaged(error.to_string())),
            Err(error) => return Err(io::Error::other(error)),
        }
    }
    let mut keys = BTreeSet::new();
    for partition in replicas.partitions() {
        let stores = partition.stores().map_err(io::Error::other)?;
        stores
            .payloads
            .scrub(&mut stores.payloads.begin_scrub(), u64::MAX);
        stores.dedup.scrub(&mut stores.dedup.begin_scrub(), u64::MAX);
        if let Some(what) = first_damaged_file(replicas) {
            return Err(damaged(what));
        }
        if wants_keys {
            let visited = stores
                .payloads
                .visit_backlog(&mut |payload| feed::add_key_of(payload, &mut keys));
            visited.map_err(io::Error::other)?;
        }
    }
    Ok(keys)
}

fn first_damaged_file(replicas: &Replicas) -> Option<String> {
    replicas.damaged_files().next().map(|(_, file)| file.what)
}

fn as_damage(error: &OfflineError) -> Option<String> {
    matches!(error, OfflineError::Data(cause) if cause.kind() == io::ErrorKind::InvalidData)
        .then(|| error.to_string())
}
