//! The rows of API keys and audit events, with an index of the events by project and action.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, Deref};

use crate::access::{AccessRow, AccessRowKey, AuditAction, AuditRecord};
use crate::catalog::CatalogRowKey;

/// Reads go straight to the rows. Writes also update the index, which is derived and not stored.
#[derive(Debug, Default)]
pub(in crate::catalog) struct AccessTable {
    rows: BTreeMap<AccessRowKey, AccessRow>,
    /// The keys of each project's events of one action, oldest first. No set is empty.
    trails: BTreeMap<(String, AuditAction), BTreeSet<AccessRowKey>>,
    events: u64,
}

impl Deref for AccessTable {
    type Target = BTreeMap<AccessRowKey, AccessRow>;

    fn deref(&self) -> &Self::Target {
        &self.rows
    }
}

impl AccessTable {
    pub(in crate::catalog) fn insert(&mut self, key: AccessRowKey, row: AccessRow) {
        self.remove(&key);
        if let AccessRow::Audit(event) = &row {
            self.trails
                .entry(trail_of(&event.record))
                .or_default()
                .insert(key);
            self.events += 1;
        }
        self.rows.insert(key, row);
    }

    pub(in crate::catalog) fn remove(&mut self, key: &AccessRowKey) -> Option<AccessRow> {
        let row = self.rows.remove(key)?;
        if let AccessRow::Audit(event) = &row {
            let trail = trail_of(&event.record);
            let keys = self.trails.get_mut(&trail).expect("every event is indexed");
            keys.remove(key);
            if keys.is_empty() {
                self.trails.remove(&trail);
            }
            self.events -= 1;
        }
        Some(row)
    }

    /// The keys of all rows, skipping those that a checkpoint has passed.
    pub(in crate::catalog) fn keys_after(
        &self,
        after: Option<CatalogRowKey>,
    ) -> impl Iterator<Item = CatalogRowKey> {
        let from = if let Some(CatalogRowKey::Access(key)) = after {
            Bound::Excluded(key)
        } else {
            Bound::Unbounded
        };
        let keys = self.rows.range((from, Bound::Unbounded));
        keys.map(|(key, _)| CatalogRowKey::Access(*key))
            .take_while(move |key| after < Some(*key))
    }

    /// The event to evict after `added` was stored: the oldest of its own trail if that is over `trail_max`,
    /// or else the oldest of the longest trail if all are over `total_max` together.
    pub(super) fn event_to_evict(
        &self,
        added: &AuditRecord,
        trail_max: u64,
        total_max: u64,
    ) -> Option<AccessRowKey> {
        let own = &self.trails[&trail_of(added)];
        if own.len() as u64 > trail_max {
            return own.first().copied();
        }
        if self.events <= total_max {
            return None;
        }
        // A trail keeps its newest event, because the next event's number is derived from it.
        let longest = self.trails.values().max_by_key(|keys| keys.len())?;
        longest.first().copied().filter(|_| longest.len() > 1)
    }
}

fn trail_of(record: &AuditRecord) -> (String, AuditAction) {
    (record.project.clone(), record.action)
}
