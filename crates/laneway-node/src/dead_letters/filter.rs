//! Which dead letters a request means. Every public filter is converted to one [`Predicate`].

use std::collections::{BTreeMap, BTreeSet};

use laneway_core::ids::{DeadLetterId, PartitionId};
use laneway_core::time::WallTime;
use serde::{Deserialize, Serialize};

use crate::api::triage::{self, LetterId};
use crate::hash::content_hash;
use crate::stuck::pattern_key;

/// A dead letter must match every condition that is set. Stored, so it never gains a field.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Filter {
    /// The consumer group, source queue or tyo-mq consumer that failed it.
    pub group: Option<String>,
    /// The lane or FIFO group.
    pub lane: Option<String>,
    pub error: Option<String>,
    /// Ignores letter case.
    pub error_contains: Option<String>,
    /// Both bounds are inclusive.
    pub from: Option<WallTime>,
    pub to: Option<WallTime>,
    /// Rows of a lane queue.
    pub ids: Option<BTreeSet<DeadLetterId>>,
}

/// In a lane queue, the highest row id by the partition that issued it. Unlike a time, this is exact under
/// clock skew.
pub(super) type Cutoffs = BTreeMap<PartitionId, DeadLetterId>;

#[derive(Default)]
pub(super) struct Predicate {
    filter: Filter,
    pub(super) letters: Option<BTreeSet<LetterId>>,
    pub(super) cutoffs: Option<Cutoffs>,
    /// The key of a group by error or by pattern.
    pub(super) error_group: Option<u64>,
}

impl Predicate {
    pub(super) fn new(mut filter: Filter) -> Self {
        filter.error_contains = filter.error_contains.map(|text| text.to_lowercase());
        Self {
            filter,
            ..Self::default()
        }
    }

    /// The conditions that can be checked without reading the message.
    pub(super) fn allows_id(&self, id: LetterId) -> bool {
        let row = id.row();
        let is_old_enough = |cutoffs: &Cutoffs| Some(&row) <= cutoffs.get(&row.partition());
        self.letters.as_ref().is_none_or(|ids| ids.contains(&id))
            && self.filter.ids.as_ref().is_none_or(|ids| ids.contains(&row))
            && self.cutoffs.as_ref().is_none_or(is_old_enough)
    }

    /// The other conditions.
    pub(super) fn matches(&self, failed: WallTime, origin: &str, error: &str, lane: Option<&str>) -> bool {
        let filter = &self.filter;
        let is_in_error = |text: &String| error.to_lowercase().contains(text);
        filter.from.is_none_or(|from| from <= failed)
            && filter.to.is_none_or(|to| failed <= to)
            && filter.group.as_ref().is_none_or(|group| group == origin)
            && filter.lane.as_deref().is_none_or(|name| Some(name) == lane)
            && filter.error.as_ref().is_none_or(|text| text == error)
            && filter.error_contains.as_ref().is_none_or(is_in_error)
            && self
                .error_group
                .is_none_or(|key| key == error_group(origin, error) || key == pattern_key(origin, error))
    }
}

impl From<&triage::Filter> for Predicate {
    fn from(filter: &triage::Filter) -> Self {
        Self {
            letters: filter.ids.clone(),
            error_group: filter.group,
            ..Self::new(Filter {
                error_contains: filter.search.clone(),
                to: filter.until,
                ..Filter::default()
            })
        }
    }
}

/// The key of a [`triage::ErrorGroup`].
pub(super) fn error_group(origin: &str, error: &str) -> u64 {
    content_hash(&[origin.as_bytes(), error.as_bytes()])
}
