//! The attempts and the error of a dead or sleeping job, which move to a frame of its slot's value lane.

use serde::{Deserialize, Serialize};

use super::{Attempt, JobId, JobRecord};
use crate::command::Block;
use crate::ids::Offset;
use crate::memory::count;
use crate::time::WallTime;

/// The content of the frame, which the machine never reads.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PastAttempts {
    pub error: Option<Box<str>>,
    /// Oldest first.
    pub attempts: Vec<Attempt>,
}

/// What a record keeps of the frame. After a replay, newer attempts and errors are in the record again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct StoredAttempts {
    pub frame: Offset,
    pub bytes: u32,
    /// The error's length, which still counts towards the project's quota.
    pub error_bytes: u64,
    /// How many of the frame's latest attempts newer ones have not displaced.
    pub kept: u64,
    /// 0 if the job never ran.
    pub last_number: u32,
}

/// Replaces all attempts of a job with a frame, unless it has run again since the leader read them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewAttempts {
    pub id: JobId,
    /// See [`JobRecord::idle_from`]. With `receives`, it tells one death or sleep from the next.
    pub ended: WallTime,
    pub receives: u32,
    pub block: Block,
}

impl JobRecord {
    /// When the job ended, or else its latest run, if that is in memory and ended in a sleep.
    pub fn idle_from(&self) -> Option<WallTime> {
        let slept = || self.details.as_ref()?.attempts.last()?.slept();
        self.end.map(|(ended, _)| ended).or_else(slept)
    }

    /// Makes a copy of a record whole again, given the content of its frame.
    pub fn join_attempts(&mut self, past: PastAttempts) {
        let Some((stored, details)) = self.stored_attempts.take().zip(self.details.as_mut()) else {
            return;
        };
        let kept = usize::try_from(stored.kept).unwrap_or(usize::MAX);
        let displaced = past.attempts.len().saturating_sub(kept);
        details
            .attempts
            .splice(..0, past.attempts.into_iter().skip(displaced));
        self.error = self.error.take().or(past.error);
    }

    /// Takes the attempts and the error that are in memory.
    pub fn take_attempts(&mut self) -> PastAttempts {
        let attempts = self.details.as_mut().map(|it| std::mem::take(&mut it.attempts));
        PastAttempts {
            error: self.error.take(),
            attempts: attempts.unwrap_or_default(),
        }
    }

    /// Notes that this frame has all attempts, and returns the frame that it replaces.
    pub(crate) fn move_attempts_to(&mut self, frame: Offset, bytes: u32) -> Option<Offset> {
        let stored = StoredAttempts {
            frame,
            bytes,
            error_bytes: self.error_bytes(),
            kept: self.attempts_kept(),
            last_number: self.last_attempt_number(),
        };
        self.take_attempts();
        self.stored_attempts
            .replace(Box::new(stored))
            .map(|old| old.frame)
    }

    pub(crate) fn error_bytes(&self) -> u64 {
        let stored = self.stored_attempts.as_ref().map_or(0, |it| it.error_bytes);
        self.error.as_ref().map_or(stored, |error| count(error.len()))
    }

    /// In memory and on disk.
    pub(crate) fn attempts_kept(&self) -> u64 {
        let stored = self.stored_attempts.as_ref().map_or(0, |it| it.kept);
        stored + self.details.as_ref().map_or(0, |it| count(it.attempts.len()))
    }

    pub(crate) fn last_attempt_number(&self) -> u32 {
        let stored = self.stored_attempts.as_ref().map_or(0, |it| it.last_number);
        let last = self.details.as_ref().and_then(|it| it.attempts.last());
        last.map_or(stored, |last| last.number - u32::from(last.is_released()))
    }
}
