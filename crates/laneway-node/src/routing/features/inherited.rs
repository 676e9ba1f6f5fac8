//! What a cluster keeps from its time below feature level 3, so that finalizing changes nothing for its
//! programs.
//!
//! Level 3 added default quotas and gave effect to `maxWaitTimeSeconds`. A cluster that began at that level,
//! or that release 0.3 raised to it, has none of these entries, and so keeps both.

use bytes::Bytes;
use laneway_core::catalog::CatalogMachine;
use laneway_core::registry::Write;
use laneway_core::registry::tables::{INHERITED, RENEWED_MAX_WAITS};
use laneway_core::settings::QueueRow;
use laneway_raft::FeatureLevel;
use laneway_replica::internal::stored_level;

/// Present if projects have no default quotas.
const NO_DEFAULT_QUOTAS: u128 = 0;

/// The highest id of a lane queue that had a `maxWaitTimeSeconds` below level 3.
const LAST_INERT_QUEUE: u128 = 1;

/// The queues that a note names.
const NAMES_MAX: usize = 20;

/// The entries to commit before the level rises from below 3. `had_level` is false for a new cluster and for
/// data of 0.1, which had no projects.
pub(super) fn entries(catalog: &CatalogMachine, had_level: bool) -> Vec<Write> {
    let with_max_wait = catalog.queues().filter(|row| row.settings.wait_seconds_max > 0);
    let last_inert = with_max_wait.map(|row| row.id.0).max();
    let values = [
        (NO_DEFAULT_QUOTAS, had_level.then(Bytes::new)),
        (
            LAST_INERT_QUEUE,
            last_inert.map(|id| Bytes::copy_from_slice(&id.to_le_bytes())),
        ),
    ];
    let writes = values.into_iter().filter(|(_, value)| value.is_some());
    writes
        .map(|(key, value)| Write {
            table: INHERITED,
            key,
            value,
            if_revision: None,
            ttl_seconds: None,
        })
        .collect()
}

pub(crate) fn has_default_quotas(catalog: &CatalogMachine) -> bool {
    has_level_3(catalog) && catalog.registry_entry(INHERITED, NO_DEFAULT_QUOTAS).is_none()
}

/// Whether the queue has a `maxWaitTimeSeconds` that is not enforced.
pub(crate) fn is_max_wait_inert(catalog: &CatalogMachine, queue: &QueueRow) -> bool {
    let last_inert = catalog
        .registry_entry(INHERITED, LAST_INERT_QUEUE)
        .and_then(|entry| entry.value[..].try_into().ok())
        .map_or(0, u64::from_le_bytes);
    let id = queue.id.0;
    let is_inherited = id <= last_inert && catalog.registry_entry(RENEWED_MAX_WAITS, id.into()).is_none();
    queue.settings.wait_seconds_max > 0 && (is_inherited || !has_level_3(catalog))
}

/// Tells an operator how this cluster differs from a new one.
pub(crate) fn notes(catalog: &CatalogMachine) -> Vec<String> {
    let mut notes = Vec::new();
    if !has_level_3(catalog) {
        return notes;
    }
    let inert = catalog.queues().filter(|row| is_max_wait_inert(catalog, row));
    let names: Vec<&str> = inert.map(|row| row.name.as_str()).collect();
    if !names.is_empty() {
        notes.push(format!(
            "{} lane queue(s) have a maxWaitTimeSeconds from before the upgrade, which has no effect until it is set again: {}{}",
            names.len(),
            names[..names.len().min(NAMES_MAX)].join(", "),
            if names.len() > NAMES_MAX { ", ..." } else { "" },
        ));
    }
    if !has_default_quotas(catalog) {
        notes.push(
            "projects keep their limits and get no default quotas; set some with laneway ctl quotas set"
                .to_owned(),
        );
    }
    notes
}

fn has_level_3(catalog: &CatalogMachine) -> bool {
    stored_level(catalog).is_some_and(|(level, _)| level >= FeatureLevel::RELEASE_0_3)
}

#[cfg(test)]
mod tests {
    use laneway_core::catalog::{CatalogCommand, CatalogLimits, Patch, SettingsPatch};

    use super::*;

    #[test]
    fn entries_are_golden_and_a_new_cluster_has_none() {
        let mut catalog = CatalogMachine::new(CatalogLimits::default());
        assert_eq!(entries(&catalog, false), []);
        for (name, seconds) in [("a", 5), ("b", 5), ("c", 0)] {
            catalog.apply(CatalogCommand::Configure {
                name: name.to_owned(),
                patch: SettingsPatch {
                    wait_seconds_max: Patch::Set(seconds),
                    ..SettingsPatch::default()
                },
                merge: false,
            });
        }
        let stored: Vec<_> = entries(&catalog, true)
            .into_iter()
            .map(|write| (write.table.0, write.key, write.value.unwrap().to_vec()))
            .collect();
        assert_eq!(stored, [(206, 0, vec![]), (206, 1, vec![2, 0, 0, 0, 0, 0, 0, 0])]);
    }
}
