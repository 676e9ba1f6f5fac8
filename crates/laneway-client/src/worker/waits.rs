//! Waits for a wake or a time. A wait is a memo whose value comes from outside.

use std::time::Duration;

use laneway_wire::queues::{WaitKind, WaitOutcome};
use serde::de::DeserializeOwned;

use super::calls::Claim;
use super::memos::decode;
use super::store::read_memos;
use super::{Failure, Job};
use crate::handle::whole_seconds;

impl Job {
    /// The first value that [`JobHandle::wake_named`](crate::JobHandle::wake_named) has given for `name`, or
    /// `None` if the timeout came first. That counts from the first run that got here, for up to 366 days.
    ///
    /// Until then it fails with [`Failure::Suspended`], which the handler passes on with `?`. The job sleeps
    /// in the broker, and its handler runs again from the start.
    ///
    /// ```
    /// # use laneway_client::*;
    /// # use std::time::Duration;
    /// async fn publish(job: Job, _url: String) -> Result<bool, Failure> {
    ///     let approval = job.wait_for("approval", Duration::from_secs(3 * 86_400)).await?;
    ///     Ok(approval.unwrap_or(false))
    /// }
    /// ```
    pub async fn wait_for<T: DeserializeOwned>(
        &self,
        name: &str,
        timeout: impl Into<Option<Duration>>,
    ) -> Result<Option<T>, Failure> {
        let outcome = Box::pin(self.wait(name, WaitKind::Wake, timeout.into())).await?;
        let value = (!outcome.timed_out).then(|| decode(outcome.value.as_deref()));
        // The first value stays, so another attempt would only fail again.
        value.transpose().map_err(|error| {
            Failure::DeadLetter(format!(
                "the value of the wait {name:?} has the wrong type: {error}"
            ))
        })
    }

    /// Like [`Self::wait_for`], for a wait that only times out.
    pub async fn sleep(&self, key: &str, duration: Duration) -> Result<(), Failure> {
        let outcome = Box::pin(self.wait(key, WaitKind::Sleep, Some(duration))).await;
        outcome.map(drop)
    }

    async fn wait(
        &self,
        key: &str,
        kind: WaitKind,
        timeout: Option<Duration>,
    ) -> Result<WaitOutcome, Failure> {
        let claim = Claim::new(self.message(), key, false)?;
        let Some(outcome) = claim.outcome(kind).await? else {
            let mut wait = claim.new_wait(kind);
            wait.timeout = timeout.map(whole_seconds);
            return Err(claim.suspend(Some(wait)).await);
        };
        claim.keep();
        Ok(outcome)
    }
}

impl Claim<'_> {
    async fn outcome(&self, kind: WaitKind) -> Result<Option<WaitOutcome>, Failure> {
        if let Some(recording) = &self.message.lease.recording {
            return Ok(recording.outcome(self.key));
        }
        let read = || async {
            let mut outcomes = read_memos(self.message, true).await?.outcomes;
            outcomes.sort_by(|a, b| a.key.cmp(&b.key));
            Ok(outcomes)
        };
        let all = self.store.outcomes.get_or_try_init(read).await;
        let all = all.map_err(|error| self.store.refuse(self.message, error))?;
        let from_key = all[all.partition_point(|each| *each.key < *self.key)..].iter();
        let mut of_key = from_key.take_while(|each| each.key == self.key);
        Ok(of_key.find(|each| each.kind == kind).cloned())
    }
}
