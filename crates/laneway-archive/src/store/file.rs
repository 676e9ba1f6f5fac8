//! A store in a directory, which may be on a network file system.
//!
//! An object is written under a temporary name and then hard-linked, which is atomic and fails if the name
//! exists. Only the owner has access, and also the group if the root has the setgid bit.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Once};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use laneway_storage::Buffer;
use tokio::sync::Semaphore;

use super::{Created, Store};
use crate::envelope::OBJECT_BYTES_MAX;
use crate::error::Error;
use crate::names;

const TEMPORARY: &str = ".tmp";
const TEMPORARY_AGE_MAX: Duration = Duration::from_hours(1);
const TIMEOUT: Duration = Duration::from_secs(60);
/// A hung mount blocks its threads for good, and the node needs the others.
const THREADS_MAX: usize = 8;

const SETGID: u32 = 0o2000;
const OWNER_ONLY: u32 = 0o700;
const OWNER_AND_GROUP: u32 = 0o770;

#[derive(Debug)]
pub(crate) struct FileStore {
    directory: Arc<Directory>,
    threads: Arc<Semaphore>,
}

#[derive(Debug)]
struct Directory {
    root: PathBuf,
    has_existed: AtomicBool,
    restricted: Once,
}

impl FileStore {
    pub(crate) fn new(root: PathBuf) -> Self {
        let has_existed = AtomicBool::new(false);
        Self {
            directory: Arc::new(Directory {
                root,
                has_existed,
                restricted: Once::new(),
            }),
            threads: Arc::new(Semaphore::new(THREADS_MAX)),
        }
    }

    async fn run<T: Send + 'static>(
        &self,
        verb: &str,
        name: &str,
        work: impl FnOnce(&Directory, &str) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        let (directory, owned) = (Arc::clone(&self.directory), name.to_owned());
        let run = async {
            let permit = Arc::clone(&self.threads).acquire_owned().await;
            let work = move || {
                let _permit = permit;
                directory.check_root()?;
                let result = work(&directory, &owned)?;
                // A directory that vanished meanwhile would pass for an empty one.
                directory.check_root().map(|()| result)
            };
            tokio::task::spawn_blocking(work).await?
        };
        let result = tokio::time::timeout(TIMEOUT, run).await;
        result
            .unwrap_or_else(|_| Err(ErrorKind::TimedOut.into()))
            .map_err(|error| {
                let path = self.directory.root.join(name);
                Error::Store(format!("cannot {verb} {}: {error}", path.display()))
            })
    }
}

#[async_trait]
impl Store for FileStore {
    async fn create(&self, name: &str, object: Bytes) -> Result<Created, Error> {
        self.run("write", name, move |directory, name| {
            directory.create(name, &object)
        })
        .await
    }

    async fn get(&self, name: &str) -> Result<Option<Bytes>, Error> {
        let get = |directory: &Directory, name: &str| {
            let Some(mut file) = found(File::open(directory.root.join(name)))? else {
                return Ok(None);
            };
            // The envelope rejects an object that is cut here.
            let bytes = usize::try_from(file.metadata()?.len()).unwrap_or(usize::MAX);
            let mut object = Buffer::for_bulk(bytes.min(OBJECT_BYTES_MAX));
            object.fill(|room| file.read_exact(room).map(|()| room.len()))?;
            Ok(Some(object.into()))
        };
        self.run("read", name, get).await
    }

    async fn list(&self, prefix: &str, after: &str, limit: usize) -> Result<Vec<String>, Error> {
        let after = after.to_owned();
        let list = move |directory: &Directory, prefix: &str| {
            let mut names = Vec::new();
            directory.list("", (prefix, &after, limit), &mut names)?;
            Ok(names)
        };
        self.run("list", prefix, list).await
    }

    async fn delete(&self, name: &str) -> Result<(), Error> {
        self.run("delete", name, Directory::delete).await
    }
}

impl Directory {
    /// Like a bucket, the root's parent must exist. Otherwise a typo or a missing mount would fill the local
    /// disk.
    fn check_root(&self) -> io::Result<()> {
        if found(fs::metadata(&self.root))?.is_some() {
            self.has_existed.store(true, Ordering::Relaxed);
            return Ok(());
        }
        let missing = match self.root.parent() {
            Some(parent) if !parent.is_dir() => parent,
            _ if self.has_existed.load(Ordering::Relaxed) => &self.root,
            _ => return Ok(()),
        };
        let message = format!("the directory {} does not exist", missing.display());
        Err(io::Error::other(message))
    }

    fn create(&self, name: &str, object: &[u8]) -> io::Result<Created> {
        let (path, temporaries) = (self.root.join(name), self.root.join(TEMPORARY));
        let parent = path.parent().unwrap_or(&self.root);
        if !self.has_existed.load(Ordering::Relaxed) {
            create_directory(&self.root, OWNER_ONLY)?;
        }
        let is_shared = fs::metadata(&self.root)?.permissions().mode() & SETGID != 0;
        let mode = if is_shared { OWNER_AND_GROUP } else { OWNER_ONLY };
        self.restricted.call_once(|| self.restrict_old_objects(mode));
        self.create_directories(&temporaries, mode)?;
        let temporary = temporaries.join(format!("{:032x}", rand::random::<u128>()));
        let link = || {
            let mut options = File::options();
            let mut file = options
                .write(true)
                .create_new(true)
                .mode(mode & 0o666)
                .open(&temporary)?;
            file.write_all(object)?;
            file.sync_all()?;
            self.create_directories(parent, mode)?;
            let created = match fs::hard_link(&temporary, &path) {
                Ok(()) => Created::New,
                Err(error) if error.kind() == ErrorKind::AlreadyExists => Created::Exists,
                Err(error) => return Err(error),
            };
            // Also if it exists: an earlier attempt may have failed before this step.
            File::open(parent)?.sync_all()?;
            Ok(created)
        };
        let created = link();
        drop(fs::remove_file(&temporary));
        created
    }

    /// Release 0.4 left its objects readable by all. Closing the directories above them is enough.
    fn restrict_old_objects(&self, mode: u32) {
        for name in [names::CHAIN, names::POINTS, names::BASES, TEMPORARY] {
            let path = self.root.join(name);
            let restricted = fs::metadata(&path).and_then(|metadata| {
                let old = metadata.permissions().mode();
                if old & 0o777 & !mode == 0 {
                    return Ok(());
                }
                fs::set_permissions(&path, Permissions::from_mode(old & (SETGID | mode)))
            });
            if let Err(error) = found(restricted) {
                tracing::warn!(path = %path.display(), %error, "other users may be able to read the archive");
            }
        }
    }

    fn create_directories(&self, path: &Path, mode: u32) -> io::Result<()> {
        if path == self.root || path.is_dir() {
            return Ok(());
        }
        self.create_directories(path.parent().unwrap_or(&self.root), mode)?;
        create_directory(path, mode)
    }

    /// Visits only the directories that can hold the next names.
    fn list(&self, within: &str, query: (&str, &str, usize), names: &mut Vec<String>) -> io::Result<()> {
        let (prefix, after, limit) = query;
        let mut children = Vec::new();
        for entry in found(fs::read_dir(self.root.join(within)))?.into_iter().flatten() {
            let entry = entry?;
            let (Ok(child), Some(kind)) = (entry.file_name().into_string(), found(entry.file_type())?) else {
                continue;
            };
            let name = format!("{within}{child}{}", if kind.is_dir() { "/" } else { "" });
            let holds = |other: &str| kind.is_dir() && other.starts_with(&name);
            if !child.starts_with('.')
                && (name.starts_with(prefix) || holds(prefix))
                && (name.as_str() > after || holds(after))
            {
                children.push(name);
            }
        }
        children.sort_unstable();
        for child in children {
            if names.len() >= limit {
                break;
            } else if child.ends_with('/') {
                self.list(&child, query, names)?;
            } else {
                names.push(child);
            }
        }
        Ok(())
    }

    fn delete(&self, name: &str) -> io::Result<()> {
        let path = self.root.join(name);
        if found(fs::remove_file(&path))?.is_some()
            && let Some(parent) = path.parent()
        {
            // Retention relies on the order of its deletions, also after a power loss.
            found(File::open(parent).and_then(|parent| parent.sync_all()))?;
            if name.matches('/').count() > 1 {
                // Fails unless it is empty.
                drop(fs::remove_dir(parent));
            }
        }
        // What killed writers left behind.
        for entry in fs::read_dir(self.root.join(TEMPORARY))
            .into_iter()
            .flatten()
            .flatten()
        {
            let modified = entry.metadata().and_then(|metadata| metadata.modified());
            if modified.is_ok_and(|time| time.elapsed().is_ok_and(|age| age > TEMPORARY_AGE_MAX)) {
                drop(fs::remove_file(entry.path()));
            }
        }
        Ok(())
    }
}

fn create_directory(path: &Path, mode: u32) -> io::Result<()> {
    match DirBuilder::new().mode(mode).create(path) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        _ => File::open(path.parent().unwrap_or(path))?.sync_all(),
    }
}

fn found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
