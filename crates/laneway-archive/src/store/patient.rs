//! Waits for a store that fails for a while.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use tokio::time::{Instant, sleep};

use super::{Created, Store};
use crate::error::Error;

/// How long one request is repeated.
const WAIT_MAX: Duration = Duration::from_mins(10);
const DELAY_MIN: Duration = Duration::from_millis(250);
const DELAY_MAX: Duration = Duration::from_secs(15);

/// Repeats failed reads with exponential backoff.
///
/// Until a read has succeeded it waits only for an overloaded store, so that a wrong address or credential
/// fails at once.
#[derive(Debug)]
pub(crate) struct PatientStore {
    store: Arc<dyn Store>,
    has_succeeded: AtomicBool,
    /// Failures since the last success.
    failures: AtomicUsize,
}

impl PatientStore {
    pub(crate) fn new(store: Arc<dyn Store>) -> Self {
        Self {
            store,
            has_succeeded: AtomicBool::new(false),
            failures: AtomicUsize::new(0),
        }
    }

    async fn read<T, F: Future<Output = Result<T, Error>>>(
        &self,
        request: impl Fn() -> F,
    ) -> Result<T, Error> {
        let (deadline, mut delay) = (Instant::now() + WAIT_MAX, DELAY_MIN);
        loop {
            let error = match request().await {
                Ok(response) => {
                    self.has_succeeded.store(true, Ordering::Relaxed);
                    self.failures.store(0, Ordering::Relaxed);
                    return Ok(response);
                }
                Err(error) => error,
            };
            let may_recover = self.has_succeeded.load(Ordering::Relaxed) || self.store.is_overloaded();
            if !matches!(error, Error::Store(_)) || !may_recover || Instant::now() >= deadline {
                return Err(error);
            }
            // Dozens of requests may fail together.
            if self.failures.fetch_add(1, Ordering::Relaxed).is_multiple_of(64) {
                tracing::warn!(%error, "the store fails; retrying for up to ten minutes");
            }
            sleep(delay.mul_f64(0.5 + rand::random::<f64>() / 2.0)).await;
            delay = (delay * 2).min(DELAY_MAX);
        }
    }
}

#[async_trait]
impl Store for PatientStore {
    async fn create(&self, name: &str, object: Bytes) -> Result<Created, Error> {
        self.store.create(name, object).await
    }

    async fn get(&self, name: &str) -> Result<Option<Bytes>, Error> {
        self.read(|| self.store.get(name)).await
    }

    async fn list(&self, prefix: &str, after: &str, limit: usize) -> Result<Vec<String>, Error> {
        self.read(|| self.store.list(prefix, after, limit)).await
    }

    async fn delete(&self, name: &str) -> Result<(), Error> {
        self.store.delete(name).await
    }

    fn allows_threads(&self) -> bool {
        self.store.allows_threads()
    }
}
