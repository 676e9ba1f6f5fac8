//! The cluster's feature level as this node knows it, shared by the node and its partitions' actors.

use std::sync::atomic::{AtomicU16, Ordering};

use laneway_core::catalog::CatalogMachine;
use laneway_core::registry::tables;
use laneway_raft::FeatureLevel;

/// The key of the level's entry in its table. Binaries of every level can read a registry entry.
pub const LEVEL_KEY: u128 = 0;

/// No level has this number.
const UNKNOWN: u16 = 0;

/// A level that the cluster has committed. It only rises, and may lag behind the catalog's leader.
///
/// The level in the data directory and in the handshake is written before the commit, so it never sets this.
#[derive(Debug, Default)]
pub struct ClusterLevel(AtomicU16);

impl ClusterLevel {
    /// `None` until this node has seen a level, as with an empty catalog. That does not mean level 1.
    pub fn get(&self) -> Option<FeatureLevel> {
        let level = self.0.load(Ordering::Acquire);
        (level != UNKNOWN).then_some(FeatureLevel(level))
    }

    /// Whether the cluster is known to be at `level` or above, so that its forms may be used.
    pub fn allows(&self, level: FeatureLevel) -> bool {
        self.get().is_some_and(|known| known >= level)
    }

    /// Records a committed level. A lower one than the known level changes nothing.
    pub fn raise(&self, level: FeatureLevel) {
        self.0.fetch_max(level.0, Ordering::AcqRel);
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
    fn level_starts_unknown_and_only_rises() {
        let level = ClusterLevel::default();
        assert_eq!(level.get(), None);
        assert!(!level.allows(FeatureLevel::BASE));
        level.raise(FeatureLevel::RELEASE_0_8);
        level.raise(FeatureLevel::RELEASE_0_7);
        assert_eq!(level.get(), Some(FeatureLevel::RELEASE_0_8));
        assert!(level.allows(FeatureLevel::RELEASE_0_8) && !level.allows(FeatureLevel::RELEASE_0_9));
    }
}
