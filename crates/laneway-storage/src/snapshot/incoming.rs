//! Receives a snapshot from a peer or a backup. Its *offer* lists the files with their lengths and hashes.
//! They are stored chunk by chunk in a directory of their own, so a download can resume, and then verified.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::generation::{Generation, folder};
use super::{OFFER_NAME, SnapshotOffer, hash_file};
use crate::checkpoint::{MANIFEST_NAME, Manifest};
use crate::failpoint;
use crate::sealed::{self, FileError, SealedWriter};
use crate::vfs::Vfs;

/// The directory into which an offer's files are downloaded. Calls block, and only one writer may use it.
#[derive(Debug)]
pub struct IncomingSnapshot {
    vfs: Arc<dyn Vfs>,
    base: PathBuf,
    dir: PathBuf,
    offer: SnapshotOffer,
}

impl IncomingSnapshot {
    /// Starts or resumes the download of `offer` for the replica in `base`. Deletes other downloads.
    pub fn open(vfs: Arc<dyn Vfs>, base: PathBuf, offer: SnapshotOffer) -> Result<Self, FileError> {
        let dir = folder(&base, offer.id);
        vfs.create_dir_all(&base)
            .map_err(|error| FileError::io(&base, error))?;
        let current = Generation::find(&*vfs, &base)?;
        for other in current.receiving(&*vfs)? {
            if other != dir {
                vfs.remove_dir_all(&other)
                    .map_err(|error| FileError::io(&other, error))?;
                failpoint::hit("snapshot-outdated-removed");
            }
        }
        vfs.create_dir_all(&dir)
            .map_err(|error| FileError::io(&dir, error))?;
        let mut out = SealedWriter::create(&vfs, &dir, OFFER_NAME, failpoint::OFFER)?;
        out.write(&offer.encode())?;
        out.publish()?;
        let incoming = Self {
            vfs,
            base,
            dir,
            offer,
        };
        for file in 0..incoming.offer.files.len() {
            if incoming.held(file)? > incoming.offer.files[file].bytes {
                incoming.discard(file)?;
            }
        }
        Ok(incoming)
    }

    pub fn vfs(&self) -> &Arc<dyn Vfs> {
        &self.vfs
    }

    /// The snapshot that is being received.
    #[must_use]
    pub fn offer(&self) -> &SnapshotOffer {
        &self.offer
    }

    /// Whether the directory still has its manifest. Receiving another offer deletes the directory.
    pub fn is_there(&self) -> Result<bool, FileError> {
        let manifest = self.dir.join(MANIFEST_NAME);
        self.vfs
            .exists(&manifest)
            .map_err(|error| FileError::io(&manifest, error))
    }

    /// How many bytes of a file have been received. `file` is its index in the offer.
    pub fn held(&self, file: usize) -> Result<u64, FileError> {
        let path = self.path(file);
        match self.vfs.open_read(&path).and_then(|file| file.len()) {
            Ok(bytes) => Ok(bytes),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
            Err(error) => Err(FileError::io(&path, error)),
        }
    }

    /// Writes the next chunk of a file, without syncing it.
    pub fn write(&self, file: usize, at: u64, bytes: &[u8]) -> Result<(), FileError> {
        let path = self.path(file);
        let writing = || -> io::Result<()> {
            let open = match self.vfs.open(&path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => self.vfs.create(&path)?,
                other => other?,
            };
            open.write_at(bytes, at)
        };
        writing().map_err(|error| FileError::io(&path, error))?;
        failpoint::hit("snapshot-chunk-written");
        Ok(())
    }

    /// Verifies every file against the offer and syncs it. Returns the indexes of the missing or corrupt
    /// files, which must be downloaded again. If there are none, it also checks the manifest, and the
    /// directory is ready for [`Generation::switch`].
    ///
    /// Errors: an I/O error, which deletes a file that failed to sync, or [`FileError::Damaged`] if the
    /// manifest belongs to another snapshot.
    pub fn check(&self) -> Result<Vec<usize>, FileError> {
        let mut wrong = Vec::new();
        for (at, file) in self.offer.files.iter().enumerate() {
            let path = self.path(at);
            if file.bytes == 0 && self.held(at)? == 0 {
                self.write(at, 0, &[])?;
            }
            let found = hash_file(&*self.vfs, &path);
            match found {
                Ok(found) if found == (file.bytes, file.hash) => {
                    let synced = self.vfs.open(&path).and_then(|file| file.sync_data());
                    if let Err(error) = synced {
                        // A failed sync cannot be retried, so the file must be downloaded again.
                        self.discard(at)?;
                        return Err(FileError::io(&path, error));
                    }
                    failpoint::hit("snapshot-file-synced");
                }
                Ok(_) => {
                    self.discard(at)?;
                    wrong.push(at);
                }
                Err(error) if error.is_missing() => wrong.push(at),
                Err(error) => return Err(error),
            }
        }
        if wrong.is_empty() {
            self.check_manifest()?;
            self.vfs
                .sync_dir(&self.dir)
                .map_err(|error| FileError::io(&self.dir, error))?;
            failpoint::hit("snapshot-received");
        }
        Ok(wrong)
    }

    fn check_manifest(&self) -> Result<(), FileError> {
        let path = self.dir.join(MANIFEST_NAME);
        let bytes = self
            .vfs
            .read(&path)
            .map_err(|error| FileError::io(&path, error))?;
        let manifest = Manifest::decode(&bytes, &path)?;
        if (manifest.partition, manifest.applied) == (self.offer.partition, self.offer.applied) {
            Ok(())
        } else {
            Err(FileError::damaged(
                &path,
                0,
                "it is not that of the offered snapshot",
            ))
        }
    }

    /// Removes everything received.
    pub fn remove(&self) -> Result<(), FileError> {
        self.vfs
            .remove_dir_all(&self.dir)
            .map_err(|error| FileError::io(&self.dir, error))
    }

    /// The replica's base directory.
    #[must_use]
    pub fn base(&self) -> &Path {
        &self.base
    }

    fn path(&self, file: usize) -> PathBuf {
        self.dir.join(&self.offer.files[file].name)
    }

    fn discard(&self, file: usize) -> Result<(), FileError> {
        sealed::remove(&*self.vfs, &self.path(file))
    }
}
