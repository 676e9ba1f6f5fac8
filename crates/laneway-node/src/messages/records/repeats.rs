//! Recognizes a chosen id that a job in another slot has.
//!
//! A slot sees only the repeats that are sent to it, and a job with a group is in its group's slot. So the
//! gateway asks every partition before it sends. A project that never combines the two skips that.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use laneway_core::ids::{PartitionId, QueueId};
use laneway_core::messages::Flag;
use laneway_core::messages::jobs::{EntryKind, JobId, JobRef, PackKey};
use laneway_raft::FeatureLevel;
use laneway_replica::Replicas;
use serde::{Deserialize, Serialize};

use crate::api::RequestError;
use crate::messages::leader::Leader;
use crate::messages::outgoing::Outgoing;
use crate::messages::{Error, Messages, Queue, QueueRef, WallTime};
use crate::routing::AtLeader;

/// The chosen ids of one request, with the queue and group of those that have a group.
pub(in crate::messages) type SeenIds = BTreeMap<u128, Option<(QueueId, String)>>;

/// The projects that have a queue with [`Flag::GroupedChosenIds`], so that a send need not scan the catalog.
#[derive(Debug, Default)]
pub(in crate::messages) struct GroupedProjects {
    catalog_version: u64,
    names: BTreeSet<String>,
}

impl Messages {
    /// Sets [`Outgoing::first_sent`], which makes a send a duplicate in any slot. Returns the queue's
    /// settings, which this may have changed.
    pub(in crate::messages) async fn mark_used_ids(
        &self,
        queue: &Arc<Queue>,
        batch: &mut [Outgoing],
        seen: &mut SeenIds,
    ) -> Result<Arc<Queue>, Error> {
        let (mut ids, mut has_group) = (Vec::new(), false);
        for outgoing in &*batch {
            let Some(chosen) = outgoing.chosen_id() else {
                continue;
            };
            let group = outgoing
                .message
                .group_id
                .as_ref()
                .or(outgoing.message.tenant.as_ref());
            let place = group.map(|group| (queue.queue_id(), group.clone()));
            if *seen.entry(chosen).or_insert_with(|| place.clone()) != place {
                return Err(Error::invalid(format!(
                    "the request has the jobId {} twice, with different groups or queues",
                    JobRef::Chosen(chosen)
                )));
            }
            ids.push(JobId::of_chosen(&queue.project, chosen));
            has_group |= group.is_some();
        }
        if ids.is_empty()
            || !(has_group || self.has_grouped_ids(&queue.project))
            || !self.router.has_level(FeatureLevel::RELEASE_0_10).await?
        {
            return Ok(Arc::clone(queue));
        }
        if has_group && !queue.has(Flag::GroupedChosenIds) {
            self.enable(queue.queue_id(), Flag::GroupedChosenIds).await;
        }
        let found = self.router.ask_all(FindAllChosen(ids)).await?;
        for (id, sent) in found.into_iter().flatten() {
            let has_id = |chosen| JobId::of_chosen(&queue.project, chosen).in_slot(id.slot()) == id;
            for outgoing in batch.iter_mut().filter(|it| it.chosen_id().is_some_and(has_id)) {
                outgoing.first_sent = Some(sent);
            }
        }
        self.find(&QueueRef::from(&**queue))
    }

    fn has_grouped_ids(&self, project: &str) -> bool {
        let (mut known, version) = (self.grouped_projects.lock(), self.catalog_version());
        if known.catalog_version != version {
            known.catalog_version = version;
            known.names = self.catalog(|catalog| {
                let queues = catalog.queues().filter(|queue| queue.has(Flag::GroupedChosenIds));
                queues.map(|queue| queue.project.clone()).collect()
            });
        }
        known.names.contains(project)
    }
}

/// Finds the jobs with these chosen ids, and when each was sent. Needs feature level 10.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FindAllChosen(Vec<JobId>);

impl AtLeader for FindAllChosen {
    const WRITES: bool = false;
    type Answer = Vec<(JobId, WallTime)>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let mut found = Vec::new();
        for id in find_in_any_slot(replicas, group, self.0).await? {
            let leader = Leader::new(replicas, replicas.own_partition(group)?)?;
            let status = leader.read_latest_job(id, false).await?;
            found.extend(status.map(|status| (id, status.job.record.sent)));
        }
        Ok(found)
    }
}

/// The partition's jobs whose ids differ from one of these only in the slot.
pub(crate) async fn find_in_any_slot(
    replicas: &Replicas,
    group: PartitionId,
    ids: Vec<JobId>,
) -> Result<Vec<JobId>, RequestError> {
    let partition = replicas.own_partition(group)?;
    let places = partition.look_linear(move |running| {
        let (tables, now) = (running.machine.messages(), running.now().wall);
        let place = |like: JobId| {
            let packs = || (like, tables.packs_with_chosen(PackKey::id(like.0), now));
            tables.job_in_any_slot(like, now).ok_or_else(packs)
        };
        Vec::from_iter(ids.into_iter().map(place))
    });
    let places = places.await?;
    let (leader, mut found) = (Leader::new(replicas, partition)?, Vec::new());
    for place in places {
        match place {
            Ok(id) => found.push(id),
            Err((like, packs)) => {
                let packed = leader.find_packed(packs, move |pack, _, entry| {
                    Some(like.in_slot(pack.slot))
                        .filter(|id| entry.kind == EntryKind::Job && entry.id == id.0)
                });
                found.extend(packed.await?);
            }
        }
    }
    Ok(found)
}
