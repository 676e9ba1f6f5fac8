//! Keeps values in the payload store, so that they share its checkpoints, snapshots, splits and backups.
//!
//! Each slot appends its values to one lane. The lane's head passes dead values. A pin costs more memory than
//! a record, so the head passes live values, and pins them, only while most values above it are dead. The
//! machine does not know their sizes, so the leader also moves the head where most bytes are dead.

use std::collections::VecDeque;
use std::ops::Bound;

use super::StateTable;
use crate::command::Block;
use crate::controls::REASON_EXPIRED;
use crate::ids::{LaneId, Offset, QueueId, Slot};
use crate::memory::{Weight, row_bytes};
use crate::partition::{LoadError, PartitionMachine};
use crate::reply::{Outcome, Reply, StoreChange};
use crate::rows::{Row, RowKey};
use crate::state::{SlotState, StateKey, value_lane};
use crate::tracker::Tracker;

/// More values than can lie between a head and a tail, given the limits on records and dormant jobs.
const SPAN_MAX: u64 = 1 << 27;

/// Which values of a lane are live, from its head to its tail.
#[derive(Debug, Default)]
pub(super) struct Liveness {
    is_live: VecDeque<bool>,
    live: usize,
}

/// Write access to the values, for records and for jobs.
pub(in crate::partition) struct Values<'a> {
    pub(in crate::partition) table: &'a mut StateTable,
    pub(in crate::partition) tracker: &'a mut Tracker<RowKey, Row>,
}

impl Values<'_> {
    pub(super) fn slot_state_mut(&mut self, slot: Slot) -> &mut SlotState {
        let (key, row) = (
            RowKey::State(StateKey::Slot(slot)),
            self.table.row(StateKey::Slot(slot)),
        );
        self.tracker
            .gauge
            .touch(key, || Weight::unowned(row_bytes(row.as_ref())));
        self.tracker
            .touch(key, || row.is_some(), || row.clone().map(Row::State));
        self.table.slots.entry(slot).or_default()
    }

    /// `block` is one frame of the entry's blob.
    pub(in crate::partition) fn store(&mut self, slot: Slot, block: Block) -> Offset {
        let state = self.slot_state_mut(slot);
        let offset = state.tail;
        state.tail = offset.plus(1);
        let table = &mut *self.table;
        let liveness = table.liveness.entry(slot).or_default();
        liveness.is_live.push_back(true);
        liveness.live += 1;
        table.changes.push(StoreChange::Stored {
            queue: QueueId(0),
            lane: value_lane(slot),
            offset_first: offset,
            count: 1,
            block,
            dedup: false,
        });
        offset
    }

    pub(in crate::partition) fn release(&mut self, slot: Slot, offset: Offset) {
        let (lane, head) = (value_lane(slot), self.table.slots[&slot].head);
        if offset < head {
            return self.table.changes.push(StoreChange::Unpinned { lane, offset });
        }
        let Liveness { is_live, live } = self.table.liveness.entry(slot).or_default();
        let was_live = std::mem::take(&mut is_live[index(offset, head)]);
        assert!(was_live, "value {offset} of {slot:?} is released twice");
        *live -= 1;
        self.move_head(slot, head);
    }

    /// Moves the head to `end` at least, and on while the next value is dead or most values are.
    fn move_head(&mut self, slot: Slot, end: Offset) {
        let StateTable {
            slots,
            liveness,
            changes,
            ..
        } = &mut *self.table;
        let (Some(state), Some(Liveness { is_live, live })) = (slots.get(&slot), liveness.get_mut(&slot))
        else {
            return;
        };
        let (lane, start, end) = (value_lane(slot), state.head, end.min(state.tail));
        let mut head = start;
        while head < end || is_live.front() == Some(&false) || is_live.len() > 2 * *live {
            if is_live.pop_front() == Some(true) {
                changes.push(StoreChange::Pinned { lane, offset: head });
                *live -= 1;
            }
            head = head.plus(1);
        }
        if head > start {
            changes.push(StoreChange::HeadMoved { lane, head });
            self.slot_state_mut(slot).head = head;
        }
    }
}

impl PartitionMachine {
    pub(super) fn values(&mut self) -> Values<'_> {
        Values {
            table: &mut self.tables.state,
            tracker: &mut self.tracker,
        }
    }

    pub(super) fn pin_values(&mut self, heads: &[(Slot, Offset)]) -> Outcome {
        for &(slot, head) in heads {
            self.values().move_head(slot, head);
        }
        Outcome::reply(Reply::Ticked)
    }

    /// The slots that have a dead value above their head, each with its number of live ones there.
    pub fn slots_with_dead_values(&self) -> impl Iterator<Item = (Slot, usize)> {
        let slots = self.tables.state.liveness.iter();
        slots
            .filter(|(_, values)| values.live < values.is_live.len())
            .map(|(slot, values)| (*slot, values.live))
    }

    /// The head of a slot's values, and for each value from there on whether it is live.
    pub fn value_liveness(&self, slot: Slot) -> Option<(Offset, &VecDeque<bool>)> {
        let table = &self.tables.state;
        Some((table.slots.get(&slot)?.head, &table.liveness.get(&slot)?.is_live))
    }

    /// Like [`Self::retained_span`], and also for the lanes that hold values and the lists of jobs.
    pub fn payload_span(&self, lane: LaneId) -> Option<(Offset, Offset)> {
        if lane != value_lane(lane.slot()) {
            return self
                .retained_span(lane)
                .or_else(|| self.messages().list_span(lane));
        }
        let state = self.tables.state.slots.get(&lane.slot())?;
        Some((state.head, state.tail))
    }

    /// The pinned payloads of live lanes that must exist.
    pub fn pinned_payloads(&self) -> impl Iterator<Item = (LaneId, Offset)> + '_ {
        // Retention can delete a message between the proposal and the entry that dead-letters it for its
        // expired leases.
        let letters = self.tables.dead_letters.values();
        letters
            .filter(|letter| letter.reason != REASON_EXPIRED)
            .map(|letter| (letter.lane, letter.offset))
            .chain(self.messages().pins())
            .chain(self.tables.state.pins(self.messages().values()))
            .filter(|(lane, _)| self.payload_span(*lane).is_some())
    }
}

impl StateTable {
    pub(in crate::partition) fn heads(&self) -> impl Iterator<Item = (LaneId, Offset)> {
        self.slots
            .iter()
            .map(|(slot, state)| (value_lane(*slot), state.head))
    }

    /// `others` are the values of jobs, here and below.
    pub(in crate::partition) fn pins(
        &self,
        others: impl Iterator<Item = (Slot, Offset)>,
    ) -> impl Iterator<Item = (LaneId, Offset)> {
        let records = self.records.ids_from(Bound::Unbounded);
        let own = records.filter_map(|record| Some((record.id.slot, record.value.offset()?)));
        own.chain(self.packs.frames())
            .chain(others)
            .filter(|(slot, offset)| *offset < self.slots[slot].head)
            .map(|(slot, offset)| (value_lane(slot), offset))
    }

    /// Rebuilds which values are live.
    pub(in crate::partition) fn finish_load(
        &mut self,
        others: impl Iterator<Item = (Slot, Offset)>,
        limit_factor: usize,
    ) -> Result<(), LoadError> {
        let misfit = |key| LoadError::Misfit {
            key: RowKey::State(key),
        };
        self.liveness.clear();
        for (&slot, state) in &self.slots {
            if state.tail.0 - state.head.0 > SPAN_MAX * limit_factor as u64 {
                return Err(misfit(StateKey::Slot(slot)));
            }
            let is_live = vec![false; index(state.tail, state.head)].into();
            self.liveness.insert(slot, Liveness { is_live, live: 0 });
        }
        let records = self.records.ids_from(Bound::Unbounded);
        let own = records.map(|record| (record.id.slot, record.value.offset(), StateKey::Record(record.id)));
        let others = others.chain(self.packs.frames());
        let others = others.map(|(slot, offset)| (slot, Some(offset), StateKey::Slot(slot)));
        for (slot, offset, key) in own.chain(others) {
            let wrong = misfit(key);
            let head = self.slots.get(&slot).ok_or(wrong)?.head;
            let Some(offset) = offset.filter(|offset| *offset >= head) else {
                continue;
            };
            let liveness = self.liveness.entry(slot).or_default();
            let is_live = liveness.is_live.get_mut(index(offset, head));
            *is_live.filter(|is_live| !**is_live).ok_or(wrong)? = true;
            liveness.live += 1;
        }
        Ok(())
    }
}

fn index(offset: Offset, head: Offset) -> usize {
    usize::try_from(offset.0 - head.0).unwrap_or(usize::MAX)
}
