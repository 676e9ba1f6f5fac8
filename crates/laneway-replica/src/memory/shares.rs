//! Divides a full node among the owners of its data. Those that have filled it stop at the limit, and the
//! others may go on into the reserve. See `docs/adr/2027-01-01-shares-of-a-full-node.md`.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use laneway_core::ids::QueueId;
use laneway_core::memory::{BytesByStage, Owner};

use super::MemoryAccount;

/// The largest owners that together hold this fraction of stored state are the ones that fill the node.
const FILLING_DIVISOR: u64 = 3;

/// The node's sums by owner.
#[derive(Debug, Default)]
pub(super) struct Owners {
    bytes: BTreeMap<Owner, BytesByStage>,
    /// Their totals, largest first. Only a full node needs them.
    ranking: Option<Vec<u64>>,
}

impl Owners {
    /// Replaces one partition's part of the sums.
    pub(super) fn replace(&mut self, old: &[(Owner, BytesByStage)], new: &[(Owner, BytesByStage)]) {
        self.ranking = None;
        for (owner, part) in new {
            let sums = self.bytes.entry(*owner).or_default();
            sums.iter_mut().zip(part).for_each(|(sum, bytes)| *sum += bytes);
        }
        for (owner, part) in old {
            let sums = self.bytes.entry(*owner).or_default();
            sums.iter_mut().zip(part).for_each(|(sum, bytes)| *sum -= bytes);
            if total(sums) == 0 {
                self.bytes.remove(owner);
            }
        }
    }

    /// The smallest of the largest owners that together hold `bytes`.
    fn smallest_within(&mut self, mut bytes: u64) -> Option<u64> {
        let ranking = self.ranking.get_or_insert_with(|| {
            let mut totals: Vec<_> = self.bytes.values().map(total).collect();
            totals.sort_unstable_by_key(|total| Reverse(*total));
            totals
        });
        ranking.iter().copied().find(|total| {
            bytes = bytes.saturating_sub(*total);
            bytes == 0
        })
    }
}

pub(crate) fn total(bytes: &BytesByStage) -> u64 {
    bytes.iter().sum()
}

impl MemoryAccount {
    /// The queues that get no room above the limit.
    pub fn queues_over_share(&self) -> Vec<QueueId> {
        let share = self
            .fullness(None)
            .share(self.filling_bytes())
            .unwrap_or(u64::MAX);
        let owners = self.0.owners.lock();
        let queues = owners.bytes.iter().filter_map(|(owner, bytes)| match owner {
            Owner::Queue(queue) if total(bytes) > share => Some(*queue),
            Owner::Queue(_) | Owner::Scope(_) => None,
        });
        queues.collect()
    }

    pub(crate) fn owned_bytes(&self, owner: Owner) -> BytesByStage {
        self.0
            .owners
            .lock()
            .bytes
            .get(&owner)
            .copied()
            .unwrap_or_default()
    }

    /// The size of the smallest owner that fills the node. `None` if the node is full of something else.
    pub(crate) fn filling_bytes(&self) -> Option<u64> {
        let part = self.stored_bytes() / FILLING_DIVISOR;
        self.0.owners.lock().smallest_within(part)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::MemoryKind;

    #[test]
    fn share_is_half_of_an_owner_that_fills_the_node_and_shrinks_with_the_reserve() {
        let cases: [(&[u64], u64, Option<u64>); 6] = [
            (&[7_000, 100], 0, Some(3_500)),
            (&[7_000, 100], 60, Some(1_000)),
            (&[7_000, 100], 80, Some(0)),
            (&[400; 20], 0, Some(200)),
            (&[100, 1_000, 2_000], 0, Some(500)),
            (&[2_000, 100], 0, None),
        ];
        for (totals, excess_percent, share) in cases {
            let account = MemoryAccount::new(16_000);
            let _stored = account.charge(MemoryKind::Partitions, 8_000);
            let owners = (0..).map(Owner::Scope);
            let part: Vec<_> = owners
                .zip(totals.iter().map(|bytes| [*bytes, 0, 0, 0, 0, 0]))
                .collect();
            account.0.owners.lock().replace(&[], &part);
            let mut fullness = account.fullness(None);
            fullness.excess_percent = excess_percent;
            assert_eq!(fullness.share(account.filling_bytes()), share, "{totals:?}");
            account.0.owners.lock().replace(&part, &[]);
            assert!(account.0.owners.lock().bytes.is_empty());
        }
    }
}
