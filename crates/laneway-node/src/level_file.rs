//! The lowest feature level that may open a data directory. It is checked before the log, which may hold
//! newer commands.

use std::io;
use std::path::Path;

use laneway_raft::FeatureLevel;
use laneway_storage::failpoint;
use laneway_storage::vfs::Vfs;
use xxhash_rust::xxh3::xxh3_64;

use crate::identity::write_whole;

pub(crate) const LEVEL_FILE: &str = "feature-level";

fn encode(level: FeatureLevel) -> String {
    format!("{level}\nsum {:016x}\n", xxh3_64(&level.0.to_le_bytes()))
}

/// `None` if there is no file. Corruption is `InvalidData`.
pub(crate) fn read(vfs: &dyn Vfs, dir: &Path) -> io::Result<Option<FeatureLevel>> {
    let bytes = match vfs.read(&dir.join(LEVEL_FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        bytes => bytes?,
    };
    let text = String::from_utf8_lossy(&bytes);
    let level = text.lines().next().and_then(|line| line.parse().ok());
    level
        .map(FeatureLevel)
        .filter(|level| encode(*level) == text)
        .map(Some)
        .ok_or_else(|| io::ErrorKind::InvalidData.into())
}

/// Durably raises the level to at least `level`, and returns the stored level.
pub(crate) fn raise(vfs: &dyn Vfs, dir: &Path, level: FeatureLevel) -> io::Result<FeatureLevel> {
    let stored = read(vfs, dir)?;
    if Some(level) > stored {
        write_whole(
            vfs,
            dir,
            &dir.join(LEVEL_FILE),
            encode(level).as_bytes(),
            failpoint::IDENTITY,
        )?;
    } else {
        // An earlier attempt may have failed between its rename and its sync.
        vfs.sync_dir(dir)?;
        failpoint::hit("fence-synced");
    }
    Ok(stored.map_or(level, |stored| stored.max(level)))
}

#[cfg(test)]
mod tests {
    use laneway_storage::vfs::RealVfs;

    use super::*;

    #[test]
    fn level_only_rises_and_corruption_is_detected() {
        let dir = tempfile::tempdir().unwrap();
        for (level, stored) in [(11, 11), (13, 13), (12, 13)] {
            assert_eq!(
                raise(&RealVfs, dir.path(), FeatureLevel(level)).unwrap().0,
                stored
            );
            assert_eq!(read(&RealVfs, dir.path()).unwrap(), Some(FeatureLevel(stored)));
        }
        let changed = encode(FeatureLevel(13)).replacen('3', "1", 1);
        for text in ["", "13\n", &changed] {
            std::fs::write(dir.path().join(LEVEL_FILE), text).unwrap();
            assert_eq!(
                read(&RealVfs, dir.path()).unwrap_err().kind(),
                io::ErrorKind::InvalidData
            );
        }
    }
}
