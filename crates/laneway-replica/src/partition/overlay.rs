//! What the leader has planned in the entry that it forms and in those in flight, as far as later commands depend on that.

use std::collections::HashMap;
use std::sync::Arc;

use laneway_core::command::RequestKey;
use laneway_core::ids::{Offset, QueueId};
use laneway_core::time::WallTime;
use laneway_storage::dedup::DedupKey;

/// A lane by name: it may not be born yet.
pub(super) type LaneKey = (QueueId, Arc<str>);

/// Plans of the entries that are not applied yet.
///
/// Predicted offsets hold only within an entry that was planned on an empty pipeline. Behind other entries, a request that finds
/// one of its keys here waits instead of using them (`pipeline.rs`).
///
/// A command that may come to nothing when it is applied makes what follows on its lanes *unsure*: it will be stored, or is there,
/// but nobody can say where before the entry is applied.
#[derive(Debug, Default)]
pub(super) struct Overlay {
    /// The proposal number of the entry being formed. Keys and request ids are stored with that of their entry.
    entry: u64,
    /// Predicted tails; `None` when unsure.
    tails: HashMap<LaneKey, Option<u64>>,
    /// Messages being stored, by dedup key; `None` when unsure.
    keys: HashMap<DedupKey, (u64, Option<(Offset, WallTime)>)>,
    /// Request ids in flight.
    requests: HashMap<(String, u32), u64>,
}

impl Overlay {
    pub(super) fn begin_entry(&mut self, proposal: u64) {
        self.entry = proposal;
        self.tails.clear();
    }

    /// The tail that the lane will have; `None` if no plan touches it, `Some(None)` if it is unsure.
    pub(super) fn tail(&self, lane: &LaneKey) -> Option<Option<u64>> {
        self.tails.get(lane).copied()
    }

    /// Where the message with this key will be; `None` if no plan stores one, `Some(None)` if it is unsure.
    pub(super) fn stored(&self, key: DedupKey) -> Option<Option<(Offset, WallTime)>> {
        self.keys.get(&key).map(|(_, place)| *place)
    }

    pub(super) fn in_flight(&self, request: &RequestKey) -> bool {
        self.requests.contains_key(&(request.id.clone(), request.part))
    }

    pub(super) fn set_tail(&mut self, lane: LaneKey, tail: Option<u64>) {
        self.tails.insert(lane, tail);
    }

    pub(super) fn add_key(&mut self, key: DedupKey, place: Option<(Offset, WallTime)>) {
        self.keys.insert(key, (self.entry, place));
    }

    pub(super) fn add_request(&mut self, request: &RequestKey) {
        self.requests
            .insert((request.id.clone(), request.part), self.entry);
    }

    /// Call when the entry of `proposal` is applied: the machine and the stores now hold its keys and answers.
    pub(super) fn forget_through(&mut self, proposal: u64) {
        self.keys.retain(|_, (entry, _)| *entry > proposal);
        self.requests.retain(|_, entry| *entry > proposal);
    }

    /// Keeps the room: the next entry needs as much.
    pub(super) fn clear(&mut self) {
        self.tails.clear();
        self.keys.clear();
        self.requests.clear();
    }
}
