//! What the workload needs from a harness.

use std::ops::RangeInclusive;
use std::time::Duration;

use rand::rngs::StdRng;

use super::{AckTarget, Claim, LaneDrafts, Pop, QueuePlan, Transfer};
use crate::oracle::history::{AckedItem, DeadLetterSeen, Position, PushedItem, Record, Replayed, SeekTo};

/// One client's connection to the cluster. Each request is a single attempt at a node that the implementation
/// picks.
#[expect(
    async_fn_in_trait,
    reason = "the futures are Send over HTTP, but not in the simulation"
)]
pub trait Broker {
    /// How hard the clients work.
    const PROFILE: Profile;

    /// The history's clock, in microseconds.
    fn now(&self) -> u64;
    /// The true time in milliseconds since 1970.
    fn wall_ms(&self) -> u64;
    /// Appends to the history.
    fn record(&self, record: Record);
    /// Closes the client's connections, if it has any.
    fn hang_up(&mut self) {}
    /// Waits out a planned outage. False once the load phase is over.
    async fn may_work(&mut self) -> bool;

    /// Creates the queue.
    async fn configure(&mut self, plan: &QueuePlan) -> Sent<()>;
    /// Returns one result per lane.
    async fn push(
        &mut self,
        queue: &str,
        lanes: &[LaneDrafts],
        request_id: Option<&str>,
    ) -> Sent<Vec<Result<Vec<PushedItem>, Failure>>>;
    /// Claims messages.
    async fn pop(&mut self, pop: &Pop<'_>) -> Sent<Claim>;
    /// Returns one result per item of all targets.
    async fn ack(
        &mut self,
        group: &str,
        targets: &[AckTarget],
        request_id: Option<&str>,
    ) -> Sent<Vec<Result<AckedItem, Failure>>>;
    /// Returns every pushed message. A rollback is [`Failure::Refused`].
    async fn transact(&mut self, transfer: &Transfer) -> Sent<Vec<PushedItem>>;
    /// Returns the number of lanes renewed.
    async fn extend(&mut self, lease_id: &str, seconds: u64, request_id: Option<&str>) -> Sent<u32>;
    /// Returns the number of lanes moved.
    async fn seek(
        &mut self,
        queue: &str,
        group: &str,
        lane: Option<&str>,
        to: SeekTo,
        request_id: &str,
    ) -> Sent<u32>;
    /// Returns up to [`Profile::page_rows`] dead letters.
    async fn dead_letters(&mut self, queue: &str, skip: usize) -> Sent<Vec<DeadLetterSeen>>;
    /// Moves a dead letter back to its lane.
    async fn replay(&mut self, row: &DeadLetterSeen, request_id: &str) -> Sent<Replayed>;
    /// Deletes a dead letter.
    async fn delete_dead_letter(&mut self, row: &DeadLetterSeen, request_id: &str) -> Sent<()>;
    /// Counts the queue's leased messages.
    async fn leased(&mut self, queue: &str) -> Sent<u64>;
}

/// Pace and sizes. Simulated requests cost far more CPU than real ones, so the harnesses differ here.
#[derive(Debug)]
pub struct Profile {
    /// Pause between two pushes of a producer.
    pub push_pause_ms: RangeInclusive<u64>,
    /// Pause between two pops of a consumer.
    pub pop_pause_ms: RangeInclusive<u64>,
    /// Pause between two dead-letter listings.
    pub listing_pause_ms: RangeInclusive<u64>,
    /// Pause between two seeks.
    pub seek_pause_ms: RangeInclusive<u64>,
    /// Draws a payload size.
    pub payload_bytes: fn(&mut StdRng) -> usize,
    /// How many stored pushes a producer keeps to send again. They must stay within the dedup window.
    pub pushes_remembered: usize,
    /// Most messages of a lane that are acked one by one.
    pub single_acks_max: usize,
    /// Whether the rest is then acked at once, or left for the lease to expire.
    pub acks_rest: bool,
    /// Rows in a page of dead letters.
    pub page_rows: usize,
    /// How far back a group with seeks is moved before its drain.
    pub drain_seek_back_ms: u64,
    /// A drain that takes longer has failed.
    pub drain_max: Duration,
}

/// One attempt and its result.
#[derive(Debug)]
pub struct Sent<T> {
    /// The node that got the request.
    pub node: u16,
    /// When it was sent, by [`Broker::now`].
    pub invoked: u64,
    /// When the response came or the client gave up.
    pub returned: u64,
    /// The log positions that the response names.
    pub positions: Vec<Position>,
    /// The response.
    pub result: Result<T, Failure>,
}

impl<T> Sent<T> {
    /// No node could be reached.
    pub fn not_sent() -> Self {
        Self {
            node: 0,
            invoked: 0,
            returned: 0,
            positions: Vec::new(),
            result: Err(Failure::NotSent),
        }
    }

    /// Converts a successful response.
    pub fn and_then<U>(self, convert: impl FnOnce(T) -> Result<U, Failure>) -> Sent<U> {
        Sent {
            node: self.node,
            invoked: self.invoked,
            returned: self.returned,
            positions: self.positions,
            result: self.result.and_then(convert),
        }
    }
}

/// Why an attempt did not succeed.
#[derive(Clone, Debug)]
pub enum Failure {
    /// It never left the client.
    NotSent,
    /// It certainly had no effect.
    Refused(String),
    /// It may have had an effect, or may still have one.
    Unknown(String),
}

/// Whether an error code promises that the request had no effect.
pub fn is_definite_code(code: &str) -> bool {
    [
        "no_leader",
        "retry",
        "overloaded",
        "limit_reached",
        "storage_full",
    ]
    .contains(&code)
}
