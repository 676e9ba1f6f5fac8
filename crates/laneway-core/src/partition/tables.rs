//! The rows of a partition, by table.

use std::collections::BTreeMap;
use std::ops::Bound;

use super::MessageTables;
use super::controls::ControlTable;
use super::dormant::LanePackKey;
use super::kept_table::KeptTable;
use super::state::StateTable;
use crate::command::NackContext;
use crate::ids::{BundleId, DeadLetterId, LaneId, Offset, QueueId, Slot};
use crate::lane_pack::LanePack;
use crate::reply::DeadLetter;
use crate::rows::{BundleRow, LaneRow, MetaRow, RequestRow, Row, RowKey, SettledRow, SlotRow, TombstoneRow};
use crate::settings::{GroupRow, QueueRow};
use crate::slots::Split;

/// All of the machine's state.
#[derive(Debug)]
pub(super) struct Tables {
    pub(super) meta: MetaRow,
    /// No rows were loaded, or the [`MetaRow`] was among them.
    pub(super) has_meta: bool,
    pub(super) split: Option<Split>,
    pub(super) slots: BTreeMap<Slot, SlotRow>,
    pub(super) queues: BTreeMap<QueueId, QueueRow>,
    pub(super) groups: BTreeMap<(QueueId, u32), GroupRow>,
    pub(super) tombstones: BTreeMap<QueueId, TombstoneRow>,
    /// The lanes that are awake.
    pub(super) lanes: BTreeMap<LaneId, LaneRow>,
    pub(super) packs: BTreeMap<LanePackKey, Box<LanePack>>,
    pub(super) dead_letters: BTreeMap<DeadLetterId, DeadLetter>,
    pub(super) requests: KeptTable<RequestRow>,
    pub(super) settled: KeptTable<SettledRow>,
    pub(super) bundles: BTreeMap<BundleId, BundleRow>,
    pub(super) nack_contexts: BTreeMap<BundleId, Vec<NackContext>>,
    pub(super) offset_floors: BTreeMap<(QueueId, Slot), Offset>,
    pub(super) lane_starts: BTreeMap<LaneId, Offset>,
    pub(super) addressees: BTreeMap<(LaneId, Offset), String>,
    pub(super) messages: MessageTables,
    pub(super) controls: ControlTable,
    pub(super) state: StateTable,
}

impl Tables {
    pub(super) fn new(meta: MetaRow) -> Self {
        Self {
            meta,
            has_meta: true,
            split: None,
            slots: BTreeMap::new(),
            queues: BTreeMap::new(),
            groups: BTreeMap::new(),
            tombstones: BTreeMap::new(),
            lanes: BTreeMap::new(),
            packs: BTreeMap::new(),
            dead_letters: BTreeMap::new(),
            requests: KeptTable::new(),
            settled: KeptTable::new(),
            bundles: BTreeMap::new(),
            nack_contexts: BTreeMap::new(),
            offset_floors: BTreeMap::new(),
            lane_starts: BTreeMap::new(),
            addressees: BTreeMap::new(),
            messages: MessageTables::default(),
            controls: ControlTable::default(),
            state: StateTable::default(),
        }
    }

    pub(super) fn contains(&self, key: RowKey) -> bool {
        match key {
            RowKey::Meta => true,
            RowKey::Split => self.split.is_some(),
            RowKey::Slot(slot) => self.slots.contains_key(&slot),
            RowKey::Queue(queue) => self.queues.contains_key(&queue),
            RowKey::Group(queue, number) => self.groups.contains_key(&(queue, number)),
            RowKey::Tombstone(queue) => self.tombstones.contains_key(&queue),
            RowKey::Lane(lane) => self.lanes.contains_key(&lane),
            RowKey::DeadLetter(id) => self.dead_letters.contains_key(&id),
            RowKey::Request(number) => self.requests.contains(number),
            RowKey::Settled(number) => self.settled.contains(number),
            RowKey::Bundle(id) => self.bundles.contains_key(&id),
            RowKey::NackContexts(id) => self.nack_contexts.contains_key(&id),
            RowKey::OffsetFloor(queue, slot) => self.offset_floors.contains_key(&(queue, slot)),
            RowKey::LaneStart(lane) => self.lane_starts.contains_key(&lane),
            RowKey::Addressee(lane, offset) => self.addressees.contains_key(&(lane, offset)),
            RowKey::Messages(key) => self.messages.contains(key),
            RowKey::Controls(key) => self.controls.get(key).is_some(),
            RowKey::State(key) => self.state.contains(key),
            RowKey::LanePack(queue, first) => self.packs.contains_key(&(queue, first)),
        }
    }

    pub(super) fn row(&self, key: RowKey) -> Option<Row> {
        match key {
            RowKey::Meta => Some(Row::Meta(Box::new(self.meta.clone()))),
            RowKey::Split => self.split.map(Row::Split),
            RowKey::Slot(slot) => self.slots.get(&slot).copied().map(Row::Slot),
            RowKey::Queue(queue) => self
                .queues
                .get(&queue)
                .cloned()
                .map(|row| Row::Queue(Box::new(row))),
            RowKey::Group(queue, number) => self.groups.get(&(queue, number)).cloned().map(Row::Group),
            RowKey::Tombstone(queue) => self.tombstones.get(&queue).copied().map(Row::Tombstone),
            RowKey::Lane(lane) => self.lanes.get(&lane).cloned().map(|row| Row::Lane(Box::new(row))),
            RowKey::DeadLetter(id) => self
                .dead_letters
                .get(&id)
                .cloned()
                .map(|row| Row::DeadLetter(Box::new(row))),
            RowKey::Request(number) => self
                .requests
                .get(number)
                .map(|row| Row::Request(Box::new(row.into_owned()))),
            RowKey::Settled(number) => self
                .settled
                .get(number)
                .map(|row| Row::Settled(Box::new(row.into_owned()))),
            RowKey::Bundle(id) => self
                .bundles
                .get(&id)
                .cloned()
                .map(|row| Row::Bundle(Box::new(row))),
            RowKey::NackContexts(id) => self.nack_contexts.get(&id).cloned().map(Row::NackContexts),
            RowKey::OffsetFloor(queue, slot) => self
                .offset_floors
                .get(&(queue, slot))
                .copied()
                .map(Row::OffsetFloor),
            RowKey::LaneStart(lane) => self.lane_starts.get(&lane).copied().map(Row::LaneStart),
            RowKey::Addressee(lane, offset) => {
                self.addressees.get(&(lane, offset)).cloned().map(Row::Addressee)
            }
            RowKey::Messages(key) => self.messages.row(key).map(Row::Messages),
            RowKey::Controls(key) => self.controls.get(key).cloned().map(Row::Controls),
            RowKey::State(key) => self.state.row(key).map(Row::State),
            RowKey::LanePack(queue, first) => self.packs.get(&(queue, first)).cloned().map(Row::LanePack),
        }
    }

    /// Stores a row; false when it is of another kind than its key.
    pub(super) fn put(&mut self, key: RowKey, row: Row) -> bool {
        match (key, row) {
            (RowKey::Meta, Row::Meta(row)) => {
                self.meta = *row;
                self.has_meta = true;
            }
            (RowKey::Split, Row::Split(row)) => self.split = Some(row),
            (RowKey::Slot(slot), Row::Slot(row)) => {
                self.slots.insert(slot, row);
            }
            (RowKey::Queue(queue), Row::Queue(row)) if queue == row.id => {
                self.queues.insert(queue, *row);
            }
            (RowKey::Group(queue, number), Row::Group(row)) => {
                self.groups.insert((queue, number), row);
            }
            (RowKey::Tombstone(queue), Row::Tombstone(row)) => {
                self.tombstones.insert(queue, row);
            }
            (RowKey::Lane(lane), Row::Lane(row)) => {
                self.lanes.insert(lane, *row);
            }
            (RowKey::DeadLetter(id), Row::DeadLetter(row)) if id == row.id => {
                self.dead_letters.insert(id, *row);
            }
            (RowKey::Request(number), Row::Request(row)) => {
                self.requests.insert(number, *row);
            }
            (RowKey::Settled(number), Row::Settled(row)) => {
                self.settled.insert(number, *row);
            }
            (RowKey::Bundle(id), Row::Bundle(row)) => {
                self.bundles.insert(id, *row);
            }
            (RowKey::NackContexts(id), Row::NackContexts(row)) => {
                self.nack_contexts.insert(id, row);
            }
            (RowKey::OffsetFloor(queue, slot), Row::OffsetFloor(row)) => {
                self.offset_floors.insert((queue, slot), row);
            }
            (RowKey::LaneStart(lane), Row::LaneStart(row)) => {
                self.lane_starts.insert(lane, row);
            }
            (RowKey::Addressee(lane, offset), Row::Addressee(group)) => {
                self.addressees.insert((lane, offset), group);
            }
            (RowKey::Messages(key), Row::Messages(row)) => return self.messages.put(key, row),
            (RowKey::Controls(key), Row::Controls(row)) => return self.controls.put(key, row),
            (RowKey::State(key), Row::State(row)) => return self.state.put(key, row),
            (RowKey::LanePack(queue, first), Row::LanePack(pack)) => {
                self.packs.insert((queue, first), pack);
            }
            (_, _) => return false,
        }
        true
    }

    pub(super) fn remove(&mut self, key: RowKey) {
        match key {
            RowKey::Meta => self.has_meta = false,
            RowKey::Split => self.split = None,
            RowKey::Slot(slot) => drop(self.slots.remove(&slot)),
            RowKey::Queue(queue) => drop(self.queues.remove(&queue)),
            RowKey::Group(queue, number) => drop(self.groups.remove(&(queue, number))),
            RowKey::Tombstone(queue) => drop(self.tombstones.remove(&queue)),
            RowKey::Lane(lane) => drop(self.lanes.remove(&lane)),
            RowKey::DeadLetter(id) => drop(self.dead_letters.remove(&id)),
            RowKey::Request(number) => self.requests.remove(number),
            RowKey::Settled(number) => self.settled.remove(number),
            RowKey::Bundle(id) => drop(self.bundles.remove(&id)),
            RowKey::NackContexts(id) => drop(self.nack_contexts.remove(&id)),
            RowKey::OffsetFloor(queue, slot) => drop(self.offset_floors.remove(&(queue, slot))),
            RowKey::LaneStart(lane) => drop(self.lane_starts.remove(&lane)),
            RowKey::Addressee(lane, offset) => drop(self.addressees.remove(&(lane, offset))),
            RowKey::Messages(key) => self.messages.remove(key),
            RowKey::Controls(key) => drop(self.controls.remove(key)),
            RowKey::State(key) => self.state.remove(key),
            RowKey::LanePack(queue, first) => drop(self.packs.remove(&(queue, first))),
        }
    }

    /// Keys of all rows beyond `after`, ascending. The chain must list every table, in the order of
    /// [`RowKey`]'s variants. The compiler checks neither.
    pub(super) fn keys_after(&self, after: Option<RowKey>) -> impl Iterator<Item = RowKey> + '_ {
        let group = |(queue, number)| RowKey::Group(queue, number);
        (after.is_none().then_some(RowKey::Meta).into_iter())
            .chain(beyond(&self.slots, after, RowKey::Slot, |key| {
                let RowKey::Slot(slot) = key else { return None };
                Some(slot)
            }))
            .chain(beyond(&self.queues, after, RowKey::Queue, |key| {
                if let RowKey::Queue(queue) = key {
                    Some(queue)
                } else {
                    None
                }
            }))
            .chain(beyond(&self.groups, after, group, |key| {
                if let RowKey::Group(queue, number) = key {
                    Some((queue, number))
                } else {
                    None
                }
            }))
            .chain(beyond(&self.tombstones, after, RowKey::Tombstone, |key| {
                if let RowKey::Tombstone(queue) = key {
                    Some(queue)
                } else {
                    None
                }
            }))
            .chain(beyond(&self.lanes, after, RowKey::Lane, |key| {
                let RowKey::Lane(lane) = key else { return None };
                Some(lane)
            }))
            .chain(beyond(&self.dead_letters, after, RowKey::DeadLetter, |key| {
                if let RowKey::DeadLetter(id) = key {
                    Some(id)
                } else {
                    None
                }
            }))
            .chain(self.requests.keys_after(after))
            .chain(self.settled.keys_after(after))
            .chain(beyond(&self.bundles, after, RowKey::Bundle, |key| {
                if let RowKey::Bundle(id) = key {
                    Some(id)
                } else {
                    None
                }
            }))
            .chain(self.side_keys_after(after))
            .chain(self.messages.keys_after(after))
            .chain(self.split.map(|_| RowKey::Split).filter(|key| after < Some(*key)))
            .chain(self.controls.keys_after(after))
            .chain(self.addressee_keys_after(after))
            .chain(self.state.keys_after(after))
            .chain(self.pack_keys_after(after))
    }

    fn pack_keys_after(&self, after: Option<RowKey>) -> impl Iterator<Item = RowKey> + '_ {
        let row_key = |(queue, first)| RowKey::LanePack(queue, first);
        beyond(&self.packs, after, row_key, |key| {
            let RowKey::LanePack(queue, first) = key else {
                return None;
            };
            Some((queue, first))
        })
    }

    /// The part of [`Self::keys_after`] for `NackContexts`, `OffsetFloor` and `LaneStart`.
    fn side_keys_after(&self, after: Option<RowKey>) -> impl Iterator<Item = RowKey> + '_ {
        let floor = |(queue, slot)| RowKey::OffsetFloor(queue, slot);
        beyond(&self.nack_contexts, after, RowKey::NackContexts, |key| {
            if let RowKey::NackContexts(id) = key {
                Some(id)
            } else {
                None
            }
        })
        .chain(beyond(&self.offset_floors, after, floor, |key| {
            if let RowKey::OffsetFloor(queue, slot) = key {
                Some((queue, slot))
            } else {
                None
            }
        }))
        .chain(beyond(&self.lane_starts, after, RowKey::LaneStart, |key| {
            if let RowKey::LaneStart(lane) = key {
                Some(lane)
            } else {
                None
            }
        }))
    }
}

/// Keys of one table beyond `after`; `own` finds the table's own key in a row key.
pub(super) fn beyond<'a, K: Copy + Ord, V>(
    table: &'a BTreeMap<K, V>,
    after: Option<RowKey>,
    row_key: impl Fn(K) -> RowKey + 'a,
    own: impl Fn(RowKey) -> Option<K>,
) -> impl Iterator<Item = RowKey> + 'a {
    let from = after.and_then(own).map_or(Bound::Unbounded, Bound::Excluded);
    // If `after` belongs to a later table, all of this table's keys come before it.
    let passed = matches!(from, Bound::Unbounded)
        && table
            .first_key_value()
            .is_some_and(|(first, _)| after.is_some_and(|after| row_key(*first) < after));
    let keys_max = if passed { 0 } else { usize::MAX };
    table
        .range((from, Bound::Unbounded))
        .take(keys_max)
        .map(move |(key, _)| row_key(*key))
}
