//! The indexes of job controls.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::QueueId;
use crate::messages::controls::Controls;
use crate::messages::{MessageLane, Position};
use crate::partition::LoadError;
use crate::partition::messages::index::{Index, rekey, set_member};
use crate::partition::messages::{MessageCounts, MessageTables};
use crate::time::WallTime;

/// The controls of one queue.
#[derive(Debug, Default, PartialEq)]
pub(in crate::partition::messages) struct ControlIndex {
    /// Pages by their earliest due time.
    pub(super) due_pages: BTreeSet<(WallTime, Position)>,
    /// Messages by [`Controls::check`].
    pub(super) checks: BTreeSet<(WallTime, Position)>,
    /// The id tags of the messages that are scheduled or have a row.
    pub(in crate::partition::messages) ids: BTreeSet<(u64, Position)>,
    pub(super) unique: BTreeSet<(u128, Position)>,
    /// Messages that wait for the other one with their unique key.
    pub(super) successors: u64,
    /// The due times and keys of those whose predecessor is delayed.
    pub(super) behind_delayed: BTreeSet<(WallTime, u128)>,
    pub(super) rows: u64,
    pub(super) scheduled: u64,
    /// Without priority 0.
    pub(super) by_priority: BTreeMap<u8, MessageCounts>,
}

impl ControlIndex {
    pub(in crate::partition::messages) fn next_due(&self) -> Option<WallTime> {
        let firsts = self.due_pages.first().into_iter().chain(self.checks.first());
        firsts.map(|(time, _)| *time).min()
    }

    pub(in crate::partition::messages) fn recount(
        &mut self,
        lane: &MessageLane,
        old: MessageCounts,
        new: MessageCounts,
    ) {
        if lane.name.is_scheduled() {
            self.scheduled = self.scheduled + new.delayed - old.delayed;
        } else if let (priority @ 1.., _) = lane.name.priority_and_key() {
            let counts = self.by_priority.entry(priority).or_default();
            counts.replace(old, new);
            if *counts == MessageCounts::default() {
                self.by_priority.remove(&priority);
            }
        }
    }
}

impl Index {
    pub(in crate::partition::messages) fn set_page_due(
        &mut self,
        queue: QueueId,
        page: Position,
        old: Option<WallTime>,
        new: Option<WallTime>,
    ) {
        if old != new {
            self.edit_controls(queue, |index| rekey(&mut index.due_pages, page, old, new));
        }
    }

    pub(super) fn set_controls(&mut self, queue: QueueId, position: Position, row: &Controls, exists: bool) {
        self.edit_controls(queue, |index| {
            index.rows = if exists { index.rows + 1 } else { index.rows - 1 };
            set_member(&mut index.ids, (row.tag, position), exists);
            if let Some(key) = row.unique {
                set_member(&mut index.unique, (key, position), exists);
                if row.follows && exists {
                    index.successors += 1;
                } else if row.follows {
                    index.successors -= 1;
                    index.behind_delayed.remove(&(row.due, key));
                }
            }
            if let Some(check) = row.check {
                set_member(&mut index.checks, (check, position), exists);
            }
        });
    }

    fn edit_controls(&mut self, queue: QueueId, edit: impl FnOnce(&mut ControlIndex)) {
        let index = &mut self.queue_mut(queue).controls;
        let old = index.next_due();
        edit(index);
        let new = index.next_due();
        rekey(&mut self.due, queue, old, new);
    }
}

impl MessageTables {
    /// Checks and indexes the rows that were loaded, once the lanes are.
    pub(in crate::partition::messages) fn index_controls(&mut self) -> Result<(), LoadError> {
        let rates = self.key_rates.iter().map(|(key, rate)| (rate.deadline(), *key));
        self.index.key_deadlines = rates.collect();
        for (page, records) in &self.pages {
            if let Some(lane) = self.live_lane(page.lane).filter(|lane| lane.name.is_scheduled()) {
                let ids = records.iter().map(|record| {
                    (
                        record.nonce,
                        Position {
                            offset: record.offset,
                            ..*page
                        },
                    )
                });
                let queue = lane.queue;
                self.index.queue_mut(queue).controls.ids.extend(ids);
            }
        }
        let mut successors = Vec::new();
        for (position, row) in &self.controls {
            let wrong = LoadError::Lane { lane: position.lane };
            self.lanes.get(&position.lane).ok_or(wrong)?;
            if let Some(queue) = self.live_lane(position.lane).map(|lane| lane.queue) {
                self.message_at(queue, *position).ok_or(wrong)?;
                self.index.set_controls(queue, *position, row, true);
                successors.extend(row.unique.filter(|_| row.follows).map(|key| (queue, key)));
            }
        }
        for (queue, key) in successors {
            self.classify_successor(queue, key);
        }
        Ok(())
    }
}
