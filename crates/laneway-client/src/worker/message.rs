//! What a handler gets and returns.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use laneway_wire::queues::{Attributes, ReceivedJob, WorkerHints};
use serde::Deserialize;
use tokio::sync::watch;

use super::Worker;
use super::details::Details;
use super::recording::Recording;
use super::reports::Reports;
use crate::decode::from_json;
use crate::jobs::error_rules::ErrorRules;
use crate::{NewMessage, Queue};

/// A delivered message.
#[derive(Clone, Debug)]
pub struct Message {
    pub(super) content: Content,
    pub(super) lease: Arc<Lease>,
    /// Its position in the run.
    pub(super) index: usize,
}

#[derive(Clone, Debug)]
pub(super) struct Content {
    pub(super) id: String,
    pub(super) body: Box<str>,
    pub(super) attempt: u32,
    pub(super) attributes: Attributes,
    pub(super) headers: Attributes,
    pub(super) job: Option<Box<ReceivedJob>>,
}

/// The worker's hold on the messages of one run.
#[derive(Debug)]
pub(super) struct Lease {
    pub(super) worker: Arc<Worker>,
    pub(super) lane: Option<String>,
    /// Those of its response.
    pub(super) hints: WorkerHints,
    /// The node whose long poll brought it, which probably leads its partition.
    pub(super) node: Option<usize>,
    /// Empty in a message queue, like `id`.
    pub(super) lane_id: String,
    pub(super) id: String,
    /// What settles each message: its receipt, or its transaction id in a lane.
    pub(super) receipts: Vec<String>,
    /// How many of the messages were handled with success.
    pub(super) handled: AtomicUsize,
    /// How many of the messages a handler's transaction has acknowledged.
    pub(super) committed: AtomicUsize,
    /// The running handler has begun a commit, which may itself end the lease.
    pub(super) in_transaction: AtomicBool,
    pub(super) is_settled: AtomicBool,
    /// No other worker can get the running job, so it goes on until the broker says that the lease has ended.
    pub(super) outlasts_outage: AtomicBool,
    pub(super) lost: watch::Sender<bool>,
    pub(super) reports: Reports,
    /// Takes the place of the broker for a test's message.
    pub(super) recording: Option<Recording>,
}

impl Lease {
    pub(super) fn new(worker: Arc<Worker>, lane: Option<String>, hints: WorkerHints) -> Self {
        Self {
            worker,
            lane,
            hints,
            node: None,
            lane_id: String::new(),
            id: String::new(),
            receipts: Vec::new(),
            handled: AtomicUsize::new(0),
            committed: AtomicUsize::new(0),
            in_transaction: AtomicBool::new(false),
            outlasts_outage: AtomicBool::new(false),
            is_settled: AtomicBool::new(false),
            lost: watch::Sender::new(false),
            reports: Reports::default(),
            recording: None,
        }
    }

    /// Whether its lane or group runs one message at a time. A group that only takes turns does not.
    pub(super) fn is_ordered(&self) -> bool {
        self.lane.is_some() && !self.hints.unordered_groups
    }

    /// Cancels the running handler, and drops the rest of the run.
    pub(super) fn lose(&self) {
        self.lost.send_replace(true);
    }
}

impl Queue {
    /// A message to call a handler with in a test. Its transactions commit to the [`Recording`], without a
    /// request.
    pub fn test_message(&self, message: NewMessage) -> (Message, Recording) {
        let ((body, lane, attributes), recording) = (message.into_delivered(), Recording::default());
        let mut lease = Lease::new(Arc::new(self.worker()), lane, WorkerHints::default());
        (lease.receipts, lease.recording) = (vec![String::new()], Some(recording.clone()));
        let content = Content {
            id: String::new(),
            body,
            attempt: 1,
            attributes,
            headers: Attributes::new(),
            job: None,
        };
        let message = Message {
            content,
            lease: Arc::new(lease),
            index: 0,
        };
        (message, recording)
    }
}

impl Message {
    /// The message's id, which is the same in every delivery.
    pub fn id(&self) -> &str {
        &self.content.id
    }

    /// The queue's name.
    pub fn queue(&self) -> &str {
        &self.lease.worker.queue.name
    }

    /// The lane or FIFO group.
    pub fn lane(&self) -> Option<&str> {
        self.lease.lane.as_deref()
    }

    /// 1 for the first delivery. In a lane it counts the deliveries of the batch that the message came in.
    pub fn attempt(&self) -> u32 {
        self.content.attempt
    }

    /// The attributes. A lane's messages have none.
    pub fn attributes(&self) -> &Attributes {
        &self.content.attributes
    }

    /// The headers and the `traceparent` of a lane's message. A message queue's messages have none.
    pub fn headers(&self) -> &Attributes {
        &self.content.headers
    }

    /// The payload as text. In a message queue, other senders may have stored text that is not JSON.
    pub fn body(&self) -> &str {
        &self.content.body
    }

    /// Parses the payload.
    pub fn data<'a, T: Deserialize<'a>>(&'a self) -> serde_json::Result<T> {
        from_json(self.body())
    }

    /// Whether the worker has lost the message or given it up. For work that dropping the handler's future
    /// does not stop, such as a blocking thread.
    pub fn is_lease_lost(&self) -> bool {
        *self.lease.lost.borrow()
    }

    pub(super) fn receipt(&self) -> &str {
        &self.lease.receipts[self.index]
    }
}

/// Why a handler did not finish its message. `?` makes one from any error, and each but `Postpone`,
/// `Sleep` and `Suspended` uses an attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Failure {
    /// The queue's retry policy applies, or else the worker's backoff. The text becomes the dead letter's
    /// reason.
    Error(String),
    /// Deliver it again after this time, at most 12 hours. Its lane or FIFO group waits too.
    ///
    /// In a lane queue, the worker itself holds the lane during a `RetryAfter` or its own backoff, even after
    /// the last attempt, so stopping the worker ends that delay.
    RetryAfter(Duration),
    /// Dead-letter it now, with this reason. In a message queue without a dead-letter queue it is an `Error`.
    DeadLetter(String),
    /// The worker keeps it for this time, at most an hour, and then returns it without using an attempt. Its
    /// lane or FIFO group waits too.
    Postpone(Duration),
    /// The broker keeps the job for this time, at most 366 days, or until [`crate::JobHandle::wake`]. Its
    /// handler then runs again from the start. What cannot sleep, such as a FIFO queue's job, fails instead.
    Sleep(Duration),
    /// Like `RetryAfter`, and the broker also pauses the message's tenant for that time, or its queue if it
    /// has none. A lane queue is not paused.
    PauseAndRetry(Duration),
    /// A [wait](crate::Job::wait_for) has no outcome yet, so the job sleeps. Pass it on with `?`: the run
    /// ends like this whatever the handler returns, and its further memos, output and commits fail.
    #[non_exhaustive]
    Suspended,
}

impl<E: Into<Box<dyn std::error::Error + Send + Sync>>> From<E> for Failure {
    #[track_caller]
    fn from(error: E) -> Self {
        let error = error.into();
        let text = error.to_string();
        Details::note::<E>(&*error, &text);
        ErrorRules::note(&*error, &text);
        Self::Error(text)
    }
}
