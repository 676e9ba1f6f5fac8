//! The rows of a partition's queues. Every partition has every queue, so a row that is still in its initial
//! state is only a pointer into the node's [`QueuePool`], and is copied at its first change.

use std::collections::BTreeMap;
use std::ops::Index;
use std::sync::Arc;

use super::queue_pool::QueuePool;
use crate::ids::QueueId;
use crate::messages::QueueState;

#[derive(Debug, Default)]
pub(super) struct QueueTable {
    pub(super) pool: QueuePool,
    /// Every queue's initial state, sorted by id. A tree would take four times the memory, and ids rise, so
    /// most insertions append.
    shared: Vec<Arc<QueueState>>,
    /// The rows that differ from their initial state. They still share the settings.
    own: BTreeMap<QueueId, Box<QueueState>>,
}

impl QueueTable {
    pub(super) fn get(&self, id: &QueueId) -> Option<&QueueState> {
        match self.own.get(id) {
            Some(state) => Some(state),
            None => Some(&self.shared[self.search(*id).ok()?]),
        }
    }

    /// Use [`Self::insert`] to change the settings.
    pub(super) fn get_mut(&mut self, id: &QueueId) -> Option<&mut QueueState> {
        if !self.own.contains_key(id) {
            let copy = self.get(id)?.clone();
            self.own.insert(*id, Box::new(copy));
        }
        self.own.get_mut(id).map(Box::as_mut)
    }

    pub(super) fn contains_key(&self, id: &QueueId) -> bool {
        self.get(id).is_some()
    }

    /// The row, unless it is in its initial state.
    pub(super) fn own(&self, id: QueueId) -> Option<&QueueState> {
        self.own.get(&id).map(Box::as_ref)
    }

    pub(super) fn insert(&mut self, mut state: QueueState) {
        let (id, shared) = (state.queue.queue_id(), self.pool.intern(&state.queue));
        state.queue = Arc::clone(&shared.queue);
        if state == *shared {
            self.own.remove(&id);
        } else {
            self.own.insert(id, Box::new(state));
        }
        match self.search(id) {
            Ok(at) => self.shared[at] = shared,
            Err(at) => self.shared.insert(at, shared),
        }
    }

    pub(super) fn remove(&mut self, id: &QueueId) {
        self.own.remove(id);
        if let Ok(at) = self.search(*id) {
            self.shared.remove(at);
            if self.shared.len() < self.shared.capacity() / 4 {
                self.shared.shrink_to_fit();
            }
        }
    }

    /// All rows, by id.
    pub(super) fn values(&self) -> impl Iterator<Item = &QueueState> {
        let all = self.shared.iter();
        all.map(|shared| self.own(shared.queue.queue_id()).unwrap_or(shared))
    }

    /// The ids after those that are `is_passed`, which must come first.
    pub(super) fn ids_after(&self, is_passed: impl Fn(QueueId) -> bool) -> impl Iterator<Item = QueueId> {
        let first = (self.shared).partition_point(|state| is_passed(state.queue.queue_id()));
        self.shared[first..].iter().map(|state| state.queue.queue_id())
    }

    fn search(&self, id: QueueId) -> Result<usize, usize> {
        (self.shared).binary_search_by_key(&id, |state| state.queue.queue_id())
    }
}

impl Index<&QueueId> for QueueTable {
    type Output = QueueState;

    fn index(&self, id: &QueueId) -> &QueueState {
        self.get(id).expect("the caller checked the queue")
    }
}
