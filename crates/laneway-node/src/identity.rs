//! Who a data directory belongs to: one small text file, written when the directory is made and when its
//! cluster is founded.

use std::fmt;
use std::path::{Path, PathBuf};

use laneway_replica::IDENTITY_FILE;
use laneway_storage::vfs::{RealVfs, Vfs};
use laneway_storage::{TooNew, failpoint};
use xxhash_rust::xxh3::xxh3_64;

/// Locked by the process that has the data directory.
pub(crate) const LOCK_FILE: &str = "lock";

/// Holds the smallest voter count among this node's groups when it last ran.
pub(crate) const VOTERS_FILE: &str = "voter-count";

const HEADER_PREFIX: &str = "laneway-identity ";

/// The format version of this file. Raising it prevents rollback, so new data formats take a feature level
/// instead.
///
/// Version 1 has no voters: its cluster is this one node. Version 3 has the same fields as 2.
const VERSION: u32 = 3;

/// Identity of a data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Identity {
    /// Name of the cluster.
    pub(crate) cluster: String,
    /// Minted when the cluster is founded; 0 while the directory belongs to none.
    pub(crate) cluster_id: u64,
    /// The node's number.
    pub(crate) node: u16,
    /// Random, minted with this data directory: 48 bits.
    pub(crate) generation: u64,
    /// Number of partitions.
    pub(crate) partitions: u16,
    /// Raft ids that this node founds the cluster with; empty on all nodes but the one that founds it.
    pub(crate) voters: Vec<u64>,
}

/// What is wrong with an identity file.
#[derive(Debug, thiserror::Error)]
pub(crate) enum IdentityError {
    /// Not readable as one.
    #[error("{} is corrupt: {what}", .file.display())]
    Damaged {
        /// The file.
        file: PathBuf,
        /// What is wrong.
        what: &'static str,
    },
    /// Written by a newer version.
    #[error(transparent)]
    TooNew(TooNew),
    /// Not accessible.
    #[error("{}: {source}", .file.display())]
    Io {
        /// The file.
        file: PathBuf,
        /// Why.
        source: std::io::Error,
    },
}

impl Identity {
    /// Raft's id of this node and data generation.
    pub(crate) fn raft_id(&self) -> u64 {
        laneway_raft::node_id(self.node, self.generation)
    }

    /// Reads the file; `None` when the directory has none.
    pub(crate) fn read(vfs: &dyn Vfs, dir: &Path) -> Result<Option<Self>, IdentityError> {
        let file = dir.join(IDENTITY_FILE);
        let bytes = match vfs.read(&file) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(source) => return Err(IdentityError::Io { file, source }),
        };
        let damaged = |what| IdentityError::Damaged {
            file: file.clone(),
            what,
        };
        let text = std::str::from_utf8(&bytes).map_err(|_| damaged("it is not text"))?;
        let (body, sum) = text
            .rsplit_once("sum ")
            .ok_or_else(|| damaged("it has no checksum"))?;
        if u64::from_str_radix(sum.trim_end(), 16).ok() != Some(xxh3_64(body.as_bytes())) {
            return Err(damaged("its checksum is wrong"));
        }
        if let Some(version) = version_of(body).filter(|version| *version > VERSION) {
            let what = format!("format version {version}");
            return Err(IdentityError::TooNew(TooNew { file, what }));
        }
        Self::parse(body)
            .map(Some)
            .ok_or_else(|| damaged("it has unknown contents"))
    }

    /// Whether the file in `dir` has the version that [`Identity::write`] writes.
    pub(crate) fn is_current(vfs: &dyn Vfs, dir: &Path) -> std::io::Result<bool> {
        let bytes = vfs.read(&dir.join(IDENTITY_FILE))?;
        Ok(version_of(&String::from_utf8_lossy(&bytes)) == Some(VERSION))
    }

    fn parse(body: &str) -> Option<Self> {
        let version = version_of(body)?;
        let mut lines = body.lines().skip(1);
        let mut field = |name: &str| {
            lines
                .next()?
                .strip_prefix(name)?
                .strip_prefix(' ')
                .map(str::to_owned)
        };
        let cluster = field("cluster")?;
        let cluster_id = u64::from_str_radix(&field("cluster-id")?, 16).ok()?;
        let node = field("node")?.parse().ok()?;
        let generation = u64::from_str_radix(&field("generation")?, 16).ok()?;
        if generation > laneway_raft::GENERATION_MAX {
            return None;
        }
        let partitions = field("partitions")?.parse().ok()?;
        let voters = if version == 1 {
            vec![laneway_raft::node_id(node, generation)]
        } else {
            let voters = field("voters")?;
            let ids = voters.split_ascii_whitespace();
            ids.map(|id| u64::from_str_radix(id, 16))
                .collect::<Result<_, _>>()
                .ok()?
        };
        Some(Self {
            cluster,
            cluster_id,
            node,
            generation,
            partitions,
            voters,
        })
    }

    /// Writes the file durably: it is there whole or not at all.
    pub(crate) fn write(&self, vfs: &dyn Vfs, dir: &Path) -> Result<(), IdentityError> {
        let body = self.to_string();
        let text = format!("{body}sum {:016x}\n", xxh3_64(body.as_bytes()));
        let file = dir.join(IDENTITY_FILE);
        write_whole(vfs, dir, &file, text.as_bytes(), failpoint::IDENTITY)
            .map_err(|source| IdentityError::Io { file, source })
    }
}

fn version_of(text: &str) -> Option<u32> {
    text.lines().next()?.strip_prefix(HEADER_PREFIX)?.parse().ok()
}

/// Whose data a directory holds, looked at from outside: by a process that is not to open it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resident {
    /// Name of the cluster; `None` when the file that says it is damaged or not accessible.
    pub cluster: Option<String>,
    /// Its number of partitions, likewise.
    pub partitions: Option<u16>,
    /// A process has the directory.
    pub in_use: bool,
}

impl Resident {
    /// Blocking, changes nothing. `None` when there is no data.
    pub fn of(dir: &Path) -> Option<Self> {
        let identity = match Identity::read(&RealVfs, dir) {
            Ok(identity) => Some(identity?),
            Err(_) if dir.join(IDENTITY_FILE).exists() => None,
            Err(_) => return None,
        };
        let lock = dir.join(LOCK_FILE);
        // Only a lock that is there is tried: trying makes the file.
        let in_use = RealVfs.exists(&lock).unwrap_or_default()
            && RealVfs
                .lock_exclusive(&lock)
                .is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock);
        Some(Self {
            partitions: identity.as_ref().map(|identity| identity.partitions),
            cluster: identity.map(|identity| identity.cluster),
            in_use,
        })
    }
}

/// Write, sync, rename, sync the directory: the file is there whole or not at all. What a crash in the middle
/// left is written over.
pub(crate) fn write_whole(
    vfs: &dyn Vfs,
    dir: &Path,
    file: &Path,
    bytes: &[u8],
    steps: failpoint::Steps,
) -> std::io::Result<()> {
    let [written, synced, renamed, dir_synced] = steps;
    let unfinished = file.with_extension("tmp");
    if vfs.exists(&unfinished)? {
        vfs.remove(&unfinished)?;
    }
    let out = vfs.create(&unfinished)?;
    out.write_at(bytes, 0)?;
    failpoint::hit(written);
    out.sync_data()?;
    failpoint::hit(synced);
    vfs.rename(&unfinished, file)?;
    failpoint::hit(renamed);
    vfs.sync_dir(dir)?;
    failpoint::hit(dir_synced);
    Ok(())
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{HEADER_PREFIX}{VERSION}")?;
        writeln!(f, "cluster {}", self.cluster)?;
        writeln!(f, "cluster-id {:016x}", self.cluster_id)?;
        writeln!(f, "node {}", self.node)?;
        writeln!(f, "generation {:012x}", self.generation)?;
        writeln!(f, "partitions {}", self.partitions)?;
        let voters: Vec<String> = self.voters.iter().map(|id| format!("{id:016x}")).collect();
        writeln!(f, "voters {}", voters.join(" "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn look_from_outside_tells_whose_data_it_is_and_whether_it_is_in_use() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(Resident::of(dir.path()), None);
        let file = dir.path().join("file");
        std::fs::write(&file, "").unwrap();
        assert_eq!(Resident::of(&file), None);
        let identity = Identity {
            cluster: "three".to_owned(),
            cluster_id: 1,
            node: 1,
            generation: 1,
            partitions: 4,
            voters: Vec::new(),
        };
        identity.write(&RealVfs, dir.path()).unwrap();
        let found = |in_use| {
            Some(Resident {
                cluster: Some("three".to_owned()),
                partitions: Some(4),
                in_use,
            })
        };
        assert_eq!(Resident::of(dir.path()), found(false));
        let lock = dir.path().join(LOCK_FILE);
        assert!(!lock.exists(), "a look makes nothing");
        let held = RealVfs.lock_exclusive(&lock).unwrap();
        assert_eq!(Resident::of(dir.path()), found(true));
        drop(held);
        assert_eq!(Resident::of(dir.path()), found(false));
        std::fs::write(dir.path().join(IDENTITY_FILE), "").unwrap();
        let damaged = Resident::of(dir.path()).unwrap();
        assert_eq!(damaged.cluster, None);
    }
}
