//! The four operations that an archive needs from object storage.

mod file;
mod memory;
mod patient;
mod retrying;
mod s3;

use std::fmt;

use async_trait::async_trait;
use bytes::Bytes;

pub(crate) use self::file::FileStore;
pub use self::memory::{Fault, MemoryStore, Operation};
pub(crate) use self::patient::PatientStore;
pub use self::retrying::RetryingStore;
pub(crate) use self::s3::{S3Store, fuzz_s3};
use crate::error::Error;

/// The result of a conditional write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Created {
    New,
    Exists,
}

/// Objects by name. Reads and lists must reflect every write that has completed.
#[async_trait]
pub trait Store: fmt::Debug + Send + Sync + 'static {
    /// Stores the object durably and as a whole, unless the name exists. After an error it may or may not be
    /// stored.
    async fn create(&self, name: &str, object: Bytes) -> Result<Created, Error>;

    async fn get(&self, name: &str) -> Result<Option<Bytes>, Error>;

    /// The first `limit` names that start with `prefix` and sort after `after`. There are fewer only at the
    /// end.
    async fn list(&self, prefix: &str, after: &str, limit: usize) -> Result<Vec<String>, Error>;

    /// Succeeds also if the name does not exist.
    async fn delete(&self, name: &str) -> Result<(), Error>;

    /// Whether the last response was a request to slow down, or an error of the server.
    fn is_overloaded(&self) -> bool {
        false
    }

    /// False in a simulation, where all work must stay on the runtime's thread.
    fn allows_threads(&self) -> bool {
        true
    }
}
