//! The queues that refused a send, and when to try each again.

use std::collections::BTreeMap;
use std::time::Duration;

use laneway_client::LanewayError;
use tokio::time::Instant;
use tracing::{info, warn};

use crate::row::QueueName;

const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(5);
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Lets a log line through once a minute.
#[derive(Default)]
pub(crate) struct Throttle(Option<Instant>);

impl Throttle {
    pub(crate) fn allows(&mut self) -> bool {
        let allows = self.0.is_none_or(|last| last.elapsed() >= LOG_INTERVAL);
        if allows {
            self.0 = Some(Instant::now());
        }
        allows
    }
}

struct Hold {
    backoff: Duration,
    until: Instant,
    is_broker_away: bool,
    log: Throttle,
}

#[derive(Default)]
pub(crate) struct Holds {
    queues: BTreeMap<QueueName, Hold>,
    broker_log: Throttle,
}

impl Holds {
    pub(crate) fn len(&self) -> usize {
        self.queues.len()
    }

    pub(crate) fn contains(&self, queue: &QueueName) -> bool {
        self.queues.contains_key(queue)
    }

    pub(crate) fn is_broker_away(&self) -> bool {
        self.queues.values().any(|hold| hold.is_broker_away)
    }

    /// The queues that a round at `now` leaves out.
    pub(crate) fn waiting(&self, now: Instant) -> Vec<&QueueName> {
        let waiting = self.queues.iter().filter(|(_, hold)| hold.until > now);
        waiting.map(|(queue, _)| queue).collect()
    }

    /// Holds a queue. The backoff doubles unless the attempt `has_progressed`.
    pub(crate) fn hold(&mut self, queue: QueueName, error: &LanewayError, has_progressed: bool) {
        let earlier = self.queues.remove(&queue);
        let (backoff, mut log) = earlier
            .map(|hold| (hold.backoff * 2, hold.log))
            .unwrap_or_default();
        let backoff = if has_progressed {
            BACKOFF_MIN
        } else {
            backoff.clamp(BACKOFF_MIN, BACKOFF_MAX)
        };
        let is_broker_away = matches!(error.code(), "connection_failed" | "no_response" | "unauthorized");
        if is_broker_away && self.broker_log.allows() {
            warn!(%error, "cannot use the broker, retrying");
        } else if !is_broker_away && log.allows() {
            warn!(
                kind = queue.kind,
                queue = queue.name,
                error = error.to_string(),
                "queue is held"
            );
        }
        let until = Instant::now() + backoff;
        self.queues.insert(
            queue,
            Hold {
                backoff,
                until,
                is_broker_away,
                log,
            },
        );
    }

    pub(crate) fn release(&mut self, queue: &QueueName) {
        if self.queues.remove(queue).is_some_and(|hold| hold.log.0.is_some()) {
            info!(kind = queue.kind, queue = queue.name, "queue is no longer held");
        }
    }

    /// Forgets the holds that were due `grace` before `time`. Their rows are gone, or another relay has them.
    pub(crate) fn forget_due(&mut self, time: Instant, grace: Duration) {
        self.queues.retain(|_, hold| hold.until + grace > time);
    }
}
