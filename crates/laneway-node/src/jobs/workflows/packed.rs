//! Writing and reading the entries of ended workflows in record packs.

use std::collections::BTreeMap;

use laneway_core::messages::jobs::{
    EntryKind, JobState, Label, Listed, PackEntry, PackKey, PackScan, PackView, PackWriter,
};
use laneway_core::messages::workflows::{BLOCK_JOBS, PackedWorkflow, PartRecords, Workflow, WorkflowId};
use laneway_storage::codec;

use super::read::SCAN_MAX;
use crate::api::RequestError;
use crate::jobs::lists::packed::ListsToPack;
use crate::messages::leader::Leader;
use crate::messages::records::packs::decode_job;
use crate::messages::records::read::{FullJob, JobStatus};
use crate::routing::unreadable;

/// The blocks that one page of a step looks at.
const PAGE_BLOCKS_MAX: usize = SCAN_MAX / BLOCK_JOBS as usize;

pub(super) fn decode_workflow(entry: &PackEntry<'_>) -> Result<PackedWorkflow, RequestError> {
    codec::decode(entry.body).map_err(|error| unreadable(&error))
}

/// The first jobs of a step, collected in any order.
pub(super) struct StepJobs {
    pub(super) id: WorkflowId,
    pub(super) step: u8,
    pub(super) state: Option<JobState>,
    pub(super) from: u32,
    pub(super) limit: usize,
    pub(super) bytes_max: u64,
    /// By number.
    pub(super) jobs: BTreeMap<u32, JobStatus>,
    /// Where the next page begins.
    pub(super) next: Option<u32>,
}

impl StepJobs {
    pub(super) fn add(&mut self, status: JobStatus) {
        let Some(member) = status.job.record.member else {
            return;
        };
        if (member.workflow, member.step) != (self.id, self.step)
            || member.number < self.from
            || self.is_beyond(member.number)
            || self.state.is_some_and(|state| state != status.job.state)
        {
            return;
        }
        self.jobs.insert(
            member.number,
            JobStatus {
                arguments: None,
                ..status
            },
        );
        // A page ends with the job that reaches `bytes_max`.
        let mut bytes = 0;
        let first_out = self.jobs.iter().enumerate().find_map(|(at, (number, job))| {
            let is_out = at == self.limit || at > 0 && bytes >= self.bytes_max;
            bytes += job.bytes();
            is_out.then_some(*number)
        });
        first_out.into_iter().for_each(|number| self.end_at(number));
    }

    fn is_beyond(&self, number: u32) -> bool {
        self.next.is_some_and(|next| next <= number)
    }

    fn end_at(&mut self, number: u32) {
        if !self.is_beyond(number) {
            self.jobs.split_off(&number);
            self.next = Some(number);
        }
    }
}

impl Leader<'_> {
    pub(crate) async fn write_workflows(
        &self,
        parts: Vec<PartRecords>,
        lists: &ListsToPack,
        writer: &mut PackWriter,
    ) -> Result<(), RequestError> {
        let (mut jobs, mut expiries, mut labels) = (Vec::new(), Vec::new(), Vec::new());
        for part in parts {
            if let Some(packed) = part.workflow {
                let body = &codec::encode(&packed);
                writer.push(&PackEntry::of_workflow(
                    part.id,
                    &packed.workflow,
                    body,
                    &mut labels,
                ));
            }
            jobs.extend(part.jobs);
            expiries.resize(jobs.len(), part.expires);
        }
        let jobs = self.with_values(jobs, u64::MAX, true);
        for (status, expires) in jobs.await?.into_iter().zip(expiries) {
            let entry = PackEntry::of_member(status.job.id, &status.job.record, expires, &mut labels);
            let lists = lists.of_job(status.job.id);
            let body = &codec::encode(&FullJob::from(status));
            writer.push(&PackEntry { body, lists, ..entry });
        }
        Ok(())
    }

    /// `views` are the packs that may hold the id.
    pub(super) async fn packed_workflow(
        &self,
        views: Vec<PackView>,
        project: &str,
        id: WorkflowId,
    ) -> Result<Option<PackedWorkflow>, RequestError> {
        let found = self.find_packed(views, move |_, _, entry| {
            entry.is_workflow(id).then(|| decode_workflow(entry))
        });
        let found = found.await?.transpose()?;
        Ok(found.filter(|it| it.workflow.plan.project == project))
    }

    pub(super) async fn list_packed_workflows(
        &self,
        scan: PackScan,
    ) -> Result<Listed<Workflow>, RequestError> {
        let decode = |entry: &PackEntry<'_>| {
            let packed = (entry.kind == EntryKind::Workflow).then(|| decode_workflow(entry));
            Ok(packed.transpose()?.map(|it| it.workflow))
        };
        self.with_intact_packs(move |read| scan.list(read, decode)).await
    }

    /// Adds the step's packed jobs. `blocks` are those in which it has any.
    pub(super) async fn add_packed_jobs(
        &self,
        mut page: StepJobs,
        blocks: &[u32],
    ) -> Result<StepJobs, RequestError> {
        let (id, first) = (page.id, page.from / BLOCK_JOBS);
        let mut blocks = blocks.iter().copied().filter(|block| *block >= first);
        let wanted: Vec<_> = blocks.by_ref().take(PAGE_BLOCKS_MAX).collect();
        if let Some(block) = blocks.next() {
            page.end_at(block * BLOCK_JOBS);
        }
        let packs = self.query(move |tables, now| {
            let views =
                |block| tables.packs_with(id.slot(), PackKey::label(Label::block(id, block)), now.wall);
            Vec::from_iter(wanted.into_iter().map(|block| (block, views(block))))
        });
        let packs = packs.await?;
        let search = self.with_packs(move |read| {
            for (block, views) in packs {
                if page.is_beyond(block * BLOCK_JOBS) {
                    break;
                }
                let label = Label::block(id, block);
                for view in views {
                    let frame = read(view.id)?;
                    for (_, entry) in view.entries(&frame) {
                        if entry.kind == EntryKind::Member && entry.has(label) {
                            page.add(decode_job(&entry)?);
                        }
                    }
                }
            }
            Ok(page)
        });
        search.await
    }
}
