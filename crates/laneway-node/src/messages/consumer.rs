//! The consumer inside the broker, on which webhooks and topics deliver.
//!
//! A consumer waits for its [`Handler`]'s credit, receives, runs the handler's tasks and settles their
//! messages. [`Consumers`] starts, pauses and drains the consumers of one dispatcher.

mod run;
mod set;
mod settle;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::Arc;

use futures_util::future::BoxFuture;

pub use self::set::Consumers;
use super::{Receipt, ReceivedMessage, SettleAction};
use crate::budget::Charge;

/// Decides how much a consumer receives, and what becomes of each message.
pub trait Handler: Send + Sync + 'static {
    /// What [`Self::credit`] passes on to [`Self::start`].
    type Permit: Send;

    /// Waits until more may be received. `tasks_free` is at least 1.
    ///
    /// Must be cancel safe: it is called anew whenever a task ends, because that may change the credit.
    fn credit(&self, tasks_free: u32) -> impl Future<Output = Credit<Self::Permit>> + Send;

    /// Turns a batch, which is never empty, into tasks. What it leaves in `batch` is released.
    fn start(
        self: &Arc<Self>,
        batch: &mut Vec<ReceivedMessage>,
        permit: Self::Permit,
        charge: Charge,
    ) -> impl Future<Output = Vec<Task>> + Send;
}

/// How one consumer runs.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// A task counts until its messages are settled.
    pub tasks_max: u32,
    pub visibility: Visibility,
    /// The consumer ends once it has no task and a receive is empty.
    pub ends_when_idle: bool,
}

/// How messages stay hidden while their task runs.
#[derive(Clone, Copy, Debug)]
pub enum Visibility {
    /// For this many seconds, which must outlast the task. Settling is retried until the cluster responds.
    Fixed(u32),
    /// By a short timeout that is extended, so that the messages of a dead node return soon. If an extension
    /// fails, the task is cancelled. Settling is retried for one timeout.
    Extended,
}

/// The limits of one receive.
#[derive(Debug)]
pub struct Credit<P> {
    pub messages_max: u32,
    pub bytes_max: u64,
    pub wait_seconds: u32,
    pub permit: P,
}

/// Work on messages that are settled together. If it is cancelled, they are released.
pub struct Task {
    receipts: Vec<Receipt>,
    work: BoxFuture<'static, Outcome>,
}

impl Task {
    pub fn new(receipts: Vec<Receipt>, work: impl Future<Output = Outcome> + Send + 'static) -> Self {
        Self {
            receipts,
            work: Box::pin(work),
        }
    }
}

impl fmt::Debug for Task {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Task").finish_non_exhaustive()
    }
}

/// What becomes of a task's messages.
#[derive(Debug)]
pub struct Outcome {
    /// One for each receipt.
    pub actions: Vec<SettleAction>,
    /// The next task would fail too, so the consumer pauses and then probes with one message.
    pub is_stalled: bool,
}

impl Outcome {
    /// Releases the messages, which costs them no receive.
    pub fn stalled(messages: usize) -> Self {
        Self {
            actions: vec![SettleAction::Release; messages],
            is_stalled: true,
        }
    }
}
