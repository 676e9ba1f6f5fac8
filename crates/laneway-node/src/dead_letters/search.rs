//! Counting dead letters, grouping them by error, and choosing a page of them.

mod oldest;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use laneway_core::ids::{PartitionId, QueueId};
use laneway_core::time::WallTime;
use laneway_replica::partition::Running;
use serde::{Deserialize, Serialize};

use self::oldest::Oldest;
use super::filter::{Predicate, error_group};
use super::messages::MessageHolder;
use super::{DeadLetters, Found, Holder, Kind, START};
use crate::api::RequestError;
use crate::api::error_pattern::common_error;
use crate::api::triage::{ErrorGroup, Filter, LetterId, SortKey};
use crate::messages::leader::Leader;
use crate::routing::AtLeader;
use crate::stuck::pattern_key;

/// Limit on the error groups of one partition. Further dead letters are counted but not grouped.
const GROUPS_MAX: usize = 1_000;

/// A search stops after reading this much of a partition's dead-letter queues.
const SEARCH_BYTES_MAX: usize = 128 << 20;

/// A filter, and which page of its matches to list. A page of the oldest does not count the matches beyond
/// it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Search {
    pub(crate) filter: Filter,
    pub(crate) newest_first: bool,
    pub(crate) cursor: Option<SortKey>,
    pub(crate) limit: usize,
    /// Only [`GroupByPattern`] conveys it.
    #[serde(skip)]
    pub(crate) by_pattern: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Matches {
    pub(crate) total: u64,
    pub(crate) last_failed: Option<WallTime>,
    pub(crate) groups: BTreeMap<(QueueId, u64), ErrorGroup>,
    /// The page, and one more key if another page follows.
    keys: BTreeSet<SortKey>,
    /// The search reached its read limit, so there may be more.
    pub(crate) truncated: bool,
}

/// Searches lane queues, or message queues and realms.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SearchLetters<Q> {
    pub(crate) queues: Vec<Q>,
    pub(crate) search: Arc<Search>,
}

impl AtLeader<DeadLetters> for SearchLetters<QueueId> {
    const WRITES: bool = false;
    type Answer = Matches;

    async fn run(self, owner: &DeadLetters, group: PartitionId) -> Result<Matches, RequestError> {
        let holders = self.queues.into_iter().map(|id| (Kind::Lane, id)).collect();
        owner.search_partition(group, holders, &self.search).await
    }
}

impl AtLeader<DeadLetters> for SearchLetters<MessageHolder> {
    const WRITES: bool = false;
    type Answer = Matches;

    async fn run(self, owner: &DeadLetters, group: PartitionId) -> Result<Matches, RequestError> {
        let holders = self.queues.into_iter().map(MessageHolder::holder).collect();
        owner.search_partition(group, holders, &self.search).await
    }
}

/// Groups the dead letters of queues of every kind by the patterns of their errors.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct GroupByPattern(pub(crate) Vec<Holder>, pub(crate) Filter);

impl AtLeader<DeadLetters> for GroupByPattern {
    const WRITES: bool = false;
    type Answer = Matches;

    async fn run(self, owner: &DeadLetters, group: PartitionId) -> Result<Matches, RequestError> {
        let search = Search {
            filter: self.1,
            by_pattern: true,
            ..Search::default()
        };
        owner.search_partition(group, self.0, &search).await
    }
}

impl DeadLetters {
    async fn search_partition(
        &self,
        group: PartitionId,
        mut holders: Vec<Holder>,
        search: &Search,
    ) -> Result<Matches, RequestError> {
        let partition = self.synced(group).await?;
        let occupied = partition.look(move |running| {
            holders.retain(|holder| has_dead_letters(running, *holder));
            holders
        });
        let occupied = occupied.await?;
        // A realm's dead letters get their times from gateways, so they are stored in no order.
        if let [(kind @ (Kind::Lane | Kind::Message), queue)] = occupied[..]
            && search.limit > 0
            && !search.newest_first
        {
            let mut oldest = Oldest::new(queue, search);
            if kind == Kind::Lane {
                Box::pin(oldest.search_rows(partition)).await?;
            } else {
                let leader = Leader::new(&self.lanes.replicas, partition)?;
                Box::pin(oldest.search_messages(&leader)).await?;
            }
            self.rows_scanned.fetch_add(oldest.rows, Ordering::Relaxed);
            return Ok(oldest.matches);
        }
        let predicate = Arc::new(Predicate::from(&search.filter));
        let (mut matches, mut bytes) = (Matches::default(), 0);
        for holder in occupied {
            let mut next = Some(START);
            while let Some(from) = next {
                if bytes > SEARCH_BYTES_MAX {
                    matches.truncated = true;
                    return Ok(matches);
                }
                let page = self.scan(partition, holder, &predicate, from, usize::MAX).await?;
                (next, bytes) = (page.next, bytes + page.bytes);
                for found in page.found {
                    matches.insert(search, holder.1, found);
                }
            }
        }
        Ok(matches)
    }
}

/// Saves a scan of the many queues that have none.
pub(super) fn has_dead_letters(running: &Running, (kind, queue): Holder) -> bool {
    match kind {
        Kind::Lane => running.machine.queue_counts(queue).dead_letters > 0,
        Kind::Message => {
            running
                .machine
                .messages()
                .redrive_estimate(queue, true)
                .has_dead_letters
        }
        Kind::Realm => true,
    }
}

impl Matches {
    fn insert(&mut self, search: &Search, queue: QueueId, found: Found) {
        self.total += 1;
        self.last_failed = self.last_failed.max(Some(found.failed));
        self.add_key(search, (found.failed, found.id));
        let group_of = if search.by_pattern {
            pattern_key
        } else {
            error_group
        };
        let key = (queue, group_of(&found.origin, &found.error));
        if self.groups.len() < GROUPS_MAX || self.groups.contains_key(&key) {
            let group = ErrorGroup {
                origin: found.origin,
                error: found.error,
                count: 1,
                first: found.failed,
                last: found.failed,
            };
            self.add_group(key, group);
        }
    }

    pub(crate) fn merge(&mut self, search: &Search, other: Self) {
        self.total += other.total;
        self.last_failed = self.last_failed.max(other.last_failed);
        self.truncated |= other.truncated;
        for key in other.keys {
            self.add_key(search, key);
        }
        for (key, group) in other.groups {
            self.add_group(key, group);
        }
    }

    /// In a search for the oldest, the key that follows the page. Later matches may have been left out.
    pub(crate) fn page_end(&self, search: &Search) -> Option<SortKey> {
        self.keys
            .last()
            .copied()
            .filter(|_| self.keys.len() > search.limit)
    }

    /// The page in order, and the cursor of the next one.
    pub(crate) fn page(&self, search: &Search) -> (Vec<LetterId>, Option<SortKey>) {
        let mut keys: Vec<_> = self.keys.iter().copied().collect();
        if search.newest_first {
            keys.reverse();
        }
        keys.truncate(search.limit);
        let next = keys.last().copied().filter(|_| self.keys.len() > search.limit);
        (keys.into_iter().map(|(_, id)| id).collect(), next)
    }

    fn add_group(&mut self, key: (QueueId, u64), group: ErrorGroup) {
        let add = |sum: &mut ErrorGroup| {
            sum.count += group.count;
            if sum.error != group.error {
                sum.error = common_error(&sum.error, &group.error);
            }
            (sum.first, sum.last) = (sum.first.min(group.first), sum.last.max(group.last));
        };
        self.groups.entry(key).and_modify(add).or_insert(group);
    }

    fn add_key(&mut self, search: &Search, key: SortKey) {
        let follows = |cursor| {
            if search.newest_first {
                key < cursor
            } else {
                key > cursor
            }
        };
        if search.cursor.is_none_or(follows) && self.keys.insert(key) && self.keys.len() > search.limit + 1 {
            if search.newest_first {
                self.keys.pop_first();
            } else {
                self.keys.pop_last();
            }
        }
    }
}
