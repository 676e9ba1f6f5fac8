//! Searching dead letters: the filter and the results that lane queues and message queues share.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use laneway_core::ids::{LaneId, ParseIdError, QueueId};
use laneway_core::time::WallTime;
use serde::{Deserialize, Serialize};

use crate::hash::content_hash;

/// A listing shows at most this much of each payload.
pub const PREVIEW_BYTES_MAX: usize = 64 << 10;

/// Limit on the error groups of one partition. Further dead letters are counted but not grouped.
const GROUPS_MAX: usize = 1_000;

/// Identifies a dead letter of any kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LetterId {
    pub(crate) lane: LaneId,
    /// The row id in a lane queue, and the offset in a message queue.
    pub(crate) number: u64,
}

impl fmt::Display for LetterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}-{:x}", self.lane.0, self.number)
    }
}

impl FromStr for LetterId {
    type Err = ParseIdError;

    fn from_str(text: &str) -> Result<Self, ParseIdError> {
        let (lane, number) = text.split_once('-').ok_or(ParseIdError)?;
        let hex = |text| u64::from_str_radix(text, 16).map_err(|_| ParseIdError);
        Ok(Self {
            lane: LaneId(hex(lane)?),
            number: hex(number)?,
        })
    }
}

/// Dead letters are ordered by the time of their failure.
pub type SortKey = (WallTime, LetterId);

/// Selects the dead letters that meet every condition.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Filter {
    pub ids: Option<BTreeSet<LetterId>>,
    /// The key of an [`ErrorGroup`].
    pub group: Option<u64>,
    /// Lower-case text in the error.
    pub search: Option<String>,
    /// The latest failure time.
    pub until: Option<WallTime>,
}

impl Filter {
    pub(crate) fn allows_id(&self, id: LetterId) -> bool {
        self.ids.as_ref().is_none_or(|ids| ids.contains(&id))
    }
}

/// The dead letters of one queue that have the same origin and error.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErrorGroup {
    /// The consumer group, source queue or tyo-mq consumer that failed them.
    pub origin: String,
    pub error: String,
    pub count: u64,
    pub first: WallTime,
    pub last: WallTime,
}

/// A dead letter with the start of its payload.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Letter {
    pub id: LetterId,
    pub message_id: String,
    /// The lane or FIFO group.
    pub ordering_key: Option<String>,
    pub origin: String,
    pub error: String,
    pub attempts: u32,
    pub failed: WallTime,
    pub preview: Bytes,
    pub payload_bytes: usize,
}

/// Copies, so that the rest of a large payload can be freed.
pub(crate) fn preview(payload: &[u8]) -> Bytes {
    Bytes::copy_from_slice(&payload[..payload.len().min(PREVIEW_BYTES_MAX)])
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    Replay,
    Discard,
}

/// A filter, and which page of its matches to list.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Search {
    pub(crate) filter: Filter,
    pub(crate) newest_first: bool,
    pub(crate) cursor: Option<SortKey>,
    pub(crate) limit: usize,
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

impl Matches {
    pub(crate) fn add(&mut self, search: &Search, queue: QueueId, key: SortKey, origin: &str, error: &str) {
        let (filter, (failed, id)) = (&search.filter, key);
        let group = content_hash(&[origin.as_bytes(), error.as_bytes()]);
        let contains = |text: &String| error.to_lowercase().contains(text);
        if !filter.allows_id(id)
            || filter.group.is_some_and(|wanted| wanted != group)
            || filter.until.is_some_and(|until| failed > until)
            || !filter.search.as_ref().is_none_or(contains)
        {
            return;
        }
        self.total += 1;
        self.last_failed = self.last_failed.max(Some(failed));
        self.add_key(search, key);
        if let Some(group) = self.groups.get_mut(&(queue, group)) {
            group.add(1, failed, failed);
        } else if self.groups.len() < GROUPS_MAX {
            let new = ErrorGroup {
                origin: origin.to_owned(),
                error: error.to_owned(),
                count: 1,
                first: failed,
                last: failed,
            };
            self.groups.insert((queue, group), new);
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
            self.groups
                .entry(key)
                .and_modify(|sum| sum.add(group.count, group.first, group.last))
                .or_insert(group);
        }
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

impl ErrorGroup {
    fn add(&mut self, count: u64, first: WallTime, last: WallTime) {
        self.count += count;
        self.first = self.first.min(first);
        self.last = self.last.max(last);
    }
}
