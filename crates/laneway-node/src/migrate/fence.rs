//! Keeps version 0.1, which knows no level file, from opening a directory that this release has used.

use std::io;
use std::path::Path;

use laneway_storage::failpoint;
use laneway_storage::vfs::Vfs;

use crate::identity::{Identity, VOTERS_FILE};

/// The name of [`VOTERS_FILE`] in version 0.1.
pub(crate) const OLD_VOTERS_FILE: &str = "voters";

/// Makes version 0.1 reject the directory. Must come before the first write to the log; repeating it is
/// harmless.
///
/// That version takes a newer identity for corruption, and with its `voters` file would move the data aside
/// and start empty. So the file must be durably gone before the identity changes.
pub(crate) fn fence(vfs: &dyn Vfs, dir: &Path, identity: Option<&Identity>) -> io::Result<()> {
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
                let identity = Identity::read(&vfs, dir).unwrap();
                let is_current = || Identity::is_current(&vfs, dir).unwrap();
                let has_old_voters = || vfs.exists(&dir.join("voters")).unwrap();
                vfs.power_off_at(vfs.operations() + step);
                let finished = fence(&vfs, dir, identity.as_ref()).is_ok();
                vfs.crash(crash);
                assert!(!(is_current() && has_old_voters()), "{crash:?} at {step}");
                assert!(is_current() || !finished);
                assert_eq!(Identity::read(&vfs, dir).unwrap(), identity);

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
