//! Checkpoints: a partition's state machine at one applied index, saved so that the log can be purged.
//!
//! A *base* file holds all rows, and up to [`DELTAS_MAX`] *delta* files hold the rows that changed since.
//! Both also hold the locations of payloads in the WAL. The *manifest* lists these files, the dedup files,
//! the applied index and the membership. Renaming a new manifest into place commits a checkpoint atomically.
//!
//! **Invariants.** A file is durable before a manifest lists it. A listed file that is missing or corrupt is
//! an error, and nothing is served from it.
//!
//! Rows are opaque bytes here. The caller decides when to take a checkpoint, and purges the log afterwards.

mod file;
mod inspect;
mod manifest;
mod merge;

use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use laneway_core::ids::PartitionId;

use crate::dedup::DedupFileName;
use crate::failpoint;
use crate::payload::{PayloadCut, WalPosition};
use crate::sealed::{self, FileError, number_of};
use crate::vfs::Vfs;
use crate::wal::LogPosition;

pub(crate) use file::{CHECKPOINT_ENDING, FILE_FORMAT};
pub use file::{CheckpointFileName, check_checkpoint_bytes};
use file::{FileKind, FileReader, FileWriter};
pub(crate) use inspect::find_unknown_row;
pub(crate) use manifest::MANIFEST_FORMAT;
pub use manifest::{MANIFEST_NAME, Manifest, check_manifest_bytes};

/// After this many deltas, the next checkpoint must be a full one, unless they are merged first.
pub const DELTAS_MAX: usize = 8;

/// A checkpoint could not be read or written.
#[derive(Debug, thiserror::Error)]
pub enum CheckpointError {
    /// An I/O error or corruption in a file.
    #[error(transparent)]
    File(#[from] FileError),
    /// A file that the manifest lists is missing.
    #[error("{} names {file}, which is missing; restore the data directory from a backup, or move it aside and start empty", manifest.display())]
    Missing {
        manifest: PathBuf,
        file: CheckpointFileName,
    },
    /// The state machine rejected a row.
    #[error("{} holds an invalid row: {error}; restore the data directory from a backup, or move it aside and start empty", file.display())]
    Row {
        file: PathBuf,
        error: Box<dyn Error + Send + Sync>,
    },
    /// There is no base for a delta, or there are [`DELTAS_MAX`] deltas.
    #[error("the next checkpoint must be a full one")]
    NeedsFull,
    /// Another checkpoint finished after this one began.
    #[error("another checkpoint was finished in the meantime")]
    Overtaken,
}

/// A callback for each row's key and value. The value of a removed row is `None`.
pub type EachRow<'a> = dyn FnMut(&[u8], Option<&[u8]>) -> Result<(), Box<dyn Error + Send + Sync>> + 'a;

/// The checkpoint files of a partition or the catalog. The handle is cheap to clone, and its calls block.
#[derive(Clone, Debug)]
pub struct CheckpointStore {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    vfs: Arc<dyn Vfs>,
    dir: PathBuf,
    partition: PartitionId,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    manifest: Option<Manifest>,
    base_bytes: u64,
    delta_bytes: u64,
    /// Number of the next file.
    next: u64,
}

impl CheckpointStore {
    /// Opens the store of `partition` in `dir`, which is created if missing. Returns the manifest of the
    /// latest checkpoint, and deletes the leftovers of interrupted ones.
    ///
    /// Errors: the manifest is corrupt, or a listed file is missing or has a corrupt header.
    /// [`CheckpointStore::load`] verifies the rest.
    pub fn open(
        vfs: Arc<dyn Vfs>,
        dir: PathBuf,
        partition: PartitionId,
    ) -> Result<(Self, Option<Manifest>), CheckpointError> {
        vfs.create_dir_all(&dir)
            .map_err(|error| FileError::io(&dir, error))?;
        let names = sealed::list_sealed(&*vfs, &dir)?;
        let numbers: Vec<u64> = names
            .iter()
            .filter_map(|name| number_of(name, CHECKPOINT_ENDING))
            .collect();
        let mut state = State {
            manifest: None,
            base_bytes: 0,
            delta_bytes: 0,
            next: numbers.iter().max().map_or(1, |number| number + 1),
        };
        if names.iter().any(|name| name == MANIFEST_NAME) {
            let path = dir.join(MANIFEST_NAME);
            let bytes = vfs.read(&path).map_err(|error| FileError::io(&path, error))?;
            let manifest = Manifest::decode(&bytes, &path)?;
            if manifest.partition != partition {
                return Err(FileError::damaged(&path, 0, "it belongs to another partition").into());
            }
            state.manifest = Some(manifest);
        }
        let store = Self {
            shared: Arc::new(Shared {
                vfs,
                dir,
                partition,
                state: Mutex::new(state),
            }),
        };
        let manifest = store.state().manifest.clone();
        if let Some(manifest) = &manifest {
            store.measure(manifest)?;
            store.remove_unlisted(manifest)?;
        }
        Ok((store, manifest))
    }

    /// Whether the next checkpoint should be a full one: there is no base yet, there are [`DELTAS_MAX`]
    /// deltas, or they outgrew the base.
    pub fn wants_full(&self) -> bool {
        let state = self.state();
        let deltas = state
            .manifest
            .as_ref()
            .map_or(DELTAS_MAX, |manifest| manifest.deltas.len());
        deltas >= DELTAS_MAX || state.delta_bytes > state.base_bytes
    }

    /// Total length of the base and the deltas, without the dedup files.
    pub fn bytes(&self) -> u64 {
        let state = self.state();
        state.base_bytes + state.delta_bytes
    }

    /// Begins a full checkpoint, or a delta of the changes since the last one.
    ///
    /// It has no effect until [`CheckpointWriter::finish`], so dropping the writer is safe. Errors:
    /// [`CheckpointError::NeedsFull`], or an I/O error.
    pub fn begin(&self, full: bool) -> Result<CheckpointWriter, CheckpointError> {
        let (name, parent) = self.next_file();
        let kind = match (&parent, full) {
            (_, true) => FileKind::Base,
            (Some(manifest), false) if manifest.deltas.len() >= DELTAS_MAX => {
                return Err(CheckpointError::NeedsFull);
            }
            (Some(manifest), false) => FileKind::Delta {
                of: manifest.deltas.last().copied().unwrap_or(manifest.base),
            },
            (None, false) => return Err(CheckpointError::NeedsFull),
        };
        let shared = &self.shared;
        let out = FileWriter::create(
            &shared.vfs,
            &shared.dir,
            shared.partition,
            name,
            kind,
            failpoint::CHECKPOINT,
        )?;
        Ok(CheckpointWriter {
            store: self.clone(),
            parent,
            name,
            out,
            cut_end: None,
        })
    }

    /// Reads and verifies a checkpoint. Passes the base's rows to `each_row`, then those of each delta in
    /// order.
    ///
    /// Errors: [`CheckpointError::File`] and [`CheckpointError::Missing`] name the bad file, and
    /// [`CheckpointError::Row`] wraps an error of `each_row`. After an error, discard the rows already read.
    pub fn load(
        &self,
        manifest: &Manifest,
        each_row: &mut EachRow<'_>,
    ) -> Result<PayloadCut, CheckpointError> {
        let mut sections = Vec::new();
        let mut before = None;
        for name in std::iter::once(&manifest.base).chain(&manifest.deltas) {
            let mut reader = self.open_file(*name)?;
            let kind = before.map_or(FileKind::Base, |of| FileKind::Delta { of });
            if reader.kind != kind {
                let what = "it does not follow the file that the manifest names before it";
                return Err(FileError::damaged(&reader.path, 0, what).into());
            }
            reader.read(each_row, &mut sections)?;
            before = Some(*name);
        }
        Ok(PayloadCut::of_files(sections, manifest.payload_end))
    }

    /// Reserves a file name, and returns it with the current manifest.
    fn next_file(&self) -> (CheckpointFileName, Option<Manifest>) {
        let mut state = self.state();
        let name = CheckpointFileName(state.next);
        state.next += 1;
        (name, state.manifest.clone())
    }

    fn open_file(&self, name: CheckpointFileName) -> Result<FileReader, CheckpointError> {
        let shared = &self.shared;
        match FileReader::open(&*shared.vfs, &shared.dir, shared.partition, name) {
            Err(error) if error.is_missing() => Err(CheckpointError::Missing {
                manifest: shared.dir.join(MANIFEST_NAME),
                file: name,
            }),
            other => Ok(other?),
        }
    }

    /// Opens the base and the deltas, and records their lengths.
    fn measure(&self, manifest: &Manifest) -> Result<(), CheckpointError> {
        let base = self.open_file(manifest.base)?.bytes;
        let mut deltas = 0;
        for name in &manifest.deltas {
            deltas += self.open_file(*name)?.bytes;
        }
        let mut state = self.state();
        state.base_bytes = base;
        state.delta_bytes = deltas;
        Ok(())
    }

    /// Removes every checkpoint file that the manifest does not list.
    fn remove_unlisted(&self, manifest: &Manifest) -> Result<(), CheckpointError> {
        let shared = &self.shared;
        let names = shared
            .vfs
            .list(&shared.dir)
            .map_err(|error| FileError::io(&shared.dir, error))?;
        for name in names {
            let Some(number) = number_of(&name, CHECKPOINT_ENDING).map(CheckpointFileName) else {
                continue;
            };
            if number != manifest.base && !manifest.deltas.contains(&number) {
                sealed::remove(&*shared.vfs, &shared.dir.join(&name))?;
                failpoint::hit("checkpoint-unnamed-removed");
            }
        }
        Ok(())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.shared
            .state
            .lock()
            .expect("nobody panicked while changing the state")
    }

    fn path(&self, name: &str) -> PathBuf {
        self.shared.dir.join(name)
    }
}

/// Writes one checkpoint, streaming. See [`CheckpointStore::begin`].
#[derive(Debug)]
pub struct CheckpointWriter {
    store: CheckpointStore,
    parent: Option<Manifest>,
    name: CheckpointFileName,
    out: FileWriter,
    cut_end: Option<WalPosition>,
}

impl CheckpointWriter {
    /// Adds a row, or its removal for `None`. Rows may come in any order, and the last one for a key wins.
    pub fn row(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), CheckpointError> {
        Ok(self.out.row(key, value)?)
    }

    /// Adds the locations of payloads in the WAL: all for a full checkpoint, and the new ones for a delta.
    ///
    /// Call it once per checkpoint. `cut` must not be older than the state that the rows describe.
    pub fn payload_cut(&mut self, cut: &PayloadCut) -> Result<(), CheckpointError> {
        let from = match (self.out.kind, &self.parent) {
            (FileKind::Delta { .. }, Some(parent)) => parent.payload_end,
            _ => WalPosition::default(),
        };
        let out = &mut self.out;
        cut.each::<FileError>(from, &mut |runs| runs.iter().try_for_each(|run| out.run(run)))?;
        self.cut_end = Some(cut.end);
        Ok(())
    }

    /// Commits the checkpoint. `applied` is the last entry that its rows reflect, `membership` is Raft's
    /// encoded membership, and `dedup` is what [`DedupStore::write`](crate::dedup::DedupStore::write)
    /// returned for it.
    ///
    /// After `Ok` it is durable, and the log may be purged up to `applied`. After an error, the next start
    /// finds either the old or the new checkpoint, complete. Failing to delete obsolete files is only logged,
    /// and the next checkpoint tries again.
    pub fn finish(
        self,
        applied: LogPosition,
        membership: Bytes,
        dedup: Vec<DedupFileName>,
    ) -> Result<Manifest, CheckpointError> {
        let Self {
            store,
            parent,
            name,
            out,
            cut_end,
        } = self;
        let shared = Arc::clone(&store.shared);
        let kind = out.kind;
        let bytes = out.finish()?;
        let mut state = store.state();
        if state.manifest != parent {
            drop(state);
            sealed::remove(&*shared.vfs, &store.path(&name.to_string()))?;
            return Err(CheckpointError::Overtaken);
        }
        let (base, deltas) = match (&parent, kind) {
            // The first delta, or one that merges all earlier ones.
            (Some(parent), FileKind::Delta { of }) if of == parent.base => (of, vec![name]),
            (Some(parent), FileKind::Delta { .. }) => {
                (parent.base, parent.deltas.iter().copied().chain([name]).collect())
            }
            _ => (name, Vec::new()),
        };
        let payload_end = parent
            .as_ref()
            .map_or_else(WalPosition::default, |parent| parent.payload_end);
        let manifest = Manifest {
            partition: shared.partition,
            generation: parent.as_ref().map_or(1, |parent| parent.generation + 1),
            applied,
            membership,
            base,
            deltas,
            dedup,
            payload_end: cut_end.unwrap_or(payload_end),
        };
        manifest.publish(&shared.vfs, &shared.dir)?;
        match manifest.deltas.len() {
            0 => {
                state.base_bytes = bytes;
                state.delta_bytes = 0;
            }
            1 => state.delta_bytes = bytes,
            _ => state.delta_bytes += bytes,
        }
        state.manifest = Some(manifest.clone());
        drop(state);
        if let Err(error) = store.remove_unlisted(&manifest) {
            tracing::warn!(partition = %shared.partition, %error, "could not remove files of an old checkpoint");
        }
        Ok(manifest)
    }
}

fn path_of(dir: &Path, name: CheckpointFileName) -> PathBuf {
    dir.join(name.to_string())
}
