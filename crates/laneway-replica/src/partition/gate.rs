//! Drains a partition's work before its leader proposes a *split*, which moves some of its slots to a new
//! partition, the *child*. Every write passes the [`SplitGate`], which counts it or makes it wait.
//!
//! The leader first lets transactions and redrive batches finish without starting new ones, then does the
//! same for all writes. Safety does not depend on this: it only spares clients errors and unknown outcomes.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU16, AtomicUsize};
use std::time::Duration;

use bytes::Bytes;
use laneway_core::command::Command;
use laneway_core::reply::Reply;
use laneway_core::slots::{Split, SplitReply};
use laneway_storage::failpoint;
use tokio::time::{Instant, sleep};

use super::{Ask, PartitionHandle};
use crate::caller::WhoseOutcome;
use crate::error::RequestError;

const POLL: Duration = Duration::from_millis(2);
/// Longest wait for transactions and redrive batches, after which the attempt fails.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// Longest wait for writes in progress, after which the split goes ahead.
const WRITES_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(crate) struct SplitGate {
    epoch: AtomicU16,
    draining: AtomicUsize,
    pausing: AtomicUsize,
    writes: AtomicUsize,
}

/// Adds one to a counter until it is dropped.
pub(crate) struct Counted<'a>(&'a AtomicUsize);

impl<'a> Counted<'a> {
    fn new(counter: &'a AtomicUsize) -> Self {
        counter.fetch_add(1, SeqCst);
        Self(counter)
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, SeqCst);
    }
}

impl SplitGate {
    /// The split epoch: the partition count after its last split, or 0. It rises before the moved lanes go.
    pub(crate) fn epoch(&self) -> u16 {
        self.epoch.load(SeqCst)
    }

    /// Returns the previous epoch.
    pub(super) fn set_epoch(&self, epoch: u16) -> u16 {
        self.epoch.swap(epoch, SeqCst)
    }

    pub(super) fn is_draining(&self) -> bool {
        self.draining.load(SeqCst) > 0
    }
}

impl PartitionHandle {
    /// Waits while a split pauses writes. The next split then waits until the returned guard is dropped.
    pub(crate) async fn begin_write(&self, timeout_ms: u64) -> Result<Counted<'_>, RequestError> {
        let mut since = None;
        loop {
            let write = Counted::new(&self.gate.writes);
            if self.gate.pausing.load(SeqCst) == 0 {
                return Ok(write);
            }
            drop(write);
            if since.get_or_insert_with(Instant::now).elapsed() > Duration::from_millis(timeout_ms) {
                return Err(self.not_taken_up());
            }
            sleep(POLL).await;
        }
    }

    /// Commits a split. After `Done`, the child is durable on at least one node. Idempotent and cancel safe.
    pub async fn split(&self, split: Split) -> Result<SplitReply, RequestError> {
        self.read_index().await?;
        let _draining = Counted::new(&self.gate.draining);
        let deadline = Instant::now() + DRAIN_TIMEOUT;
        // Once this tick is applied, so is everything that was planned before the drain began.
        self.ask(Ask::Command(Command::Tick, Bytes::new()), 0).await?;
        while let Err(reply) = self
            .look(move |running| running.machine.check_split(split))
            .await?
        {
            if reply == SplitReply::Done || Instant::now() >= deadline {
                return Ok(reply);
            }
            sleep(POLL).await;
        }
        let _pausing = Counted::new(&self.gate.pausing);
        let deadline = Instant::now() + WRITES_TIMEOUT;
        while self.gate.writes.load(SeqCst) > 0 && Instant::now() < deadline {
            sleep(POLL).await;
        }
        failpoint::hit("split-drained");
        match self
            .ask(Ask::Command(Command::Split(split), Bytes::new()), 0)
            .await?
            .answer
        {
            Reply::Split(reply) => Ok(reply),
            other => unreachable!("a split got the reply {other:?}"),
        }
    }
}
