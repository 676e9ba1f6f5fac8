//! The schedules in the order of their names, which the catalog's hashed keys do not have. A node builds it
//! for its first listing.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use laneway_core::registry::tables::SCHEDULES;

use super::definition::{Stored, key_of, project_of};
use crate::api::RequestError;
use crate::registry::Registry;

/// A project, a queue or `None` for all of them, and a name.
type Position = (u128, Option<Arc<str>>, Arc<str>);

#[derive(Debug, Default)]
pub(super) struct Index {
    /// The table's revision up to which every change is included.
    revision: u64,
    /// The name and the queue of each key.
    rows: BTreeMap<u128, (Arc<str>, Arc<str>)>,
    order: BTreeMap<Position, u128>,
}

impl Index {
    /// Reads the entries that have changed, and returns their number.
    pub(super) fn update(&mut self, registry: &Registry) -> Result<usize, RequestError> {
        let revision = registry.revision(SCHEDULES);
        let changed = registry.changes(SCHEDULES, self.revision, revision);
        let keys = changed.unwrap_or_else(|| {
            *self = Self::default();
            registry
                .entries(SCHEDULES)
                .into_iter()
                .map(|(key, _)| key)
                .collect()
        });
        for &key in &keys {
            if let Some(row) = self.rows.remove(&key) {
                for position in positions(key, &row) {
                    self.order.remove(&position);
                }
            }
            if let Some(entry) = registry.get(SCHEDULES, key) {
                let stored = Stored::of(&entry)?;
                let row = (stored.name.into(), stored.definition.queue.into());
                self.order
                    .extend(positions(key, &row).map(|position| (position, key)));
                self.rows.insert(key, row);
            }
        }
        self.revision = revision;
        Ok(keys.len())
    }

    /// The keys and queues of the schedules whose names follow `name`.
    pub(super) fn after<'a>(
        &'a self,
        project: &str,
        queue: Option<&str>,
        name: &str,
    ) -> impl Iterator<Item = (u128, &'a str)> + use<'a> {
        let start: Position = (project_of(key_of(project, "")), queue.map(Arc::from), name.into());
        let rest = self
            .order
            .range((Bound::Excluded(start.clone()), Bound::Unbounded));
        rest.take_while(move |(position, _)| (position.0, &position.1) == (start.0, &start.1))
            .map(|(_, key)| (*key, &*self.rows[key].1))
    }
}

fn positions(key: u128, (name, queue): &(Arc<str>, Arc<str>)) -> [Position; 2] {
    [None, Some(Arc::clone(queue))].map(|queue| (project_of(key), queue, Arc::clone(name)))
}
