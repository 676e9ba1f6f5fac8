//! Records of jobs and workflows in their form on the wire.

use laneway_node::internal::jobs::{JobEnd, JobState, JobStatus};
use laneway_node::internal::workflows::{StepCounts, StepState, When, WorkflowState, WorkflowStatus};
use laneway_wire::workflows as wire;

use crate::{json, stamp};

pub(super) const JOB_STATES: [JobState; 7] = {
    use JobState::{Cancelled, Failed, Ready, Running, Skipped, Succeeded, Waiting};
    [Waiting, Ready, Running, Succeeded, Failed, Cancelled, Skipped]
};

pub(super) const WORKFLOW_STATES: [WorkflowState; 5] = {
    use WorkflowState::{Cancelled, Failed, Parked, Running, Succeeded};
    [Running, Parked, Succeeded, Failed, Cancelled]
};

pub(super) fn job(status: JobStatus) -> wire::Job {
    let (view, mut job) = (status.job, wire::Job::default());
    let record = view.record;
    (job.id, job.message_id) = (view.id.to_string(), record.message.to_string());
    (job.queue, job.state) = (record.queue_name.into(), job_state(view.state));
    (job.attempts, job.error) = (record.attempts, record.error.map(Into::into));
    job.progress = status.progress.as_deref().and_then(json::raw);
    job.result = status.result.as_deref().and_then(json::raw);
    job.reason = record.end.and_then(|(_, end)| failure(end));
    job.workflow = record.member.map(|member| member.workflow.to_string());
    job.step = view.step;
    job.sent_at = stamp::millis(record.sent);
    job.ended_at = record.end.map(|(at, _)| stamp::millis(at));
    job
}

pub(super) fn workflow(status: WorkflowStatus) -> wire::Workflow {
    let (record, mut shown) = (status.workflow, wire::Workflow::default());
    let plan = record.plan;
    let name_of = |at: &u8| Some(plan.steps.get(usize::from(*at))?.name.clone());
    for (at, (planned, (state, _))) in plan.steps.iter().zip(record.steps).enumerate() {
        let mut step = wire::WorkflowStep::default();
        step.name.clone_from(&planned.name);
        step.after = planned.after.iter().filter_map(name_of).collect();
        step.when = match planned.when {
            When::Succeeded => wire::When::Succeeded,
            When::Failed => wire::When::Failed,
            When::Ended => wire::When::Ended,
        };
        step.state = step_state(state);
        step.counts = status.counts.get(at).copied().map(counts);
        shown.steps.push(step);
    }
    (shown.id, shown.key) = (status.id.to_string(), plan.key);
    (shown.state, shown.queues) = (workflow_state(record.state), record.queues);
    (shown.keep, shown.timeout) = (plan.keep_seconds, plan.timeout_seconds);
    if plan.parks {
        shown.on_failure = wire::OnFailure::Park;
    }
    shown.created_at = stamp::millis(record.created);
    shown.ended_at = record.ended.map(stamp::millis);
    shown
}

fn counts(by_state: StepCounts) -> wire::StepCounts {
    let mut counts = wire::StepCounts::default();
    [
        counts.waiting,
        counts.ready,
        counts.running,
        counts.succeeded,
        counts.failed,
        counts.cancelled,
        counts.skipped,
    ] = by_state;
    counts
}

fn failure(end: JobEnd) -> Option<wire::JobFailure> {
    match end {
        JobEnd::DeadLettered => Some(wire::JobFailure::DeadLettered),
        JobEnd::Expired => Some(wire::JobFailure::Expired),
        JobEnd::Purged => Some(wire::JobFailure::Purged),
        JobEnd::QueueDeleted => Some(wire::JobFailure::QueueDeleted),
        JobEnd::Succeeded | JobEnd::Cancelled | JobEnd::Skipped => None,
    }
}

pub(super) fn job_state(state: JobState) -> wire::JobState {
    match state {
        JobState::Waiting => wire::JobState::Waiting,
        JobState::Ready => wire::JobState::Ready,
        JobState::Running => wire::JobState::Running,
        JobState::Succeeded => wire::JobState::Succeeded,
        JobState::Failed => wire::JobState::Failed,
        JobState::Cancelled => wire::JobState::Cancelled,
        JobState::Skipped => wire::JobState::Skipped,
    }
}

fn step_state(state: StepState) -> wire::StepState {
    match state {
        StepState::Waiting => wire::StepState::Waiting,
        StepState::Running => wire::StepState::Running,
        StepState::Succeeded => wire::StepState::Succeeded,
        StepState::Failed => wire::StepState::Failed,
        StepState::Cancelled => wire::StepState::Cancelled,
        StepState::Skipped => wire::StepState::Skipped,
    }
}

pub(super) fn workflow_state(state: WorkflowState) -> wire::WorkflowState {
    match state {
        WorkflowState::Running => wire::WorkflowState::Running,
        WorkflowState::Parked => wire::WorkflowState::Parked,
        WorkflowState::Succeeded => wire::WorkflowState::Succeeded,
        WorkflowState::Failed => wire::WorkflowState::Failed,
        WorkflowState::Cancelled => wire::WorkflowState::Cancelled,
    }
}
