//! Key packs. A packed record stays in the model, and only its value says where it is. So the model's reply
//! differs from the engine's if a leader proposes a transaction on a packed key, or unpacks a stale version.

use std::collections::BTreeSet;

use laneway_core::ids::Offset;
use laneway_core::messages::jobs::PackId;
use laneway_core::reply::Reply;
use laneway_core::state::{NewKeyPack, Record, RecordId, UnpackedKey, Value};

use crate::model::Model;

#[derive(Clone, Debug)]
pub(in crate::model) struct Pack {
    expires: u64,
    /// The indexes of its entries that were not unpacked.
    remaining: BTreeSet<u16>,
}

/// The model does not know the order of a pack's entries.
fn packed_in(frame: Offset) -> Value {
    Value::Packed { frame, index: 0 }
}

impl Model {
    pub(in crate::model) fn pack_keys(&mut self, packs: Vec<NewKeyPack>) -> Reply {
        for new in packs {
            let slot = new.pack.slot();
            let is_unchanged = |&(frame, remaining): &(Offset, u16)| {
                let pack = self.live_pack(PackId { slot, frame });
                pack.is_some_and(|pack| pack.remaining.len() == usize::from(remaining))
            };
            if !new.records.iter().all(|id| self.may_pack(*id)) || !new.merged.iter().all(is_unchanged) {
                continue;
            }
            let frame = self.store_value(slot, new.block);
            for record in self.state.records.values_mut().filter(|it| it.id.slot == slot) {
                let is_merged = new.merged.iter().any(|(old, _)| record.value == packed_in(*old));
                if is_merged || new.records.contains(&record.id) {
                    record.value = packed_in(frame);
                }
            }
            for (frame, _) in new.merged {
                self.state.packs.remove(&PackId { slot, frame });
            }
            let (expires, remaining) = (new.pack.expires, (0..new.pack.count).collect());
            let pack = Pack { expires, remaining };
            self.state.packs.insert(PackId { slot, frame }, pack);
        }
        Reply::Ticked
    }

    pub(in crate::model) fn unpack_keys(&mut self, keys: Vec<UnpackedKey>) -> Reply {
        for UnpackedKey { record, block } in keys {
            let Value::Packed { frame, index } = record.value else {
                continue;
            };
            let slot = record.id.slot;
            let id = PackId { slot, frame };
            if self.live_pack(id).is_none_or(|it| !it.remaining.contains(&index)) {
                continue;
            }
            let packs = self.state.packs.entry(id);
            packs.and_modify(|pack| pack.remaining.retain(|other| *other != index));
            let value = Value::Stored(self.store_value(slot, block));
            let own = self.state.records.get_mut(&record.key);
            if let Some(own) = own.filter(|own| own.value == packed_in(frame)) {
                own.value = value;
            }
        }
        Reply::Ticked
    }

    fn live_pack(&self, id: PackId) -> Option<&Pack> {
        let pack = self.state.packs.get(&id);
        pack.filter(|pack| self.stamps.wall.0 < pack.expires)
    }

    fn may_pack(&self, id: RecordId) -> bool {
        let is_held = |record: &Record| {
            let mut prepared = self.state.prepared.values();
            prepared.any(|part| part.reads.contains(&record.key))
        };
        self.live_records()
            .any(|record| record.id == id && record.value.offset().is_some() && !is_held(record))
    }
}
