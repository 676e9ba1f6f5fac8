//! Creating a workflow and adding jobs to it: validation, and the stored form of its jobs.

use std::sync::Arc;

use laneway_core::ids::{CatalogVersion, Slot};
use laneway_core::messages::controls::Due;
use laneway_core::messages::jobs::{JobId, JobOptions, MEMBER_RECORD_BYTES, SenderId};
use laneway_core::messages::workflows::{
    NewJob, NewJobs, NewWorkflow, Plan, STEPS_MAX, StepPlan, When, WorkflowCommand, WorkflowId, WorkflowReply,
};
use laneway_core::messages::{Flag, MessageReply, Rejection};
use laneway_raft::FeatureLevel;

use super::change::ChangeWorkflow;
use super::read::{WorkflowStatus, step_index};
use super::tenant;
use crate::api::RequestError;
use crate::jobs::Jobs;
use crate::jobs::errors::{done_but_unread, refused, step_not_found};
use crate::messages::error::failed;
use crate::messages::idempotency::hash128;
use crate::messages::outgoing::Outgoing;
use crate::messages::payloads::write_block;
use crate::messages::records::read::Response;
use crate::messages::routed::envelope;
use crate::messages::validate::{self, BATCH_BYTES_MAX, ID_CHARS_MAX, KEEP_SECONDS};
use crate::messages::{Error, ErrorCode, Queue, QueueRef, Receipt, SettleError};
use crate::routing::unexpected;

const DAY_SECONDS: u32 = 86_400;
const REQUEST_JOBS_MAX: usize = 1_000;

/// How often the jobs are validated, if their queues keep changing.
const VALIDATIONS_MAX: u32 = 8;

#[derive(Clone, Debug, Default)]
pub struct WorkflowRequest {
    pub key: Option<String>,
    /// By default a day.
    pub keep_seconds: Option<u32>,
    /// By default a week.
    pub timeout_seconds: Option<u32>,
    pub parks: bool,
    /// The tenant of all its jobs. By default it is the group of those that have one.
    pub group: Option<String>,
    pub steps: Vec<StepRequest>,
    pub sender: SenderId,
}

#[derive(Clone, Debug)]
pub struct StepRequest {
    pub name: String,
    pub after: Vec<String>,
    pub when: When,
    pub jobs: Vec<StepJob>,
}

#[derive(Clone, Debug)]
pub struct StepJob {
    pub key: Option<String>,
    pub queue: QueueRef,
    pub outgoing: Outgoing,
}

/// A job of a request, with its place there.
pub(crate) struct Placed<'a> {
    step: u8,
    /// `None` for a child.
    step_name: Option<&'a str>,
    index: usize,
    job: &'a StepJob,
}

pub(crate) fn place_children(jobs: &[StepJob]) -> Vec<Placed<'_>> {
    place(0, None, jobs).collect()
}

fn place<'a>(step: u8, step_name: Option<&'a str>, jobs: &'a [StepJob]) -> impl Iterator<Item = Placed<'a>> {
    let jobs = jobs.iter().enumerate();
    jobs.map(move |(index, job)| Placed {
        step,
        step_name,
        index,
        job,
    })
}

impl Placed<'_> {
    fn naming(&self, error: &Error) -> RequestError {
        let Self {
            step,
            step_name,
            index,
            ..
        } = self;
        let step = step_name.map(|name| format!("steps[{step}] ({name:?}): "));
        let message = format!("{}jobs[{index}]: {error}", step.unwrap_or_default());
        failed(Error::new(error.code, message))
    }
}

impl Jobs {
    /// Creates a workflow wholly or not at all. The flag tells that its key, or else the idempotency key, had
    /// one already.
    pub fn create_workflow<'a>(
        &'a self,
        project: &'a str,
        mut new: WorkflowRequest,
        idempotency_key: Option<&'a str>,
    ) -> Response<'a, (WorkflowStatus, bool)> {
        Box::pin(async move {
            new.share_tenant().map_err(failed)?;
            let mut plan = plan(project, &new).map_err(failed)?;
            let named = match (&new.key, &new.group) {
                (Some(key), None) => Some(hash128(&("workflow", project, key))),
                (Some(key), Some(group)) => Some(hash128(&("tenant's workflow", project, group, key))),
                (None, _) => idempotency_key.map(|key| hash128(&("workflow request", project, key))),
            };
            if named.is_some() && self.router.has_level(FeatureLevel::RELEASE_0_10).await? {
                plan.owner = Some(new.sender);
            }
            let id = WorkflowId(named.unwrap_or_else(rand::random));
            let id = self.tenants_slot(&new).await?.map_or(id, |slot| id.in_slot(slot));
            let mut jobs = Vec::new();
            for (at, step) in (0..).zip(&new.steps) {
                jobs.extend(place(at, Some(&step.name), &step.jobs));
            }
            self.router.check_gateway_disk()?;
            let create = |jobs, options| {
                let new = Box::new(NewWorkflow {
                    id,
                    plan: plan.clone(),
                    jobs,
                });
                WorkflowCommand::CreateDetailed(new, options)
            };
            let duplicate = match self
                .store_jobs(project, id.slot(), plan.stored_bytes(), &jobs, &create)
                .await?
            {
                // A random id can only meet this request's own earlier attempt.
                WorkflowReply::Created { duplicate } => duplicate && named.is_some(),
                other => return Err(unexpected(&other)),
            };
            if !duplicate {
                for placed in &jobs {
                    self.messages.count_named(&placed.job.queue, 1, 0);
                }
            }
            let status = self.read_workflow(project, id).await.map_err(done_but_unread)?;
            // Without a key, the id is all that a sender needs to read the workflow.
            if new.key.is_none()
                && status
                    .workflow
                    .plan
                    .owner
                    .is_some_and(|owner| owner != new.sender)
            {
                return Err(failed(Rejection::IdempotencyMismatch.into()));
            }
            Ok((status, duplicate))
        })
    }

    /// Adds jobs to a step, all or none. Returns each one's id, and whether the step had its key already.
    pub fn add_jobs<'a>(
        &'a self,
        project: &'a str,
        id: WorkflowId,
        step: &'a str,
        receipt: &'a str,
        mut jobs: Vec<StepJob>,
    ) -> Response<'a, Vec<(JobId, bool)>> {
        Box::pin(async move {
            let receipt: Receipt = receipt
                .parse()
                .map_err(|_| failed(SettleError::Malformed.into()))?;
            if jobs.is_empty() {
                return Err(failed(Error::invalid(format!(
                    "jobs must have 1 to {REQUEST_JOBS_MAX} items"
                ))));
            }
            let workflow = self.read_workflow(project, id).await?.workflow;
            let at = step_index(&workflow, step).ok_or_else(step_not_found)?;
            tenant::inherit(workflow.plan.group.as_deref(), &mut jobs).map_err(failed)?;
            let jobs: Vec<_> = place(at, Some(step), &jobs).collect();
            if let Some(keyless) = jobs.iter().find(|placed| placed.job.key.is_none()) {
                return Err(keyless.naming(&Error::invalid("key is required, so that a retry adds nothing")));
            }
            let add = |jobs, options| WorkflowCommand::AddDetailed(id, receipt, jobs, options);
            match self.store_jobs(project, id.slot(), 0, &jobs, &add).await? {
                WorkflowReply::Added(added) => Ok(self.count_added(&jobs, added)),
                other => Err(unexpected(&other)),
            }
        })
    }
}

impl Jobs {
    /// Counts those that are no duplicates as sent.
    pub(crate) fn count_added(&self, jobs: &[Placed<'_>], added: Vec<(JobId, bool)>) -> Vec<(JobId, bool)> {
        for (placed, _) in jobs.iter().zip(&added).filter(|(_, (_, duplicate))| !duplicate) {
            self.messages.count_named(&placed.job.queue, 1, 0);
        }
        added
    }

    /// `plan_bytes` is what the command adds to the project's stored bytes beside its jobs.
    pub(crate) async fn store_jobs(
        &self,
        project: &str,
        slot: Slot,
        plan_bytes: u64,
        jobs: &[Placed<'_>],
        command: &(dyn Fn(NewJobs, Vec<JobOptions>) -> WorkflowCommand + Sync),
    ) -> Result<WorkflowReply, RequestError> {
        check_size(jobs).map_err(failed)?;
        for _ in 0..VALIDATIONS_MAX {
            let Some(queues) = self.queues_of(jobs).await? else {
                continue;
            };
            for (placed, queue) in jobs.iter().zip(&queues) {
                tenant::check_slot(queue, placed.job, slot).map_err(|error| placed.naming(&error))?;
            }
            let (new, mut blob) = self.frames(jobs, &queues)?;
            let options = jobs.iter().zip(&queues).map(|(placed, queue)| {
                Ok::<_, RequestError>(
                    self.messages
                        .describe(queue, &placed.job.outgoing)?
                        .write(&mut blob),
                )
            });
            let options = options.collect::<Result<Vec<_>, _>>()?;
            let bytes = plan_bytes + MEMBER_RECORD_BYTES * jobs.len() as u64 + blob.len() as u64;
            let _reserved = self.quotas.admit_definition(project, bytes).await?;
            let change = ChangeWorkflow {
                version: new.version,
                command: command(new, options),
                blob: blob.into(),
            };
            match self.change_workflow(change).await? {
                MessageReply::Workflow(WorkflowReply::Refused(refusal)) => return Err(refused(refusal)),
                MessageReply::Workflow(reply) => return Ok(reply),
                MessageReply::Rejected(Rejection::Outdated | Rejection::QueueGone) => {
                    self.router.catalog_up_to_date().await?;
                }
                other => return Err(failed(Error::of_reply(&other))),
            }
        }
        Err(failed(Rejection::Outdated.into()))
    }

    /// Each job's queue, which accepts it. `None` if one has changed meanwhile: a command has one version for
    /// all.
    async fn queues_of(&self, jobs: &[Placed<'_>]) -> Result<Option<Vec<Arc<Queue>>>, RequestError> {
        let mut queues = Vec::with_capacity(jobs.len());
        for placed in jobs {
            let queue = self.queue_of(placed).await;
            queues.push(queue.map_err(|error| placed.naming(&error))?);
        }
        let mut enabled = Vec::new();
        for (placed, queue) in jobs.iter().zip(&queues) {
            if placed.job.outgoing.controls.priority > 0
                && !queue.has(Flag::Priorities)
                && !enabled.contains(&queue.id)
            {
                enabled.push(queue.id);
                self.messages.enable_priorities(queue.queue_id()).await;
            }
        }
        let are_current = self.messages.catalog(|catalog| {
            let version = |queue: &Queue| catalog.queue(queue.queue_id()).map(|row| row.version);
            queues.iter().all(|queue| version(queue) == Some(queue.version))
        });
        Ok(are_current.then_some(queues))
    }

    async fn queue_of(&self, placed: &Placed<'_>) -> Result<Arc<Queue>, Error> {
        let job = placed.job;
        let queue = self.messages.resolve(&job.queue).await;
        let queue = queue.map_err(|error| error.advise_creation(&job.queue, true))?;
        if self.check_member(&queue, placed).is_ok() {
            return Ok(queue);
        }
        // No partition sees a rejected job, so nothing else would notice that the settings are stale.
        let queue = self.messages.queue(&job.queue).await?;
        self.check_member(&queue, placed)?;
        Ok(queue)
    }

    fn check_member(&self, queue: &Queue, placed: &Placed<'_>) -> Result<(), Error> {
        let (StepJob { key, outgoing, .. }, is_child) = (placed.job, placed.step_name.is_none());
        let what = if is_child {
            "a child"
        } else {
            "a job of a workflow"
        };
        let (message, controls) = (&outgoing.message, &outgoing.controls);
        if queue.is_fifo() || queue.single_slot {
            return Err(Error::invalid(format!(
                "{} needs a standard queue, and {:?} is not one",
                if is_child { "a child" } else { "a workflow" },
                queue.name
            )));
        }
        for (field, is_given) in [
            ("dedupId", message.dedup_id.is_some()),
            ("uniqueKey", controls.unique.is_some()),
            (
                "ttl",
                controls.ttl_ms.is_some() && !is_child || message.ttl_ms.is_some(),
            ),
            ("keep", outgoing.keep_seconds.is_some() && !is_child),
            ("key", key.is_some() && is_child),
            ("jobId", outgoing.job.chosen_id.is_some()),
            ("deliverAt", matches!(controls.due, Some(Due::At(_)))),
        ] {
            if is_given {
                return Err(Error::invalid(format!("{field} does not apply to {what}")));
            }
        }
        validate::text("key", key.as_deref(), ID_CHARS_MAX)?;
        self.messages.check_outgoing(queue, outgoing)
    }

    fn frames(&self, jobs: &[Placed<'_>], queues: &[Arc<Queue>]) -> Result<(NewJobs, Vec<u8>), RequestError> {
        let (mut new, mut blob) = (Vec::with_capacity(jobs.len()), Vec::new());
        for (placed, queue) in jobs.iter().zip(queues) {
            let StepJob { key, outgoing, .. } = placed.job;
            let (message, controls) = (&outgoing.message, &outgoing.controls);
            let sealed = self
                .keyring
                .seal_body(&queue.name, &message.body, queue.is_encrypted());
            let sealed = sealed.map_err(|error| placed.naming(&error.into()))?;
            let is_keyed = message.tenant.is_some() && queue.takes_groups();
            let mut envelope = envelope(message, controls, is_keyed, true, None);
            envelope.id_seed = rand::random();
            new.push(NewJob {
                step: placed.step,
                key: key.as_ref().map(hash128),
                queue: queue.queue_id(),
                seed: envelope.id_seed,
                priority: controls.priority,
                delay_seconds: match controls.due {
                    Some(Due::AfterSeconds(seconds)) => Some(seconds),
                    _ => message.delay_seconds,
                },
                block: write_block(&mut blob, |blob| {
                    envelope.push_frame(blob, sealed.as_deref().unwrap_or(&message.body));
                }),
            });
        }
        let version = queues
            .iter()
            .map(|queue| queue.version)
            .max()
            .unwrap_or(CatalogVersion(0));
        Ok((NewJobs { version, jobs: new }, blob))
    }
}

fn check_size(jobs: &[Placed<'_>]) -> Result<(), Error> {
    if jobs.len() > REQUEST_JOBS_MAX {
        return Err(Error::invalid(format!(
            "a request can have at most {REQUEST_JOBS_MAX} jobs, not {}; let a job add the others",
            jobs.len()
        )));
    }
    let messages = jobs.iter().map(|placed| &placed.job.outgoing.message);
    let bytes: usize = messages
        .map(|it| validate::message_bytes(&it.body, &it.attributes))
        .sum();
    if bytes > BATCH_BYTES_MAX {
        let text = format!("the jobs have {bytes} bytes together, and the limit is {BATCH_BYTES_MAX}");
        return Err(Error::new(ErrorCode::MessageTooLarge, text));
    }
    Ok(())
}

fn plan(project: &str, new: &WorkflowRequest) -> Result<Plan, Error> {
    validate::text("key", new.key.as_deref(), ID_CHARS_MAX)?;
    validate::range("keep", new.keep_seconds, KEEP_SECONDS)?;
    validate::range("timeout", new.timeout_seconds, 1..=90 * DAY_SECONDS)?;
    if !(1..=STEPS_MAX).contains(&new.steps.len()) {
        let count = new.steps.len();
        return Err(Error::invalid(format!(
            "steps must have 1 to {STEPS_MAX} items, not {count}"
        )));
    }
    let naming = |at: u8, why: &str| {
        let name = &new.steps[usize::from(at)].name;
        Error::invalid(format!("steps[{at}] ({:?}): {why}", shortened(name)))
    };
    let steps = (0..).zip(&new.steps);
    let steps = steps.map(|(at, step)| step_plan(&new.steps, at, step).map_err(|why| naming(at, &why)));
    let plan = Plan {
        project: project.to_owned(),
        key: new.key.clone(),
        keep_seconds: new.keep_seconds.unwrap_or(DAY_SECONDS),
        timeout_seconds: new.timeout_seconds.unwrap_or(7 * DAY_SECONDS),
        parks: new.parks,
        group: new.group.as_deref().map(Into::into),
        owner: None,
        steps: steps.collect::<Result<_, _>>()?,
    };
    match (0..=u8::MAX)
        .take(plan.steps.len())
        .find(|at| plan.waits_for(*at, *at))
    {
        Some(at) => Err(naming(at, "after forms a cycle, so the step waits for itself")),
        None => Ok(plan),
    }
}

fn step_plan(all: &[StepRequest], at: u8, step: &StepRequest) -> Result<StepPlan, String> {
    let index = |name: &str| {
        (0..=u8::MAX)
            .zip(all)
            .find(|(_, step)| step.name == name)
            .map(|(at, _)| at)
    };
    let name = &step.name;
    // A name is a segment of a path, where `..` would be resolved.
    if name.len() > ID_CHARS_MAX
        || name.bytes().all(|byte| byte == b'.')
        || !name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"_-.:".contains(&byte))
    {
        return Err(format!(
            "name must have 1 to {ID_CHARS_MAX} of A-Z, a-z, 0-9, '_', '-', '.' and ':', and not only dots"
        ));
    }
    if index(name) != Some(at) {
        return Err("an earlier step has this name".to_owned());
    }
    if step.when == When::Failed && step.after.is_empty() {
        return Err("when is failed, but after names no step that could fail".to_owned());
    }
    let mut after = Vec::new();
    for name in &step.after {
        let earlier =
            index(name).ok_or_else(|| format!("after names the unknown step {:?}", shortened(name)))?;
        if !after.contains(&earlier) {
            after.push(earlier);
        }
    }
    Ok(StepPlan {
        name: name.clone(),
        after,
        when: step.when,
    })
}

fn shortened(name: &str) -> String {
    name.chars().take(ID_CHARS_MAX).collect()
}
