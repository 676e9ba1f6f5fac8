//! Named waits. Each gets one outcome, and a job sleeps only until one that it awaits has one.

use std::collections::BTreeMap;

use laneway_core::command::Block;
use laneway_core::messages::Queue;
use laneway_core::messages::jobs::{
    JobId, KEYS_MAX, ListKind, NamedWake, NewWait, SleepError, WaitKind, WakeError,
};
use laneway_core::time::WallTime;

use super::MessageModel;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Outcome {
    Pending(Option<WallTime>),
    Value(Block),
    Timeout,
}

/// Each with whether the latest run ended on it.
pub(super) type Waits = BTreeMap<(u8, Box<str>), (Outcome, bool)>;

pub(super) fn name(kind: WaitKind, key: &str) -> (u8, Box<str>) {
    (kind as u8, key.into())
}

impl MessageModel {
    pub(super) fn has_room_for_keys(&self, id: JobId, added: usize) -> bool {
        let record = &self.records[&id];
        let memos = record.lists[ListKind::Memos as usize].iter();
        let memos: u32 = memos.map(|(count, _)| count).sum();
        memos as usize + record.waits.len() + self.child_keys(id).len() + added <= KEYS_MAX as usize
    }

    /// Returns the times at which these waits end the sleep.
    pub(super) fn await_keys(&mut self, id: JobId, new: &[NewWait]) -> Result<Vec<WallTime>, SleepError> {
        let (now, mut waits, mut ends) = (self.now.wall, self.records[&id].waits.clone(), Vec::new());
        for wait in new {
            let deadline = wait.timeout_seconds.map(|it| now.plus_seconds(it.into()));
            let entry = waits.entry(name(wait.kind, &wait.key));
            let (outcome, is_awaited) = entry.or_insert((Outcome::Pending(deadline), true));
            *is_awaited = true;
            let has_children_left = self.children_have_ended(id, &wait.key) == Some(false);
            ends.extend(match *outcome {
                Outcome::Pending(deadline) if wait.kind != WaitKind::Children || has_children_left => {
                    deadline
                }
                _ => Some(now),
            });
        }
        let added = waits.len() - self.records[&id].waits.len();
        if !new.is_empty() && self.records[&id].spec.is_none() {
            return Err(SleepError::Unsupported);
        } else if added > 0 && !self.has_room_for_keys(id, added) {
            return Err(SleepError::Full);
        }
        self.record_mut(id).waits = waits;
        Ok(ends)
    }

    pub(super) fn wake_named(&mut self, queue: &Queue, wake: &NamedWake) -> Result<(), WakeError> {
        let (id, now, name) = (wake.id, self.now.wall, name(WaitKind::Wake, &wake.name));
        let job = self.job(id).filter(|job| job.row.end.is_none());
        let job = job.ok_or(WakeError::Gone)?;
        let at = job.row.position.and_then(|position| self.find(queue, position));
        let at = at.ok_or(WakeError::Gone)?;
        if queue.is_fifo() || job.spec.is_none() {
            return Err(WakeError::Unsupported);
        }
        let is_awaited = match job.waits.get(&name) {
            None if self.has_room_for_keys(id, 1) => false,
            None => return Err(WakeError::Full),
            Some((Outcome::Value(_), _)) => return Err(WakeError::AlreadyWoken),
            Some((Outcome::Pending(deadline), is_awaited)) if deadline.is_none_or(|it| now < it) => {
                *is_awaited
            }
            Some(_) => return Err(WakeError::TimedOut),
        };
        if is_awaited && job.sleep.receives.is_some() && self.messages[at].release_time() > Some(now) {
            self.messages[at].set_due(now);
        }
        let waits = &mut self.record_mut(id).waits;
        waits.insert(name, (Outcome::Value(wake.value), is_awaited));
        Ok(())
    }

    /// A run begins.
    pub(super) fn time_out_waits(&mut self, id: JobId) {
        let now = self.now.wall;
        self.record_mut(id)
            .waits
            .retain(|(kind, _), (outcome, is_awaited)| {
                *is_awaited = false;
                if matches!(*outcome, Outcome::Pending(Some(deadline)) if deadline <= now) {
                    *outcome = Outcome::Timeout;
                }
                *kind != WaitKind::Children as u8
            });
    }
}
