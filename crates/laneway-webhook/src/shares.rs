//! Divides a node's requests, and the memory of their messages, among projects and subscriptions.
//!
//! A request in flight cannot be taken back, so no one may take everything. A subscription gets more only
//! while its own use plus its project's is below twice what is free. Alone it can reach half of the total,
//! and a project two thirds; the limits fall as others take their part, until equals have equal shares. Idle
//! subscriptions hold nothing.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use laneway_node::messages::{Queue, ResourceId};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::sender::IDLE_TIMEOUT;

/// The HTTP client checks its idle connections once per timeout, so one can stay open for twice as long.
const IDLE_LIFETIME: Duration = IDLE_TIMEOUT.saturating_mul(2);

/// Who is charged for a request.
#[derive(Clone, Debug)]
pub(crate) struct Account {
    project: String,
    subscription: ResourceId,
}

impl Account {
    pub(crate) fn new(queue: &Queue, subscription: ResourceId) -> Self {
        Self::of(&queue.project, subscription)
    }

    pub(crate) fn of(project: &str, subscription: ResourceId) -> Self {
        Self {
            project: project.to_owned(),
            subscription,
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Amount {
    pub(crate) requests: u64,
    pub(crate) bytes: u64,
}

#[derive(Debug, Default)]
struct Usage {
    capacity: Amount,
    total: Amount,
    projects: BTreeMap<String, Amount>,
    subscriptions: BTreeMap<ResourceId, Amount>,
    /// When requests ended whose connections may still be open, oldest first.
    idle: BTreeMap<ResourceId, VecDeque<Instant>>,
    idle_total: u64,
}

impl Usage {
    /// What `account` may take now; `None` if it must wait.
    fn room(&self, account: &Account) -> Option<Amount> {
        let project = self.projects.get(&account.project).copied().unwrap_or_default();
        let own = self
            .subscriptions
            .get(&account.subscription)
            .copied()
            .unwrap_or_default();
        let room = |of: fn(Amount) -> u64| {
            let (free, used) = (
                of(self.capacity).saturating_sub(of(self.total)),
                of(project) + of(own),
            );
            // A project at its limit can still start a first request for each of its other subscriptions.
            let first = u64::from(own.requests == 0 && used < free.saturating_mul(4));
            // Each unit taken adds two to `used` and removes two from the doubled `free`.
            free.saturating_mul(2).saturating_sub(used).div_ceil(4).max(first)
        };
        let reusable = self.idle.get(&account.subscription).map_or(0, VecDeque::len) as u64;
        let unopened = self
            .capacity
            .requests
            .saturating_sub(self.total.requests + self.idle_total);
        let requests = room(|amount| amount.requests).min(reusable + unopened);
        let bytes = room(|amount| amount.bytes);
        (requests > 0 && bytes > 0).then_some(Amount { requests, bytes })
    }

    fn update(&mut self, account: &Account, change: impl Fn(&mut Amount)) {
        change(&mut self.total);
        change(self.projects.entry(account.project.clone()).or_default());
        change(self.subscriptions.entry(account.subscription).or_default());
    }
}

/// Clones share the usage.
#[derive(Clone, Debug)]
pub(crate) struct Shares(watch::Sender<Usage>);

impl Shares {
    pub(crate) fn new(capacity: Amount) -> Self {
        Self(watch::Sender::new(Usage {
            capacity,
            ..Usage::default()
        }))
    }

    /// Waits until `account` may take something, and returns how much. It reserves nothing.
    pub(crate) async fn room(&self, account: &Account) -> Amount {
        self.wait(|| self.0.borrow().room(account)).await
    }

    /// Waits for room for one request. Its message is in memory already, so it may exceed the room in bytes.
    pub(crate) async fn acquire(&self, account: &Account, bytes: u64) -> Permit {
        self.wait(|| self.try_acquire(account, bytes)).await
    }

    /// Stops counting connections that the client has closed by `now`, and forgets idle accounts.
    pub(crate) fn expire(&self, now: Instant) {
        self.0.send_if_modified(|usage| {
            let before = usage.idle_total;
            usage.idle.retain(|_, ends| {
                let expired = ends.partition_point(|end| *end + IDLE_LIFETIME <= now);
                usage.idle_total -= ends.drain(..expired).len() as u64;
                !ends.is_empty()
            });
            usage.projects.retain(|_, amount| amount.requests > 0);
            usage.subscriptions.retain(|_, amount| amount.requests > 0);
            usage.idle_total < before
        });
    }

    pub(crate) fn try_acquire(&self, account: &Account, bytes: u64) -> Option<Permit> {
        let mut permit = None;
        self.0.send_if_modified(|usage| {
            if usage.room(account).is_some() {
                // Like the client, this reuses the newest connection.
                let reused = usage
                    .idle
                    .get_mut(&account.subscription)
                    .and_then(VecDeque::pop_back);
                usage.idle_total -= u64::from(reused.is_some());
                usage.update(account, |amount| {
                    amount.requests += 1;
                    amount.bytes += bytes;
                });
                permit = Some(Permit {
                    shares: self.clone(),
                    account: account.clone(),
                    bytes,
                });
            }
            // Taking gives no waiter more room.
            false
        });
        permit
    }

    async fn wait<T>(&self, attempt: impl Fn() -> Option<T>) -> T {
        let mut freed = self.0.subscribe();
        loop {
            if let Some(value) = attempt() {
                return value;
            }
            freed.changed().await.expect("self holds a sender");
        }
    }
}

/// One request in flight.
#[derive(Debug)]
pub(crate) struct Permit {
    shares: Shares,
    account: Account,
    bytes: u64,
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.shares.0.send_modify(|usage| {
            usage.update(&self.account, |amount| {
                amount.requests -= 1;
                amount.bytes -= self.bytes;
            });
            usage
                .idle
                .entry(self.account.subscription)
                .or_default()
                .push_back(Instant::now());
            usage.idle_total += 1;
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn account(project: &str, id: u128) -> Account {
        Account {
            project: project.into(),
            subscription: ResourceId(id),
        }
    }

    fn shares(requests: u64) -> Shares {
        Shares::new(Amount {
            requests,
            bytes: 1_000_000,
        })
    }

    fn take_all(shares: &Shares, account: &Account, bytes: u64) -> Vec<Permit> {
        std::iter::from_fn(|| shares.try_acquire(account, bytes)).collect()
    }

    #[test]
    fn a_project_cannot_starve_another_or_its_own_subscriptions() {
        let shares = shares(2_000);
        let held: Vec<_> = (0..100)
            .map(|id| take_all(&shares, &account("a", id), 1))
            .collect();
        assert_eq!([held[0].len(), held[1].len(), held[99].len()], [1_000, 250, 1]);
        let _more: Vec<_> = (100..2_000)
            .map(|id| take_all(&shares, &account("a", id), 1))
            .collect();
        assert_eq!(take_all(&shares, &account("b", 2_000), 1).len(), 200);
    }

    #[test]
    fn competing_projects_converge_to_equal_shares() {
        let (shares, accounts) = (shares(2_000), [account("a", 1), account("b", 2)]);
        let mut held = [0, 1].map(|at| take_all(&shares, &accounts[at], 1));
        for at in [0, 1].repeat(20) {
            held[at].clear();
            shares.expire(Instant::now() + IDLE_LIFETIME);
            held[at] = take_all(&shares, &accounts[at], 1);
        }
        assert!(held.iter().all(|held| (666..=667).contains(&held.len())));
    }

    #[test]
    fn large_messages_are_limited_by_their_bytes() {
        let shares = shares(2_000);
        let held = take_all(&shares, &account("a", 1), 100_000);
        assert_eq!(held.len(), 5);
        assert_eq!(take_all(&shares, &account("b", 2), 100_000).len(), 3);
    }

    #[test]
    fn idle_connections_count_until_they_are_closed() {
        let shares = shares(100);
        for id in [1, 2] {
            assert_eq!(take_all(&shares, &account("a", id), 1).len(), 50);
        }
        assert!(take_all(&shares, &account("b", 3), 1).is_empty());
        assert_eq!(
            take_all(&shares, &account("a", 1), 1).len(),
            50,
            "it reuses its own"
        );
        shares.expire(Instant::now() + IDLE_LIFETIME);
        assert_eq!(take_all(&shares, &account("b", 3), 1).len(), 50);
    }
}
