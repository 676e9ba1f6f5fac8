//! How many messages to ask for, from the broker's hints and the measured time of the handler, and when
//! to give them back early.

use std::sync::Arc;
use std::time::Duration;

use laneway_wire::queues::WorkerHints;
use tokio::sync::watch;
use tokio::time::timeout;

use super::Worker;
use super::planner::{Load, Request};
use super::suspects::Guard;

/// A handler is given at most this much work in advance. It is short, because an urgent message may arrive.
const HORIZON: Duration = Duration::from_millis(25);

/// The same for lanes and FIFO groups, which have no priorities.
pub(super) const ORDERED_HORIZON: Duration = Duration::from_millis(500);

/// Handlers have stalled if none finishes in this time plus twice their usual time.
const STALL: Duration = Duration::from_millis(25);

/// A prefetched job that has waited this long goes back, because it may have been cancelled.
pub(super) const JOB_WAIT_MAX: Duration = Duration::from_millis(100);

/// Messages in advance for each handler, however fast it is.
const DEPTH_MAX: usize = 1_000;

/// A worker that holds this much receives no more.
pub(super) const MESSAGES_MAX: usize = 10_000;
const BYTES_MAX: usize = 64 << 20;

/// How long a pause or purge waits for the release of prefetched jobs.
const RECALL_WAIT_MAX: Duration = Duration::from_secs(2);

tokio::task_local! {
    /// That of the worker whose job is running.
    pub(super) static RECALL: Option<Arc<Recall>>;
}

/// What a run held, and how long its handlers took.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Usage {
    pub(super) messages: usize,
    pub(super) bytes: usize,
    pub(super) handled: u32,
    pub(super) busy: Duration,
}

#[derive(Debug, Default)]
pub(super) struct Prefetch {
    pub(super) concurrency: usize,
    /// Set if a handler gets this many messages at once.
    pub(super) batch_size: Option<usize>,
    batch_max: usize,
    /// The user's setting, which overrides hints and measurements.
    fixed: Option<usize>,
    hints: WorkerHints,
    /// The queue has no lanes or FIFO groups, so a batch spreads over all handlers.
    is_unordered: bool,
    /// The average in the last response.
    message_bytes: usize,
    handled: usize,
    handler_time: Duration,
    round_trip: Option<Duration>,
}

impl Prefetch {
    pub(super) fn new(concurrency: usize, batch_max: usize, fixed: Option<usize>) -> Self {
        Self {
            concurrency,
            batch_max,
            fixed,
            ..Self::default()
        }
    }

    /// Whether the worker's messages may come through several long polls.
    pub(super) fn is_divisible(&self) -> bool {
        self.concurrency > 1 && self.batch_size.is_none()
    }

    /// Whether it receives messages before a handler is free for them.
    pub(super) fn is_on(&self) -> bool {
        self.fixed.map_or_else(|| self.depth() > 1, |extra| extra > 0)
    }

    /// The size of the next receive, or 0 for none. It is the first of `parts` that divide the room.
    pub(super) fn size(&self, load: &Load, parts: usize) -> usize {
        let sizes = || load.open.iter().filter_map(Request::size);
        let asked: usize = sizes().sum();
        let messages = load.held.messages + asked;
        if load.held.bytes >= BYTES_MAX {
            return 0;
        }
        if let Some(size) = self.batch_size {
            return self.size_for_batches(size, messages);
        }
        // Responses can overtake each other, and a single handler should get the oldest message first.
        if messages >= MESSAGES_MAX || self.concurrency == 1 && self.is_unordered && asked > 0 {
            return 0;
        }
        let (depth, capacity) = match self.fixed {
            Some(extra) => (extra + 1, self.concurrency + extra),
            None => (self.depth(), self.concurrency * self.depth()),
        };
        let capacity = capacity
            .min(BYTES_MAX / self.message_bytes.max(1))
            .clamp(1, MESSAGES_MAX);
        let room = capacity.saturating_sub(messages);
        // An ordered batch may be all of one lane, and so go to one handler.
        let spreads = self.is_unordered || self.wants_one_per_group();
        let full = if spreads {
            self.batch_max
        } else {
            depth.min(self.batch_max)
        };
        let expected_runs = if spreads { asked } else { sizes().count() };
        // An idle handler gets work, however much waits in the lanes of the others.
        let wanted = match self.concurrency.saturating_sub(load.runs + expected_runs) {
            0 if room * 2 >= full.min(capacity) => room,
            0 => 0,
            idle if spreads => room.max(idle).div_ceil(parts),
            _ if self.fixed.is_some() => room.max(1).div_ceil(parts),
            _ => capacity,
        };
        wanted.min(full)
    }

    /// How many jobs to hold beyond one for each handler, after `streak` jobs that may be prefetched.
    pub(super) fn job_room(&self, streak: usize) -> usize {
        let horizon = (self.round_trip.unwrap_or_default() * 2).clamp(HORIZON, JOB_WAIT_MAX);
        if self.fixed.is_some() || self.hints.may_prefetch || self.handler_time > horizon {
            return 0;
        }
        let by_time = horizon.as_nanos() * self.concurrency as u128 / self.handler_time.as_nanos().max(1);
        let held_max = MESSAGES_MAX.min(BYTES_MAX / self.message_bytes.max(1));
        usize::try_from(by_time)
            .unwrap_or(usize::MAX)
            .min(self.concurrency * self.handled.min(DEPTH_MAX))
            .min(streak / 2)
            .min(held_max.saturating_sub(self.concurrency))
    }

    /// Acks need a request anyway, so they refill any room.
    pub(super) fn receive_jobs(&self, load: &Load, room: usize, has_acks: bool) -> Option<Request> {
        let asked: usize = load.open.iter().filter_map(Request::size).sum();
        let messages = load.held.messages + asked;
        let idle = self.concurrency.saturating_sub(messages);
        let size = (self.concurrency + room)
            .saturating_sub(messages)
            .min(self.batch_max);
        let is_due = idle > 0 || has_acks || size == self.batch_max;
        let must_wait = self.concurrency == 1 && asked > 0 || load.held.bytes >= BYTES_MAX;
        (is_due && !must_wait).then_some(Request::Receive {
            size,
            prefetch: size.saturating_sub(idle),
            has_acks,
        })
    }

    fn size_for_batches(&self, size: usize, messages: usize) -> usize {
        let extra = self
            .fixed
            .unwrap_or(if self.hints.may_prefetch { size } else { 0 });
        let room = (self.concurrency * size + extra).saturating_sub(messages);
        if room == 0 {
            return 0;
        }
        // A lane gives no more until its messages are settled, so a small receive would hide its backlog.
        self.batch_max.min(if self.is_unordered { room } else { size })
    }

    /// Whether a second message of a FIFO group would be a prefetch that is not allowed, and the broker can
    /// leave it out.
    pub(super) fn wants_one_per_group(&self) -> bool {
        self.batch_size.is_none()
            && self.hints.one_per_group
            && self.fixed.map_or(!self.hints.may_prefetch, |fixed| fixed == 0)
    }

    /// How many messages to hold for each handler, with the one that it runs.
    fn depth(&self) -> usize {
        if !self.hints.may_prefetch {
            return 1;
        }
        let horizon = if self.is_unordered {
            HORIZON
        } else {
            ORDERED_HORIZON
        };
        let by_time = horizon.as_nanos() / self.handler_time.as_nanos().max(1);
        // A few fast messages say little about the next thousand.
        usize::try_from(by_time)
            .unwrap_or(usize::MAX)
            .min(self.handled)
            .clamp(1, DEPTH_MAX)
    }

    /// If no handler finishes for this long, waiting messages go back. Those that the user asked for never
    /// do.
    pub(super) fn stall_timeout(&self) -> Option<Duration> {
        self.fixed.is_none().then(|| STALL + self.handler_time * 2)
    }

    pub(super) fn on_delivery(&mut self, message_bytes: usize, is_ordered: bool, hints: WorkerHints) {
        self.message_bytes = message_bytes;
        self.is_unordered = !is_ordered;
        self.hints = hints;
    }

    /// The estimate rises slowly, because a long poll's time includes its wait.
    pub(super) fn on_round_trip(&mut self, time: Duration) {
        self.round_trip = Some(self.round_trip.map_or(time, |last| time.min(last * 6 / 5)));
    }

    pub(super) fn run_ended(&mut self, usage: Usage) {
        if let Some(sample) = usage.busy.checked_div(usage.handled) {
            self.handled = self.handled.saturating_add(usage.handled as usize);
            // A slowdown counts at once, and a speedup gradually.
            self.handler_time = sample.max((self.handler_time * 3 + sample) / 4);
        } else {
            // The run never got a handler, so the measurements were too optimistic.
            self.handled = 0;
        }
    }
}

/// Lets a worker's only handler send the prefetched jobs back before it pauses or purges their queue. They
/// are in flight, so they would start all the same.
pub(crate) struct Recall {
    worker: Arc<Worker>,
    /// Set until the handler ends. Meanwhile the worker receives nothing, and releases what waits.
    pub(super) is_on: watch::Sender<bool>,
    /// Counts the receives and runs that may hold a waiting job.
    holders: watch::Sender<()>,
}

impl Recall {
    /// `None` for plain messages, and for a prefetch that the user has chosen.
    pub(super) fn new(worker: &Arc<Worker>) -> Option<Arc<Self>> {
        (worker.runs_named_jobs() && worker.prefetch.is_none()).then(|| {
            Arc::new(Self {
                worker: Arc::clone(worker),
                is_on: watch::Sender::new(false),
                holders: watch::Sender::new(()),
            })
        })
    }

    /// Does nothing unless the caller is a job, and `is_target` accepts the name of its queue.
    pub(crate) async fn before_change(is_target: impl Fn(&str) -> bool) {
        if let Ok(Some(recall)) = RECALL.try_with(Option::clone)
            && recall.worker.concurrency.get() == 1
            && is_target(&recall.worker.queue.name)
        {
            recall.is_on.send_replace(true);
            drop(timeout(RECALL_WAIT_MAX, recall.holders.closed()).await);
        }
    }

    /// Makes a recall wait until the guard is dropped.
    pub(super) fn hold(&self) -> Guard {
        self.holders.subscribe()
    }

    /// Returns whether it was on.
    pub(super) fn end(&self) -> bool {
        self.is_on.send_if_modified(std::mem::take)
    }
}
