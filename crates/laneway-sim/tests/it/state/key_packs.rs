//! Plays the leader, which packs keys by plans that may be stale, and unpacks them before a transaction.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use laneway_core::command::Command;
use laneway_core::ids::{Offset, Slot};
use laneway_core::messages::jobs::PackId;
use laneway_core::state::{
    Key, KeyLookups, KeyPack, KeyPackPlan, Kind, NewKeyPack, PackedValue, Record, Rejection, StateCommand,
    StatePart, UnpackedKey, Value,
};
use rand::prelude::*;

use super::World;

#[derive(Default)]
pub(super) struct Packs {
    frames: BTreeMap<PackId, Vec<PackedValue>>,
    /// The frame of the command that is being applied.
    proposed: Option<Vec<PackedValue>>,
    planned: Vec<KeyPackPlan>,
}

impl Packs {
    pub(super) fn note_stored(&mut self, slot: Slot, frame: Offset) {
        let entries = self.proposed.take();
        self.frames
            .extend(entries.map(|all| (PackId { slot, frame }, all)));
    }

    fn remaining(&self, id: PackId, pack: &KeyPack) -> impl Iterator<Item = &PackedValue> {
        let entries = (0..=u16::MAX).zip(&self.frames[&id]);
        entries.filter(|(index, _)| pack.holds(*index)).map(|(_, it)| it)
    }
}

/// Where a record's value is stored.
pub(super) fn frame_of(record: &Record) -> Option<Offset> {
    match record.value {
        Value::Packed { frame, .. } => Some(frame),
        _ => record.value.offset(),
    }
}

impl World {
    /// Proposes a pack that an earlier step has planned.
    pub(super) fn pack_keys(&mut self) {
        let Some(KeyPackPlan { records, small, now }) = self.packs.planned.pop() else {
            self.packs.planned = self.machine.key_packs_due(self.machine.stamps().wall, 0, 1);
            return;
        };
        let older = small
            .iter()
            .flat_map(|(id, pack)| self.packs.remaining(*id, pack));
        let mut entries: Vec<_> = older.filter(|it| it.deadline > now.0).cloned().collect();
        entries.extend(
            records
                .iter()
                .map(|record| PackedValue::new(record, Bytes::new())),
        );
        let new = NewKeyPack {
            records: records.iter().map(|record| record.id).collect(),
            merged: small
                .iter()
                .map(|(id, pack)| (id.frame, pack.remaining()))
                .collect(),
            pack: KeyPack::new(&entries, 100).expect("a plan has a record"),
            block: self.block(),
        };
        self.packs.proposed = Some(entries);
        self.apply(Command::State(StateCommand::PackKeys(vec![new])));
        let case = match (self.packs.proposed.take(), small.is_empty()) {
            (Some(_), _) => "PackRefused",
            (None, true) => "PackStored",
            (None, false) => "PackMerged",
        };
        self.seen.insert(case.to_owned());
    }

    pub(super) fn unpack_keys(&mut self, part: &StatePart) {
        let mut lookups = KeyLookups::default();
        if let Err(Rejection::Unsearched(places)) = self.machine.packed_records(part, &lookups) {
            for (pack, key) in places {
                lookups.search(pack, &self.packs.frames[&pack], key);
            }
        }
        let records = self.machine.packed_records(part, &lookups);
        for record in records.expect("every pack was searched") {
            let block = self.block();
            // Two requests may unpack the same key.
            for _ in 0..self.rng.random_range(1..=2) {
                let record = Arc::clone(&record);
                let keys = vec![UnpackedKey { record, block }];
                self.apply(Command::State(StateCommand::UnpackKeys(keys)));
            }
            self.seen.insert("KeyUnpacked".to_owned());
        }
    }

    /// The engine's records in memory and in packs, in key order.
    pub(super) fn all_records(&self) -> Vec<Record> {
        let mut all: Vec<_> = self.machine.records_from("").cloned().collect();
        for (id, pack) in self
            .machine
            .key_packs_to_list(&Key::new(Kind::Kv, "scope", ""), "")
        {
            all.extend(self.packs.remaining(id, &pack).map(|entry| entry.record(id, 0)));
        }
        all.sort_by(|a, b| a.key.cmp(&b.key));
        let counts = self.machine.state_counts();
        assert_eq!(counts.keys + counts.permits + counts.timers, all.len() as u64);
        all.into_iter().map(Arc::unwrap_or_clone).collect()
    }
}
