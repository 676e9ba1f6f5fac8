//! Locks and semaphores with fencing tokens.

mod hold;

use std::time::Duration;

use laneway_wire::state::{KvOperation, LockOperation, LockResult};
use tokio::time::Instant;

use super::{kv, number};
use crate::failover::{RETRY_TIMEOUT, unique_id};
use crate::handle::whole_seconds;
use crate::{Client, Cluster, LanewayError};

pub use hold::HeldLock;

pub(super) const LOCK_LOST: &str = "lock_lost";

/// A lock, or with [`Self::limit`] a semaphore.
#[derive(Clone, Debug)]
#[must_use = "a lock does nothing until it is acquired"]
pub struct Lock {
    cluster: Cluster,
    name: String,
    owner: Option<String>,
    limit: u32,
    timeout: Option<Duration>,
}

/// The right to a lock for some time. One from [`Lock::acquire`] does not renew itself, and if it is dropped
/// it lasts until it expires.
#[derive(Debug)]
#[must_use = "a permit that is not released blocks others until it expires"]
pub struct Permit {
    cluster: Cluster,
    name: String,
    owner: String,
    ttl_seconds: u32,
    slot: u32,
    token: u64,
    /// Counted from before the request, so it passes before the broker's deadline.
    held_until: Instant,
    /// A renewal may have changed the token without a response.
    is_token_unsure: bool,
    /// A release was sent while it was held, and got no response.
    may_be_released: bool,
}

impl Cluster {
    /// The lock with this name.
    pub fn lock(&self, name: &str) -> Lock {
        Lock {
            cluster: self.clone(),
            name: name.to_owned(),
            owner: None,
            limit: 1,
            timeout: None,
        }
    }
}

impl Lock {
    /// Sets the number of permits, from 1 to 1,024. It is not stored, so all users must give the same. The
    /// default is 1.
    pub fn limit(mut self, permits: u32) -> Self {
        self.limit = permits;
        self
    }

    /// Names the holder. Callers with the same owner share one permit, so the default is a new random one for
    /// each acquire.
    pub fn owner(mut self, owner: &str) -> Self {
        self.owner = Some(owner.to_owned());
        self
    }

    /// Takes a permit for `ttl`, rounded up to whole seconds. If none is free, it returns `None` without
    /// waiting.
    ///
    /// ```
    /// # use laneway_client::*;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let Ok(url) = std::env::var("DOC_EXAMPLES_URL") else { return Ok(()) };
    /// # let cluster = Cluster::new([Client::new(&url)?])?;
    /// let (lock, ttl) = (cluster.lock("report"), std::time::Duration::from_secs(30));
    /// let permit = lock.acquire(ttl).await?.ok_or("another process has the lock")?;
    /// assert!(lock.acquire(ttl).await?.is_none());
    /// assert!(permit.release().await?);
    /// # Ok(()) }
    /// ```
    pub async fn acquire(&self, ttl: Duration) -> Result<Option<Permit>, LanewayError> {
        let mut permit = Permit {
            cluster: self.cluster.clone(),
            name: self.name.clone(),
            owner: self.owner.clone().unwrap_or_else(unique_id),
            ttl_seconds: whole_seconds(ttl),
            slot: 0,
            token: 0,
            held_until: Instant::now(),
            is_token_unsure: false,
            may_be_released: false,
        };
        let acquire = LockOperation {
            limit: Some(self.limit.into()),
            ..permit.operation("acquire")
        };
        let is_held = permit.hold(&acquire, Instant::now() + RETRY_TIMEOUT).await?;
        Ok(is_held.then_some(permit))
    }
}

impl Permit {
    /// The fencing token. Every acquire and renewal of this permit issues a higher one.
    pub fn token(&self) -> u64 {
        self.token
    }

    /// The holder's name.
    pub fn owner(&self) -> &str {
        &self.owner
    }

    /// False once its time has run out by this machine's clock, or a renewal has found it lost.
    pub fn is_held(&self) -> bool {
        Instant::now() < self.held_until
    }

    /// Extends it by its `ttl` from now, and changes the token. Fails with the code `lock_lost` if it is no
    /// longer held.
    ///
    /// Transient failures are retried until it expires. After one, the token may be outdated until a renewal
    /// succeeds.
    pub async fn renew(&mut self) -> Result<(), LanewayError> {
        let deadline = self.held_until.min(Instant::now() + RETRY_TIMEOUT);
        self.is_token_unsure = true;
        let is_held = self.hold(&self.operation("renew"), deadline).await?;
        self.is_token_unsure = false;
        if is_held {
            return Ok(());
        }
        self.held_until = Instant::now();
        Err(self.lost())
    }

    /// Like [`Self::unlock`], but it cannot be repeated.
    pub async fn release(mut self) -> Result<bool, LanewayError> {
        self.unlock().await
    }

    /// Frees it. False means that it was no longer held. If this fails or is cancelled, it can be called
    /// again.
    pub async fn unlock(&mut self) -> Result<bool, LanewayError> {
        if self.is_token_unsure
            && let Err(error) = self.renew().await
            && error.code() != LOCK_LOST
        {
            return Err(error);
        }
        let (was_held, mut may_be_released) = (self.is_held(), self.may_be_released);
        // These are set first, so that they also hold if the call is cancelled.
        self.may_be_released |= was_held;
        self.held_until = Instant::now();
        let operation = &self.operation("release");
        let release = |client: Client| async move { client.lock_call(operation).await };
        let result = match self.cluster.request_until_unknown(release).await {
            Err(error) if error.outcome_unknown() => {
                may_be_released |= was_held;
                self.cluster.request(release).await
            }
            result => result,
        };
        self.may_be_released = result.is_err() && may_be_released;
        Ok(result?.released == Some(true) || may_be_released)
    }

    fn lost(&self) -> LanewayError {
        LanewayError::new(
            LOCK_LOST,
            format!("lock {:?} has expired or was released", self.name),
        )
    }

    /// A permit is a KV entry whose version is the token.
    pub(crate) fn guard(&self) -> KvOperation {
        let key = format!("{}#{}", self.name, self.slot);
        kv::operation("check", "queen-locks", &key, Some(self.token))
    }

    /// Acquires or renews. The owner makes both safe to repeat.
    async fn hold(&mut self, operation: &LockOperation, deadline: Instant) -> Result<bool, LanewayError> {
        let ttl = Duration::from_secs(self.ttl_seconds.into());
        // There must be time to try another node before the permit expires.
        let timeout = self
            .cluster
            .request_timeout
            .min((ttl / 4).max(Duration::from_secs(1)));
        let cluster = self.cluster.clone().with_request_timeout(timeout);
        let call = |client: Client| async move {
            let started = Instant::now();
            client.lock_call(operation).await.map(|result| (started, result))
        };
        let (started, LockResult { slot, token, .. }) = cluster.retry(None, Some(deadline), call).await?;
        let Some((slot, token)) = slot.zip(token) else {
            return Ok(false);
        };
        (self.slot, self.token, self.held_until) = (slot, token, started + ttl);
        Ok(true)
    }

    /// The broker ignores the members that do not apply to `op`.
    fn operation(&self, op: &str) -> LockOperation {
        LockOperation {
            op: Some(op.to_owned()),
            name: Some(self.name.clone()),
            owner: Some(self.owner.clone()),
            ttl_seconds: Some(number(self.ttl_seconds)),
            slot: Some(self.slot.into()),
            token: Some(self.token.cast_signed()),
            ..LockOperation::default()
        }
    }
}
