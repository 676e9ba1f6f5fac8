//! Repeats a store's failed requests.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;

use super::{Created, Store};
use crate::error::Error;

/// Few and short: they save a long upload from one lost request. The callers deal with an outage.
const RETRY_DELAYS_MS: [u64; 2] = [50, 250];

/// Even a healthy store loses requests. MinIO closes the connection after a rejected write without saying so,
/// and the next request may already be on it.
#[derive(Clone, Debug)]
pub struct RetryingStore(pub Arc<dyn Store>);

#[async_trait]
impl Store for RetryingStore {
    /// [`Created::Exists`] may refer to an earlier attempt of this call.
    async fn create(&self, name: &str, object: Bytes) -> Result<Created, Error> {
        retry(|| self.0.create(name, object.clone())).await
    }

    async fn get(&self, name: &str) -> Result<Option<Bytes>, Error> {
        retry(|| self.0.get(name)).await
    }

    async fn list(&self, prefix: &str, after: &str, limit: usize) -> Result<Vec<String>, Error> {
        retry(|| self.0.list(prefix, after, limit)).await
    }

    async fn delete(&self, name: &str) -> Result<(), Error> {
        retry(|| self.0.delete(name)).await
    }

    fn is_overloaded(&self) -> bool {
        self.0.is_overloaded()
    }

    fn allows_threads(&self) -> bool {
        self.0.allows_threads()
    }
}

async fn retry<T, F: Future<Output = Result<T, Error>>>(request: impl Fn() -> F) -> Result<T, Error> {
    for delay in RETRY_DELAYS_MS {
        match request().await {
            Err(Error::Store(_)) => {}
            result => return result,
        }
        tokio::time::sleep(Duration::from_millis(delay)).await;
    }
    request().await
}
