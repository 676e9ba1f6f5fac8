//! Pops that wait for a message. One lane that becomes claimable wakes one of them.

mod remote;

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use laneway_core::ids::{PartitionId, QueueId};
use laneway_raft::Peers;
use laneway_replica::Replicas;
use laneway_replica::parking::Parking as Sink;
use tokio::sync::{Notify, Semaphore};

use crate::api::{ErrorClass, ErrorCode, RequestError};
use crate::routing::Router;

pub(crate) use remote::{Interests, ReadyFrame, tell_interests};

/// Where a waiter waits: a queue's incarnation and a group.
pub(crate) type ParkingKey = (QueueId, Arc<str>);

/// What leaders elsewhere are told: the key, and the lane if only that one is waited for.
type Interest = (ParkingKey, Option<Arc<str>>);

/// The long polls of a node.
#[derive(Clone, Debug)]
pub(crate) struct Waiters {
    router: Arc<Router>,
    replicas: Arc<Replicas>,
    pub(crate) parking: Arc<Parking>,
    slots: Arc<Semaphore>,
}

impl Waiters {
    pub(crate) fn spawn_tasks(&self) -> Option<tokio::task::JoinHandle<()>> {
        Some(tokio::spawn(tell_interests(
            self.clone(),
            self.router.peers.clone()?,
        )))
    }

    pub(crate) fn new(router: Arc<Router>, parking: Arc<Parking>) -> Self {
        let replicas = Arc::clone(&router.replicas);
        let slots = Arc::new(Semaphore::new(replicas.limits.parked_pops_max as usize));
        Self {
            router,
            replicas,
            parking,
            slots,
        }
    }

    /// The right to wait for messages; there is a bound on those who do.
    pub(crate) fn parking_slot(&self) -> Result<tokio::sync::SemaphorePermit<'_>, RequestError> {
        self.slots.try_acquire().map_err(|_| {
            let message = format!(
                "{} requests wait for messages on this node, which is its limit; retry after a moment or raise parked_pops_max",
                self.replicas.limits.parked_pops_max
            );
            RequestError::of(ErrorClass::Overloaded, ErrorCode::Overloaded, message)
        })
    }
}

/// All parked pops of a node.
#[derive(Debug, Default)]
pub(crate) struct Parking {
    inner: Mutex<Inner>,
    parked: AtomicU64,
    peers: Option<Peers>,
    interests: Interests,
    /// Something is waited for that leaders elsewhere do not know of.
    news: Notify,
}

#[derive(Debug, Default)]
struct Inner {
    by_key: HashMap<ParkingKey, VecDeque<Arc<Waiter>>>,
    /// What leaders elsewhere have not been told.
    untold: HashSet<Interest>,
    /// They have been told nothing, or forgot it.
    all_untold: bool,
    /// Discovery pops: they also wait for queues that do not exist yet.
    discovery: Vec<Arc<Waiter>>,
}

#[derive(Debug)]
struct Waiter {
    /// Only this lane of the queue.
    lane: Option<Arc<str>>,
    slot: Mutex<Slot>,
    notify: Notify,
}

#[derive(Debug, Default)]
struct Slot {
    /// A lane to look at.
    lane: Option<Hint>,
    /// Another lane came while the waiter was woken already; it may have found nobody else.
    missed: bool,
    /// All is to be looked up anew, once that lane is.
    news: Option<Hint>,
}

/// Why a waiter was woken.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Hint {
    /// A lane of this partition can be claimed.
    Lane {
        key: ParkingKey,
        partition: PartitionId,
        lane: Arc<str>,
    },
    /// A queue it waits for is gone.
    QueueGone,
    /// Anything may have changed.
    LookAgain,
}

/// One parked pop. Dropping it takes it off the lists and passes an unused hint on.
#[derive(Debug)]
pub(crate) struct Parked {
    parking: Arc<Parking>,
    keys: Vec<ParkingKey>,
    waiter: Arc<Waiter>,
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Parking {
    /// With the way to other gateways, if there are any.
    pub(crate) fn new(peers: Option<Peers>) -> Arc<Self> {
        Arc::new(Self {
            peers,
            ..Self::default()
        })
    }

    /// Parks under each of `keys`; `discovery` also waits for new queues. From now on no hint is missed.
    pub(crate) fn park(
        self: &Arc<Self>,
        keys: Vec<ParkingKey>,
        lane: Option<Arc<str>>,
        discovery: bool,
    ) -> Parked {
        let waiter = Arc::new(Waiter {
            lane,
            slot: Mutex::default(),
            notify: Notify::new(),
        });
        let mut inner = locked(&self.inner);
        for key in &keys {
            inner
                .by_key
                .entry(key.clone())
                .or_default()
                .push_back(Arc::clone(&waiter));
        }
        if self.peers.is_some() {
            // Told every time: a lane that became claimable before leaders knew is found by the look that follows.
            let untold = keys.iter().map(|key| (key.clone(), waiter.lane.clone()));
            inner.untold.extend(untold);
            self.news.notify_one();
        }
        if discovery {
            inner.discovery.push(Arc::clone(&waiter));
        }
        drop(inner);
        self.parked.fetch_add(1, Ordering::Relaxed);
        Parked {
            parking: Arc::clone(self),
            keys,
            waiter,
        }
    }

    /// What is waited for here.
    fn all_interests(&self) -> Vec<Interest> {
        let mut inner = locked(&self.inner);
        inner.untold.clear();
        inner.interests().into_iter().collect()
    }

    /// What leaders elsewhere have not been told.
    fn take_news(&self) -> Vec<Interest> {
        let mut inner = locked(&self.inner);
        let mut untold = std::mem::take(&mut inner.untold);
        if std::mem::take(&mut inner.all_untold) {
            untold = inner.interests();
        }
        untold.into_iter().collect()
    }

    /// Wakes everyone who waits for any lane of `key`.
    fn look_again(&self, key: &ParkingKey) {
        let inner = locked(&self.inner);
        let waiters = inner.by_key.get(key).into_iter().flatten();
        waiters
            .filter(|waiter| waiter.lane.is_none())
            .for_each(|waiter| waiter.tell(Hint::LookAgain));
    }

    /// A lane became claimable: wakes the pop that has waited longest here and may take it; false when there is none.
    fn lane_ready(&self, key: &ParkingKey, partition: PartitionId, lane: &Arc<str>) -> bool {
        let inner = locked(&self.inner);
        let Some(waiters) = inner.by_key.get(key) else {
            return false;
        };
        for waiter in waiters {
            if waiter.lane.as_ref().is_some_and(|wanted| wanted != lane) {
                continue;
            }
            let hint = Hint::Lane {
                key: key.clone(),
                partition,
                lane: Arc::clone(lane),
            };
            if waiter.offer(hint) {
                return true;
            }
        }
        false
    }

    /// How many pops are parked.
    pub(crate) fn parked(&self) -> u64 {
        self.parked.load(Ordering::Relaxed)
    }
}

impl Inner {
    fn interests(&self) -> HashSet<Interest> {
        let waiters = self.by_key.iter();
        let wanted = waiters.flat_map(|(key, waiters)| {
            let lanes = waiters.iter().map(|waiter| waiter.lane.clone());
            lanes.map(|lane| (key.clone(), lane))
        });
        wanted.collect()
    }
}

impl Waiter {
    /// Gives a lane to a waiter that has nothing to look at; false when it has.
    fn offer(&self, lane: Hint) -> bool {
        let mut slot = locked(&self.slot);
        if slot.lane.is_some() || slot.news.is_some() {
            slot.missed = true;
            return false;
        }
        slot.lane = Some(lane);
        self.notify.notify_one();
        true
    }

    /// Says what no look at a lane makes up for; that the queue is gone counts most.
    fn tell(&self, news: Hint) {
        let mut slot = locked(&self.slot);
        if slot.news != Some(Hint::QueueGone) {
            slot.news = Some(news);
        }
        self.notify.notify_one();
    }
}

impl Slot {
    fn hint(&self) -> Option<&Hint> {
        self.news.as_ref().or(self.lane.as_ref())
    }
}

impl Parked {
    /// Waits for a hint. A lane stays held until [`Self::hint_used`], anything else until `self` is dropped. Cancel safe: a lane
    /// still held is passed on then.
    pub(crate) async fn hint(&self) -> Hint {
        loop {
            if let Some(hint) = locked(&self.waiter.slot).hint() {
                return hint.clone();
            }
            self.waiter.notify.notified().await;
        }
    }

    /// What it waits for changed before it was parked.
    pub(crate) fn look_again(&self) {
        self.waiter.tell(Hint::LookAgain);
    }

    /// The lane held was looked at. True: another one came meanwhile and may be lost, so look everywhere.
    pub(crate) fn hint_used(&self) -> bool {
        let mut slot = locked(&self.waiter.slot);
        slot.lane = None;
        std::mem::take(&mut slot.missed)
    }
}

impl Drop for Parked {
    fn drop(&mut self) {
        let mut inner = locked(&self.parking.inner);
        for key in &self.keys {
            if let Some(waiters) = inner.by_key.get_mut(key) {
                waiters.retain(|waiter| !Arc::ptr_eq(waiter, &self.waiter));
                if waiters.is_empty() {
                    inner.by_key.remove(key);
                }
            }
        }
        inner
            .discovery
            .retain(|waiter| !Arc::ptr_eq(waiter, &self.waiter));
        drop(inner);
        self.parking.parked.fetch_sub(1, Ordering::Relaxed);
        let slot = std::mem::take(&mut *locked(&self.waiter.slot));
        if let Some(Hint::Lane { key, partition, lane }) = slot.lane {
            self.parking.lane_ready(&key, partition, &lane);
        }
    }
}

impl Sink for Parking {
    /// Another node leads a partition: it knows nothing of what is waited for here.
    fn another_leads(&self) {
        if self.peers.is_some() {
            locked(&self.inner).all_untold = true;
            self.news.notify_one();
        }
    }

    /// The queue is gone: wakes everyone who waits for it.
    fn queue_gone(&self, queue: QueueId) {
        let inner = locked(&self.inner);
        for ((id, _), waiters) in &inner.by_key {
            if *id == queue {
                for waiter in waiters {
                    waiter.tell(Hint::QueueGone);
                }
            }
        }
    }

    /// The group was deleted on the queue: who waits for its messages looks again, and registers it anew.
    fn group_gone(&self, queue: QueueId, group: Arc<str>) {
        let inner = locked(&self.inner);
        let waiters = inner.by_key.get(&(queue, group));
        for waiter in waiters.into_iter().flatten() {
            waiter.tell(Hint::LookAgain);
        }
    }

    /// Queues came or changed: wakes discovery pops.
    fn catalog_changed(&self) {
        for waiter in &locked(&self.inner).discovery {
            waiter.tell(Hint::LookAgain);
        }
    }

    /// A partition began to serve here, and hints may have been lost: whoever waits for something that it has looks again.
    fn partition_serves(&self, has: &dyn Fn(&ParkingKey) -> bool) {
        let inner = locked(&self.inner);
        for (_, waiters) in inner.by_key.iter().filter(|(key, _)| has(key)) {
            for waiter in waiters {
                waiter.tell(Hint::LookAgain);
            }
        }
    }

    /// A lane became claimable: one pop that waits for it, here or at another gateway, is woken.
    fn ready(self: Arc<Self>, key: &ParkingKey, partition: PartitionId, lane: &Arc<str>) {
        let mut in_turn = self.interests.in_turn(key).into_iter();
        loop {
            match in_turn.next() {
                None => return,
                Some(None) => {
                    if self.lane_ready(key, partition, lane) {
                        return;
                    }
                }
                Some(Some(node)) => {
                    let rest = std::iter::once(Some(node)).chain(in_turn).collect();
                    let (parking, key, lane) = (Arc::clone(&self), key.clone(), Arc::clone(lane));
                    tokio::spawn(async move { parking.offer_round(rest, key, partition, lane).await });
                    return;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn held(pop: &Parked) -> Option<Hint> {
        locked(&pop.waiter.slot).hint().cloned()
    }

    fn key(queue: u64) -> ParkingKey {
        (QueueId(queue), Arc::from("g"))
    }

    fn lane(name: &str) -> Arc<str> {
        Arc::from(name)
    }

    #[test]
    fn one_lane_wakes_one_pop_in_order() {
        let parking = Arc::new(Parking::default());
        let first = parking.park(vec![key(1)], None, false);
        let second = parking.park(vec![key(1)], None, false);
        parking.lane_ready(&key(1), PartitionId(3), &lane("a"));
        assert!(matches!(
            held(&first),
            Some(Hint::Lane {
                partition: PartitionId(3),
                ..
            })
        ));
        assert_eq!(held(&second), None);
        assert_eq!(parking.parked(), 2);
    }

    #[test]
    fn unused_hint_goes_to_the_next() {
        let parking = Arc::new(Parking::default());
        let first = parking.park(vec![key(1)], None, false);
        let second = parking.park(vec![key(1)], None, false);
        parking.lane_ready(&key(1), PartitionId(0), &lane("a"));
        drop(first);
        assert!(held(&second).is_some());
        drop(second);
        assert_eq!(parking.parked(), 0);
        assert!(locked(&parking.inner).by_key.is_empty());
    }

    #[test]
    fn pinned_pop_ignores_other_lanes() {
        let parking = Arc::new(Parking::default());
        let pinned = parking.park(vec![key(1)], Some(lane("b")), false);
        parking.lane_ready(&key(1), PartitionId(0), &lane("a"));
        assert_eq!(held(&pinned), None);
        parking.lane_ready(&key(1), PartitionId(0), &lane("b"));
        assert!(held(&pinned).is_some());
    }

    #[test]
    fn deletion_wakes_all_and_beats_other_hints() {
        let parking = Arc::new(Parking::default());
        let pops = [
            parking.park(vec![key(1), key(2)], None, true),
            parking.park(vec![key(2)], None, false),
        ];
        parking.catalog_changed();
        parking.queue_gone(QueueId(2));
        for pop in &pops {
            assert_eq!(held(pop), Some(Hint::QueueGone));
        }
    }

    #[test]
    fn news_that_comes_while_a_lane_is_looked_at_is_kept() {
        let parking = Arc::new(Parking::default());
        let pop = parking.park(vec![key(1)], None, false);
        parking.lane_ready(&key(1), PartitionId(0), &lane("a"));
        parking.queue_gone(QueueId(1));
        parking.group_gone(QueueId(1), "g".into());
        assert!(!pop.hint_used());
        assert_eq!(held(&pop), Some(Hint::QueueGone));
    }

    #[test]
    fn deleted_group_wakes_its_own_pops_alone() {
        let parking = Arc::new(Parking::default());
        let pops = [1, 2].map(|queue| parking.park(vec![key(queue)], Some(lane("b")), false));
        let other = parking.park(vec![(QueueId(1), Arc::from("other"))], None, false);
        parking.group_gone(QueueId(1), "g".into());
        assert_eq!(pops.each_ref().map(held), [Some(Hint::LookAgain), None]);
        assert_eq!(held(&other), None);
    }

    #[test]
    fn leaders_are_told_which_lane_is_waited_for() {
        let parking = Arc::new(Parking::default());
        let any = parking.park(vec![key(1)], None, false);
        let pinned = [
            parking.park(vec![key(2)], Some(lane("b")), false),
            parking.park(vec![key(2)], Some(lane("b")), false),
        ];
        let mut told = parking.all_interests();
        told.sort();
        assert_eq!(told, [(key(1), None), (key(2), Some(lane("b")))]);
        parking.look_again(&key(1));
        parking.look_again(&key(2));
        assert_eq!(held(&any), Some(Hint::LookAgain));
        assert!(pinned.iter().all(|pop| held(pop).is_none()));
    }
}
