//! A store in a directory, which may be on a network file system.
//!
//! An object is written under a temporary name and then hard-linked, which is atomic and fails if the name exists.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use tokio::sync::Semaphore;

use super::{Created, Store};
use crate::envelope::OBJECT_BYTES_MAX;
use crate::error::Error;

const TEMPORARY: &str = ".tmp";
const TEMPORARY_AGE_MAX: Duration = Duration::from_hours(1);
const TIMEOUT: Duration = Duration::from_secs(60);
/// A hung mount blocks its threads for good, and the node needs the others.
const THREADS_MAX: usize = 8;

#[derive(Debug)]
pub(crate) struct FileStore {
    directory: Arc<Directory>,
    threads: Arc<Semaphore>,
}

#[derive(Debug)]
struct Directory {
    root: PathBuf,
    has_existed: AtomicBool,
}

impl FileStore {
    pub(crate) fn new(root: PathBuf) -> Self {
        let has_existed = AtomicBool::new(false);
        Self {
            directory: Arc::new(Directory { root, has_existed }),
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
            let Some(file) = found(File::open(directory.root.join(name)))? else {
                return Ok(None);
            };
            // The envelope rejects an object that is cut here.
            let mut object = Vec::new();
            file.take(OBJECT_BYTES_MAX as u64).read_to_end(&mut object)?;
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
    /// Like a bucket, the root's parent must exist. Otherwise a typo or a missing mount would fill the local disk.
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
            create_directory(&self.root)?;
        }
        self.create_directories(&temporaries)?;
        let temporary = temporaries.join(format!("{:032x}", rand::random::<u128>()));
        let link = || {
            let mut file = File::create_new(&temporary)?;
            file.write_all(object)?;
            file.sync_all()?;
            self.create_directories(parent)?;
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

    fn create_directories(&self, path: &Path) -> io::Result<()> {
        if path == self.root || path.is_dir() {
            return Ok(());
        }
        self.create_directories(path.parent().unwrap_or(&self.root))?;
        create_directory(path)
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

fn create_directory(path: &Path) -> io::Result<()> {
    match fs::create_dir(path) {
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
