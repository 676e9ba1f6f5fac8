//! Records of jobs and workflows in their form on the wire.

use std::time::Duration;

use laneway_core::messages::jobs::{
    Attempt, AttemptEnd, JobDetails, JobEnd, JobState, JobWait, LEASE_EXPIRED,
};
use laneway_core::messages::workflows::{StepCounts, StepState, When, WorkflowState};
use laneway_core::time::WallTime;
use laneway_node::jobs::workflows::WorkflowStatus;
use laneway_node::messages::{JobLog, JobStatus};
use laneway_wire::workflows as wire;

use crate::job_state::job_state;
use crate::{json, stamp, waits};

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
    job.id = view.reference().to_string();
    let record = view.record;
    job.children = Some(record.children_sent()).filter(|sent| *sent > 0);
    job.parent = record.parent().map(|parent| {
        let mut shown = wire::JobParent::default();
        (shown.id, shown.key) = (parent.reference().to_string(), parent.key.to_string());
        shown.index = parent.index;
        shown
    });
    job.message_id = record.message.to_string();
    (job.queue, job.state) = (record.queue_name.into(), job_state(view.state));
    (job.attempts, job.last_error) = (record.attempts, record.error.map(Into::into));
    job.error = job
        .last_error
        .clone()
        .filter(|_| view.state != JobState::Succeeded);
    job.progress = status.progress.as_deref().and_then(json::raw);
    job.result = status.result.as_deref().and_then(json::raw);
    job.log = status.log.as_deref().map(log);
    job.reason = record.end.and_then(|(_, end)| failure(end));
    job.workflow = record.member.map(|member| member.workflow.to_string());
    job.step = view.step;
    job.sent_at = stamp::millis(record.sent);
    job.ended_at = record.end.map(|(at, _)| stamp::millis(at));
    job.has_dead_letter = matches!(
        (record.end, record.position),
        (Some((_, JobEnd::DeadLettered)), Some(_))
    );
    // Released clients reject a new word in `waitingFor`.
    job.sleeping = matches!(view.wait, Some(JobWait::Sleep(_)));
    (job.waiting_for, job.due_at) = match view.wait {
        None => (None, None),
        Some(JobWait::Time(due) | JobWait::Sleep(due)) => {
            (Some(wire::JobWait::Time), Some(stamp::millis(due)))
        }
        Some(JobWait::Retry(due)) => (Some(wire::JobWait::Retry), Some(stamp::millis(due))),
        Some(JobWait::Step) => (Some(wire::JobWait::Step), None),
        Some(JobWait::UniqueKey) => (Some(wire::JobWait::UniqueKey), None),
    };
    if let Some(details) = record.details {
        add_details(&mut job, *details, status.arguments.as_deref());
    }
    job
}

fn add_details(job: &mut wire::Job, JobDetails { spec, attempts, .. }: JobDetails, arguments: Option<&[u8]>) {
    job.name = Some(String::from(spec.name)).filter(|name| !name.is_empty());
    if spec.log_gap.is_some() && arguments.is_some() {
        job.log.get_or_insert_default().incomplete = true;
    }
    job.group_id = spec.group.map(Into::into);
    job.waits = spec.waits.iter().map(waits::open_wait).collect();
    job.replayed_at = spec.replayed.map(stamp::millis);
    (job.max_attempts, job.arguments_truncated) = (spec.retry.attempts_max, spec.is_truncated);
    (job.cost, job.charged) = (
        Some(spec.cost.estimate).filter(|cost| *cost != 1),
        spec.cost.charged,
    );
    job.arguments = arguments.map(|bytes| {
        if let Ok(text) = std::str::from_utf8(bytes) {
            return text.to_owned();
        }
        // The cut may have divided a character.
        let partial = bytes.utf8_chunks().last().filter(|_| spec.is_truncated);
        let end = bytes.len() - partial.map_or(0, |chunk| chunk.invalid().len());
        String::from_utf8_lossy(&bytes[..end]).into_owned()
    });
    if let Some(last) = attempts.last() {
        (job.worker, job.started_at) = (
            last.worker.as_deref().map(Into::into),
            Some(stamp::millis(last.started)),
        );
        job.duration = last
            .duration_us()
            .map(|us| Duration::from_micros(us).as_secs_f64());
    }
    job.timeline = attempts.into_iter().map(attempt).collect();
}

fn log(log: &JobLog) -> wire::JobLog {
    let lines = log.lines().map(|(at_ms, attempt, text)| {
        let mut line = wire::JobLogLine::default();
        line.at = stamp::millis(WallTime(at_ms.saturating_mul(1_000)));
        (line.attempt, line.text) = (attempt, text.to_owned());
        line
    });
    let mut shown = wire::JobLog::default();
    (shown.lines, shown.dropped) = (lines.collect(), log.dropped());
    shown
}

fn attempt(
    Attempt {
        number,
        worker,
        started,
        end,
    }: Attempt,
) -> wire::JobAttempt {
    let mut shown = wire::JobAttempt::default();
    (shown.attempt, shown.worker) = (number, worker.map(Into::into));
    (shown.started_at, shown.ended_at) = (
        stamp::millis(started),
        end.as_ref().map(|(at, _)| stamp::millis(*at)),
    );
    shown.slept = matches!(end, Some((_, AttemptEnd::Slept)));
    (shown.outcome, shown.error) = match end.map(|(_, end)| end) {
        None => (wire::AttemptOutcome::Running, None),
        Some(AttemptEnd::Succeeded) => (wire::AttemptOutcome::Succeeded, None),
        Some(AttemptEnd::Failed(error) | AttemptEnd::FailedWith { error, .. }) => {
            (wire::AttemptOutcome::Failed, error.map(Into::into))
        }
        Some(AttemptEnd::LeaseExpired) => {
            (wire::AttemptOutcome::LeaseExpired, Some(LEASE_EXPIRED.to_owned()))
        }
        Some(AttemptEnd::Interrupted | AttemptEnd::Released | AttemptEnd::Slept) => {
            (wire::AttemptOutcome::Interrupted, None)
        }
    };
    shown
}

pub(super) fn workflow(status: WorkflowStatus) -> wire::Workflow {
    let (record, mut shown) = (status.workflow, wire::Workflow::default());
    shown.reason = record.has_timed_out().then_some(wire::WorkflowReason::Timeout);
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
    shown.group_id = plan.group.map(Into::into);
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
