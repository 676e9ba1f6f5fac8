//! Remembers what each follower has acknowledged, to detect one whose data was rolled back.
//!
//! A data directory restored from a copy or a disk snapshot keeps its Raft id, but lacks entries that counted
//! towards a quorum. Nothing else makes a follower lose an acknowledged entry within a term.

use std::collections::HashMap;

use laneway_core::ids::PartitionId;
use parking_lot::Mutex;

/// Maps (partition, follower's Raft id) to (leader's term, highest index acknowledged in that term).
#[derive(Debug, Default)]
pub(super) struct Matched(Mutex<HashMap<(PartitionId, u64), (u64, u64)>>);

impl Matched {
    pub(super) fn record(&self, partition: PartitionId, raft_id: u64, term: u64, index: u64) {
        let mut matched = self.0.lock();
        let last = matched.entry((partition, raft_id)).or_insert((term, index));
        *last = if last.0 == term {
            (term, last.1.max(index))
        } else {
            (term, index)
        };
    }

    pub(super) fn forget(&self, partition: PartitionId, raft_id: u64) {
        self.0.lock().remove(&(partition, raft_id));
    }

    /// For a follower that lacks `index`: its match index in `term`, if it had acknowledged that entry.
    pub(super) fn lost_up_to(
        &self,
        partition: PartitionId,
        raft_id: u64,
        term: u64,
        index: u64,
    ) -> Option<u64> {
        let matched = self.0.lock();
        let (at, confirmed) = matched.get(&(partition, raft_id))?;
        (*at == term && *confirmed >= index).then_some(*confirmed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const P: PartitionId = PartitionId(3);

    #[test]
    fn only_what_was_confirmed_in_the_same_term_can_be_lost() {
        let matched = Matched::default();
        assert_eq!(matched.lost_up_to(P, 7, 1, 5), None);
        matched.record(P, 7, 1, 5);
        matched.record(P, 7, 1, 4);
        assert_eq!(matched.lost_up_to(P, 7, 1, 6), None, "it never had that");
        assert_eq!(matched.lost_up_to(P, 7, 1, 5), Some(5));
        assert_eq!(
            matched.lost_up_to(P, 7, 2, 5),
            None,
            "it may have been overwritten"
        );
        assert_eq!(matched.lost_up_to(PartitionId(4), 7, 1, 5), None);
        assert_eq!(matched.lost_up_to(P, 8, 1, 5), None, "other data of the node");
        matched.record(P, 7, 2, 3);
        assert_eq!(matched.lost_up_to(P, 7, 2, 4), None);
    }
}
