//! The runs per minute of each stored schedule, so that a definition is parsed once.

use std::collections::BTreeMap;

use laneway_core::registry::Entry;
use laneway_core::registry::tables::SCHEDULES;

use crate::quotas::measure::schedule_keys;
use crate::registry::Registry;

/// Reads a stored schedule's runs per minute. It is passed in because schedules depend on quotas.
pub(crate) type RunsPerMinute = fn(&Entry) -> u64;

#[derive(Debug)]
pub(super) struct Rates {
    of_entry: RunsPerMinute,
    revision: u64,
    by_key: BTreeMap<u128, u64>,
}

impl Rates {
    pub(super) fn new(of_entry: RunsPerMinute) -> Self {
        Self {
            of_entry,
            revision: 0,
            by_key: BTreeMap::new(),
        }
    }

    pub(super) fn refresh(&mut self, registry: &Registry) -> &Self {
        let revision = registry.revision(SCHEDULES);
        let changed = registry
            .changes(SCHEDULES, self.revision, revision)
            .unwrap_or_else(|| {
                self.by_key.clear();
                let entries = registry.entries(SCHEDULES).into_iter();
                entries.map(|(key, _)| key).collect()
            });
        for key in changed {
            match registry.get(SCHEDULES, key) {
                Some(entry) => self.by_key.insert(key, (self.of_entry)(&entry)),
                None => self.by_key.remove(&key),
            };
        }
        self.revision = revision;
        self
    }

    pub(super) fn of_project(&self, project: &str) -> u64 {
        self.by_key
            .range(schedule_keys(project))
            .map(|(_, rate)| rate)
            .sum()
    }

    pub(super) fn of_schedule(&self, key: u128) -> u64 {
        self.by_key.get(&key).copied().unwrap_or(0)
    }
}
