//! Holding a lock for as long as some work takes.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{RwLock, oneshot};
use tokio::time::{Instant, sleep};

use super::{LOCK_LOST, Lock, Permit};
use crate::LanewayError;
use crate::failover::Backoff;

/// A lock that [`Lock::hold`] renews in the background.
#[derive(Debug)]
pub struct HeldLock(Arc<RwLock<Permit>>);

impl HeldLock {
    /// The permit, for its token, `is_held` or a transaction's guard. A renewal changes the token, so it
    /// waits until the result is dropped: keep it only briefly.
    pub async fn permit(&self) -> impl Deref<Target = Permit> + '_ {
        self.0.read().await
    }
}

impl Lock {
    /// Sets the longest wait of [`Self::hold`], after which it fails with the code `lock_timeout`. By default
    /// there is none.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    /// Waits for a permit, renews it while `work` runs, and releases it, also if this is cancelled or `work`
    /// panics.
    ///
    /// `ttl` is how long the permit of a process that has died stays taken. If the permit did not last until
    /// `work` returned, this fails with the code `lock_lost`.
    pub async fn hold<F: Future>(
        &self,
        ttl: Duration,
        work: impl FnOnce(HeldLock) -> F,
    ) -> Result<F::Output, LanewayError> {
        let permit = Arc::new(RwLock::new(self.wait(ttl).await?));
        let (working, done) = oneshot::channel();
        let keeper = tokio::spawn(keep(Arc::clone(&permit), done));
        let output = work(HeldLock(permit)).await;
        drop(working);
        let closed = |error: tokio::task::JoinError| LanewayError::new("closed", error.to_string());
        keeper.await.map_err(closed)?.map(|()| output)
    }

    async fn wait(&self, ttl: Duration) -> Result<Permit, LanewayError> {
        let (started, mut backoff) = (Instant::now(), Backoff::default());
        loop {
            if let Some(permit) = self.acquire(ttl).await? {
                return Ok(permit);
            }
            let left = self
                .timeout
                .unwrap_or(Duration::MAX)
                .saturating_sub(started.elapsed());
            if left.is_zero() {
                let message = format!("lock {:?} is still taken", self.name);
                return Err(LanewayError::new("lock_timeout", message).transient());
            }
            sleep(backoff.next_pause().min(left)).await;
        }
    }
}

/// Renews the permit until the sender of `done` is dropped, and then releases it.
async fn keep(permit: Arc<RwLock<Permit>>, done: oneshot::Receiver<()>) -> Result<(), LanewayError> {
    let interval = Duration::from_secs(permit.read().await.ttl_seconds.into()) / 3;
    let renew = async {
        loop {
            sleep(interval).await;
            let renewed = permit.write().await.renew().await;
            match renewed {
                Err(error) if error.code() == LOCK_LOST => return error,
                Err(error) => tracing::warn!(%error, "cannot renew a lock"),
                Ok(()) => {}
            }
        }
    };
    tokio::select! {
        lost = renew => return Err(lost),
        _ = done => {}
    }
    let mut permit = permit.write().await;
    if permit.unlock().await? {
        Ok(())
    } else {
        Err(permit.lost())
    }
}
