//! Listing a job's children. Their ids follow from its record, so this works after it has ended too.

use std::collections::BTreeMap;

use laneway_core::ids::PartitionId;
use laneway_core::messages::jobs::{ChildWait, JobId, JobView, PackKey};
use laneway_raft::FeatureLevel;
use laneway_replica::Replicas;
use serde::{Deserialize, Serialize};

use crate::api::RequestError;
use crate::budget;
use crate::jobs::Jobs;
use crate::messages::error::failed;
use crate::messages::leader::Leader;
use crate::messages::records::packs::decode_job;
use crate::messages::records::read::{FullJob, JobStatus, LARGE_RECORD_BYTES, Response};
use crate::messages::{Page, PageRequest, validate};
use crate::routing::AtLeader;

/// Each child may be in another pack. It also bounds the waits.
const PAGE_JOBS_MAX: u32 = 100;

impl Jobs {
    /// Those that still have a record, in the order sent and without their values.
    pub fn children<'a>(
        &'a self,
        parent: &'a JobView,
        page: &'a PageRequest,
    ) -> Response<'a, (Page<JobStatus>, Vec<ChildWait>)> {
        Box::pin(async move {
            let from: u32 = validate::page(page).map_err(failed)?.unwrap_or(0);
            self.router
                .require_level(FeatureLevel::RELEASE_0_10, "a job's children")
                .await?;
            let sent = parent.record.children_sent();
            let end = from.saturating_add(page.limit.min(PAGE_JOBS_MAX)).min(sent);
            let read = ReadChildren {
                parent: parent.id,
                ids: Vec::from_iter((from..end).map(|number| parent.record.child_id(parent.id, number))),
            };
            let grant = budget::reserve_exactly(LARGE_RECORD_BYTES).await?;
            let (jobs, waits) = self.router.at_slot(parent.id.slot(), read).await?;
            let items: Vec<JobStatus> = jobs.into_iter().map(Into::into).collect();
            grant.keep(items.iter().map(JobStatus::bytes).sum());
            let next_cursor = (end < sent).then(|| end.to_string());
            Ok((Page { items, next_cursor }, waits))
        })
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReadChildren {
    parent: JobId,
    ids: Vec<JobId>,
}

impl AtLeader for ReadChildren {
    const WRITES: bool = false;
    type Answer = (Vec<FullJob>, Vec<ChildWait>);

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let leader = Leader::new(replicas, replicas.own_partition(group)?)?;
        leader.sync().await?;
        let Self { parent, ids } = self.clone();
        let found = leader.query(move |tables, now| {
            let (mut jobs, mut packs) = (Vec::new(), BTreeMap::new());
            for id in ids {
                if let Some(mut job) = tables.job_view(id, now.wall) {
                    job.wait = tables.job_wait(&job, now);
                    jobs.push(job);
                } else {
                    let views = tables.packs_with(id.slot(), PackKey::id(id.0), now.wall);
                    packs.extend(views.into_iter().map(|view| (view.id, view)));
                }
            }
            let waits = tables.child_waits(parent).take(PAGE_JOBS_MAX as usize);
            (jobs, packs, Vec::from_iter(waits))
        });
        let (mut jobs, packs, waits) = found.await?;
        leader.show_waits_by_clock(jobs.iter_mut().collect()).await?;
        if !packs.is_empty() {
            let wanted = self.ids.clone();
            let packed = leader.with_intact_packs(move |read| {
                let mut jobs = Vec::new();
                for view in packs.values() {
                    for (_, entry) in view.entries(&read(view.id)?) {
                        if entry.kind.is_job() && wanted.contains(&JobId(entry.id)) {
                            jobs.push(decode_job(&entry)?.job);
                        }
                    }
                }
                Ok(jobs)
            });
            jobs.extend(packed.await?);
        }
        jobs.sort_by_key(|job| job.record.parent().map(|parent| parent.number));
        let jobs = jobs.into_iter().map(|job| JobStatus::without_values(job).into());
        Ok((jobs.collect(), waits))
    }
}
