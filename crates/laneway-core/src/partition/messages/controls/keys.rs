//! Limits per key. A key's messages are in one slot, so its partition enforces them alone.
//!
//! The lanes of a key that is paused or at a limit leave the ready order, so they cost other keys nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use xxhash_rust::xxh3::xxh3_64;

use super::keys_of;
use crate::ids::{LaneId, QueueId};
use crate::messages::controls::{KeyRate, SlotKey};
use crate::messages::limits::{Limit, Rate};
use crate::messages::{MessageKey, MessageLane, Position, Queue};
use crate::partition::messages::index::{PageSummary, rekey, set_member};
use crate::partition::messages::{Engine, MessageTables};
use crate::time::LeaseTime;

/// What can hold back the keys of a queue.
#[derive(Debug, Default, PartialEq)]
struct KeyLimits {
    /// False if nothing can.
    is_set: bool,
    limit: Limit,
    /// The limits that replace `limit`, by the hash of the key.
    own_limits: BTreeMap<u64, Limit>,
    /// The hashes of the paused keys.
    paused: BTreeSet<u64>,
}

/// The keys of a queue. One that takes groups has this even without limits, so that its first pause or limit
/// need not visit every key.
#[derive(Debug, Default, PartialEq)]
pub(in crate::partition::messages) struct KeyIndex {
    limits: KeyLimits,
    /// A key has a lane for each priority and source.
    lanes: BTreeSet<(SlotKey, LaneId)>,
    in_flight: BTreeMap<SlotKey, u64>,
    /// Lanes that would be ready but for the rate.
    pub(super) held_by_rate: BTreeSet<LaneId>,
    /// Lanes that would be ready but for the messages in flight.
    pub(super) held_by_in_flight: BTreeSet<LaneId>,
    /// Lanes that would be ready but for their key's pause.
    pub(super) held_by_pause: BTreeSet<LaneId>,
}

/// A key's rate as it is now.
#[derive(Clone, Copy)]
pub(in crate::partition::messages) struct KeyBucket {
    key: SlotKey,
    pub(in crate::partition::messages) rate: Rate,
    pub(in crate::partition::messages) debt_us: u64,
}

impl KeyBucket {
    pub(in crate::partition::messages) fn with_debt(self, debt_us: u64) -> Self {
        Self { debt_us, ..self }
    }
}

/// `None` for messages without a key, which no per-key limit binds.
fn key_of(lane: &MessageLane) -> Option<SlotKey> {
    #[cfg(test)]
    crate::partition::messages::tests::count_lane_visit();
    let (_, key) = lane.name.priority_and_key();
    (!key.is_empty()).then(|| SlotKey {
        queue: lane.queue,
        hash: hash_of(key),
        slot: lane.name.slot,
    })
}

fn hash_of(key: &str) -> u64 {
    xxh3_64(key.as_bytes())
}

fn has_key_index(queue: &Queue) -> bool {
    queue.takes_groups() || queue.limits_groups()
}

impl KeyLimits {
    fn of(queue: &Queue) -> Self {
        let own_limits = queue.group_limits().map(|(key, limit)| (hash_of(key), limit));
        Self {
            is_set: queue.limits_groups(),
            limit: queue.key_limit(),
            own_limits: own_limits.collect(),
            paused: queue.group_pauses().map(|(key, _)| hash_of(key)).collect(),
        }
    }

    fn limit_of(&self, hash: u64) -> Limit {
        self.own_limits.get(&hash).copied().unwrap_or(self.limit)
    }

    /// The hashes of the keys whose limit or pause may differ in `other`, as ascending ranges.
    fn differences(&self, other: &Self) -> Vec<RangeInclusive<u64>> {
        if self.limit != other.limit {
            return vec![0..=u64::MAX];
        }
        let limited = self.own_limits.keys().chain(other.own_limits.keys());
        let changed = limited.filter(|hash| self.limit_of(**hash) != other.limit_of(**hash));
        let hashes: BTreeSet<_> = changed
            .chain(self.paused.symmetric_difference(&other.paused))
            .collect();
        hashes.into_iter().map(|hash| *hash..=*hash).collect()
    }
}

impl KeyIndex {
    pub(in crate::partition::messages) fn of(queue: &Queue) -> Option<Box<Self>> {
        has_key_index(queue).then(|| {
            Box::new(Self {
                limits: KeyLimits::of(queue),
                ..Self::default()
            })
        })
    }

    pub(in crate::partition::messages) fn exception_count(&self) -> usize {
        self.limits.own_limits.len() + self.limits.paused.len()
    }

    fn set_limits(&mut self, limits: KeyLimits) {
        if !limits.is_set {
            self.held_by_rate.clear();
            self.held_by_in_flight.clear();
            self.held_by_pause.clear();
        }
        self.limits = limits;
    }

    pub(in crate::partition::messages) fn set_lane(&mut self, id: LaneId, lane: &MessageLane, exists: bool) {
        if let Some(key) = key_of(lane) {
            set_member(&mut self.lanes, (key, id), exists);
        }
    }

    pub(in crate::partition::messages) fn recount(&mut self, lane: &MessageLane, old: u64, new: u64) {
        if old != new
            && let Some(key) = key_of(lane)
        {
            let count = self.in_flight.remove(&key).unwrap_or(0) + new - old;
            self.in_flight.extend((count > 0).then_some((key, count)));
        }
    }

    fn limit_of(&self, key: SlotKey) -> Limit {
        self.limits.limit_of(key.hash)
    }

    fn room(&self, key: SlotKey) -> u64 {
        let in_flight = self.in_flight.get(&key).copied().unwrap_or(0);
        (self.limit_of(key).in_flight_max).map_or(u64::MAX, |max| u64::from(max).saturating_sub(in_flight))
    }

    fn lanes_of(&self, key: SlotKey) -> Vec<LaneId> {
        self.lanes_in(key..=key).collect()
    }

    fn lanes_in(&self, keys: RangeInclusive<SlotKey>) -> impl Iterator<Item = LaneId> {
        let range = (*keys.start(), LaneId(0))..=(*keys.end(), LaneId(u64::MAX));
        self.lanes.range(range).map(|(_, lane)| *lane)
    }

    /// The lanes of a group in all slots, and those of any other with the same hash.
    pub(super) fn group_lanes(&self, queue: QueueId, group: &str) -> BTreeSet<LaneId> {
        let hash = hash_of(group);
        self.lanes_in(keys_of(queue, hash..=hash)).collect()
    }
}

impl MessageTables {
    /// The queue's keys, if a limit or a pause can hold one back.
    fn limited_keys(&self, queue: QueueId) -> Option<&KeyIndex> {
        self.index.queues[&queue]
            .keys
            .as_deref()
            .filter(|keys| keys.limits.is_set)
    }

    fn limited_key(&self, id: LaneId) -> Option<(&KeyIndex, SlotKey)> {
        let lane = &self.lanes[&id];
        Some((self.limited_keys(lane.queue)?, key_of(lane)?))
    }

    /// Indexes the keys of all of a queue's lanes.
    fn index_keys(&self, queue: &Queue) -> Option<Box<KeyIndex>> {
        let mut keys = KeyIndex::of(queue)?;
        for &lane in &self.index.queues[&queue.queue_id()].lanes {
            let row = &self.lanes[&lane];
            keys.set_lane(lane, row, true);
            for (_, records) in self
                .pages
                .range(Position::start_of(lane)..=Position::end_of(lane))
            {
                keys.recount(row, 0, PageSummary::of(records).counts.in_flight);
            }
        }
        Some(keys)
    }

    fn key_debt_us(&self, key: SlotKey, now: LeaseTime) -> u64 {
        let row = self.key_rates.get(&key);
        row.map_or(0, |row| row.busy_until.0.saturating_sub(now.0))
    }

    /// `None` unless the lane's key has a rate.
    pub(in crate::partition::messages) fn key_bucket(&self, id: LaneId, now: LeaseTime) -> Option<KeyBucket> {
        let (index, key) = self.limited_key(id)?;
        Some(KeyBucket {
            key,
            rate: index.limit_of(key).rate?,
            debt_us: self.key_debt_us(key, now),
        })
    }

    /// Until when its key's rate blocks a live lane.
    pub fn key_blocked_until(&self, id: LaneId) -> Option<LeaseTime> {
        self.key_rates.get(&key_of(self.live_lane(id)?)?)?.blocked_until
    }

    /// Updates whether a limit holds back a lane that has a message to deliver, and returns whether it is
    /// ready.
    pub(in crate::partition::messages) fn classify_key(&mut self, id: LaneId, has_message: bool) -> bool {
        let Some((index, key)) = self.limited_key(id) else {
            return has_message;
        };
        let is_paused = index.limits.paused.contains(&key.hash);
        let is_wanted = has_message && !is_paused;
        let is_full = index.room(key) == 0;
        let is_blocked = self
            .key_rates
            .get(&key)
            .is_some_and(|row| row.blocked_until.is_some());
        if let Some(index) = &mut self.index.queue_mut(key.queue).keys {
            set_member(&mut index.held_by_pause, id, has_message && is_paused);
            set_member(&mut index.held_by_in_flight, id, is_wanted && is_full);
            set_member(&mut index.held_by_rate, id, is_wanted && is_blocked);
        }
        is_wanted && !is_full && !is_blocked
    }

    /// How many messages the key of a ready lane allows now.
    pub(in crate::partition::messages) fn key_room(&self, id: LaneId, now: LeaseTime) -> usize {
        let Some((index, key)) = self.limited_key(id) else {
            return usize::MAX;
        };
        let tokens = index
            .limit_of(key)
            .rate
            .map(|rate| rate.available(self.key_debt_us(key, now)));
        let room = index.room(key).min(tokens.map_or(u64::MAX, u64::from));
        assert!(room > 0, "lane {id:?} is ready, but {key:?} is at its limit");
        usize::try_from(room).unwrap_or(usize::MAX)
    }
}

impl Engine<'_> {
    /// A change in one lane of a key can stop or free its others.
    pub(in crate::partition::messages) fn refresh_key(&mut self, id: LaneId) {
        if let Some((index, key)) = self.tables.limited_key(id) {
            for other in index.lanes_of(key).into_iter().filter(|other| *other != id) {
                self.update_ready(other);
            }
        }
    }

    /// Blocks the key until its bucket covers a job of `next_cost`.
    pub(in crate::partition::messages) fn store_bucket(&mut self, bucket: KeyBucket, next_cost: u32) {
        let (now, wait_us) = (self.now.lease, bucket.rate.wait_for_us(bucket.debt_us, next_cost));
        let row = KeyRate {
            busy_until: LeaseTime(now.0 + bucket.debt_us),
            blocked_until: (wait_us > 0).then_some(LeaseTime(now.0 + wait_us)),
        };
        self.set_key_rate(bucket.key, Some(row));
    }

    pub(in crate::partition::messages) fn pass_key_deadlines(&mut self) {
        let now = self.now.lease;
        for _ in 0..self.limits.expire_max {
            let Some(&(_, key)) = self
                .tables
                .index
                .key_deadlines
                .first()
                .filter(|first| first.0 <= now)
            else {
                return;
            };
            let row = KeyRate {
                blocked_until: None,
                ..self.tables.key_rates[&key]
            };
            self.set_key_rate(key, (row.busy_until > now).then_some(row));
        }
    }

    fn set_key_rate(&mut self, key: SlotKey, row: Option<KeyRate>) {
        let old = self.tables.key_rates.get(&key).copied();
        let deadlines = &mut self.tables.index.key_deadlines;
        rekey(
            deadlines,
            key,
            old.map(KeyRate::deadline),
            row.map(KeyRate::deadline),
        );
        if let Some(row) = row {
            self.touch(MessageKey::KeyRate(key));
            self.tables.key_rates.insert(key, row);
        } else {
            self.remove_row(MessageKey::KeyRate(key));
        }
        let keys = self.tables.limited_keys(key.queue);
        for lane in keys.map(|keys| keys.lanes_of(key)).unwrap_or_default() {
            self.update_ready(lane);
            self.notify(key.queue);
        }
    }

    pub(super) fn clear_key_rates(&mut self, queue: QueueId) {
        while let Some((&key, _)) = self.tables.key_rates.range(keys_of(queue, 0..=u64::MAX)).next() {
            self.set_key_rate(key, None);
        }
    }

    /// Applies changed per-key limits and pauses to the lanes of the keys that they concern. Only a key whose
    /// rate has changed gets a full bucket.
    ///
    /// Lanes take their turns in the order in which they become ready, so this order never changes: first the
    /// keys with a new bucket, and then the other lanes by id.
    pub(in crate::partition::messages) fn switch_key_limits(&mut self, old: &Queue, new: &Queue) {
        let id = new.queue_id();
        let has_lanes = self.tables.lane_count(id) > 0;
        if !has_lanes && self.tables.key_rates_from(id, None).next().is_none() {
            return;
        }
        if has_lanes && !has_key_index(old) {
            self.tables.index.queue_mut(id).keys = self.tables.index_keys(new);
        }
        let (before, after) = (KeyLimits::of(old), KeyLimits::of(new));
        let has_new_rate = |key: &SlotKey| before.limit_of(key.hash).rate != after.limit_of(key.hash).rate;
        let (mut refilled, mut lanes) = (Vec::new(), BTreeSet::new());
        for hashes in before.differences(&after) {
            let keys = keys_of(id, hashes);
            let buckets = self.tables.key_rates.range(keys.clone());
            refilled.extend(buckets.map(|(key, _)| *key).filter(has_new_rate));
            if let Some(index) = &self.tables.index.queues[&id].keys {
                lanes.extend(index.lanes_in(keys));
            }
        }
        if has_lanes {
            let keys = &mut self.tables.index.queue_mut(id).keys;
            keys.take_if(|_| !has_key_index(new));
            if let Some(keys) = keys {
                keys.set_limits(after);
            }
        }
        for key in refilled {
            self.set_key_rate(key, None);
        }
        lanes.into_iter().for_each(|lane| self.update_ready(lane));
    }
}
