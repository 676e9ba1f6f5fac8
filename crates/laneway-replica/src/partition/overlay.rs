//! The *overlay* holds the dedup keys, request ids and lane tails (next offsets) of the leader's entries that
//! are not applied yet. The stores lack those, so the search for duplicates looks here first. See
//! `docs/internals/push-deduplication.md`.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use laneway_core::command::RequestKey;
use laneway_core::ids::{Offset, QueueId};
use laneway_core::time::WallTime;
use laneway_storage::dedup::DedupKey;

/// Identifies a lane by name, because it may not exist yet.
pub(super) type LaneKey = (QueueId, Arc<str>);

/// Predicted offsets hold only within an entry that was planned with no other in flight. Otherwise a request
/// that finds one of its keys here waits (`pipeline.rs`).
///
/// A command that may fail when it is applied, such as a transaction, makes later offsets in its lanes
/// unknown.
#[derive(Debug, Default)]
pub(super) struct Overlay {
    /// The proposal number of the entry being built. Each key and request id is stored with its entry's.
    entry: u64,
    /// Predicted tails; `None` if unknown.
    tails: HashMap<LaneKey, Option<u64>>,
    /// The predicted offset and stamp for each dedup key; `None` if unknown.
    keys: HashMap<DedupKey, (u64, Option<(Offset, WallTime)>)>,
    /// Request ids in flight.
    requests: HashMap<(String, u32), u64>,
    /// How many messages the receives of each entry ask of each queue.
    receives: BTreeMap<(QueueId, u64), usize>,
}

impl Overlay {
    pub(super) fn begin_entry(&mut self, proposal: u64) {
        self.entry = proposal;
        self.tails.clear();
    }

    /// The lane's predicted tail: `None` if no plan touches it, `Some(None)` if it is unknown.
    pub(super) fn tail(&self, lane: &LaneKey) -> Option<Option<u64>> {
        self.tails.get(lane).copied()
    }

    /// The key's predicted offset and stamp: `None` if no plan stores it, `Some(None)` if they are unknown.
    pub(super) fn stored(&self, key: DedupKey) -> Option<Option<(Offset, WallTime)>> {
        self.keys.get(&key).map(|(_, place)| *place)
    }

    /// Whether an entry in flight stores the key, and not the one being built.
    pub(super) fn is_in_earlier_entry(&self, key: DedupKey) -> bool {
        self.keys.get(&key).is_some_and(|(entry, _)| *entry != self.entry)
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

    /// Records a receive. Returns how many of the queue's messages the receives before it ask for.
    pub(super) fn add_receive(&mut self, queue: QueueId, wanted: usize) -> usize {
        let earlier = self.receives.range((queue, 0)..=(queue, u64::MAX));
        let ahead = earlier.map(|(_, count)| count).sum();
        *self.receives.entry((queue, self.entry)).or_default() += wanted;
        ahead
    }

    /// Call when the entry of `proposal` is applied: the machine and stores now hold its keys and answers.
    pub(super) fn forget_through(&mut self, proposal: u64) {
        self.keys.retain(|_, (entry, _)| *entry > proposal);
        self.receives.retain(|(_, entry), _| *entry > proposal);
        self.requests.retain(|_, entry| *entry > proposal);
    }

    /// Keeps the allocations for the next entry.
    pub(super) fn clear(&mut self) {
        self.tails.clear();
        self.keys.clear();
        self.requests.clear();
        self.receives.clear();
    }
}
