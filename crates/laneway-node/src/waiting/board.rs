//! The readiness of all partitions as this gateway knows it, and the requests that sleep on it.
//!
//! **Invariant.** While an entry has unreserved work and a matching request sleeps, another matching request
//! has been woken. That request wakes the next one when it takes a ticket or ends, if work is left.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use laneway_core::ids::{PartitionId, QueueId};
use laneway_replica::ready::{Consumer, ReadyKey, ReadySink};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::{Interest, Query};

/// More polls count as this many, so that their coming and going changes nothing.
pub(super) const POLLS_MAX: u8 = 64;

/// A queue within one partition.
pub(super) type Place = (QueueId, PartitionId);

#[derive(Debug, Default)]
pub(crate) struct Board(Mutex<State>);

#[derive(Debug, Default)]
pub(super) struct State {
    topics: BTreeMap<Consumer, Topic>,
    /// Orders updates and waiters.
    version: u64,
}

/// The work and the waiters of one consumer.
#[derive(Debug, Default)]
pub(super) struct Topic {
    entries: BTreeMap<Place, Entry>,
    waiters: BTreeMap<u64, WaiterState>,
    /// The number of waiters by [`Interest::only_queue`].
    watched: BTreeMap<Option<QueueId>, usize>,
    /// Sleeping waiters by [`Interest::only_queue`], oldest first.
    sleeping: BTreeSet<(Option<QueueId>, u64)>,
}

#[derive(Debug, Default)]
pub(super) struct Entry {
    pub(super) count: usize,
    /// Claims of this gateway in flight.
    pub(super) reserved: usize,
    /// Version of the last update. The result of a claim corrects `count` only if no update came meanwhile.
    pub(super) version: u64,
    /// Version at which `count` last rose from zero.
    pub(super) since: u64,
    /// Set after a failed claim, and while this node waits for its turn.
    pub(super) retry_at: Option<Instant>,
}

#[derive(Debug)]
struct WaiterState {
    interest: Interest,
    notify: Arc<Notify>,
    /// The queue whose wake-up it must use or pass on.
    woken_for: Option<QueueId>,
    /// The catalog changed.
    interrupted: bool,
}

impl Entry {
    fn set(&mut self, count: usize, version: u64, retry_at: Option<Instant>) {
        if self.count == 0 {
            self.since = version;
        }
        (self.count, self.version, self.retry_at) = (count, version, retry_at);
    }

    fn is_available(&self) -> bool {
        self.count > self.reserved && self.retry_at.is_none_or(|at| at <= Instant::now())
    }
}

impl Board {
    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Publishes a message queue's count. Returns how many polls were ready for it.
    pub(super) fn publish_messages(&self, place: Place, count: usize) -> usize {
        let mut state = self.lock();
        let (polls, version) = (state.polls_for(place), state.next_version());
        let topic = state.topic(&Consumer::Messages);
        topic.update(place, |entry| entry.set(count, version, None));
        state.prune(&Consumer::Messages);
        polls
    }

    /// Publishes a count, but offers no request its new work before `until` or the next update.
    /// Returns when to [`Self::recheck`].
    pub(super) fn publish_held(&self, place: Place, count: usize, until: Instant) -> Option<Instant> {
        let mut state = self.lock();
        let version = state.next_version();
        let topic = state.topic(&Consumer::Messages);
        let mut held = None;
        topic.update(place, |entry| {
            if !entry.is_available() {
                let earlier = entry.retry_at.filter(|at| Instant::now() < *at);
                held = Some(earlier.map_or(until, |at| at.min(until)));
            }
            entry.set(count, version, held);
        });
        held
    }

    /// Wakes a poll if the place has messages by now.
    pub(super) fn recheck(&self, place: Place) {
        if let Some(topic) = self.lock().topics.get_mut(&Consumer::Messages) {
            topic.update(place, |_| ());
        }
    }

    /// Drops the counts of these sorted partitions.
    pub(super) fn forget(&self, partitions: &[PartitionId]) {
        self.lock().topics.retain(|_, topic| {
            topic
                .entries
                .retain(|place, entry| partitions.binary_search(&place.1).is_err() || entry.reserved > 0);
            !topic.is_empty()
        });
    }
}

impl ReadySink for Board {
    fn publish(&self, partition: PartitionId, key: &ReadyKey, count: usize) {
        let mut state = self.lock();
        if matches!(key.consumer, Consumer::Lane { .. }) && !state.is_watched(key) {
            return;
        }
        let version = state.next_version();
        state
            .topic(&key.consumer)
            .update((key.queue, partition), |entry| entry.set(count, version, None));
        state.prune(&key.consumer);
    }

    fn has_waiters(&self, key: &ReadyKey, count: usize) -> bool {
        let state = self.lock();
        let topic = state.topics.get(&key.consumer);
        topic.is_some_and(|topic| topic.sleepers(key.queue).take(count).count() == count)
    }

    fn reset(&self, partition: PartitionId) {
        self.forget(&[partition]);
    }
}

impl State {
    pub(super) fn next_version(&mut self) -> u64 {
        self.version += 1;
        self.version
    }

    pub(super) fn topic(&mut self, consumer: &Consumer) -> &mut Topic {
        self.topics.entry(consumer.clone()).or_default()
    }

    /// Frees the topic if nothing is left in it.
    pub(super) fn prune(&mut self, consumer: &Consumer) {
        if self.topics.get(consumer).is_some_and(Topic::is_empty) {
            self.topics.remove(consumer);
        }
    }

    fn is_watched(&self, key: &ReadyKey) -> bool {
        self.topics
            .get(&key.consumer)
            .is_some_and(|topic| topic.watched.contains_key(&Some(key.queue)))
    }

    pub(super) fn ready_partitions(&self, key: &ReadyKey) -> Vec<(PartitionId, usize)> {
        let (topic, queue) = (self.topics.get(&key.consumer), [key.queue]);
        let entries = topic.into_iter().flat_map(|topic| topic.available(&queue));
        entries
            .map(|((_, partition), entry)| (partition, entry.count))
            .collect()
    }

    /// What requests wait for, each once. `None` stands for several queues.
    pub(super) fn watched(&self) -> impl Iterator<Item = (&Consumer, Option<QueueId>)> {
        self.topics
            .iter()
            .flat_map(|(consumer, topic)| topic.watched.keys().map(move |queue| (consumer, *queue)))
    }

    /// Like [`Self::watched`], with the number of requests.
    pub(super) fn waiter_counts(&self) -> impl Iterator<Item = (Query, usize)> {
        self.topics.iter().flat_map(|(consumer, topic)| {
            let counts = topic.watched.iter();
            counts.map(|(queue, count)| ((consumer.clone(), *queue), *count))
        })
    }

    /// The polls of a message queue that sleep, or are leasing at this place.
    pub(super) fn polls_for(&self, place: Place) -> usize {
        self.topics.get(&Consumer::Messages).map_or(0, |topic| {
            let leasing = topic.entries.get(&place).map_or(0, |entry| entry.reserved);
            leasing + topic.sleepers(place.0).take(POLLS_MAX.into()).count()
        })
    }

    pub(super) fn sleeping(&self) -> usize {
        self.topics.values().map(|topic| topic.sleeping.len()).sum()
    }

    /// Ends the current or next sleep of the affected waiters.
    pub(super) fn interrupt(&mut self, is_affected: impl Fn(&Interest) -> bool) {
        for waiter in self
            .topics
            .values_mut()
            .flat_map(|topic| topic.waiters.values_mut())
        {
            if is_affected(&waiter.interest) {
                waiter.interrupted = true;
                waiter.notify.notify_one();
            }
        }
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.topics.is_empty()
    }
}

impl Topic {
    fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.waiters.is_empty()
    }

    /// Those that wait for this queue alone.
    fn sleepers(&self, queue: QueueId) -> impl Iterator {
        self.sleeping.range((Some(queue), 0)..=(Some(queue), u64::MAX))
    }

    pub(super) fn add_waiter(&mut self, id: u64, interest: Interest, notify: Arc<Notify>) {
        *self.watched.entry(interest.only_queue()).or_default() += 1;
        self.waiters.insert(
            id,
            WaiterState {
                interest,
                notify,
                woken_for: None,
                interrupted: false,
            },
        );
    }

    pub(super) fn remove_waiter(&mut self, id: u64) {
        self.pass_on(id);
        let Some(waiter) = self.waiters.remove(&id) else {
            return;
        };
        let queue = waiter.interest.only_queue();
        let watchers = self.watched.entry(queue).or_default();
        *watchers -= 1;
        if *watchers == 0 {
            self.watched.remove(&queue);
            if matches!(waiter.interest.consumer, Consumer::Lane { .. }) {
                self.entries.retain(|place, _| Some(place.0) != queue);
            }
        }
    }

    /// Changes an entry, and wakes a waiter if it then has unreserved work.
    pub(super) fn update(&mut self, place: Place, change: impl FnOnce(&mut Entry)) {
        let entry = self.entries.entry(place).or_default();
        change(entry);
        if entry.is_available() {
            self.wake_one(place.0);
        } else if entry.count == 0 && entry.reserved == 0 {
            self.entries.remove(&place);
        }
    }

    /// Entries of these sorted queues that have unreserved work.
    pub(super) fn available<'a>(&'a self, queues: &'a [QueueId]) -> impl Iterator<Item = (Place, &'a Entry)> {
        let bounds = queues.first().zip(queues.last()).into_iter();
        bounds
            .flat_map(|(first, last)| {
                self.entries
                    .range((*first, PartitionId(0))..=(*last, PartitionId(u16::MAX)))
            })
            .filter(|(place, entry)| entry.is_available() && queues.binary_search(&place.0).is_ok())
            .map(|(place, entry)| (*place, entry))
    }

    fn wake_one(&mut self, queue: QueueId) {
        let sleeping = |key| self.sleeping.range((key, 0)..=(key, u64::MAX)).copied();
        let of_several = sleeping(None).find(|(_, id)| self.waiters[id].interest.covers(queue));
        let oldest = sleeping(Some(queue))
            .take(1)
            .chain(of_several)
            .min_by_key(|(_, id)| *id);
        if let Some(key) = oldest
            && let Some(waiter) = self.waiters.get_mut(&key.1)
        {
            self.sleeping.remove(&key);
            waiter.woken_for = Some(queue);
            waiter.notify.notify_one();
        }
    }

    /// Wakes the next waiter if the queue that woke this one still has work.
    pub(super) fn pass_on(&mut self, id: u64) {
        let woken_for = self
            .waiters
            .get_mut(&id)
            .and_then(|waiter| waiter.woken_for.take());
        if let Some(queue) = woken_for
            && self.available(&[queue]).next().is_some()
        {
            self.wake_one(queue);
        }
    }

    /// Marks the waiter as sleeping, unless it has work or was interrupted.
    pub(super) fn try_sleep(&mut self, id: u64, interest: &Interest) -> bool {
        let interrupted = self
            .waiters
            .get_mut(&id)
            .is_some_and(|waiter| std::mem::take(&mut waiter.interrupted));
        let sleeps = !interrupted && self.available(&interest.queues).next().is_none();
        if sleeps {
            self.sleeping.insert((interest.only_queue(), id));
        }
        sleeps
    }

    pub(super) fn end_sleep(&mut self, id: u64, interest: &Interest) {
        self.sleeping.remove(&(interest.only_queue(), id));
    }
}
