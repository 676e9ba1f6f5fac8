//! A subscription's circuit breaker: while the receiver seems to be down, only single probes are sent.

use std::collections::BTreeSet;
use std::time::Duration;

use laneway_node::messages::MessageId;
use tokio::time::Instant;

use crate::sender::{Cause, SendError};

/// Failed connections, or gateway errors, in a row that open the breaker.
const CONNECT_FAILURES_MAX: u32 = 5;

/// Different messages that open it by failing in a row. Fewer may be poison messages, which must not delay
/// the others.
const FAILED_MESSAGES_MAX: usize = 100;

const PROBE_INTERVAL_MIN: Duration = Duration::from_secs(1);
const PROBE_INTERVAL_MAX: Duration = Duration::from_secs(30);

/// What may be sent now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Allowance {
    All,
    Probe,
    /// Nothing before this time or, without one, before the running probe has ended.
    Wait(Option<Instant>),
}

#[derive(Debug, Default)]
pub(crate) struct Breaker {
    connect_failures: u32,
    failed_messages: BTreeSet<MessageId>,
    /// While it is open: the time of the next probe, and the interval before it.
    open: Option<(Instant, Duration)>,
    is_probing: bool,
    /// The end of the receiver's `Retry-After`.
    held_until: Option<Instant>,
}

impl Breaker {
    pub(crate) fn allowance(&self, now: Instant) -> Allowance {
        let earliest = self.held_until.max(self.open.map(|(next_probe, _)| next_probe));
        match self.open {
            _ if earliest > Some(now) => Allowance::Wait(earliest),
            None => Allowance::All,
            Some(_) if self.is_probing => Allowance::Wait(None),
            Some(_) => Allowance::Probe,
        }
    }

    /// Ends any wait. An open breaker stays open until its probe succeeds, because the receiver may still be
    /// down.
    pub(crate) fn retry_now(&mut self, now: Instant) {
        self.held_until = None;
        self.open = self.open.map(|_| (now, PROBE_INTERVAL_MIN));
    }

    pub(crate) fn start_probe(&mut self) {
        self.is_probing = true;
    }

    /// Call it after [`Self::record`], or alone if the probe was not sent.
    pub(crate) fn end_probe(&mut self, now: Instant) {
        self.is_probing = false;
        if let Some((_, interval)) = self.open {
            let interval = (interval * 2).min(PROBE_INTERVAL_MAX);
            self.open = Some((now + interval, interval));
        }
    }

    pub(crate) fn record(&mut self, message: MessageId, error: Option<&SendError>, now: Instant) {
        if let Some(pause) = error.and_then(SendError::requested_pause) {
            self.held_until = self.held_until.max(Some(now + pause));
        }
        let opens = match error.map(SendError::cause) {
            None | Some(Cause::Message) => {
                (self.connect_failures, self.open) = (0, None);
                self.failed_messages.clear();
                false
            }
            Some(_) if self.open.is_some() => false,
            Some(Cause::Local) => true,
            Some(Cause::Unreachable) => {
                self.connect_failures += 1;
                self.connect_failures >= CONNECT_FAILURES_MAX
            }
            Some(Cause::Unknown) => {
                self.failed_messages.insert(message);
                self.failed_messages.len() >= FAILED_MESSAGES_MAX
            }
        };
        if opens {
            self.open = Some((now + PROBE_INTERVAL_MIN, PROBE_INTERVAL_MIN));
        }
    }
}

#[cfg(test)]
mod tests {
    use laneway_core::ids::{LaneId, Offset};
    use laneway_core::time::WallTime;

    use super::*;

    fn id(number: u64) -> MessageId {
        MessageId::new(WallTime(1), LaneId(1), Offset(number))
    }

    fn status(status: u16, retry_after: Option<u32>) -> SendError {
        SendError::Status { status, retry_after }
    }

    #[test]
    fn rejected_and_repeatedly_failing_messages_leave_it_closed() {
        let (mut breaker, now) = (Breaker::default(), Instant::now());
        for number in 0..1_000 {
            breaker.record(id(number), Some(&status(422, None)), now);
        }
        for number in 0..1_000 {
            breaker.record(id(number % 99), Some(&status(500, None)), now);
        }
        assert_eq!(breaker.allowance(now), Allowance::All);
        breaker.record(id(99), Some(&status(500, None)), now);
        assert_ne!(breaker.allowance(now), Allowance::All);
    }

    #[test]
    fn unreachable_receiver_is_probed_ever_less_often_until_it_responds() {
        let (mut breaker, mut now) = (Breaker::default(), Instant::now());
        let refused = SendError::Connect("refused".into());
        for _ in 0..CONNECT_FAILURES_MAX {
            assert_eq!(breaker.allowance(now), Allowance::All);
            breaker.record(id(1), Some(&refused), now);
        }
        for seconds in [1, 2, 4, 8, 16, 30, 30] {
            let next = now + Duration::from_secs(seconds);
            assert_eq!(breaker.allowance(now), Allowance::Wait(Some(next)));
            now = next;
            assert_eq!(breaker.allowance(now), Allowance::Probe);
            breaker.start_probe();
            assert_eq!(breaker.allowance(now), Allowance::Wait(None));
            breaker.record(id(1), Some(&refused), now);
            breaker.end_probe(now);
        }
        breaker.record(id(1), None, now);
        assert_eq!(breaker.allowance(now), Allowance::All);
    }

    #[test]
    fn retry_now_ends_a_requested_pause_and_probes_at_once() {
        let (mut breaker, now) = (Breaker::default(), Instant::now());
        breaker.record(id(1), Some(&status(429, Some(900))), now);
        breaker.retry_now(now);
        assert_eq!(breaker.allowance(now), Allowance::All);
        for _ in 0..CONNECT_FAILURES_MAX {
            breaker.record(id(1), Some(&status(503, Some(900))), now);
        }
        breaker.retry_now(now);
        assert_eq!(breaker.allowance(now), Allowance::Probe);
    }

    #[test]
    fn gateway_errors_count_as_failed_connections() {
        let (mut breaker, now) = (Breaker::default(), Instant::now());
        for code in [502, 503, 504, 502, 502] {
            assert_eq!(breaker.allowance(now), Allowance::All);
            breaker.record(id(1), Some(&status(code, None)), now);
        }
        assert_ne!(breaker.allowance(now), Allowance::All);
    }

    #[test]
    fn retry_after_of_an_overloaded_receiver_outlasts_a_concurrent_success() {
        let (mut breaker, now) = (Breaker::default(), Instant::now());
        breaker.record(id(1), Some(&status(409, Some(3))), now);
        assert_eq!(breaker.allowance(now), Allowance::All);
        breaker.record(id(1), Some(&status(429, Some(3))), now);
        breaker.record(id(2), None, now);
        let end = now + Duration::from_secs(3);
        assert_eq!(breaker.allowance(now), Allowance::Wait(Some(end)));
        assert_eq!(breaker.allowance(end), Allowance::All);
    }
}
