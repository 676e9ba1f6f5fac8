//! A store whose objects are in envelopes, and whose requests are retried.

use std::sync::Arc;

use bytes::Bytes;

use crate::chain::Chain;
use crate::envelope;
use crate::error::Error;
use crate::key::Key;
use crate::store::{Created, PatientStore, RetryingStore, Store};

/// Half the limit of an object, which leaves room for data that does not compress.
const PART_BYTES_MAX: usize = 8 << 20;
const PART_BYTES_MIN: usize = 256 << 10;
const READ_AHEAD_BYTES_MAX: u64 = 32 << 20;

#[derive(Clone, Debug)]
pub(crate) struct Objects {
    store: Arc<dyn Store>,
    key: Option<Arc<Key>>,
    memory_bytes_max: u64,
}

impl Chain {
    /// Sizes the buffers of uploads and downloads for a node with this `memory_bytes_max`.
    #[must_use]
    pub fn with_memory_limit(mut self, bytes: u64) -> Self {
        self.objects.memory_bytes_max = bytes;
        self
    }

    /// Waits minutes for a store that is overloaded or has stopped responding. For long reads, which would
    /// lose their progress.
    #[must_use]
    pub fn patient(&self) -> Self {
        let mut chain = self.clone();
        chain.objects.store = Arc::new(PatientStore::new(chain.objects.store));
        chain
    }
}

impl Objects {
    pub(crate) fn new(store: Arc<dyn Store>, key: Option<Key>) -> Self {
        Self {
            store: Arc::new(RetryingStore(store)),
            key: key.map(Arc::new),
            memory_bytes_max: u64::MAX,
        }
    }

    /// The size of the pieces in which a stream is uploaded or applied. About four are in memory at a time.
    pub(crate) fn part_bytes(&self) -> usize {
        let bytes = usize::try_from(self.memory_bytes_max / 64).unwrap_or(usize::MAX);
        bytes.clamp(PART_BYTES_MIN, PART_BYTES_MAX)
    }

    /// How much a reader may request before it is needed.
    pub(crate) fn read_ahead_bytes(&self) -> u64 {
        (self.memory_bytes_max / 16).min(READ_AHEAD_BYTES_MAX)
    }

    /// [`Created::Exists`] may refer to an earlier attempt of this call.
    pub(crate) async fn create(&self, name: &str, content: impl Into<Bytes>) -> Result<Created, Error> {
        let (key, owned, content) = (self.key.clone(), name.to_owned(), content.into());
        let seal = move || envelope::seal(key.as_deref(), &owned, &content);
        let object = self.compute(seal).await?;
        self.store.create(name, object).await
    }

    pub(crate) async fn get(&self, name: &str) -> Result<Bytes, Error> {
        let object = self.store.get(name).await?;
        let (key, name) = (self.key.clone(), name.to_owned());
        let Some(object) = object else {
            return Err(Error::Missing { name });
        };
        self.compute(move || envelope::open(key.as_deref(), &name, &object))
            .await?
    }

    pub(crate) async fn list(&self, prefix: &str, after: &str, limit: usize) -> Result<Vec<String>, Error> {
        self.store.list(prefix, after, limit).await
    }

    pub(crate) async fn delete(&self, name: &str) -> Result<(), Error> {
        self.store.delete(name).await
    }

    /// Compressing megabytes on the runtime's threads would delay requests.
    async fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        if !self.store.allows_threads() {
            return Ok(work());
        }
        let done = tokio::task::spawn_blocking(work).await;
        done.map_err(|error| Error::Store(error.to_string()))
    }
}
