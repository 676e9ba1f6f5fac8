//! The messages that a receive has leased, from their lease until a client has them.

use std::sync::Arc;
use std::time::Duration;

use laneway_core::ids::PartitionId;
use laneway_core::messages::jobs::{Confirms, Recipient};

use crate::messages::controls::dispatch::{Outcome, Permit};
use crate::messages::header::Header;
use crate::messages::lease::{Lease, LeaseRequest};
use crate::messages::outgoing::name_in;
use crate::messages::records::context::Delivered;
use crate::messages::{Error, ErrorCode, Messages, Queue};
use crate::routing::{RouteError, Target};

/// Who leases a batch.
pub(super) enum Source {
    Partition(Target),
    /// With how long it may wait for a limit, and where the receive expects messages.
    Dispatcher(Duration, Option<PartitionId>),
    /// A grant that this gateway has made as the dispatcher.
    Granted(Box<Permit>),
}

/// Messages leased in one partition. Dropping the batch releases those still in it, unless the receive has a
/// `replay_key`: then they stay leased, so that a retry gets the same messages.
pub(super) struct Batch {
    pub(super) owner: Messages,
    pub(super) queue: Arc<Queue>,
    pub(super) lease: Lease,
    pub(super) messages: Vec<Delivered>,
}

impl Batch {
    /// Leases messages from `source` and decrypts them. Returns the batch, if any, and the dispatcher's
    /// outcome, if it was the source.
    pub(super) async fn fill(
        mut self,
        source: Source,
        worker: Recipient,
    ) -> Result<(Option<Self>, Option<Outcome>), RouteError<Error>> {
        let (lease, confirms) = (self.lease, worker.confirms.clone());
        let (leased, outcome) = match source {
            Source::Partition(target) => {
                let request = LeaseRequest {
                    lease,
                    grant: None,
                    worker,
                };
                let answer = request.send(&self.owner.router, target).await;
                let (_, leased) = answer.map_err(|error| error.map(|error| self.failed(error.into())))?;
                (leased?, None)
            }
            Source::Granted(permit) => {
                let dispatched = Box::pin(self.owner.lease_granted(*permit, lease, worker)).await;
                let (leased, outcome) = dispatched.map_err(|error| self.failed(error))?;
                (leased, Some(outcome))
            }
            Source::Dispatcher(wait, hint) => {
                let dispatched = Box::pin(self.owner.dispatch(&self.queue, lease, worker, wait, hint)).await;
                let (leased, outcome) = dispatched.map_err(|error| self.failed(error))?;
                (leased, Some(outcome))
            }
        };
        let Some(messages) = leased else {
            return Ok((None, outcome));
        };
        self.messages = messages;
        self.mark_last_attempts(&confirms);
        self.open()?;
        Ok((Some(self), outcome))
    }

    /// Releases a lease that may have been made, unless a retry with its key can still get it.
    fn failed(&self, error: Error) -> Error {
        if error.code == ErrorCode::OutcomeUnknown && self.lease.replay_key.is_none() {
            let waiters = &self.owner.waiters;
            waiters.release_unknown_lease(self.lease.queue, self.lease.receive.nonce);
        }
        error
    }

    /// Marks the jobs on their last attempt, whose start the worker must confirm before it runs them.
    ///
    /// Uses the receive count, because the job's record clears its pending start when the lease expires.
    /// Reading that could let an attempt run unconfirmed. See `docs/adr/2026-12-31-confirmed-starts.md`.
    fn mark_last_attempts(&mut self, confirms: &Confirms) {
        for Delivered { received, job } in &mut self.messages {
            if let Some(job) = job {
                let count = received.message.receive_count;
                let name = name_in(&received.message.attributes).unwrap_or_default();
                job.confirm_start = confirms.includes(&self.queue.settings, name, job.retry, count);
            }
        }
    }

    /// Removes the broker's header from each message, and decrypts its body, progress and signal.
    ///
    /// At the first failure, drops that message and all later ones as a [`Batch`] of their own. A release
    /// costs them no attempt. Returns an error only if no message is left.
    fn open(&mut self) -> Result<(), Error> {
        for at in 0..self.messages.len() {
            let Delivered { received, job } = &mut self.messages[at];
            let message = &mut received.message;
            let header = Header::take(&mut message.attributes);
            if let Some(job) = job {
                job.is_unique = header.unique_key.is_some();
            }
            let opened = job
                .iter_mut()
                .flat_map(|job| job.progress.iter_mut().chain(&mut job.signal))
                .try_for_each(|value| self.owner.keyring.open_body(value));
            if let Err(error) = opened.and_then(|()| self.owner.keyring.open_body(&mut message.body)) {
                drop(Self {
                    owner: self.owner.clone(),
                    queue: Arc::clone(&self.queue),
                    lease: self.lease,
                    messages: self.messages.split_off(at),
                });
                return if at == 0 { Err(error.into()) } else { Ok(()) };
            }
        }
        Ok(())
    }
}

impl Drop for Batch {
    fn drop(&mut self) {
        if self.messages.is_empty() || self.lease.replay_key.is_some() {
            return;
        }
        let receipts = self.messages.iter().map(|it| it.received.receipt).collect();
        let (owner, queue, lenient) = (
            self.owner.clone(),
            Arc::clone(&self.queue),
            self.lease.expires_at_once,
        );
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move { owner.release_undelivered(&queue, receipts, lenient).await });
        }
    }
}
