//! How often schedules run, for the quota on that.

use std::collections::BTreeMap;

use laneway_core::registry::tables::SCHEDULES;

use super::definition::{Stored, key_of, project_of};
use super::timing::Timing;
use super::{Definition, Times};
use crate::registry::Registry;

/// Croner's mark for a value that a field matches. It does not export the constant.
const MATCHED: u8 = 1;

/// The runs in a schedule's busiest minute. The peak counts, because cron schedules tend to fall due together.
pub(crate) fn runs_per_minute(definition: &Definition) -> u64 {
    if definition.paused {
        return 0;
    }
    if let Times::EverySeconds(seconds) = definition.times {
        return 60_u64.div_ceil(seconds.max(1).into());
    }
    let Ok(Timing::Cron(cron, ..)) = Timing::new(definition, 0) else {
        return 0;
    };
    let is_matched = |second: &u16| matches!(cron.pattern.seconds.is_bit_set(*second, MATCHED), Ok(true));
    (0..60).filter(is_matched).count() as u64
}

/// [`runs_per_minute`] of each stored schedule, so that a definition is parsed once.
#[derive(Debug, Default)]
pub(crate) struct Rates {
    revision: u64,
    by_key: BTreeMap<u128, u64>,
}

impl Rates {
    /// Reads the schedules that have changed since the last call.
    pub(crate) fn refresh(&mut self, registry: &Registry) -> &Self {
        let revision = registry.revision(SCHEDULES);
        let changed = registry
            .changes(SCHEDULES, self.revision, revision)
            .unwrap_or_else(|| {
                self.by_key.clear();
                registry
                    .entries(SCHEDULES)
                    .into_iter()
                    .map(|(key, _)| key)
                    .collect()
            });
        for key in changed {
            match registry
                .get(SCHEDULES, key)
                .and_then(|entry| Stored::of(&entry).ok())
            {
                Some(stored) => self.by_key.insert(key, runs_per_minute(&stored.definition)),
                None => self.by_key.remove(&key),
            };
        }
        self.revision = revision;
        self
    }

    pub(crate) fn of_project(&self, project: &str) -> u64 {
        let first = project_of(key_of(project, "")) << 64;
        let own = self.by_key.range(first..=first | u128::from(u64::MAX));
        own.map(|(_, rate)| rate).sum()
    }

    pub(crate) fn of_schedule(&self, project: &str, name: &str) -> u64 {
        self.by_key.get(&key_of(project, name)).copied().unwrap_or(0)
    }
}
