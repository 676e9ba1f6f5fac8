//! A store whose objects are in envelopes, and whose requests are retried.

use std::sync::Arc;

use bytes::Bytes;

use crate::envelope::{self, Key};
use crate::error::Error;
use crate::store::{Created, RetryingStore, Store};

#[derive(Clone, Debug)]
pub(crate) struct Objects {
    store: RetryingStore,
    key: Option<Arc<Key>>,
}

impl Objects {
    pub(crate) fn new(store: Arc<dyn Store>, key: Option<Key>) -> Self {
        let (store, key) = (RetryingStore(store), key.map(Arc::new));
        Self { store, key }
    }

    /// [`Created::Exists`] may refer to an earlier attempt of this call.
    pub(crate) async fn create(&self, name: &str, content: Vec<u8>) -> Result<Created, Error> {
        let (key, owned) = (self.key.clone(), name.to_owned());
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
