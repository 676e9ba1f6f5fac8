//! Listing the dead letters of lane queues with their whole payloads, newest first.

use std::sync::Arc;

use laneway_core::ids::{DeadLetterId, LaneId, PartitionId, QueueId};
use laneway_core::time::WallTime;
use laneway_replica::Replicas;
use laneway_replica::partition::Running;
use laneway_replica::position::At;
use serde::{Deserialize, Serialize};

use super::filter::{Filter, Predicate};
use super::lanes::{ReadDeadLetter, matches};
use crate::api::{DeadLetterFilter, DeadLetterInfo, RequestError};
use crate::lanes::Lanes;
use crate::lanes::reports::page::{Page, Row, candidates_for};
use crate::routing::AtLeader;
use crate::routing::join::try_join_all;

/// When a dead letter was filed, and where it is. The newest is the greatest.
type Key = (WallTime, DeadLetterId, LaneId);

/// Conditions beyond a [`DeadLetterFilter`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetterScope {
    /// Only lanes of this name.
    pub lane: Option<Arc<str>>,
    /// Failed at or after this time.
    pub from: Option<WallTime>,
    /// Failed at or before this time.
    pub to: Option<WallTime>,
}

impl Lanes {
    /// Fewer than asked for when their messages are over `pop_bytes_max` together.
    pub(crate) async fn dead_letters(
        &self,
        filter: DeadLetterFilter,
    ) -> Result<Vec<DeadLetterInfo>, RequestError> {
        self.dead_letter_page(filter, DeadLetterScope::default())
            .await?
            .read()
            .await
    }

    pub(crate) async fn dead_letter_page(
        &self,
        filter: DeadLetterFilter,
        scope: DeadLetterScope,
    ) -> Result<Page<DeadLetterInfo>, RequestError> {
        let _memory = crate::budget::reserve_for_listing().await?;
        self.router.catalog_up_to_date().await?;
        let queue = match filter.queue.map(|name| self.known_queue(&name)) {
            Some(None) => return Ok(Page::new(self, Vec::new(), filter.limit)),
            row => row.flatten().map(|row| row.id),
        };
        let candidates = candidates_for(filter.limit);
        let newest = Newest {
            queue,
            group: filter.group,
            wanted: filter.skip.saturating_add(candidates),
        };
        let parts = self.router.ask_all(NewestIn(newest, scope)).await?;
        let mut keys: Vec<Key> = parts.into_iter().flat_map(At::noted).collect();
        keys.sort_unstable_by(|one, other| other.cmp(one));
        let keys = keys.iter().skip(filter.skip).take(candidates).copied();
        Ok(Page::new(self, keys.collect(), filter.limit))
    }
}

impl Row for DeadLetterInfo {
    type Key = Key;
    const AT_ONCE_MAX: usize = 8;

    async fn load(lanes: &Lanes, keys: &[Key]) -> Result<Vec<Self>, RequestError> {
        let reads = keys
            .iter()
            .map(|(_, id, lane)| lanes.router.at_slot(lane.slot(), ReadDeadLetter(*id)));
        let mut infos: Vec<Self> = try_join_all(reads).await?.into_iter().flatten().collect();
        for info in &mut infos {
            lanes.keyring.show(&mut info.message);
        }
        Ok(infos)
    }

    fn bytes(&self) -> usize {
        self.message.payload.len() + self.row.transaction_id.len() + self.row.reason.len()
    }
}

/// The newest dead letters of a partition, by queue and group. Only release 0.9 sends it on its own.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Newest {
    queue: Option<QueueId>,
    group: Option<Arc<str>>,
    wanted: usize,
}

impl AtLeader for Newest {
    const WRITES: bool = false;
    type Answer = At<Vec<Key>>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        NewestIn(self, DeadLetterScope::default())
            .run(replicas, group)
            .await
    }
}

/// The same within a scope.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct NewestIn(Newest, DeadLetterScope);

impl AtLeader for NewestIn {
    const WRITES: bool = false;
    type Answer = At<Vec<Key>>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let Self(newest, scope) = self;
        let predicate = Predicate::new(Filter {
            group: newest.group.as_deref().map(str::to_owned),
            lane: scope.lane.as_deref().map(str::to_owned),
            from: scope.from,
            to: scope.to,
            ..Filter::default()
        });
        let find = move |running: &Running| {
            let rows = running.machine.dead_letters(newest.queue).rev();
            let rows = rows.filter(|row| matches(&predicate, &running.machine, row));
            rows.take(newest.wanted)
                .map(|row| (row.filed, row.id, row.lane))
                .collect()
        };
        replicas.own_partition(group)?.look_linear_at(find).await
    }
}
