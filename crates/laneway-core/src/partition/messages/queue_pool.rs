//! Lets the machines of one node share the settings of their message queues.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use crate::ids::{CatalogVersion, Offset, QueueId};
use crate::messages::{Queue, QueueState};

/// A smaller pool is not worth a sweep.
const SWEEP_ENTRIES_MIN: usize = 64;

/// Interns the initial state of each version of a queue. Clones are handles of one pool.
///
/// It only exchanges a value for an equal one, so a machine behaves the same with any pool.
#[derive(Clone, Debug, Default)]
pub struct QueuePool(Arc<Mutex<Entries>>);

#[derive(Debug, Default)]
struct Entries {
    states: BTreeMap<(QueueId, CatalogVersion), Weak<QueueState>>,
    /// The length at which the entries that no machine uses are removed.
    sweep_at: usize,
}

impl QueuePool {
    /// The state of `queue` in a partition where nothing has happened to it.
    pub(super) fn intern(&self, queue: &Arc<Queue>) -> Arc<QueueState> {
        let mut entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let key = (queue.queue_id(), queue.version);
        // A catalog that was recovered from an earlier state can use a version again.
        if let Some(state) = entries.states.get(&key).and_then(Weak::upgrade)
            && state.queue == *queue
        {
            return state;
        }
        if entries.states.len() >= entries.sweep_at {
            entries.states.retain(|_, state| state.strong_count() > 0);
            entries.sweep_at = SWEEP_ENTRIES_MIN + entries.states.len() * 5 / 4;
        }
        let state = Arc::new(initial_state(Arc::clone(queue)));
        entries.states.insert(key, Arc::downgrade(&state));
        state
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.0.lock().unwrap().states.len()
    }
}

pub(super) fn initial_state(queue: Arc<Queue>) -> QueueState {
    QueueState {
        queue,
        generation: 0,
        tail_max: Offset(0),
        turn_next: 0,
        dead_lettered: 0,
        redrive: None,
    }
}
