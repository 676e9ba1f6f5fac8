//! Lists the groups of a standard queue, the largest first.
//!
//! One call asks each partition for its next largest groups, and a second counts those of the page. A group
//! is nearly always in one slot. One in several has the rank of its largest share, so it is listed once.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::BoxFuture;
use laneway_core::ids::{PartitionId, QueueId, Slot};
use laneway_core::partition::GroupShare;
use laneway_replica::Replicas;
use serde::{Deserialize, Serialize};

use super::status::Wait;
use crate::api::RequestError;
use crate::messages::counts::sent_at;
use crate::messages::leader::Leader;
use crate::messages::{Error, Messages, Page, PageRequest, Queue, QueueRef, validate};
use crate::routing::AtLeader;

/// A share's place in the listing: its waiting messages, and its group.
type Rank = (Reverse<u64>, String);

/// A page, and the queue that has its groups' pauses and limits.
type Listing = (Arc<Queue>, Page<GroupCounts>);

/// The messages of one group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupCounts {
    pub group: String,
    pub waiting: u64,
    pub in_flight: u64,
    pub delayed: u64,
    /// The age of the oldest waiting message.
    pub oldest_age_ms: u64,
    /// What holds its waiting messages back.
    pub held_by: Option<Wait>,
    /// The most waiting messages in one slot.
    largest_share: u64,
}

impl GroupCounts {
    fn add(&mut self, share: &Self) {
        self.waiting += share.waiting;
        self.in_flight += share.in_flight;
        self.delayed += share.delayed;
        self.oldest_age_ms = self.oldest_age_ms.max(share.oldest_age_ms);
        self.held_by = self.held_by.or(share.held_by);
        self.largest_share = self.largest_share.max(share.largest_share);
    }

    fn rank(&self) -> Rank {
        (Reverse(self.largest_share), self.group.clone())
    }
}

impl Messages {
    /// The groups that have messages, a pause or a limit. With `only`, that group, whatever it has.
    pub fn list_groups<'a>(
        &'a self,
        queue: &'a QueueRef,
        only: Option<&'a str>,
        page: &'a PageRequest,
    ) -> BoxFuture<'a, Result<Listing, Error>> {
        Box::pin(async move {
            let cursor: Option<String> = validate::page(page)?;
            let after = cursor.map(|text| parse_cursor(&text).ok_or_else(Error::invalid_cursor));
            let after = after.transpose()?;
            let queue = self.queue_of_groups(queue, only).await?;
            let ranks = match only {
                Some(group) => BTreeSet::from([(Reverse(0), group.to_owned())]),
                None => self.next_ranks(&queue, after.as_ref(), page.limit + 1).await?,
            };
            let Page { items, next_cursor } = Page::take(ranks.into_iter(), page.limit, cursor_of);
            let groups = items.into_iter().map(|(_, group)| group).collect();
            let mut items = self.count_groups(&queue, groups).await?;
            items.retain(|counts| Some(counts.rank()) > after);
            items.sort_by_key(|counts| Reverse(counts.waiting));
            Ok((queue, Page { items, next_cursor }))
        })
    }

    /// At least the first `count` ranks after the cursor, if there are that many.
    async fn next_ranks(
        &self,
        queue: &Queue,
        after: Option<&Rank>,
        count: u32,
    ) -> Result<BTreeSet<Rank>, Error> {
        let request = RankGroups {
            queue: queue.queue_id(),
            after: after.cloned(),
            count,
        };
        let shares = Box::pin(self.router.ask_all(request)).await?;
        let mut ranks: BTreeSet<Rank> = shares.into_iter().flatten().collect();
        let ranked: BTreeSet<_> = ranks.iter().map(|(_, group)| group.clone()).collect();
        let limited = queue.group_limits().map(|(group, _)| group);
        for group in limited.chain(queue.group_pauses().map(|(group, _)| group)) {
            let rank = (Reverse(0), group.to_owned());
            if !ranked.contains(group) && Some(&rank) > after {
                ranks.insert(rank);
            }
        }
        Ok(ranks)
    }

    /// In the order of their names.
    async fn count_groups(
        &self,
        queue: &Arc<Queue>,
        groups: BTreeSet<String>,
    ) -> Result<Vec<GroupCounts>, Error> {
        let mut sums = BTreeMap::new();
        for group in &groups {
            let none = GroupCounts {
                group: group.clone(),
                ..GroupCounts::default()
            };
            sums.insert(group.clone(), none);
        }
        let shares = Box::pin(self.router.ask_all(CountGroups(queue.queue_id(), groups))).await?;
        for share in shares.into_iter().flatten() {
            if let Some(sum) = sums.get_mut(&share.group) {
                sum.add(&share);
            }
        }
        let controls = self.control_counts(std::slice::from_ref(queue)).await?;
        let mut limits = controls.into_iter().flat_map(|counts| counts.throttled_by);
        let shared_limit = limits.find(|limit| *limit < Wait::KeyRate);
        for sum in sums.values_mut().filter(|sum| sum.waiting > 0) {
            sum.held_by = if queue.settings.paused {
                Some(Wait::Paused)
            } else if queue.group_pause(&sum.group).is_some() {
                Some(Wait::GroupPaused)
            } else {
                sum.held_by.or(shared_limit)
            };
        }
        Ok(sums.into_values().collect())
    }
}

fn cursor_of((Reverse(waiting), group): &Rank) -> String {
    format!("{waiting}.{}", hex::encode(group))
}

fn parse_cursor(text: &str) -> Option<Rank> {
    let (waiting, group) = text.split_once('.')?;
    let group = String::from_utf8(hex::decode(group).ok()?).ok()?;
    Some((Reverse(waiting.parse().ok()?), group))
}

/// The first `count` ranks after the cursor in one partition. It reads one slot in each turn of the actor.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RankGroups {
    queue: QueueId,
    after: Option<Rank>,
    count: u32,
}

impl AtLeader for RankGroups {
    const WRITES: bool = false;
    type Answer = Vec<Rank>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let leader = Leader::new(replicas, replicas.own_partition(group)?)?;
        leader.sync().await?;
        let (queue, count) = (self.queue, self.count as usize);
        let (mut ranks, mut from) = (Vec::new(), Slot(0));
        loop {
            let after = self.after.clone();
            let next = leader.query(move |tables, _| {
                let (slot, shares) = tables.group_shares(queue, from, |_| true)?;
                let all = shares.into_iter();
                let all = all.map(|(group, share)| (Reverse(share.waiting), group.to_owned()));
                let later: Vec<Rank> = all.filter(|rank| Some(rank) > after.as_ref()).collect();
                Some((slot, later))
            });
            let Some((slot, later)) = next.await? else {
                return Ok(ranks);
            };
            ranks.extend(later);
            ranks.sort_unstable();
            ranks.dedup();
            ranks.truncate(count);
            from = Slot(slot.0 + 1);
        }
    }
}

/// One partition's shares of these groups.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct CountGroups(QueueId, BTreeSet<String>);

impl AtLeader for CountGroups {
    const WRITES: bool = false;
    type Answer = Vec<GroupCounts>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let leader = Leader::new(replicas, replicas.own_partition(group)?)?;
        leader.sync().await?;
        let (queue, groups) = (self.0, Arc::new(self.1));
        let (mut found, mut from) = (Vec::new(), Slot(0));
        loop {
            let groups = Arc::clone(&groups);
            let next = leader.query(move |tables, now| {
                let (slot, shares) = tables.group_shares(queue, from, |group| groups.contains(group))?;
                let shares = shares
                    .into_iter()
                    .map(|(group, share)| (group.to_owned(), share, now.wall));
                Some((slot, shares.collect::<Vec<_>>()))
            });
            let Some((slot, shares)) = next.await? else { break };
            found.extend(shares);
            from = Slot(slot.0 + 1);
        }
        if found.is_empty() {
            return Ok(Vec::new());
        }
        let aged = leader.on_disk(move |store| {
            let mut all = Vec::with_capacity(found.len());
            for (group, share, now) in found {
                let sent = share
                    .heads
                    .iter()
                    .filter_map(|(at, age)| sent_at(store, *at, *age));
                let age_us = sent.min().map_or(0, |oldest| now.0.saturating_sub(oldest.0));
                all.push(counts_of(group, &share, age_us / 1000));
            }
            Ok(all)
        });
        aged.await
    }
}

fn counts_of(group: String, share: &GroupShare, oldest_age_ms: u64) -> GroupCounts {
    let mut limits = [Wait::KeyRate, Wait::KeyMaxInFlight]
        .into_iter()
        .zip(share.is_held);
    GroupCounts {
        group,
        waiting: share.waiting,
        in_flight: share.in_flight,
        delayed: share.delayed,
        oldest_age_ms,
        held_by: limits.find_map(|(limit, holds)| holds.then_some(limit)),
        largest_share: share.waiting,
    }
}
