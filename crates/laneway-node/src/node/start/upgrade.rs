//! Rejects a data directory of a newer version, and makes that of an older one private.

use std::io;
use std::path::Path;

use laneway_raft::FeatureLevel;
use laneway_storage::vfs::Vfs;
use laneway_storage::{TooNew, check_versions};

use super::aside::{DATA, FOLDER_PREFIX};
use super::{StartError, io_error};
use crate::cluster::clock_guard::CLOCK_FILE;
use crate::identity::{Identity, IdentityError, LOCK_FILE};
use crate::level_file::{self, LEVEL_FILE};

/// Reads the identity. Data of a newer version is reported ahead of any corruption, which could get it moved
/// aside.
pub(super) fn read_identity(vfs: &dyn Vfs, dir: &Path) -> Result<Option<Identity>, StartError> {
    let identity = match Identity::read(vfs, dir) {
        Ok(identity) => Ok(identity),
        Err(IdentityError::TooNew(error)) => return Err(error.into()),
        Err(error @ IdentityError::Damaged { .. }) => Err(StartError::Damaged {
            what: error.to_string(),
        }),
        Err(IdentityError::Io { file, source }) => Err(io_error(file.display(), source)),
    };
    check_versions(
        vfs,
        &dir.join("wal"),
        &[dir.join("catalog"), dir.join("partitions")],
    )?;
    identity
}

/// The lowest level that the node may offer on this directory. Rejects one above `max`.
pub(super) fn read_level(vfs: &dyn Vfs, dir: &Path, max: FeatureLevel) -> Result<FeatureLevel, StartError> {
    if !(FeatureLevel::FLOOR..=FeatureLevel::LATEST).contains(&max) {
        return Err(StartError::Option {
            option: "feature_level_max",
            value: max.0.into(),
            range: format!(
                "{} to {}: a node cannot act as a release before the previous one",
                FeatureLevel::FLOOR,
                FeatureLevel::LATEST
            ),
        });
    }
    let file = dir.join(LEVEL_FILE);
    match level_file::read(vfs, dir).map(|level| level.unwrap_or(FeatureLevel::FLOOR)) {
        Ok(level) if level > FeatureLevel::LATEST => Err(TooNew {
            file,
            what: format!("feature level {level}"),
        }
        .into()),
        Ok(level) if level > max => Err(StartError::Option {
            option: "feature_level_max",
            value: max.0.into(),
            range: format!(
                "at least {level}: the cluster was finalized at that level and cannot be rolled back"
            ),
        }),
        Ok(level) => Ok(level.max(FeatureLevel::FLOOR)),
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            // Other files may still show that the data is too new.
            read_identity(vfs, dir)?;
            Err(StartError::Damaged {
                what: format!("{} is corrupt", file.display()),
            })
        }
        Err(error) => Err(io_error(file.display(), error)),
    }
}

/// Restricts the node's files to their owner, and the directory too unless it holds anything else.
pub(super) fn make_private(vfs: &dyn Vfs, dir: &Path) -> io::Result<()> {
    let mut is_shared = false;
    for name in vfs.list(dir)? {
        let stem = name.trim_end_matches(".tmp");
        if DATA.contains(&stem) || [LOCK_FILE, CLOCK_FILE].contains(&stem) || name.starts_with(FOLDER_PREFIX)
        {
            let path = dir.join(&name);
            if let Err(error) = vfs.make_private(&path, true) {
                tracing::warn!(file = %path.display(), %error, "cannot make data files private");
            }
        } else {
            is_shared = true;
        }
    }
    // A mounted volume often belongs to another user. What is in it is private all the same.
    if !is_shared && let Err(error) = vfs.make_private(dir, false) {
        tracing::debug!(%error, "cannot make the data directory private");
    }
    Ok(())
}
