//! The named waits of a job. See `docs/adr/2027-01-09-waits.md`. All of this needs feature level 10.

use std::ops::Deref;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{JobId, JobRecord, Signal};
use crate::command::Block;
use crate::time::WallTime;

/// A job's memos and waits together.
pub const KEYS_MAX: u32 = 10_000;

/// How many of the waits that a job sleeps on are in its view, so that a read of it stays small.
pub const SHOWN_WAITS_MAX: usize = 20;

/// What ends a wait. Keys of different kinds never match, so a wake cannot end a sleep of the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum WaitKind {
    Wake,
    Sleep,
    /// The children's records hold its outcome, so the job has such a wait only until its next run.
    Children,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Wait {
    pub key: Box<str>,
    pub kind: WaitKind,
    pub state: WaitState,
    /// Whether the job's latest run ended on it. Only such a wait ends the job's sleep.
    pub is_awaited: bool,
}

/// Only `Open` ever changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum WaitState {
    /// With the deadline that the first run to reach it has set.
    Open(Option<WallTime>),
    Woken(Signal),
    TimedOut,
}

impl Wait {
    pub fn deadline(&self) -> Option<WallTime> {
        match self.state {
            WaitState::Open(deadline) => deadline,
            WaitState::Woken(_) | WaitState::TimedOut => None,
        }
    }

    pub fn value(&self) -> Option<Signal> {
        match self.state {
            WaitState::Woken(signal) => Some(signal),
            WaitState::Open(_) | WaitState::TimedOut => None,
        }
    }

    pub fn has_outcome(&self) -> bool {
        !matches!(self.state, WaitState::Open(_))
    }
}

/// Oldest first. A copy of a record shares them, and most jobs have none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Waits(Option<Arc<Vec<Wait>>>);

impl Deref for Waits {
    type Target = [Wait];

    fn deref(&self) -> &[Wait] {
        self.0.as_deref().map_or(&[], Vec::as_slice)
    }
}

impl FromIterator<Wait> for Waits {
    fn from_iter<I: IntoIterator<Item = Wait>>(waits: I) -> Self {
        let mut all = Self::default();
        all.edit(|list| list.extend(waits));
        all
    }
}

impl Waits {
    pub(crate) fn edit(&mut self, edit: impl FnOnce(&mut Vec<Wait>)) {
        let mut list = self.0.take().map_or_else(Vec::new, Arc::unwrap_or_clone);
        edit(&mut list);
        list.shrink_to_fit();
        self.0 = (!list.is_empty()).then(|| Arc::new(list));
    }

    pub fn map_deadlines(&mut self, map: impl Fn(WallTime) -> WallTime) {
        self.edit(|list| {
            for wait in list {
                if let WaitState::Open(Some(deadline)) = &mut wait.state {
                    *deadline = map(*deadline);
                }
            }
        });
    }
}

/// A wait that a run has reached, and found without an outcome.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewWait {
    pub key: Box<str>,
    pub kind: WaitKind,
    pub timeout_seconds: Option<u32>,
}

/// Gives a value to a job's wait with this name, also before the job has reached it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamedWake {
    pub id: JobId,
    pub name: Box<str>,
    pub value: Block,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum WakeError {
    /// The job has ended.
    Gone,
    AlreadyWoken,
    TimedOut,
    /// The job has [`KEYS_MAX`] keys.
    Full,
    /// The job is in a FIFO queue, or has no details.
    Unsupported,
}

impl JobRecord {
    /// In a [`super::JobView`], only the first of those that the job sleeps on.
    pub fn waits(&self) -> &[Wait] {
        self.spec().map_or(&[], |spec| &spec.waits)
    }

    /// Whether a wake has ended its sleep, and no run has followed.
    pub(crate) fn is_woken(&self) -> bool {
        let sleep = self.sleep_state();
        let has_value = |wait: &Wait| wait.is_awaited && wait.has_outcome();
        sleep.sleeps > 0 && (sleep.unseen.is_some() || self.waits().iter().any(has_value))
    }

    /// Leaves what a view shows.
    pub(crate) fn trim_waits(&mut self) {
        let is_asleep = self.is_asleep();
        if let Some(details) = self.details.as_mut().filter(|it| !it.spec.waits.is_empty()) {
            let waits = details.spec.waits.iter();
            let open = waits.filter(|wait| is_asleep && wait.is_awaited && !wait.has_outcome());
            details.spec.waits = open.take(SHOWN_WAITS_MAX).cloned().collect();
        }
    }
}
