//! Workflows. There are no counters or rounds: after each command, the rules are applied to all jobs until
//! none applies.

use std::collections::BTreeSet;

use laneway_core::ids::MessageId;
use laneway_core::messages::jobs::{JobEnd, JobId, JobOptions};
use laneway_core::messages::workflows::{
    Member, NewJob, NewJobs, NewWorkflow, Phase, Plan, StepPlan, StepState, When, Workflow, WorkflowCommand,
    WorkflowId, WorkflowRefusal, WorkflowReply, WorkflowState,
};
use laneway_core::messages::{MessageReply, Receipt, ReceiptError, Rejection, uuid_v7};
use laneway_core::time::WallTime;

use super::MessageModel;
use super::records::Record;

pub(super) fn refused(why: WorkflowRefusal) -> MessageReply {
    MessageReply::Workflow(WorkflowReply::Refused(why))
}

/// The steps that one waits for, directly or not.
fn ancestors(plan: &Plan, step: u8) -> BTreeSet<u8> {
    let after = |step: u8| {
        plan.steps
            .get(usize::from(step))
            .into_iter()
            .flat_map(|it| &it.after)
    };
    let mut found: BTreeSet<u8> = after(step).copied().collect();
    for _ in &plan.steps {
        found.extend(found.clone().into_iter().flat_map(after));
    }
    found
}

/// What becomes of a waiting step.
fn verdict(step: &StepPlan, steps: &[(StepState, WallTime)]) -> StepState {
    let count = |wanted| {
        step.after
            .iter()
            .filter(|at| steps[usize::from(**at)].0 == wanted)
            .count()
    };
    match step.when {
        _ if count(StepState::Waiting) + count(StepState::Running) > 0 => StepState::Waiting,
        When::Succeeded if count(StepState::Succeeded) < step.after.len() => StepState::Skipped,
        When::Failed if count(StepState::Failed) == 0 => StepState::Skipped,
        _ => StepState::Running,
    }
}

impl MessageModel {
    pub(super) fn run_workflow(&mut self, command: WorkflowCommand) -> MessageReply {
        let reply = match command {
            WorkflowCommand::Create(new) => self.create(*new, &[]),
            WorkflowCommand::CreateDetailed(new, options) => self.create(*new, &options),
            WorkflowCommand::Add(id, receipt, new) => self.add(id, receipt, &new, &[]),
            WorkflowCommand::AddDetailed(id, receipt, new, options) => self.add(id, receipt, &new, &options),
            WorkflowCommand::CancelJob(id) => self.cancel_job(id).map_err(MessageReply::Rejected),
            WorkflowCommand::SendChildren(new) => self.send_children(&new),
            WorkflowCommand::Cancel(id) => match self.workflow(id).map(|it| it.state) {
                None => Err(refused(WorkflowRefusal::NotFound)),
                Some(WorkflowState::Succeeded) => Err(refused(WorkflowRefusal::Succeeded)),
                Some(_) => {
                    self.cancel(id);
                    Ok(WorkflowReply::Cancelled)
                }
            },
        };
        reply.map_or_else(|reply| reply, MessageReply::Workflow)
    }

    /// The workflow, unless it has expired.
    pub(super) fn workflow(&self, id: WorkflowId) -> Option<&Workflow> {
        self.workflows.get(&id).filter(|it| {
            let expires = it
                .ended
                .map(|ended| ended.plus_seconds(it.plan.keep_seconds.into()));
            expires.is_none_or(|expires| self.now.wall < expires)
        })
    }

    /// A step's jobs, in the order added.
    pub(super) fn members(&self, id: WorkflowId, step: u8) -> Vec<(JobId, Member)> {
        let all = self
            .records
            .iter()
            .filter_map(|(job, it)| Some((*job, it.row.member?)));
        let mut members: Vec<_> = all
            .filter(|(_, it)| (it.workflow, it.step) == (id, step))
            .collect();
        members.sort_by_key(|(_, member)| member.number);
        members
    }

    fn create(
        &mut self,
        NewWorkflow { id, plan, jobs }: NewWorkflow,
        options: &[JobOptions],
    ) -> Result<WorkflowReply, MessageReply> {
        if self.workflow(id).is_some() {
            return Ok(WorkflowReply::Created { duplicate: true });
        }
        if self.packed_workflow(id).is_some() {
            self.objections
                .push(format!("the leader has missed that workflow {id} is packed"));
        }
        if self.workflows.contains_key(&id) {
            return Err(MessageReply::Rejected(Rejection::KeyPending));
        }
        for (step, _) in (0..).zip(&plan.steps) {
            let is_wrong = |other: &u8| *other == step || usize::from(*other) >= plan.steps.len();
            if ancestors(&plan, step).iter().any(is_wrong) {
                return Err(refused(WorkflowRefusal::Invalid));
            }
        }
        self.check_members(&plan, &jobs)?;
        let now = self.now.wall;
        let waiting = vec![(StepState::Waiting, now); plan.steps.len()];
        let workflow = Workflow {
            steps: plan.steps.iter().map(|it| (verdict(it, &waiting), now)).collect(),
            plan,
            created: now,
            state: WorkflowState::Running,
            ended: None,
            queues: Vec::new(),
            jobs: 0,
        };
        self.workflows.insert(id, workflow);
        for (at, job) in jobs.jobs.iter().enumerate() {
            self.add_member(id, job, options.get(at));
        }
        Ok(WorkflowReply::Created { duplicate: false })
    }

    fn add(
        &mut self,
        id: WorkflowId,
        receipt: Receipt,
        new: &NewJobs,
        options: &[JobOptions],
    ) -> Result<WorkflowReply, MessageReply> {
        let workflow = self
            .workflow(id)
            .ok_or_else(|| refused(WorkflowRefusal::NotFound))?;
        let stale = |error| refused(WorkflowRefusal::Receipt(error));
        let adder = self.job_at(receipt.position).filter(|_| workflow.ended.is_none());
        let adder = &self.records[&adder.ok_or_else(|| stale(ReceiptError::Gone))?].row;
        let queue = self
            .queues
            .get(&adder.queue)
            .ok_or_else(|| stale(ReceiptError::Gone))?;
        self.check_receipt(queue, receipt).map_err(stale)?;
        let may_add = |member: Member| {
            let mut steps = new.jobs.iter().map(|job| job.step);
            (member.workflow, member.phase) == (id, Phase::Started)
                && steps.all(|it| it == member.step || ancestors(&workflow.plan, it).contains(&member.step))
        };
        if !adder.member.is_some_and(may_add) {
            return Err(refused(WorkflowRefusal::WrongStep));
        }
        self.check_members(&workflow.plan, new)?;
        let added = new
            .jobs
            .iter()
            .enumerate()
            .map(|(at, job)| self.add_member(id, job, options.get(at)));
        Ok(WorkflowReply::Added(added.collect()))
    }

    fn check_members(&self, plan: &Plan, new: &NewJobs) -> Result<(), MessageReply> {
        if new
            .jobs
            .iter()
            .any(|job| usize::from(job.step) >= plan.steps.len())
        {
            return Err(refused(WorkflowRefusal::Invalid));
        }
        self.check_job_queues(&plan.project, new)
    }

    pub(super) fn check_job_queues(&self, project: &str, new: &NewJobs) -> Result<(), MessageReply> {
        for id in new.jobs.iter().map(|job| job.queue).collect::<BTreeSet<_>>() {
            return Err(match self.queues.get(&id) {
                None => MessageReply::Rejected(Rejection::QueueGone),
                Some(queue) if queue.version > new.version => MessageReply::Rejected(Rejection::Outdated),
                Some(it) if it.is_fifo() || it.single_slot || it.project != project => {
                    refused(WorkflowRefusal::Invalid)
                }
                Some(_) => continue,
            });
        }
        Ok(())
    }

    /// Returns the job's id, and whether it is a duplicate.
    fn add_member(&mut self, id: WorkflowId, job: &NewJob, options: Option<&JobOptions>) -> (JobId, bool) {
        let (queue, now) = (self.queues[&job.queue].clone(), self.now.wall);
        let queues = &mut self.workflow_mut(id).queues;
        if let Err(at) = queues.binary_search(&queue.name) {
            queues.insert(at, queue.name.clone());
        }
        let mut siblings = self.members(id, job.step).into_iter();
        let twin = siblings.find(|(_, other)| job.key.is_some() && other.key == job.key);
        let own_id = JobId::of(id.slot(), job.queue, MessageId(uuid_v7(now, job.seed)));
        let job_id = twin.map_or(own_id, |(twin, _)| twin);
        if self.records.contains_key(&job_id) {
            return (job_id, true);
        }
        let workflow = self.workflow_mut(id);
        let ((state, started), number) = (workflow.steps[usize::from(job.step)], workflow.jobs);
        workflow.jobs += 1;
        let delay = job.delay_seconds.unwrap_or(queue.settings.delay_seconds);
        let due = (state == StepState::Running).then(|| started.plus_seconds(delay.into()));
        let tenant = self.workflows[&id].plan.group.clone();
        let position = self.send_job(id.slot(), tenant.as_deref(), job, due, None);
        let mut record = Record::new(&queue, position, now, job.seed);
        record.row.member = Some(Member {
            workflow: id,
            step: job.step,
            number,
            key: job.key,
            phase: due.map_or(Phase::Held(delay), |_| Phase::Started),
        });
        record.spec = options.map(|options| options.spec.clone());
        self.keep_job(record, 0);
        (job_id, false)
    }

    fn workflow_mut(&mut self, id: WorkflowId) -> &mut Workflow {
        self.workflows
            .get_mut(&id)
            .expect("the caller has found the workflow")
    }

    fn cancel(&mut self, id: WorkflowId) {
        let now = self.now.wall;
        let workflow = self.workflow_mut(id);
        if workflow.ended.is_none() {
            for step in workflow.steps.iter_mut().filter(|it| !it.0.has_ended()) {
                *step = (StepState::Cancelled, now);
            }
            (workflow.state, workflow.ended) = (WorkflowState::Cancelled, Some(now));
            self.ended.push(id.0);
        }
    }

    fn has_timed_out(&self, workflow: &Workflow) -> bool {
        let deadline = workflow
            .created
            .plus_seconds(workflow.plan.timeout_seconds.into());
        workflow.ended.is_none() && deadline <= self.now.wall
    }

    /// Whether a workflow has timed out or a record has expired since the last command.
    pub(super) fn is_overdue(&self) -> bool {
        let mut workflows = self.workflows.iter();
        workflows.any(|(id, it)| self.has_timed_out(it) || self.workflow(*id).is_none())
            || self
                .records
                .iter()
                .any(|(id, it)| !it.is_packed && self.job(*id).is_none())
    }

    /// Follows every command.
    pub(super) fn advance_workflows(&mut self) {
        let ids: Vec<_> = self.workflows.keys().copied().collect();
        // `|` because both must run.
        while ids.iter().any(|id| self.decide_step(*id)) | self.follow_steps() {}
        for &id in &ids {
            self.decide_workflow(id);
            if self.has_timed_out(&self.workflows[&id]) {
                self.cancel(id);
                self.follow_steps();
            }
        }
        for id in self.records.keys().copied().collect::<Vec<_>>() {
            if self.job(id).is_none() {
                self.records.remove(&id);
            }
        }
        for id in ids {
            if self.workflow(id).is_none() {
                self.release_members(id, self.workflows[&id].plan.keep_seconds);
                self.workflows.remove(&id);
            }
        }
        self.follow_parents();
    }

    /// Starts, skips or ends one step, and returns whether there was one.
    fn decide_step(&mut self, id: WorkflowId) -> bool {
        let workflow = &self.workflows[&id];
        let outcome = |step| {
            let phases: Vec<_> = self.members(id, step).iter().map(|it| it.1.phase).collect();
            if !phases
                .iter()
                .all(|it| matches!(it, Phase::Succeeded | Phase::Failed))
            {
                StepState::Running
            } else if phases.contains(&Phase::Failed) {
                StepState::Failed
            } else {
                StepState::Succeeded
            }
        };
        let change = (0..).zip(&workflow.steps).find_map(|(step, (old, _))| {
            let new = match old {
                StepState::Waiting => verdict(&workflow.plan.steps[usize::from(step)], &workflow.steps),
                StepState::Running => outcome(step),
                _ => *old,
            };
            (new != *old).then_some((usize::from(step), (new, self.now.wall)))
        });
        change
            .map(|(step, new)| self.workflow_mut(id).steps[step] = new)
            .is_some()
    }

    fn decide_workflow(&mut self, id: WorkflowId) {
        let (workflow, now) = (&self.workflows[&id], self.now.wall);
        if workflow.ended.is_some() {
            return;
        }
        let has = |wanted| workflow.steps.iter().any(|(state, _)| *state == wanted);
        let mut members = self.records.values().filter_map(|record| record.row.member);
        let is_open = has(StepState::Waiting) || has(StepState::Running);
        let state = match is_open {
            true if members.any(|it| (it.workflow, it.phase) == (id, Phase::Parked)) => WorkflowState::Parked,
            true => WorkflowState::Running,
            false if has(StepState::Failed) => WorkflowState::Failed,
            false => WorkflowState::Succeeded,
        };
        if ![WorkflowState::Running, workflow.state].contains(&state) {
            self.ended.push(id.0);
        }
        let workflow = self.workflow_mut(id);
        (workflow.state, workflow.ended) = (state, (!is_open).then_some(now));
    }

    /// Starts, skips and cancels jobs as their steps say, and returns whether there were any.
    fn follow_steps(&mut self) -> bool {
        let members = self
            .records
            .iter()
            .filter_map(|(job, it)| Some((*job, it.row.member?)));
        let mut any = false;
        for (job, member) in members.collect::<Vec<_>>() {
            let (state, since) = self.workflows[&member.workflow].steps[usize::from(member.step)];
            let position = self.records[&job].row.position;
            match (state, member.phase, position.and_then(|it| self.index_of(it))) {
                (StepState::Waiting, ..) | (_, Phase::Succeeded | Phase::Failed, _) => continue,
                (StepState::Running, Phase::Started | Phase::Parked, _) => continue,
                // The dead letter stays.
                (_, Phase::Parked, _) => self.record_mut(job).set_phase(Phase::Failed),
                (_, _, None) => assert!(self.sweep(job), "job {job} is open and has no message"),
                (StepState::Running, Phase::Held(delay), Some(at)) => {
                    self.messages[at].set_due(since.plus_seconds(delay.into()));
                    self.record_mut(job).set_phase(Phase::Started);
                }
                (StepState::Skipped, _, Some(at)) => drop(self.take(at, JobEnd::Skipped)),
                (_, _, Some(at)) => drop(self.take(at, JobEnd::Cancelled)),
            }
            any = true;
        }
        any
    }
}
