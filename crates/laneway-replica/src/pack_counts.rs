//! The counts of the jobs in a partition's record packs, so that counting them again reads no frame.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use laneway_core::messages::jobs::{PackId, RecordPack};
use laneway_core::partition::MessageTables;
use laneway_core::time::WallTime;

use crate::memory::{MemoryAccount, MemoryCharge, MemoryKind};

const PACK_BYTES: usize = 128;
const NAME_BYTES: usize = 64;

/// The jobs of one queue in a pack that succeeded, failed, were cancelled and were skipped.
pub type QueueEnds = (Arc<str>, [u16; 4]);

/// What a reader found in a pack's frame.
#[derive(Debug)]
pub struct PackCounts {
    /// [`RecordPack::remaining`] at that time. A frame never changes, so only a deletion changes its counts.
    pub remaining: u16,
    /// When the first of the counted jobs expires.
    pub first_expiry: WallTime,
    pub queues: Box<[QueueEnds]>,
}

impl PackCounts {
    fn bytes(&self) -> u64 {
        (PACK_BYTES + size_of_val(&*self.queues)) as u64
    }
}

/// It holds only the packs that someone has counted. Its memory is charged as history.
#[derive(Debug)]
pub struct PackCountCache {
    packs: BTreeMap<PackId, Arc<PackCounts>>,
    /// The packs share the names of their queues.
    names: BTreeSet<Arc<str>>,
    charge: MemoryCharge,
}

impl PackCountCache {
    pub(crate) fn new(account: &MemoryAccount) -> Self {
        Self {
            packs: BTreeMap::new(),
            names: BTreeSet::new(),
            charge: account.charge(MemoryKind::History, 0),
        }
    }

    /// A job may be counted for a hundredth of its `keep` after it has expired. Otherwise every count would
    /// read the oldest pack of each slot.
    pub fn get(&self, id: PackId, pack: &RecordPack, now: WallTime) -> Option<Arc<PackCounts>> {
        let counts = self.packs.get(&id)?;
        let stale = counts
            .first_expiry
            .0
            .saturating_add(u64::from(pack.keep_seconds) * 10_000);
        (counts.remaining == pack.remaining() && now.0 < stale).then(|| Arc::clone(counts))
    }

    /// A full cache takes no more. Every count visits all packs, so evicting one would gain nothing.
    pub fn insert(&mut self, id: PackId, mut counts: PackCounts, bytes_max: u64) {
        let old = self.packs.remove(&id).map_or(0, |old| old.bytes());
        self.charge.resize(self.charge.bytes() - old);
        let names = counts.queues.iter().map(|(name, _)| name);
        let new_names = names.filter(|name| !self.names.contains(*name));
        let bytes = self.charge.bytes() + counts.bytes() + new_names.map(name_bytes).sum::<u64>();
        if bytes > bytes_max {
            return;
        }
        for (name, _) in &mut counts.queues {
            self.names.insert(Arc::clone(name));
            *name = Arc::clone(self.names.get(name).expect("it was just inserted"));
        }
        self.packs.insert(id, Arc::new(counts));
        self.charge.resize(bytes);
    }

    /// Forgets the packs that are gone.
    pub fn prune(&mut self, tables: &MessageTables) {
        self.packs.retain(|id, _| tables.record_pack(*id).is_some());
        let is_empty = self.packs.is_empty();
        self.names.retain(|name| !is_empty && Arc::strong_count(name) > 1);
        let packs = self.packs.values().map(|counts| counts.bytes());
        self.charge
            .resize(packs.chain(self.names.iter().map(name_bytes)).sum());
    }

    /// [`Self::prune`] if it has more packs than the partition, which is cheap to tell.
    pub fn shrink(&mut self, tables: &MessageTables) {
        if self.packs.len() > tables.record_packs().len() {
            self.prune(tables);
        }
    }
}

fn name_bytes(name: &Arc<str>) -> u64 {
    (NAME_BYTES + name.len()) as u64
}

#[cfg(test)]
mod tests {
    use laneway_core::ids::Slot;

    use super::*;

    #[test]
    fn cache_is_charged_up_to_its_limit_and_freed_with_its_packs() {
        let account = MemoryAccount::new(u64::MAX);
        let mut cache = PackCountCache::new(&account);
        for slot in [0, 0, 1, 2] {
            let counts = PackCounts {
                remaining: 1,
                first_expiry: WallTime(1),
                queues: [("q".into(), [1, 0, 0, 0])].into(),
            };
            cache.insert(PackId::start_of(Slot(slot)), counts, 500);
        }
        assert_eq!(cache.packs.len(), 2);
        assert_eq!(account.used_bytes(MemoryKind::History), 2 * (128 + 24) + 65);
        cache.shrink(&MessageTables::default());
        assert_eq!(account.used_bytes(MemoryKind::History), 0);
    }
}
