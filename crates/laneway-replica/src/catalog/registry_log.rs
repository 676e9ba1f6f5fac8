//! Remembers which keys of the catalog's *registry*, its key-value tables, were written last. A reader such
//! as the scheduler can then follow a table without scanning it. Each write raises its table's *revision* by
//! one.

use std::collections::VecDeque;

use laneway_core::registry::Table;
use parking_lot::Mutex;

use super::CatalogHandle;

const WRITES_MAX: usize = 4_096;

/// The table, resulting revision and key of each write, oldest first. It is neither stored nor replicated.
#[derive(Debug, Default)]
pub(super) struct RegistryLog(Mutex<VecDeque<(Table, u64, u128)>>);

impl RegistryLog {
    pub(super) fn record(&self, table: Table, revision: u64, key: u128) {
        let mut writes = self.0.lock();
        if writes.len() == WRITES_MAX {
            writes.pop_front();
        }
        writes.push_back((table, revision, key));
    }
}

impl CatalogHandle {
    /// The keys that changed after revision `from`, up to revision `to`. `None` if some are unknown: after a
    /// restart, a snapshot, the removal of an expired entry, or many later writes.
    pub fn registry_changes(&self, table: Table, from: u64, to: u64) -> Option<Vec<u128>> {
        let writes = self.registry_log.0.lock();
        let mut newest_first = writes
            .iter()
            .rev()
            .filter(|(written, revision, _)| *written == table && *revision <= to);
        (from <= to).then_some(())?;
        (from + 1..=to)
            .rev()
            .map(|wanted| {
                let (_, revision, key) = newest_first.next()?;
                (*revision == wanted).then_some(*key)
            })
            .collect()
    }
}
