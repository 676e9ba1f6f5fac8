//! Consumer groups that were deleted a short while ago, for the pops that were waiting for their messages and go on.
//!
//! Kept in memory alone: pops do not outlive the process either. A deletion that reached this node in a snapshot is not among them.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use laneway_core::ids::{CatalogVersion, QueueId};
use laneway_core::time::WallTime;

/// Longer than any pop takes.
const KEPT_SECONDS: u64 = 300;

#[derive(Debug, Default)]
pub(super) struct GoneGroups {
    newest: HashMap<(QueueId, Arc<str>), Gone>,
    /// Every deletion, oldest first.
    order: VecDeque<(WallTime, QueueId, Arc<str>)>,
}

#[derive(Clone, Copy, Debug)]
struct Gone {
    at: WallTime,
    version: CatalogVersion,
}

impl GoneGroups {
    /// The group was deleted on the queue then, which made the catalog this version.
    pub(super) fn note(&mut self, queue: QueueId, group: &Arc<str>, at: WallTime, version: CatalogVersion) {
        while let Some((old, queue, group)) = self
            .order
            .pop_front_if(|(old, ..)| old.plus_seconds(KEPT_SECONDS) < at)
        {
            let key = (queue, group);
            if self.newest.get(&key).is_some_and(|gone| gone.at == old) {
                self.newest.remove(&key);
            }
        }
        self.order.push_back((at, queue, Arc::clone(group)));
        self.newest
            .insert((queue, Arc::clone(group)), Gone { at, version });
    }

    /// When the group was last deleted on the queue, if that was after the catalog had this version.
    pub(super) fn since(
        &self,
        version: CatalogVersion,
        queue: QueueId,
        group: &Arc<str>,
    ) -> Option<WallTime> {
        if self.newest.is_empty() {
            return None;
        }
        let gone = self.newest.get(&(queue, Arc::clone(group)))?;
        (gone.version > version).then_some(gone.at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_deletion_is_told_of_its_own_group_and_queue_until_no_pop_can_ask() {
        let (a, b): (Arc<str>, Arc<str>) = ("a".into(), "b".into());
        let (first, second) = (QueueId(1), QueueId(2));
        let at = |seconds| WallTime(0).plus_seconds(seconds);
        let mut gone = GoneGroups::default();
        gone.note(first, &a, at(1), CatalogVersion(5));
        gone.note(first, &b, at(2), CatalogVersion(6));
        gone.note(second, &a, at(3), CatalogVersion(7));
        assert_eq!(gone.since(CatalogVersion(4), first, &a), Some(at(1)));
        assert_eq!(gone.since(CatalogVersion(5), first, &a), None, "known then");
        assert_eq!(gone.since(CatalogVersion(4), second, &b), None);
        gone.note(first, &a, at(200), CatalogVersion(8));
        gone.note(first, &b, at(302), CatalogVersion(9));
        assert_eq!(gone.since(CatalogVersion(7), first, &a), Some(at(200)));
        assert_eq!(gone.newest.len(), 3);
        gone.note(second, &b, at(600), CatalogVersion(10));
        assert_eq!((gone.newest.len(), gone.order.len()), (2, 2));
    }
}
