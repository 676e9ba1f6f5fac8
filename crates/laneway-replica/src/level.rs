//! The cluster's feature level as this node knows it, shared by the node and its partitions' actors.

use std::sync::atomic::{AtomicU16, Ordering};

use bytes::Bytes;
use laneway_core::catalog::{CatalogCommand, CatalogMachine};
use laneway_core::registry::{Write, tables};
use laneway_raft::FeatureLevel;

/// The key of the level's entry in its table. Binaries of every level can read a registry entry.
const LEVEL_KEY: u128 = 0;

/// No level has this number.
const UNKNOWN: u16 = 0;

/// A level that the cluster has committed. It only rises, and may lag behind the catalog's leader.
/// A level below the floor counts as the floor.
///
/// The level in the data directory and in the handshake is written before the commit, so it never sets this.
#[derive(Debug, Default)]
pub struct ClusterLevel(AtomicU16);

impl ClusterLevel {
    /// `None` until this node has seen a level, as with an empty catalog. The cluster may then be at any.
    pub fn get(&self) -> Option<FeatureLevel> {
        let level = self.0.load(Ordering::Acquire);
        (level != UNKNOWN).then_some(FeatureLevel(level))
    }

    /// Whether the cluster is known to be at `level` or above, so that its forms may be used.
    pub fn allows(&self, level: FeatureLevel) -> bool {
        self.get().unwrap_or(FeatureLevel::FLOOR) >= level
    }

    /// Records a committed level. A lower one than the known level changes nothing.
    pub fn raise(&self, level: FeatureLevel) {
        self.0
            .fetch_max(level.max(FeatureLevel::FLOOR).0, Ordering::AcqRel);
    }

    /// The command that stores `level`, if the stored one is still `stored`: see [`stored_level`].
    pub fn command(level: FeatureLevel, stored: Option<(FeatureLevel, u64)>) -> CatalogCommand {
        CatalogCommand::Registry(Write {
            table: tables::FEATURE_LEVEL,
            key: LEVEL_KEY,
            value: Some(Bytes::copy_from_slice(&level.0.to_le_bytes())),
            if_revision: Some(stored.map_or(0, |(_, revision)| revision)),
            ttl_seconds: None,
        })
    }

    pub(crate) fn read_from(&self, catalog: &CatalogMachine) {
        if let Some((level, _)) = stored_level(catalog) {
            self.raise(level);
        }
    }
}

/// The level in this state of the catalog, and the revision of its entry.
pub fn stored_level(catalog: &CatalogMachine) -> Option<(FeatureLevel, u64)> {
    let entry = catalog.registry_entry(tables::FEATURE_LEVEL, LEVEL_KEY)?;
    Some((decode_level(&entry.value)?, entry.revision))
}

/// Decodes the value of the level's entry.
pub fn decode_level(value: &[u8]) -> Option<FeatureLevel> {
    Some(FeatureLevel(u16::from_le_bytes(value.try_into().ok()?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn level_starts_unknown_and_only_rises_from_the_floor() {
        let level = ClusterLevel::default();
        assert_eq!(level.get(), None);
        assert!(level.allows(FeatureLevel::FLOOR) && !level.allows(FeatureLevel::LATEST));
        level.raise(FeatureLevel(FeatureLevel::FLOOR.0 - 1));
        assert_eq!(level.get(), Some(FeatureLevel::FLOOR));
        level.raise(FeatureLevel::LATEST);
        level.raise(FeatureLevel::FLOOR);
        assert_eq!(level.get(), Some(FeatureLevel::LATEST));
        assert!(level.allows(FeatureLevel::LATEST));
    }
}
