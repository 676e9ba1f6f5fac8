//! The rows of the state store.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use super::key_packs::KeyPacks;
use super::records::Records;
use super::values::Liveness;
use crate::ids::{BundleId, Slot};
use crate::partition::tables::beyond;
use crate::reply::StoreChange;
use crate::rows::RowKey;
use crate::state::{Key, PreparedChanges, PreparedMessages, SlotState, StateKey, StateRow, Value};

#[derive(Debug, Default)]
pub(in crate::partition) struct StateTable {
    pub(super) slots: BTreeMap<Slot, SlotState>,
    pub(super) records: Records,
    pub(super) packs: KeyPacks,
    pub(super) prepared: BTreeMap<BundleId, Arc<PreparedChanges>>,
    pub(in crate::partition) messages: BTreeMap<BundleId, Arc<PreparedMessages>>,
    /// Derived from `prepared`.
    pub(super) holds: BTreeMap<Key, Hold>,
    /// Derived from `slots` and `records`.
    pub(super) liveness: BTreeMap<Slot, Liveness>,
    /// What the payload store has not been told yet. It goes out with the outcome of the next command.
    pub(in crate::partition) changes: Vec<StoreChange>,
}

/// How many prepared transactions read and write a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Hold {
    readers: i32,
    pub(super) writers: i32,
}

impl StateTable {
    pub(in crate::partition) fn contains(&self, key: StateKey) -> bool {
        self.row(key).is_some()
    }

    pub(in crate::partition) fn row(&self, key: StateKey) -> Option<StateRow> {
        match key {
            StateKey::Slot(slot) => self.slots.get(&slot).copied().map(StateRow::Slot),
            StateKey::Record(id) => self.records.with_id(id).cloned().map(StateRow::Record),
            StateKey::Prepared(id) => self.prepared.get(&id).cloned().map(StateRow::Prepared),
            StateKey::PreparedMessages(id) => self.messages.get(&id).cloned().map(StateRow::PreparedMessages),
            StateKey::KeyPack(id) => self.packs.rows.get(&id).cloned().map(StateRow::KeyPack),
        }
    }

    /// Returns false if the row does not fit its key.
    pub(in crate::partition) fn put(&mut self, key: StateKey, row: StateRow) -> bool {
        match (key, row) {
            (StateKey::Slot(slot), StateRow::Slot(row)) if row.head <= row.tail => {
                self.slots.insert(slot, row);
            }
            (StateKey::Record(id), StateRow::Record(record))
                if id == record.id && !matches!(record.value, Value::Pending(_) | Value::Packed { .. }) =>
            {
                self.records.insert(record);
            }
            (StateKey::Prepared(id), StateRow::Prepared(prepared)) => {
                self.remove(key);
                self.count_holds(&prepared, 1);
                self.prepared.insert(id, prepared);
            }
            (StateKey::PreparedMessages(id), StateRow::PreparedMessages(prepared))
                if prepared.parts.iter().all(|part| part.is_sound(u32::MAX)) =>
            {
                self.messages.insert(id, prepared);
            }
            (StateKey::KeyPack(id), StateRow::KeyPack(pack)) if pack.is_sound() && pack.slot() == id.slot => {
                self.insert_pack(id, pack);
            }
            (_, _) => return false,
        }
        true
    }

    pub(in crate::partition) fn remove(&mut self, key: StateKey) {
        match key {
            StateKey::Slot(slot) => drop(self.slots.remove(&slot)),
            StateKey::Record(id) => self.records.remove(id),
            StateKey::KeyPack(id) => self.remove_pack(id),
            StateKey::PreparedMessages(id) => drop(self.messages.remove(&id)),
            StateKey::Prepared(id) => {
                if let Some(prepared) = self.prepared.remove(&id) {
                    self.count_holds(&prepared, -1);
                }
            }
        }
    }

    fn count_holds(&mut self, prepared: &PreparedChanges, change: i32) {
        let reads = prepared.reads.iter().map(|key| (key, false));
        for (key, writes) in reads.chain(prepared.changes.writes.iter().map(|(key, _)| (key, true))) {
            let hold = self.holds.entry(key.clone()).or_default();
            *(if writes {
                &mut hold.writers
            } else {
                &mut hold.readers
            }) += change;
            if *hold == Hold::default() {
                self.holds.remove(key);
            }
        }
    }

    pub(in crate::partition) fn keys_after(&self, after: Option<RowKey>) -> impl Iterator<Item = RowKey> {
        let slots = beyond(
            &self.slots,
            after,
            |slot| RowKey::State(StateKey::Slot(slot)),
            |key| {
                let RowKey::State(StateKey::Slot(slot)) = key else {
                    return None;
                };
                Some(slot)
            },
        );
        let start = if let Some(RowKey::State(StateKey::Record(id))) = after {
            Bound::Excluded(id)
        } else {
            Bound::Unbounded
        };
        let records = self
            .records
            .ids_from(start)
            .map(|record| RowKey::State(StateKey::Record(record.id)));
        let prepared = self
            .prepared
            .keys()
            .map(|id| StateKey::Prepared(*id))
            .chain(self.messages.keys().map(|id| StateKey::PreparedMessages(*id)))
            .map(RowKey::State);
        let packs = beyond(
            &self.packs.rows,
            after,
            |id| RowKey::State(StateKey::KeyPack(id)),
            |key| {
                let RowKey::State(StateKey::KeyPack(id)) = key else {
                    return None;
                };
                Some(id)
            },
        );
        slots
            .chain(records.take_while(move |key| after < Some(*key)))
            .chain(prepared.filter(move |key| after < Some(*key)))
            .chain(packs)
    }
}
