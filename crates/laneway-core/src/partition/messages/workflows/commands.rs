//! Creating, extending and cancelling workflows, and cancelling jobs.

use std::collections::BTreeSet;

use super::steps::decision;
use crate::ids::Slot;
use crate::messages::controls::{Controls, SCHEDULED_GROUP, id_tag, lane_group};
use crate::messages::jobs::{JobEnd, JobId, JobOptions, JobRecord};
use crate::messages::workflows::{
    Member, NewJob, NewJobs, NewWorkflow, Phase, Plan, StepState, WORKFLOW_JOBS_MAX, WORKFLOW_QUEUES_MAX,
    Workflow, WorkflowCommand, WorkflowId, WorkflowRefusal, WorkflowReply, WorkflowState,
};
use crate::messages::{DeliveryState, LaneName, MessageReply, Position, Receipt, ReceiptError, Rejection};
use crate::parking::MessageAction;
use crate::partition::messages::Engine;
use crate::time::WallTime;

/// The error is the reply of a command that changed nothing.
pub(in crate::partition::messages) type Checked<T> = Result<T, MessageReply>;

/// Where the message of a step's job or of a child goes, and when it is due.
pub(in crate::partition::messages) struct Placement<'a> {
    pub(crate) slot: Slot,
    pub(crate) tenant: Option<&'a str>,
    pub(crate) due: WallTime,
    /// It has no due time until its step starts.
    pub(crate) is_held: bool,
    pub(crate) ttl_ms: Option<u64>,
}

pub(in crate::partition::messages) fn refuse<T>(refusal: WorkflowRefusal) -> Checked<T> {
    Err(MessageReply::Workflow(WorkflowReply::Refused(refusal)))
}

pub(in crate::partition::messages) fn reject<T>(rejection: Rejection) -> Checked<T> {
    Err(MessageReply::Rejected(rejection))
}

impl Engine<'_> {
    pub(in crate::partition::messages) fn run_workflow(&mut self, command: WorkflowCommand) -> MessageReply {
        let result = match command {
            WorkflowCommand::Create(new) => self.create_workflow(*new, &[]),
            WorkflowCommand::CreateDetailed(new, options) => self.create_workflow(*new, &options),
            WorkflowCommand::Add(id, receipt, new) => self.extend_workflow(id, receipt, &new, &[]),
            WorkflowCommand::AddDetailed(id, receipt, new, options) => {
                self.extend_workflow(id, receipt, &new, &options)
            }
            WorkflowCommand::Cancel(id) => match self.tables.workflow(id, self.now.wall).map(|it| it.state) {
                None => refuse(WorkflowRefusal::NotFound),
                Some(WorkflowState::Succeeded) => refuse(WorkflowRefusal::Succeeded),
                Some(WorkflowState::Failed | WorkflowState::Cancelled) => Ok(WorkflowReply::Cancelled),
                Some(WorkflowState::Running | WorkflowState::Parked) => {
                    self.cancel_workflow(id);
                    Ok(WorkflowReply::Cancelled)
                }
            },
            WorkflowCommand::CancelJob(id) => self.cancel_job(id),
            WorkflowCommand::SendChildren(new) => self.send_children(&new),
        };
        result.map_or_else(|reply| reply, MessageReply::Workflow)
    }

    fn create_workflow(
        &mut self,
        NewWorkflow { id, plan, jobs }: NewWorkflow,
        options: &[JobOptions],
    ) -> Checked<WorkflowReply> {
        let now = self.now.wall;
        if self.tables.workflow(id, now).is_some() {
            return Ok(WorkflowReply::Created { duplicate: true });
        }
        if self.tables.workflows.contains_key(&id) {
            // The rounds have yet to remove an expired one with this key.
            return reject(Rejection::KeyPending);
        }
        if !plan.is_sound() {
            return refuse(WorkflowRefusal::Invalid);
        }
        let queues = self.check_jobs(id, &plan, &jobs)?;
        // The first steps start before their jobs are stored, which then need no copy.
        let waiting = vec![(StepState::Waiting, now); plan.steps.len()];
        let steps = plan.steps.iter().map(|step| (decision(step, &waiting), now));
        let workflow = Workflow {
            steps: steps.collect(),
            plan,
            created: now,
            state: WorkflowState::Running,
            ended: None,
            queues: Vec::new(),
            jobs: 0,
        };
        self.insert_workflow(id, workflow);
        self.store_members(id, &jobs, options, queues);
        self.decide(id);
        Ok(WorkflowReply::Created { duplicate: false })
    }

    fn extend_workflow(
        &mut self,
        id: WorkflowId,
        receipt: Receipt,
        new: &NewJobs,
        options: &[JobOptions],
    ) -> Checked<WorkflowReply> {
        let Some(workflow) = self.tables.workflow(id, self.now.wall) else {
            return refuse(WorkflowRefusal::NotFound);
        };
        let record = self
            .tables
            .job_id(receipt.position)
            .and_then(|job| self.tables.stored_job(job));
        let Some(record) = record.filter(|_| workflow.ended.is_none()) else {
            return refuse(WorkflowRefusal::Receipt(ReceiptError::Gone));
        };
        if let Err(error) = self.check_receipt(record.queue, receipt) {
            return refuse(WorkflowRefusal::Receipt(error));
        }
        // While such a job runs, the step can neither have ended nor have been decided without it.
        let steps: BTreeSet<_> = new.jobs.iter().map(|job| job.step).collect();
        let holds_open = |member: Member| {
            let precedes = |step: &u8| *step == member.step || workflow.plan.waits_for(*step, member.step);
            member.workflow == id && member.phase == Phase::Started && steps.iter().all(precedes)
        };
        if !record.member.is_some_and(holds_open) {
            return refuse(WorkflowRefusal::WrongStep);
        }
        let queues = self.check_jobs(id, &workflow.plan, new)?;
        Ok(WorkflowReply::Added(self.store_members(id, new, options, queues)))
    }

    /// Returns the names of all the workflow's queues with those of these jobs.
    fn check_jobs(&self, id: WorkflowId, plan: &Plan, new: &NewJobs) -> Checked<Vec<String>> {
        let existing = self.tables.workflows.get(&id);
        let mut names: BTreeSet<_> = existing.iter().flat_map(|it| it.queues.iter().cloned()).collect();
        if new
            .jobs
            .iter()
            .any(|job| usize::from(job.step) >= plan.steps.len())
        {
            return refuse(WorkflowRefusal::Invalid);
        }
        names.extend(self.check_job_queues(&plan.project, new)?);
        let added = new
            .jobs
            .iter()
            .filter(|job| self.job_with_key(id, job).is_none())
            .count();
        if existing.map_or(0, |it| it.jobs as usize) + added > WORKFLOW_JOBS_MAX as usize {
            return refuse(WorkflowRefusal::TooManyJobs);
        }
        if names.len() > WORKFLOW_QUEUES_MAX {
            return refuse(WorkflowRefusal::TooManyQueues);
        }
        self.check_room_for_jobs(added, existing.is_none().into())?;
        Ok(names.into_iter().collect())
    }

    /// Returns the names of the jobs' queues.
    pub(in crate::partition::messages) fn check_job_queues(
        &self,
        project: &str,
        new: &NewJobs,
    ) -> Checked<Vec<String>> {
        let mut names = Vec::new();
        for queue in new.jobs.iter().map(|job| job.queue).collect::<BTreeSet<_>>() {
            let Some(row) = self.tables.queue(queue) else {
                return reject(Rejection::QueueGone);
            };
            if row.version > new.version {
                return reject(Rejection::Outdated);
            }
            if row.is_fifo() || row.single_slot || row.project != project {
                return refuse(WorkflowRefusal::Invalid);
            }
            self.check_control_room(queue).or_else(reject)?;
            names.push(row.name.clone());
        }
        Ok(names)
    }

    pub(in crate::partition::messages) fn check_room_for_jobs(
        &self,
        jobs: usize,
        workflows: usize,
    ) -> Checked<()> {
        if jobs > 0 && self.tables.lanes.len() >= self.limits.lanes_max as usize {
            return reject(Rejection::LanesFull);
        }
        self.check_record_room(jobs + workflows).or_else(reject)
    }

    fn job_with_key(&self, id: WorkflowId, job: &NewJob) -> Option<JobId> {
        self.tables
            .index
            .steps
            .keys
            .get(&(id, job.step, job.key?))
            .copied()
    }

    fn store_members(
        &mut self,
        id: WorkflowId,
        new: &NewJobs,
        options: &[JobOptions],
        queues: Vec<String>,
    ) -> Vec<(JobId, bool)> {
        let mut number = self.tables.workflows[&id].jobs;
        let mut results = Vec::with_capacity(new.jobs.len());
        for (at, job) in new.jobs.iter().enumerate() {
            let record = self.new_record(job.queue, self.now.wall, job.seed);
            let own_id = || JobId::of(id.slot(), job.queue, record.message);
            let job_id = self.job_with_key(id, job).unwrap_or_else(own_id);
            let is_duplicate = self.tables.stored_job(job_id).is_some();
            if !is_duplicate {
                let mut record = self.store_member(id, job, number, record);
                record.details = options
                    .get(at)
                    .map(|it| self.new_details(id.slot(), it, record.sent));
                self.insert_record(job_id, record);
                number += 1;
            }
            results.push((job_id, is_duplicate));
        }
        self.edit_workflow(id, |workflow| (workflow.jobs, workflow.queues) = (number, queues));
        results
    }

    /// Appends the job's message, and completes its record.
    fn store_member(&mut self, id: WorkflowId, job: &NewJob, number: u32, record: JobRecord) -> JobRecord {
        let workflow = &self.tables.workflows[&id];
        let (state, started) = workflow.steps[usize::from(job.step)];
        let (delay_seconds, tenant) = (self.delay_of(job), workflow.plan.group.clone());
        let is_held = state != StepState::Running;
        let placement = Placement {
            slot: id.slot(),
            tenant: tenant.as_deref(),
            due: started.plus_seconds(delay_seconds.into()),
            is_held,
            ttl_ms: None,
        };
        let position = self.append_job(job, &record, &placement);
        let member = Member {
            workflow: id,
            step: job.step,
            number,
            key: job.key,
            phase: if is_held {
                Phase::Held(delay_seconds)
            } else {
                Phase::Started
            },
        };
        JobRecord {
            position: Some(position),
            member: Some(member),
            ..record
        }
    }

    pub(in crate::partition::messages) fn delay_of(&self, job: &NewJob) -> u32 {
        let default_delay = self.tables.queues[&job.queue].queue.settings.delay_seconds;
        job.delay_seconds.unwrap_or(default_delay)
    }

    pub(in crate::partition::messages) fn append_job(
        &mut self,
        job: &NewJob,
        record: &JobRecord,
        placement: &Placement<'_>,
    ) -> Position {
        let group = if placement.is_held || placement.due > self.now.wall {
            SCHEDULED_GROUP.to_owned()
        } else {
            lane_group(job.priority, placement.tenant.unwrap_or_default())
        };
        let name = LaneName {
            slot: placement.slot,
            source: None,
            group,
        };
        let position = self.append_moved(job.queue, name, None, job.block);
        let controls = Controls {
            tag: id_tag(record.message),
            sent: record.sent,
            due: placement.due,
            follows: placement.is_held,
            ttl_ms: placement.ttl_ms,
            ..Controls::default()
        };
        self.add_controls(position, &[controls], false);
        position
    }

    fn cancel_job(&mut self, id: JobId) -> Checked<WorkflowReply> {
        let Some(record) = self.tables.live_record(id, self.now.wall) else {
            return match self
                .tables
                .live_legacy_job(id, self.now.wall)
                .map(|it| it.pack.end)
            {
                None => refuse(WorkflowRefusal::NotFound),
                Some(JobEnd::Succeeded) => refuse(WorkflowRefusal::Succeeded),
                Some(_) => Ok(WorkflowReply::Cancelled),
            };
        };
        if matches!(record.end, Some((_, JobEnd::Succeeded))) {
            return refuse(WorkflowRefusal::Succeeded);
        }
        let Some(position) = record.position else {
            return Ok(WorkflowReply::Cancelled);
        };
        let Some(queue) = self.tables.live_lane(position.lane).map(|lane| lane.queue) else {
            self.end_retired_job(id, position);
            return Ok(WorkflowReply::Cancelled);
        };
        // A redrive or a transaction is about to decide what becomes of the message.
        let state = self.tables.state_at(queue, position);
        if matches!(state, Some(DeliveryState::Held | DeliveryState::PREPARED)) {
            return reject(Rejection::KeyPending);
        }
        self.intervene_at(queue, position, MessageAction::Delete);
        let now = self.now.wall;
        let cancel = |record: &mut JobRecord| record.end = Some((now, JobEnd::Cancelled));
        if self.tables.has_free_cancels {
            self.edit_ending(id, cancel);
        } else {
            self.edit_record(id, cancel);
        }
        Ok(WorkflowReply::Cancelled)
    }
}
