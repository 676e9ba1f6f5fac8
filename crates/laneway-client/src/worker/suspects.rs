//! Keeps a job that crashes the process from using up the attempts of other jobs.
//!
//! A job whose last two attempts ended with their lease is a suspect. The workers of a cluster run one
//! suspect at a time, and hold neither another suspect nor a last attempt meanwhile.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, OwnedMutexGuard, OwnedRwLockReadGuard, RwLock};

use super::concurrency::{Slots, Turn};
use super::message::{Content, Lease};
use super::protocol::Run;

/// How long a job that was turned away stays hidden, so that the worker does not spin on it.
const DEFERRAL: Duration = Duration::from_secs(2);

#[derive(Clone, Default)]
pub(crate) struct Gate {
    suspect: Arc<Mutex<()>>,
    /// Read by each run that a crash would harm, and written while a suspect runs.
    pub(super) at_risk: Arc<RwLock<()>>,
}

pub(super) enum Admission {
    Start(Turn),
    /// It starts once the runs at risk are settled.
    Suspect(OwnedMutexGuard<()>),
    Release(Duration),
}

/// Keeps suspects from starting.
pub(super) type Protection = Option<OwnedRwLockReadGuard<()>>;

impl Gate {
    pub(super) fn admit(&self, run: &Run, slots: &Arc<Slots>) -> (Admission, Protection) {
        let is_last = |message: &Content| message.retries(&run.lease.worker).is_last();
        let admission = if run.is_split_off {
            Admission::Release(Duration::ZERO)
        } else if run.has_suspect() {
            match Arc::clone(&self.suspect).try_lock_owned() {
                Ok(only) => return (Admission::Suspect(only), None),
                Err(_) => Admission::Release(DEFERRAL),
            }
        } else if run.messages.iter().any(is_last) {
            Admission::Start(slots.queue())
        } else {
            return (Admission::Start(slots.queue()), None);
        };
        // The lock is fair, so this also fails while a suspect waits.
        match Arc::clone(&self.at_risk).try_read_owned() {
            Ok(protection) => (admission, Some(protection)),
            Err(_) => (Admission::Release(DEFERRAL), None),
        }
    }
}

impl Run {
    fn has_suspect(&self) -> bool {
        let mut jobs = self.messages.iter().filter_map(|message| message.job.as_ref());
        self.lease.worker.batch_size.is_none() && jobs.any(|job| job.expiries >= Some(2))
    }

    /// A suspect needs a run of its own. If this run has one, all but its first message go back.
    pub(super) fn split_for_suspect(&mut self) -> Option<Self> {
        if self.messages.len() == 1 || !self.has_suspect() {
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
