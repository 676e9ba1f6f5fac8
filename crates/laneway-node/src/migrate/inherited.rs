//! What a cluster keeps from its time below feature level 3, so that migrating changes nothing for its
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
use laneway_replica::level::stored_level;

const LEVEL_3: FeatureLevel = FeatureLevel(3);

/// Present if projects have no default quotas.
const NO_DEFAULT_QUOTAS: u128 = 0;

/// The highest id of a lane queue that had a `maxWaitTimeSeconds` below level 3.
const LAST_INERT_QUEUE: u128 = 1;

/// The queues that a note names.
const NAMES_MAX: usize = 20;

/// The entries to commit before the floor. They do nothing until then, so writing them again is harmless.
pub(super) fn entries(catalog: &CatalogMachine) -> Vec<Write> {
    if has_level_3(catalog) {
        return Vec::new();
    }
    // Data of 0.1 has no level, and no projects.
    let had_level = stored_level(catalog).is_some();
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

/// Whether the queue has a `maxWaitTimeSeconds` that is not enforced. Until the floor is committed, none is.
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
    stored_level(catalog).is_some_and(|(level, _)| level >= LEVEL_3)
}

#[cfg(test)]
mod tests {
    use laneway_core::catalog::{CatalogCommand, CatalogLimits, Patch, SettingsPatch};
    use laneway_replica::level::ClusterLevel;

    use super::*;

    fn set_level(catalog: &mut CatalogMachine, level: FeatureLevel) {
        catalog.apply(ClusterLevel::command(level, stored_level(catalog)));
    }

    /// The queues `a` and `b` have a `maxWaitTimeSeconds`.
    fn old_catalog(level: Option<u16>) -> CatalogMachine {
        let mut catalog = CatalogMachine::new(CatalogLimits::default());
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
        if let Some(level) = level {
            set_level(&mut catalog, FeatureLevel(level));
        }
        catalog
    }

    fn inert(catalog: &CatalogMachine) -> Vec<&str> {
        let inert = catalog.queues().filter(|row| is_max_wait_inert(catalog, row));
        inert.map(|row| row.name.as_str()).collect()
    }

    fn write_entries(catalog: &mut CatalogMachine) {
        for write in entries(catalog) {
            catalog.apply(CatalogCommand::Registry(write));
        }
    }

    #[test]
    fn entries_are_golden() {
        let stored: Vec<_> = entries(&old_catalog(Some(2)))
            .into_iter()
            .map(|write| (write.table.0, write.key, write.value.unwrap().to_vec()))
            .collect();
        assert_eq!(stored, [(206, 0, vec![]), (206, 1, vec![2, 0, 0, 0, 0, 0, 0, 0])]);
    }

    #[test]
    fn each_old_level_keeps_its_behaviour() {
        for (level, expected, has_quotas, note_count) in [
            (None, &["a", "b"][..], true, 1),
            (Some(2), &["a", "b"], false, 2),
            (Some(3), &[], true, 0),
        ] {
            let mut catalog = old_catalog(level);
            write_entries(&mut catalog);
            set_level(&mut catalog, FeatureLevel::FLOOR);
            assert_eq!(inert(&catalog), expected);
            assert_eq!(has_default_quotas(&catalog), has_quotas);
            assert_eq!(notes(&catalog).len(), note_count);
        }
    }

    #[test]
    fn value_that_is_set_during_an_interrupted_migration_takes_effect_with_the_floor() {
        let mut catalog = old_catalog(Some(2));
        write_entries(&mut catalog);
        catalog.apply(CatalogCommand::Registry(Write {
            table: RENEWED_MAX_WAITS,
            key: 2,
            value: Some(Bytes::new()),
            if_revision: None,
            ttl_seconds: None,
        }));
        assert_eq!(inert(&catalog), ["a", "b"]);
        assert!(!has_default_quotas(&catalog));
        write_entries(&mut catalog);
        set_level(&mut catalog, FeatureLevel::FLOOR);
        assert_eq!(inert(&catalog), ["a"]);
        assert!(!has_default_quotas(&catalog));
    }
}
