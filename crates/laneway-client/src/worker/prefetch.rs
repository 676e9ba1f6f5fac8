//! How many messages to ask for, from the broker's hints and the measured time of the handler.

use std::time::Duration;

use laneway_wire::queues::WorkerHints;

/// A handler is given at most this much work in advance. It is short, because an urgent message may arrive.
const HORIZON: Duration = Duration::from_millis(25);

/// The same for lanes and FIFO groups, which have no priorities.
const ORDERED_HORIZON: Duration = Duration::from_millis(500);

/// Handlers have stalled if none finishes in this time plus twice their usual time.
const STALL: Duration = Duration::from_millis(25);

/// Messages in advance for each handler, however fast it is.
const DEPTH_MAX: usize = 1_000;

/// A worker that holds this much receives no more.
const MESSAGES_MAX: usize = 10_000;
const BYTES_MAX: usize = 64 << 20;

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
    runs: usize,
    receives: usize,
    /// Held or asked for.
    messages: usize,
    bytes: usize,
    handled: usize,
    handler_time: Duration,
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

    /// The size of the next receive, if one is due. It counts as asked for until [`Self::received`].
    /// The room is divided among `parts` receives, of which this is the first.
    pub(super) fn reserve(&mut self, parts: usize) -> Option<usize> {
        let count = match self.batch_size {
            Some(size) => self.wanted_for_batches(size),
            None => self.wanted(parts),
        };
        self.receives += usize::from(count > 0);
        self.messages += count;
        (count > 0).then_some(count)
    }

    /// Whether the worker's messages may come through several long polls.
    pub(super) fn is_divisible(&self) -> bool {
        self.concurrency > 1 && self.batch_size.is_none()
    }

    pub(super) fn spare_handlers(&self) -> usize {
        self.concurrency.saturating_sub(self.runs)
    }

    /// Whether it receives messages before a handler is free for them.
    pub(super) fn is_on(&self) -> bool {
        self.fixed.map_or_else(|| self.depth() > 1, |extra| extra > 0)
    }

    fn wanted_for_batches(&self, size: usize) -> usize {
        let extra = self
            .fixed
            .unwrap_or(if self.hints.may_prefetch { size } else { 0 });
        let room = (self.concurrency * size + extra).saturating_sub(self.messages);
        if room == 0 || self.bytes >= BYTES_MAX {
            return 0;
        }
        // A lane gives no more until its messages are settled, so a small receive would hide its backlog.
        self.batch_max.min(if self.is_unordered { room } else { size })
    }

    fn wanted(&self, parts: usize) -> usize {
        // Responses can overtake each other, and a single handler should get the oldest message first.
        if self.concurrency == 1 && self.is_unordered && self.receives > 0 {
            return 0;
        }
        let (depth, capacity) = match self.fixed {
            Some(extra) => (extra + 1, self.concurrency + extra),
            None => (self.depth(), self.concurrency * self.depth()),
        };
        let capacity = capacity.min(MESSAGES_MAX);
        // An ordered batch may be all of one lane, and so go to one handler.
        let spreads = self.is_unordered || self.wants_one_per_group();
        let full = if spreads { capacity } else { depth }.min(self.batch_max);
        let room = capacity.saturating_sub(self.messages);
        if self.messages >= MESSAGES_MAX || self.bytes >= BYTES_MAX {
            0
        } else if self.runs + self.receives < self.concurrency {
            // A handler is idle, however much waits in the lanes of the others.
            if spreads {
                room.div_ceil(parts).min(full)
            } else if self.fixed.is_some() {
                room.div_ceil(parts).clamp(1, full)
            } else {
                full
            }
        } else if room >= full.div_ceil(2) {
            room.min(full)
        } else {
            0
        }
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

    /// Ends a receive of `asked` messages, however it went.
    pub(super) fn received(&mut self, asked: usize) {
        self.receives -= 1;
        self.messages -= asked;
    }

    pub(super) fn run_started(&mut self, usage: Usage, is_ordered: bool, hints: WorkerHints) {
        (self.is_unordered, self.hints) = (!is_ordered, hints);
        self.runs += 1;
        self.messages += usage.messages;
        self.bytes += usage.bytes;
    }

    /// A batch has finished some messages of a run that goes on.
    pub(super) fn run_shrank(&mut self, messages: usize) {
        self.messages -= messages;
    }

    pub(super) fn run_ended(&mut self, usage: Usage) {
        self.runs -= 1;
        self.messages -= usage.messages;
        self.bytes -= usage.bytes;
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

#[cfg(test)]
mod tests {
    use super::*;

    /// All that a worker with four idle handlers asks for, after 1,000 messages that each took `each_ms`.
    fn asked(is_ordered: bool, each_ms: u64) -> Vec<usize> {
        asked_with(None, true, is_ordered, each_ms)
    }

    fn asked_with(fixed: Option<usize>, may_prefetch: bool, is_ordered: bool, each_ms: u64) -> Vec<usize> {
        let mut prefetch = Prefetch::new(4, 100, fixed);
        let usage = Usage {
            handled: 1_000,
            busy: Duration::from_secs(each_ms),
            ..Usage::default()
        };
        let mut hints = WorkerHints::default();
        hints.may_prefetch = may_prefetch;
        prefetch.run_started(usage, is_ordered, hints);
        prefetch.run_ended(usage);
        std::iter::from_fn(|| prefetch.reserve(1)).collect()
    }

    #[test]
    fn prefetch_follows_the_handler_time() {
        let mut unmeasured = Prefetch::new(4, 100, None);
        assert_eq!(
            Vec::from_iter(std::iter::from_fn(|| unmeasured.reserve(1))),
            [1; 4]
        );
        assert_eq!(asked(true, 2_000), [1; 4]);
        assert_eq!(asked(false, 2_000), [4]);
        assert_eq!(asked(true, 50), [10; 4]);
        assert_eq!(asked(false, 20), [4]);
        assert_eq!(asked(false, 5), [20]);
        assert_eq!(asked(false, 0), [100; 40]);
    }

    #[test]
    fn a_single_handler_of_a_standard_queue_makes_one_receive_at_a_time() {
        for (concurrency, is_ordered, second) in
            [(1, false, None), (1, true, Some(100)), (2, false, Some(100))]
        {
            let mut prefetch = Prefetch::new(concurrency, 100, Some(500));
            prefetch.run_started(Usage::default(), is_ordered, WorkerHints::default());
            assert_eq!([prefetch.reserve(1), prefetch.reserve(1)], [Some(100), second]);
            prefetch.received(100);
            assert_eq!(prefetch.reserve(1), Some(100));
        }
    }

    #[test]
    fn polls_together_ask_for_no_more_than_the_spare_handlers() {
        let mut prefetch = Prefetch::new(9, 100, None);
        let usage = Usage {
            messages: 1,
            ..Usage::default()
        };
        prefetch.run_started(usage, false, WorkerHints::default());
        let sizes = [3, 2, 1, 1].map(|parts| prefetch.reserve(parts));
        assert_eq!(sizes, [Some(3), Some(3), Some(2), None]);
    }

    #[test]
    fn controls_stop_prefetch_unless_the_user_sets_it() {
        assert_eq!(asked_with(None, false, true, 0), [1; 4]);
        assert_eq!(asked_with(None, false, false, 0), [4]);
        assert_eq!(asked_with(Some(0), true, false, 0), [4]);
        assert_eq!(asked_with(Some(6), false, false, 2_000), [10]);
        assert_eq!(asked_with(Some(6), false, true, 2_000), [7, 3, 1, 1]);
    }
}
