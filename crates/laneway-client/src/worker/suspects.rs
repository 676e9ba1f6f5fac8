//! Keeps a job that crashes the process from using up the attempts of other jobs.
//!
//! A job whose last two attempts ended with their lease is a suspect. While one starts, the workers of its
//! cluster release other suspects and last attempts. The time is limited, because a suspect may be innocent,
//! or may wait for one of those jobs.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

use super::concurrency::{Slots, Turn};
use super::message::{Content, Lease};
use super::protocol::Run;

/// How long a job that was turned away stays hidden, so that the worker does not spin on it.
const DEFERRAL: Duration = Duration::from_secs(1);

/// The gate opens this much early, or the jobs that it turned away would just miss it.
const MARGIN: Duration = Duration::from_millis(100);

/// Counts the guards that it has given out and that are still alive.
type Count = watch::Sender<()>;
pub(super) type Guard = watch::Receiver<()>;

#[derive(Default)]
pub(crate) struct Gate {
    suspects: Count,
    /// The suspects that keep the gate closed.
    isolated: Count,
    /// The runs that a crash would harm.
    at_risk: Count,
}

pub(super) enum Admission {
    Start(Turn),
    Suspect(Isolation),
    Release(Duration),
}

/// A suspect's hold on the gate.
pub(super) struct Isolation {
    gate: Arc<Gate>,
    limit: Duration,
    guard: Option<Guard>,
    _held: Guard,
}

impl Gate {
    pub(super) fn admit(self: &Arc<Self>, run: &Run, slots: &Arc<Slots>) -> (Admission, Option<Guard>) {
        let limit = run.isolation_limit();
        if limit.is_none() && !run.is_split_off && !run.has_last_attempt() {
            return (Admission::Start(slots.queue()), None);
        }
        // Each guard is taken before its check, because another worker may admit a run at the same time.
        let protection = Some(self.protect());
        if run.is_split_off {
            return (Admission::Release(Duration::ZERO), protection);
        }
        let isolation = limit.map(|limit| Isolation {
            gate: Arc::clone(self),
            limit,
            _held: self.suspects.subscribe(),
            guard: Some(self.isolated.subscribe()),
        });
        match (isolation, self.isolated.receiver_count()) {
            (Some(isolation), 1) => (Admission::Suspect(isolation), None),
            (None, 0) => (Admission::Start(slots.queue()), protection),
            _ => (Admission::Release(DEFERRAL), protection),
        }
    }

    pub(super) fn has_suspect(&self) -> bool {
        !self.suspects.is_closed()
    }

    /// Delays the start of suspects until the guard is dropped.
    pub(super) fn protect(&self) -> Guard {
        self.at_risk.subscribe()
    }
}

impl Isolation {
    pub(super) async fn wait_for_runs_at_risk(&self) {
        drop(timeout(self.limit, self.gate.at_risk.closed()).await);
    }

    /// Closes the gate for `work`, and opens it if that exceeds the limit.
    pub(super) async fn during<T>(&mut self, work: impl Future<Output = T>) -> T {
        self.guard = Some(self.gate.isolated.subscribe());
        let mut work = pin!(work);
        if let Ok(output) = timeout(self.limit - MARGIN, &mut work).await {
            return output;
        }
        self.guard.take();
        work.await
    }
}

impl Run {
    fn has_last_attempt(&self) -> bool {
        let is_last = |message: &Content| message.retries(&self.lease).is_last();
        self.messages.iter().any(is_last)
    }

    /// `None` unless it has a suspect. The limit grows, so that a job that crashes late is isolated too.
    fn isolation_limit(&self) -> Option<Duration> {
        let jobs = self.messages.iter().filter_map(|message| message.job.as_ref());
        let seconds = match jobs.filter_map(|job| job.expiries).max()? {
            0 | 1 => return None,
            _ if self.has_last_attempt() => 60,
            // Deploys that end the process also cost a long job several leases.
            2 | 3 => 1,
            _ => 60,
        };
        self.lease
            .worker
            .batch_size
            .is_none()
            .then_some(Duration::from_secs(seconds))
    }

    /// A suspect needs a run of its own. If this run has one, all but its first message go back.
    pub(super) fn split_for_suspect(&mut self) -> Option<Self> {
        if self.messages.len() == 1 || self.isolation_limit().is_none() {
            return None;
        }
        let Lease {
            worker, lane, hints, ..
        } = &self.lease;
        let mut lease = Lease::new(Arc::clone(worker), lane.clone(), *hints);
        lease.receipts = self.lease.receipts.split_off(1);
        Some(Self {
            lease,
            messages: self.messages.split_off(1),
            is_split_off: true,
        })
    }
}
