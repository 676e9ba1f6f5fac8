//! Giving a job's named waits their outcomes. See `docs/adr/2027-01-09-waits.md`.
//!
//! **Invariants.** An outcome never changes until the job's memos are forgotten. A job that is asleep is due
//! no later than the first outcome or deadline of the waits that it awaits.

use crate::ids::QueueId;
use crate::memory::count;
use crate::messages::jobs::{
    JobId, KEYS_MAX, NamedWake, NewWait, Signal, SleepError, Wait, WaitKind, WaitState, WakeError,
};
use crate::partition::messages::{Engine, MessageTables};
use crate::time::WallTime;

impl MessageTables {
    /// What counts towards [`KEYS_MAX`].
    pub(crate) fn key_count(&self, id: JobId) -> u64 {
        let memos = self.job_lists(id).map_or(0, |lists| lists.memos.length);
        let waits = self.stored_job(id).map_or(0, |job| job.waits().len());
        u64::from(memos) + u64::from(self.child_keys(id)) + count(waits)
    }
}

fn find(waits: &[Wait], key: &str, kind: WaitKind) -> Option<usize> {
    waits
        .iter()
        .position(|wait| wait.kind == kind && *wait.key == *key)
}

impl Engine<'_> {
    /// Notes the waits on which a run ends, and returns when the first of them ends the sleep. After an error
    /// nothing has changed.
    pub(super) fn await_keys(&mut self, id: JobId, new: &[NewWait]) -> Result<Option<WallTime>, SleepError> {
        if new.is_empty() {
            return Ok(None);
        }
        let (job, now) = (self.tables.stored_job(id), self.now.wall);
        let spec = job.as_ref().and_then(|job| job.spec());
        let mut waits = spec.ok_or(SleepError::Unsupported)?.waits.to_vec();
        let mut added = 0;
        let mut due = None;
        for wanted in new {
            let at = find(&waits, &wanted.key, wanted.kind).unwrap_or_else(|| {
                added += u64::from(wanted.kind != WaitKind::Children);
                let deadline = wanted.timeout_seconds.map(|it| now.plus_seconds(it.into()));
                waits.push(Wait {
                    key: wanted.key.clone(),
                    kind: wanted.kind,
                    state: WaitState::Open(deadline),
                    is_awaited: false,
                });
                waits.len() - 1
            });
            let wait = &mut waits[at];
            wait.is_awaited = true;
            let has_ended = match wait.kind {
                WaitKind::Wake | WaitKind::Sleep => wait.has_outcome(),
                WaitKind::Children => self.tables.children_have_ended(id, &wait.key) != Some(false),
            };
            let ends = if has_ended { Some(now) } else { wait.deadline() };
            due = due.into_iter().chain(ends).min();
        }
        if added > 0 && self.tables.key_count(id) + added > KEYS_MAX.into() {
            return Err(SleepError::Full);
        }
        self.edit_waits(id, |old| *old = waits);
        Ok(due)
    }

    pub(crate) fn wake_named(&mut self, queue: QueueId, wake: NamedWake) -> Result<(), WakeError> {
        let (id, now) = (wake.id, self.now.wall);
        let position = self.tables.open_position(queue, id, now).ok_or(WakeError::Gone)?;
        let job = self.tables.stored_job(id).expect("it is open");
        if job.details.is_none() || self.tables.queues[&queue].queue.is_fifo() {
            return Err(WakeError::Unsupported);
        }
        let at = find(job.waits(), &wake.name, WaitKind::Wake);
        let known = at.map(|at| &job.waits()[at]);
        match known.map(|wait| wait.state) {
            Some(WaitState::Woken(_)) => return Err(WakeError::AlreadyWoken),
            Some(WaitState::TimedOut) => return Err(WakeError::TimedOut),
            Some(WaitState::Open(Some(deadline))) if deadline <= now => return Err(WakeError::TimedOut),
            None if self.tables.key_count(id) >= KEYS_MAX.into() => return Err(WakeError::Full),
            Some(WaitState::Open(_)) | None => {}
        }
        let is_awaited = known.is_some_and(|wait| wait.is_awaited);
        let state = WaitState::Woken(Signal {
            frame: self.values().store(id.slot(), wake.value),
            bytes: wake.value.bytes,
        });
        self.edit_waits(id, |waits| match at {
            Some(at) => waits[at].state = state,
            None => waits.push(Wait {
                key: wake.name,
                kind: WaitKind::Wake,
                state,
                is_awaited,
            }),
        });
        if is_awaited {
            self.end_sleep_now(id, position);
        }
        Ok(())
    }

    /// Stores the timeouts for the run that has just started. It reads only stored outcomes, so it cannot see
    /// one that the clock of a later leader would deny.
    pub(super) fn time_out_waits(&mut self, id: JobId) {
        let now = self.now.wall;
        let is_overdue = |wait: &Wait| wait.deadline().is_some_and(|deadline| deadline <= now);
        let waits = self.tables.records[&id].waits();
        if !waits.iter().any(|wait| wait.is_awaited || is_overdue(wait)) {
            return;
        }
        self.edit_waits(id, |waits| {
            waits.retain(|wait| wait.kind != WaitKind::Children);
            for wait in waits {
                wait.is_awaited = false;
                if is_overdue(wait) {
                    wait.state = WaitState::TimedOut;
                }
            }
        });
    }

    pub(super) fn clear_waits(&mut self, id: JobId) {
        let mut old = Vec::new();
        if self
            .tables
            .stored_job(id)
            .is_some_and(|job| !job.waits().is_empty())
        {
            self.edit_waits(id, |waits| old = std::mem::take(waits));
        }
        for value in old.iter().filter_map(Wait::value) {
            self.values().release(id.slot(), value.frame);
        }
    }

    fn edit_waits(&mut self, id: JobId, edit: impl FnOnce(&mut Vec<Wait>)) {
        self.edit_record(id, |record| {
            let details = record.details.as_mut().expect("the caller checked the details");
            details.spec.waits.edit(edit);
        });
    }
}
