//! Wakes the requests that wait for a job or workflow to end, or for a KV key to change, on followers as well
//! as on the leader. The leader also notes ended jobs and failed attempts, for the node's figures.

use std::collections::BTreeMap;

use laneway_core::ids::QueueId;
use laneway_core::messages::jobs::{JobId, JobState};
use laneway_core::partition::MessageTables;
use laneway_core::state::Key;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use xxhash_rust::xxh3::xxh3_128;

/// Ends beyond so many are not counted until the node has taken the notes, which it does several times a
/// second.
const NOTES_MAX: usize = 65_536;

/// Further failures are noted without their errors.
const ERRORS_MAX: usize = 1_024;

#[derive(Debug, Default)]
pub struct Ends {
    /// A signal for each id that a request waits for.
    signals: Mutex<BTreeMap<u128, watch::Sender<()>>>,
    notes: Mutex<Vec<EndedJob>>,
    failures: Mutex<Vec<FailedAttempt>>,
}

#[derive(Debug)]
pub struct EndedJob {
    pub queue: QueueId,
    pub name: Box<str>,
    pub state: JobState,
    /// How long it waited, and how long its last attempt ran, if it had one.
    pub times_us: Option<(u64, u64)>,
}

#[derive(Debug)]
pub struct FailedAttempt {
    pub queue: QueueId,
    pub name: Box<str>,
    pub error: Option<Box<str>>,
}

/// One request's interest in an id.
#[derive(Debug)]
pub struct EndWatch<'a> {
    ends: &'a Ends,
    id: u128,
    signal: Option<watch::Receiver<()>>,
}

/// The id under which a key's writes are signalled. A collision only causes another read.
pub fn key_id(key: &Key) -> u128 {
    xxh3_128(key.as_str().as_bytes())
}

/// The id under which everything is signalled that a job's followers are told.
pub fn change_id(job: u128) -> u128 {
    !job
}

impl Ends {
    /// Call before reading the record. A snapshot or split signals nothing, so also poll the record.
    pub fn watch(&self, id: u128) -> EndWatch<'_> {
        let signal = Some(self.lock().entry(id).or_default().subscribe());
        EndWatch {
            ends: self,
            id,
            signal,
        }
    }

    /// Returns whether a request on this node waits for it.
    pub fn signal(&self, id: u128) -> bool {
        self.lock().get(&id).is_some_and(|signal| signal.send(()).is_ok())
    }

    /// `id` may be a workflow's, which is not noted.
    pub(super) fn note(&self, tables: &MessageTables, id: u128) {
        let mut notes = self.notes.lock();
        if let Some(record) = tables.stored_job(JobId(id))
            && let Some((_, end)) = record.end
            && notes.len() < NOTES_MAX
        {
            let details = record.details.as_ref();
            notes.push(EndedJob {
                queue: record.queue,
                name: record.name().into(),
                state: end.state(),
                times_us: details.and_then(|it| Some((it.waited_us, it.attempts.last()?.duration_us()?))),
            });
        }
    }

    pub(super) fn note_failure(&self, tables: &MessageTables, id: u128, error: Box<str>) {
        let mut failures = self.failures.lock();
        if let Some(record) = tables.stored_job(JobId(id))
            && failures.len() < NOTES_MAX
        {
            let error = (failures.len() < ERRORS_MAX).then_some(error);
            failures.push(FailedAttempt {
                queue: record.queue,
                name: record.name().into(),
                error,
            });
        }
    }

    pub fn take_failures(&self) -> Vec<FailedAttempt> {
        std::mem::take(&mut self.failures.lock())
    }

    pub fn take_notes(&self) -> Vec<EndedJob> {
        std::mem::take(&mut self.notes.lock())
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u128, watch::Sender<()>>> {
        self.signals.lock()
    }
}

impl EndWatch<'_> {
    pub async fn ended(&mut self) {
        if let Some(signal) = &mut self.signal {
            // This cannot fail: the sender is kept while it has a receiver.
            let _ = signal.changed().await;
        }
    }
}

impl Drop for EndWatch<'_> {
    fn drop(&mut self) {
        let mut signals = self.ends.lock();
        self.signal = None;
        if signals.get(&self.id).is_some_and(watch::Sender::is_closed) {
            signals.remove(&self.id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_signal_reaches_every_waiter_and_leaves_with_the_last() {
        let ends = Ends::default();
        let (mut first, mut second) = (ends.watch(1), ends.watch(1));
        assert!(!ends.signal(2));
        assert!(ends.signal(1));
        first.ended().await;
        drop(first);
        second.ended().await;
        assert!(ends.signal(1));
        drop(second);
        assert!(ends.lock().is_empty());
    }
}
