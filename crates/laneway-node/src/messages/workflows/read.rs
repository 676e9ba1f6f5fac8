//! Reading a workflow or the jobs of a step. All reads are linearizable.

use futures_util::future::BoxFuture;
use laneway_core::ids::PartitionId;
use laneway_core::internal::jobs::{JobState, JobView};
use laneway_core::internal::workflows::{StepCounts, Workflow, WorkflowId, WorkflowState};
use laneway_raft::FeatureLevel;
use laneway_replica::Replicas;
use serde::{Deserialize, Serialize};

use crate::api::RequestError;
use crate::budget;
use crate::messages::jobs::errors::{failed, step_not_found, workflow_not_found};
use crate::messages::jobs::records::{FullJob, JobStatus, LARGE_RECORD_BYTES, RECORD_BYTES, Response};
use crate::messages::leader::Leader;
use crate::messages::{Messages, Page, PageRequest, validate};
use crate::routing::AtLeader;

/// Records that one page looks at in a partition.
pub(super) const SCAN_MAX: usize = 2_048;

/// A page ends with the item that reaches this size.
pub(super) const PAGE_BYTES_MAX: u64 = 4 << 20;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkflowStatus {
    pub id: WorkflowId,
    pub workflow: Workflow,
    /// One for each step. Empty in a listing.
    pub counts: Vec<StepCounts>,
}

impl WorkflowStatus {
    pub(super) fn bytes(&self) -> u64 {
        workflow_bytes(&self.workflow)
    }
}

/// About what a workflow takes of a response, which names each step wherever another waits for it.
pub(super) fn workflow_bytes(workflow: &Workflow) -> u64 {
    let steps = &workflow.plan.steps;
    let after = steps.iter().flat_map(|step| &step.after);
    let after = after.filter_map(|at| steps.get(usize::from(*at)));
    let names = steps
        .iter()
        .chain(after)
        .map(|step| &step.name)
        .chain(&workflow.queues);
    (512 + 192 * steps.len() + names.map(|name| name.len() + 3).sum::<usize>()) as u64
}

pub(super) fn step_index(workflow: &Workflow, name: &str) -> Option<u8> {
    let at = workflow.plan.steps.iter().position(|step| step.name == name)?;
    u8::try_from(at).ok()
}

#[doc(hidden)]
impl Messages {
    /// Reads a workflow, once it is no longer running or the wait is over.
    pub fn workflow<'a>(
        &'a self,
        project: &'a str,
        id: WorkflowId,
        wait_seconds: u32,
        stop: BoxFuture<'a, ()>,
    ) -> Response<'a, WorkflowStatus> {
        let read = move || -> Response<'a, (WorkflowStatus, bool)> {
            Box::pin(async move {
                let grant = budget::reserve_exactly(RECORD_BYTES).await?;
                let status = self.read_workflow(project, id).await?;
                let has_ended = status.workflow.state != WorkflowState::Running;
                grant.keep(if has_ended { status.bytes() } else { 0 });
                Ok((status, has_ended))
            })
        };
        Box::pin(self.until_ended((id.slot(), id.0), wait_seconds, stop, read))
    }

    /// A step's jobs in the order added. A page may be short or empty and still have a cursor.
    pub fn step_jobs<'a>(
        &'a self,
        project: &'a str,
        id: WorkflowId,
        step: &'a str,
        state: Option<JobState>,
        page: &'a PageRequest,
    ) -> Response<'a, (Workflow, Page<JobStatus>)> {
        Box::pin(async move {
            let from = validate::page(page).map_err(failed)?.unwrap_or(0);
            self.require_records().await?;
            let grant = budget::reserve(LARGE_RECORD_BYTES..=PAGE_BYTES_MAX).await?;
            let read = ReadStep {
                project: project.to_owned(),
                id,
                step: step.to_owned(),
                state,
                from,
                limit: page.limit,
                bytes_max: grant.bytes(),
            };
            let found = if self.router.has_level(FeatureLevel::RELEASE_0_5).await? {
                self.router
                    .at_slot(id.slot(), ReadFullStep(read))
                    .await?
                    .map(convert)
            } else {
                self.router.at_slot(id.slot(), read).await?
            };
            let (workflow, mut items, next) = found.ok_or_else(workflow_not_found)?;
            step_index(&workflow, step).ok_or_else(step_not_found)?;
            items.iter_mut().try_for_each(|job| self.open_values(job))?;
            grant.keep(items.iter().map(JobStatus::bytes).sum());
            let next_cursor = next.map(|number| number.to_string());
            Ok((workflow, Page { items, next_cursor }))
        })
    }
}

impl Messages {
    pub(super) async fn read_workflow(
        &self,
        project: &str,
        id: WorkflowId,
    ) -> Result<WorkflowStatus, RequestError> {
        self.require_records().await?;
        let found = self
            .router
            .at_slot(id.slot(), ReadWorkflow(project.to_owned(), id))
            .await?;
        found.ok_or_else(workflow_not_found)
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReadWorkflow(String, WorkflowId);

impl AtLeader for ReadWorkflow {
    const WRITES: bool = false;
    type Answer = Option<WorkflowStatus>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let Self(project, id) = self;
        let leader = Leader::new(replicas, replicas.own_partition(group)?)?;
        leader.sync().await?;
        let status = leader.query(move |tables, now| {
            let workflow = tables
                .workflow(id, now.wall)
                .filter(|it| it.plan.project == project)?;
            let steps = (0..=u8::MAX).take(workflow.steps.len());
            let counts = steps.map(|step| tables.step_counts(id, step, now.wall)).collect();
            Some(WorkflowStatus {
                id,
                workflow: workflow.clone(),
                counts,
            })
        });
        status.await
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReadStep {
    project: String,
    id: WorkflowId,
    step: String,
    state: Option<JobState>,
    /// The number of the first job to look at.
    from: u32,
    limit: u32,
    bytes_max: u64,
}

impl AtLeader for ReadStep {
    const WRITES: bool = false;
    type Answer = Option<StepPage<JobStatus>>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let number = |job: &JobView| job.record.member.map(|member| member.number);
        let leader = Leader::new(replicas, replicas.own_partition(group)?)?;
        leader.sync().await?;
        let bytes_max = self.bytes_max;
        let found = leader.query(move |tables, now| {
            let workflow = tables
                .workflow(self.id, now.wall)
                .filter(|it| it.plan.project == self.project)?;
            let step = step_index(workflow, &self.step);
            let all = step
                .into_iter()
                .flat_map(|step| tables.step_jobs(self.id, step, self.from, now.wall));
            let (mut jobs, mut next) = (Vec::new(), None);
            for (scanned, mut job) in all.enumerate() {
                let matches = self.state.is_none_or(|state| state == job.state);
                if scanned == SCAN_MAX || matches && jobs.len() == self.limit as usize {
                    next = number(&job);
                    break;
                }
                job.wait = tables.job_wait(&job, now);
                jobs.extend(matches.then_some(job));
            }
            Some((workflow.clone(), jobs, next))
        });
        let Some((workflow, jobs, next)) = found.await? else {
            return Ok(None);
        };
        let numbers: Vec<u32> = jobs.iter().filter_map(number).collect();
        let jobs = leader.with_values(jobs, bytes_max, false).await?;
        let next = numbers.get(jobs.len()).copied().or(next);
        Ok(Some((workflow, jobs, next)))
    }
}

/// With the `from` of the next page. An unknown step has no jobs.
type StepPage<T> = (Workflow, Vec<T>, Option<u32>);

fn convert<A, B: From<A>>((workflow, jobs, next): StepPage<A>) -> StepPage<B> {
    (workflow, jobs.into_iter().map(B::from).collect(), next)
}

/// Needs feature level 5.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReadFullStep(ReadStep);

impl AtLeader for ReadFullStep {
    const WRITES: bool = false;
    type Answer = Option<StepPage<FullJob>>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        Ok(self.0.run(replicas, group).await?.map(convert))
    }
}
