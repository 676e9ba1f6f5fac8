//! Chooses the due messages that a full queue releases. A released message takes more memory than a scheduled
//! one, so the queue releases only what its consumers will soon need.
//!
//! A scheduled message's priority is only in its payload, so the leader remembers how far it has read.

use std::collections::{BTreeMap, BTreeSet};

use laneway_core::ids::{LaneId, PartitionId, QueueId};
use laneway_core::messages::Position;
use laneway_core::messages::controls::PRIORITY_MAX;
use laneway_core::partition::MessageTables;
use laneway_core::time::{LeaseTime, Stamps, WallTime};
use parking_lot::Mutex;

/// Messages of one queue that a round reads.
pub(super) const ROUND_MESSAGES_MAX: usize = 512;

/// A message is needed while a partition has fewer visible ones of at least its priority.
const VISIBLE_MAX: u64 = 512;

/// A search passes over all held messages, so the pause before the next one grows with their number.
const SCHEDULED_PER_PAUSE_MS: u64 = 500;

/// Each priority is a class. The last class is the jobs whose sleep has ended, which are needed even behind a
/// backlog, because a retry-only queue delivers little else.
const WOKEN: usize = PRIORITY_MAX as usize + 1;

pub(in crate::messages) type ByPartition = Mutex<BTreeMap<PartitionId, BTreeMap<QueueId, HeldBack>>>;

/// The classes of messages that are needed now.
#[derive(Clone, Copy)]
pub(super) struct Needed([bool; WOKEN + 1]);

impl Needed {
    pub(super) fn of(tables: &MessageTables, queue: QueueId, is_full: bool) -> Self {
        if !is_full || tables.counts(queue).visible < VISIBLE_MAX {
            return Self([true; WOKEN + 1]);
        }
        let counts = tables.priority_counts(queue);
        let mut classes = [false; WOKEN + 1];
        for priority in 1..=PRIORITY_MAX {
            let ahead: u64 = counts.range(priority..).map(|(_, it)| it.visible).sum();
            classes[usize::from(priority)] = ahead < VISIBLE_MAX;
        }
        classes[WOKEN] = tables.has_few_retries_due(queue);
        Self(classes)
    }

    pub(super) fn is_all(self) -> bool {
        self.0[0]
    }

    pub(super) fn includes(self, priority: u8, is_woken: bool) -> bool {
        self.0[usize::from(priority.min(PRIORITY_MAX))] || is_woken && self.0[WOKEN]
    }
}

/// How far one queue's due messages in one partition have been searched.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::messages) struct HeldBack {
    /// For each class, the due time and position up to which it has no message left.
    searched: [Option<(WallTime, Position)>; WOKEN + 1],
    paused_until: LeaseTime,
}

impl HeldBack {
    /// The next due messages that may be needed.
    pub(super) fn search(
        &mut self,
        tables: &MessageTables,
        queue: QueueId,
        needed: Needed,
        now: Stamps,
    ) -> BTreeSet<(WallTime, Position)> {
        let after = match self.cursors(needed).min().copied() {
            _ if needed.is_all() => None,
            Some(after) if self.paused_until <= now.lease => after,
            _ => return BTreeSet::new(),
        };
        let due = tables.messages_due_after(queue, after, now.wall, ROUND_MESSAGES_MAX);
        if due.len() < ROUND_MESSAGES_MAX {
            self.paused_until = now
                .lease
                .plus_ms(tables.scheduled(queue) / SCHEDULED_PER_PAUSE_MS);
        }
        due
    }

    /// Notes that the needed messages up to `last` are released. `applied` is the time of the last entry
    /// before the search, and later entries can add messages that are due just after it.
    pub(super) fn advance(&mut self, needed: Needed, last: (WallTime, Position), applied: WallTime) {
        let last = last.min((applied, Position::end_of(LaneId(u64::MAX))));
        for cursor in self.cursors(needed) {
            *cursor = Some(last).max(*cursor);
        }
    }

    fn cursors(&mut self, needed: Needed) -> impl Iterator<Item = &mut Option<(WallTime, Position)>> {
        let all = self.searched.iter_mut().zip(needed.0);
        all.filter_map(|(cursor, is_needed)| is_needed.then_some(cursor))
    }
}
