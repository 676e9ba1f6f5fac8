//! What the message-queue workload needs from a harness.

use crate::workload::{Attempt, Broker};

/// Single attempts at message-queue requests. Queues are named by id, and `key` is an idempotency key. A
/// batch fails as a whole if any item has no definite result.
#[expect(
    async_fn_in_trait,
    reason = "the futures are Send over HTTP, but not in the simulation"
)]
pub trait MessageBroker: Broker {
    /// Returns the queue's id. `dead_letter` is a dead-letter queue and the maximum receive count.
    async fn create_queue(
        &mut self,
        name: &str,
        fifo: bool,
        dead_letter: Option<(&str, u32)>,
    ) -> Attempt<String>;
    /// Replaces the queue's dead-letter policy.
    async fn set_dead_letter(&mut self, queue: &str, dead_letter: (&str, u32)) -> Attempt<()>;
    /// Counts visible, in-flight and delayed messages.
    async fn count(&mut self, queue: &str) -> Attempt<u64>;
    /// Returns the message ids.
    async fn send_messages(&mut self, queue: &str, messages: &[Outgoing], key: &str) -> Attempt<Vec<String>>;
    /// Long polls for one second.
    async fn receive(
        &mut self,
        queue: &str,
        messages_max: u32,
        visibility_seconds: u32,
        key: Option<&str>,
    ) -> Attempt<Vec<Incoming>>;
    /// Returns false for each receipt that has expired.
    async fn settle(
        &mut self,
        queue: &str,
        receipts: &[&str],
        action: Action,
        key: Option<&str>,
    ) -> Attempt<Vec<bool>>;
    /// Returns the redrive's id.
    async fn start_redrive(
        &mut self,
        queue: &str,
        destination: Option<&str>,
        rate: u32,
        key: &str,
    ) -> Attempt<String>;
    /// Reads a redrive's progress.
    async fn redrive(&mut self, queue: &str, id: &str) -> Attempt<RedriveState>;
}

#[derive(Clone, Debug)]
pub struct Outgoing {
    pub body: String,
    pub group: Option<String>,
}

#[derive(Clone, Debug, Default)]
pub struct Incoming {
    pub id: String,
    pub body: String,
    pub group: Option<String>,
    pub receipt: String,
    pub receive_count: u32,
    /// The queue that a dead letter came from.
    pub source: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Ack,
    Nack,
    Release,
    /// Sets the visibility timeout, in seconds.
    Hide(u32),
}

#[derive(Debug, serde::Deserialize)]
pub struct RedriveState {
    pub status: String,
    pub moved: u64,
    pub skipped: u64,
    pub remaining: u64,
}
