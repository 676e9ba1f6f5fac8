//! Upgrades a data directory of an older version, and rejects one of a newer version.

use std::io;
use std::path::Path;

use laneway_raft::FeatureLevel;
use laneway_storage::vfs::Vfs;
use laneway_storage::{TooNew, check_versions, failpoint};

use super::aside::{DATA, FOLDER_PREFIX};
use super::{StartError, io_error};
use crate::cluster::VOTERS_FILE;
use crate::cluster::clock_guard::CLOCK_FILE;
use crate::identity::{Identity, IdentityError, LOCK_FILE};
use crate::level_file::{self, LEVEL_FILE};

/// The name of [`VOTERS_FILE`] in version 0.1.
pub(super) const OLD_VOTERS_FILE: &str = "voters";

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

/// Reads the directory's feature level, and rejects one above `max`.
pub(super) fn read_level(vfs: &dyn Vfs, dir: &Path, max: FeatureLevel) -> Result<FeatureLevel, StartError> {
    if !(FeatureLevel::BASE..=FeatureLevel::LATEST).contains(&max) {
        return Err(StartError::Option {
            option: "feature_level_max",
            value: max.0.into(),
            range: format!("1 to {}", FeatureLevel::LATEST),
        });
    }
    let file = dir.join(LEVEL_FILE);
    match level_file::read(vfs, dir) {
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
        Ok(level) => Ok(level),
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

/// Makes version 0.1 reject the directory. Must come before the first write to the log; repeating it is
/// harmless.
///
/// That version takes a newer identity for corruption, and with its `voters` file would move the data aside
/// and start empty. So the file must be durably gone before the identity changes.
pub(super) fn fence(vfs: &dyn Vfs, dir: &Path, identity: Option<&Identity>) -> io::Result<()> {
    let old = dir.join(OLD_VOTERS_FILE);
    if vfs.exists(&old)? {
        vfs.rename(&old, &dir.join(VOTERS_FILE))?;
        failpoint::hit("fence-renamed");
    }
    // Also covers a rename, of either file, by a process that was killed before its sync.
    vfs.sync_dir(dir)?;
    failpoint::hit("fence-synced");
    if let Some(identity) = identity
        && !Identity::is_current(vfs, dir)?
    {
        identity.write(vfs, dir).map_err(io::Error::other)?;
        tracing::info!("data directory upgraded; older versions can no longer open it");
    }
    Ok(())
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

#[cfg(test)]
mod tests {
    use laneway_storage::vfs::{Crash, SimVfs};
    use xxhash_rust::xxh3::xxh3_64;

    use super::*;
    use crate::identity::write_whole;

    fn released_directory(dir: &Path) -> SimVfs {
        let vfs = SimVfs::new();
        vfs.create_dir_all(dir).unwrap();
        let body =
            "laneway-identity 2\ncluster c\ncluster-id 07\nnode 2\ngeneration 2a\npartitions 4\nvoters \n";
        let identity = format!("{body}sum {:016x}\n", xxh3_64(body.as_bytes()));
        for (name, text) in [("identity", identity.as_str()), ("voters", "3\n")] {
            write_whole(&vfs, dir, &dir.join(name), text.as_bytes(), failpoint::IDENTITY).unwrap();
        }
        vfs
    }

    #[test]
    fn no_crash_leaves_the_new_identity_beside_the_old_voters_file() {
        let dir = Path::new("/data");
        let torn = (0..8).map(|seed| Crash::Torn { seed });
        for crash in torn.chain([Crash::Process, Crash::Synced]) {
            for step in 0.. {
                let vfs = released_directory(dir);
                let identity = read_identity(&vfs, dir).unwrap();
                let is_current = || Identity::is_current(&vfs, dir).unwrap();
                let has_old_voters = || vfs.exists(&dir.join("voters")).unwrap();
                vfs.power_off_at(vfs.operations() + step);
                let finished = fence(&vfs, dir, identity.as_ref()).is_ok();
                vfs.crash(crash);
                assert!(!(is_current() && has_old_voters()), "{crash:?} at {step}");
                assert!(is_current() || !finished);
                assert_eq!(read_identity(&vfs, dir).unwrap(), identity);

                fence(&vfs, dir, identity.as_ref()).unwrap();
                vfs.crash(Crash::Synced);
                assert!(is_current() && !has_old_voters(), "{crash:?} at {step}");
                assert_eq!(vfs.read(&dir.join(VOTERS_FILE)).unwrap(), b"3\n");
                if finished {
                    assert!(step > 5);
                    break;
                }
            }
        }
    }
}
