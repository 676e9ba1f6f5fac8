//! Which dead letters a bulk task covers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use laneway_core::ids::{DeadLetterId, PartitionId, QueueId};
use laneway_core::reply::DeadLetter;
use laneway_core::time::WallTime;
use laneway_replica::Replicas;
use laneway_replica::partition::Running;
use serde::{Deserialize, Serialize};

use super::LaneControls;
use crate::api::RequestError;
use crate::routing::AtLeader;

/// Work per actor turn. A row costs [`ROW_COST`] plus the length of its error.
const SCAN_BUDGET: usize = 500_000;
const ROW_COST: usize = 200;

/// A dead letter must match every condition that is set. Stored, so it never gains a field.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Filter {
    pub group: Option<String>,
    pub lane: Option<String>,
    pub error: Option<String>,
    /// Ignores letter case.
    pub error_contains: Option<String>,
    /// Both bounds are inclusive.
    pub from: Option<WallTime>,
    pub to: Option<WallTime>,
    pub ids: Option<BTreeSet<DeadLetterId>>,
}

/// The highest id by the partition that issued it. Unlike a time, this is exact under clock skew.
type Cutoffs = BTreeMap<PartitionId, DeadLetterId>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Selection {
    pub(super) queue: QueueId,
    pub(super) filter: Filter,
    /// Excludes later dead letters, so that a message which fails again is not replayed again.
    pub(super) cutoffs: Option<Cutoffs>,
}

impl Selection {
    /// Visits up to `wanted` matches from `first` on. Returns where to continue.
    pub(super) fn scan(
        &self,
        running: &Running,
        first: DeadLetterId,
        mut wanted: usize,
        mut visit: impl FnMut(&DeadLetter),
    ) -> Option<DeadLetterId> {
        let needle = self.filter.error_contains.as_deref().map(str::to_lowercase);
        let mut budget = SCAN_BUDGET;
        for row in running.machine.dead_letters_starting_at(self.queue, first) {
            if budget == 0 || wanted == 0 {
                return Some(row.id);
            }
            budget = budget.saturating_sub(ROW_COST + row.reason.len());
            if self.matches(running, row)
                && needle
                    .as_ref()
                    .is_none_or(|text| row.reason.to_lowercase().contains(text))
            {
                wanted -= 1;
                visit(row);
            }
        }
        None
    }

    fn matches(&self, running: &Running, row: &DeadLetter) -> bool {
        let filter = &self.filter;
        let is_lane = |name| {
            running
                .machine
                .lane(row.lane)
                .is_some_and(|lane| lane.name == name)
        };
        self.cutoffs
            .as_ref()
            .is_none_or(|cutoffs| Some(&row.id) <= cutoffs.get(&row.id.partition()))
            && filter.ids.as_ref().is_none_or(|ids| ids.contains(&row.id))
            && filter.from.is_none_or(|from| from <= row.filed)
            && filter.to.is_none_or(|to| row.filed <= to)
            && filter.group.as_ref().is_none_or(|group| *group == row.group)
            && filter.error.as_ref().is_none_or(|error| *error == row.reason)
            && filter.lane.as_deref().is_none_or(is_lane)
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Matches {
    pub(super) count: u64,
    pub(super) newest: Option<WallTime>,
    pub(super) cutoffs: Cutoffs,
}

impl LaneControls {
    pub(super) async fn count(&self, selection: &Arc<Selection>) -> Result<Matches, RequestError> {
        let mut all = Matches::default();
        for part in self.lanes.router.ask_all(Count(Arc::clone(selection))).await? {
            all.count += part.count;
            all.newest = all.newest.max(part.newest);
            for (issuer, id) in part.cutoffs {
                let cutoff = all.cutoffs.entry(issuer).or_insert(id);
                *cutoff = id.max(*cutoff);
            }
        }
        Ok(all)
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Count(Arc<Selection>);

impl AtLeader for Count {
    const WRITES: bool = false;
    type Answer = Matches;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Matches, RequestError> {
        let partition = replicas.own_partition(group)?;
        partition.read_index().await?;
        let (mut matches, mut next) = (Matches::default(), Some(DeadLetterId(0)));
        while let Some(first) = next {
            let selection = Arc::clone(&self.0);
            let scan = move |running: &Running| {
                let next = selection.scan(running, first, usize::MAX, |row| {
                    matches.count += 1;
                    matches.newest = matches.newest.max(Some(row.filed));
                    matches.cutoffs.insert(row.id.partition(), row.id);
                });
                (matches, next)
            };
            (matches, next) = partition.look(scan).await?;
            tokio::task::yield_now().await;
        }
        Ok(matches)
    }
}
