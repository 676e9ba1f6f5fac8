//! Limits per key. A key's messages are in one slot, so its partition enforces them alone.
//!
//! The lanes of a key that is paused or at a limit leave the ready order, so they cost other keys nothing.

use std::collections::{BTreeMap, BTreeSet};

use xxhash_rust::xxh3::xxh3_64;

use super::keys_of;
use crate::ids::{LaneId, QueueId};
use crate::messages::controls::{KeyRate, SlotKey};
use crate::messages::limits::Limit;
use crate::messages::{MessageKey, MessageLane, Position, Queue};
use crate::partition::messages::index::{PageSummary, rekey, set_member};
use crate::partition::messages::{Engine, MessageTables};
use crate::time::LeaseTime;

/// The keys of a queue that has per-key limits, or a paused group.
#[derive(Debug, Default, PartialEq)]
pub(in crate::partition::messages) struct KeyIndex {
    limit: Limit,
    /// The limits that replace `limit`, by the hash of the key.
    own_limits: BTreeMap<u64, Limit>,
    /// The hashes of the paused keys.
    paused: BTreeSet<u64>,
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

/// `None` for messages without a key, which no per-key limit binds.
fn key_of(lane: &MessageLane) -> Option<SlotKey> {
    let (_, key) = lane.name.priority_and_key();
    (!key.is_empty()).then(|| SlotKey {
        queue: lane.queue,
        hash: xxh3_64(key.as_bytes()),
        slot: lane.name.slot,
    })
}

impl KeyIndex {
    pub(in crate::partition::messages) fn of(queue: &Queue) -> Option<Box<Self>> {
        let hash = |key: &str| xxh3_64(key.as_bytes());
        queue.limits_groups().then(|| {
            Box::new(Self {
                limit: queue.key_limit(),
                own_limits: queue
                    .group_limits()
                    .map(|(key, limit)| (hash(key), limit))
                    .collect(),
                paused: queue.group_pauses().map(|(key, _)| hash(key)).collect(),
                ..Self::default()
            })
        })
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

    pub(in crate::partition::messages) fn held_lanes(&self) -> impl Iterator<Item = LaneId> {
        let limited = self.held_by_rate.union(&self.held_by_in_flight);
        limited.chain(&self.held_by_pause).copied()
    }

    fn limit_of(&self, key: SlotKey) -> Limit {
        self.own_limits.get(&key.hash).copied().unwrap_or(self.limit)
    }

    fn room(&self, key: SlotKey) -> u64 {
        let in_flight = self.in_flight.get(&key).copied().unwrap_or(0);
        (self.limit_of(key).in_flight_max).map_or(u64::MAX, |max| u64::from(max).saturating_sub(in_flight))
    }

    fn lanes_of(&self, key: SlotKey) -> Vec<LaneId> {
        let lanes = self.lanes.range((key, LaneId(0))..=(key, LaneId(u64::MAX)));
        lanes.map(|(_, lane)| *lane).collect()
    }
}

impl MessageTables {
    fn limited_key(&self, id: LaneId) -> Option<(&KeyIndex, SlotKey)> {
        let lane = &self.lanes[&id];
        Some((self.index.queues[&lane.queue].keys.as_deref()?, key_of(lane)?))
    }

    fn key_debt_us(&self, key: SlotKey, now: LeaseTime) -> u64 {
        let row = self.key_rates.get(&key);
        row.map_or(0, |row| row.busy_until.0.saturating_sub(now.0))
    }

    /// Updates whether a limit holds back a lane that has a message to deliver, and returns whether it is
    /// ready.
    pub(in crate::partition::messages) fn classify_key(&mut self, id: LaneId, has_message: bool) -> bool {
        let Some((index, key)) = self.limited_key(id) else {
            return has_message;
        };
        let is_paused = index.paused.contains(&key.hash);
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

    /// Takes tokens from the key of a lane.
    pub(in crate::partition::messages) fn charge_key(&mut self, id: LaneId, messages: usize) {
        let Some((index, key)) = self.tables.limited_key(id) else {
            return;
        };
        let Some(rate) = index.limit_of(key).rate.filter(|_| messages > 0) else {
            return;
        };
        let now = self.now.lease;
        let tokens = u32::try_from(messages).expect("at most one batch");
        let debt_us = rate.spend(self.tables.key_debt_us(key, now), tokens);
        let row = KeyRate {
            busy_until: LeaseTime(now.0 + debt_us),
            blocked_until: (rate.available(debt_us) == 0).then(|| LeaseTime(now.0 + rate.wait_us(debt_us))),
        };
        self.set_key_rate(key, Some(row));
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
        let keys = self
            .tables
            .index
            .queues
            .get(&key.queue)
            .and_then(|index| index.keys.as_ref());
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

    /// Applies changed per-key limits and pauses to the messages that the queue has. Only a key whose rate
    /// has changed gets a full bucket.
    pub(in crate::partition::messages) fn switch_key_limits(&mut self, queue: &Queue) {
        let id = queue.queue_id();
        let lanes = self.tables.index.queues[&id].lanes.clone();
        let mut keys = KeyIndex::of(queue);
        if let Some(keys) = &mut keys {
            for &lane in &lanes {
                let row = &self.tables.lanes[&lane];
                keys.set_lane(lane, row, true);
                for (_, records) in self
                    .tables
                    .pages
                    .range(Position::start_of(lane)..=Position::end_of(lane))
                {
                    keys.recount(row, 0, PageSummary::of(records).counts.in_flight);
                }
            }
        }
        let old = self.tables.index.queues[&id].keys.as_deref();
        let rate = |index: Option<&KeyIndex>, key| index?.limit_of(key).rate;
        let buckets = self.tables.key_rates.range(keys_of(id, 0..=u64::MAX));
        let changed: Vec<_> = buckets
            .map(|(key, _)| *key)
            .filter(|key| rate(old, *key) != rate(keys.as_deref(), *key))
            .collect();
        self.tables.index.queue_mut(id).keys = keys;
        for key in changed {
            self.set_key_rate(key, None);
        }
        lanes.into_iter().for_each(|lane| self.update_ready(lane));
    }
}
