//! The workload of jobs with results and of workflows. Each workflow is a step of several jobs, one of which
//! adds more, and then a join if they all succeed, or else an alert.

mod children;
mod costs;
mod filters;
mod outcomes;
mod output;
mod sleep;
mod tenants;
mod waits;

use std::cell::{Cell, RefCell};
use std::future::pending;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{try_join3, try_join5};
use laneway_core::messages::OnExpired;
use laneway_core::messages::jobs::{AttemptEnd, Confirms, JobFilter, JobId, JobRef, JobState, LEASE_EXPIRED};
use laneway_core::messages::limits::Limit;
use laneway_core::messages::settlement::NackReason;
use laneway_core::messages::workflows::{StepState, When, WorkflowId, WorkflowState};
use laneway_node::jobs::Jobs;
use laneway_node::jobs::workflows::{StepJob, StepRequest, WorkflowRequest, WorkflowStatus};
use laneway_node::messages::{
    DEFAULT_PROJECT, Delivered, Extras, JobContext, JobRequest, JobStatus, NewMessage, NewRedrive, Outgoing,
    PageRequest, QueuePatch, QueueRef, ReceiveMode, ReceiveRequest, ReceivedMessage, SentMessage,
    SettleAction, SettleError, SettleRequest, WallTime,
};
use laneway_node::waiting::ReceiveContext;
use laneway_node::{ErrorClass, RequestError};

use super::client::Client;
use super::jobs::text;
use super::now_us;
use super::overlap::until;
use crate::workload::Broker;
use crate::workload::messages::MessageBroker;

type Checked<T = ()> = Result<T, String>;

/// How long a step may take. It may have to outlast the faults.
const STEP_MAX: Duration = Duration::from_secs(300);

const VISIBILITY_SECONDS: u32 = 2;
const RECEIVES_MAX: u32 = 2;

const STEPS: [&str; 3] = ["fan", "join", "alert"];
/// The keys of the jobs that the job `add` adds to its own step.
const ADDED: [&str; 2] = ["added-1", "added-2"];

/// Every run uses new queues.
pub(super) async fn run(connect: impl Fn() -> Client) {
    let checks = try_join5(
        run_queue(&connect, false),
        run_queue(&connect, true),
        Box::pin(try_join3(
            Box::pin(sleep::run(connect(), connect())),
            Box::pin(children::run(&connect)),
            Box::pin(waits::run(&connect)),
        )),
        Box::pin(futures_util::future::try_join(
            tenants::run(&connect),
            Box::pin(costs::run(connect())),
        )),
        Box::pin(try_join3(
            filters::run(connect()),
            outcomes::run(connect()),
            Box::pin(output::run(connect(), connect())),
        )),
    );
    if let Err(why) = Box::pin(checks).await {
        connect().broker.shared.note_odd(format!("workflows: {why}"));
    }
}

/// What the clients of one queue share.
#[derive(Default)]
struct Run {
    queue: String,
    dead_letters: String,
    /// A parked workflow is replayed. Only the others are cancelled, so no replay follows the end of a
    /// workflow.
    parks: bool,
    /// Of every workflow. Only one of its jobs may run at a time.
    tenant: Option<String>,
    attempts: RefCell<Vec<Attempt>>,
    /// For each delivery of a workflow's job, when its receive was invoked and when it returned.
    deliveries: RefCell<Vec<(WorkflowId, Range<u64>)>>,
    is_done: Cell<bool>,
}

#[derive(Debug)]
struct Attempt {
    job: JobId,
    /// The time of the receive by the clock of its partition.
    at: WallTime,
    /// Its progress and its result. No other attempt has it.
    value: Bytes,
    /// `None` if the worker got no answer to its ack.
    is_acked: Option<bool>,
}

/// A workflow after its end, with the jobs of each step.
#[derive(Debug)]
struct Ended {
    status: WorkflowStatus,
    steps: Vec<Vec<JobStatus>>,
    was_cancelled: bool,
}

async fn run_queue(connect: impl Fn() -> Client, parks: bool) -> Checked {
    let mut client = connect();
    let run = Run {
        queue: client.request_id(),
        dead_letters: client.request_id(),
        parks,
        tenant: parks.then(|| "t".to_owned()),
        ..Run::default()
    };
    for (name, policy) in [
        (&run.dead_letters, None),
        (&run.queue, Some((&*run.dead_letters, RECEIVES_MAX))),
    ] {
        let create = async || {
            client
                .broker
                .create_queue(name, false, policy)
                .await
                .map_err(text)
        };
        until("creating a queue", STEP_MAX, create).await?;
    }
    if run.tenant.is_some() {
        until("limiting tenants", STEP_MAX, async || {
            run.limit_tenants(&mut client).await
        })
        .await?;
    }
    let (mut workflows, mut jobs) = (Vec::new(), Vec::new());
    let produce = async {
        while client.broker.may_work().await {
            workflows.push(run.run_workflow(&mut client).await?);
            if !parks {
                jobs.push(run.run_job(&mut client).await?);
            }
            client.pause(0..=1_000).await;
        }
        run.is_done.set(true);
        Ok(())
    };
    Box::pin(try_join3(produce, run.work(connect()), run.work(connect()))).await?;
    let attempts = run.attempts.take();
    for job in &jobs {
        judge_job(job, &attempts)?;
        client.broker.shared.count("job with a record");
    }
    for ended in &workflows {
        judge_workflow(ended, &attempts)
            .and_then(|()| judge_tenant(ended, run.tenant.as_deref()))
            .map_err(|why| format!("{why}: {ended:?}"))?;
        client.broker.shared.count(match ended.status.workflow.state {
            WorkflowState::Succeeded => "workflow succeeded",
            WorkflowState::Cancelled => "workflow cancelled",
            _ => "workflow failed",
        });
    }
    Ok(())
}

fn received_at(received: &ReceivedMessage) -> WallTime {
    WallTime(received.visible_at.0 - u64::from(VISIBILITY_SECONDS) * 1_000_000)
}

/// The result is that of the attempt whose ack succeeded, or of one whose ack may have.
fn judge_job(status: &JobStatus, attempts: &[Attempt]) -> Checked {
    let own: Vec<_> = attempts.iter().filter(|it| it.job == status.job.id).collect();
    let has_won = |attempt: &Attempt| status.result.as_ref() == Some(&attempt.value);
    let is_right = status.job.record.end.is_some()
        && (status.job.state == JobState::Succeeded) == own.iter().any(|it| has_won(it))
        && (status.job.state == JobState::Succeeded) == status.result.is_some()
        && own
            .iter()
            .all(|it| it.is_acked.is_none_or(|is_acked| is_acked == has_won(it)))
        && status
            .progress
            .iter()
            .all(|progress| own.iter().any(|it| it.value == *progress))
        && own.len() <= status.job.record.attempts as usize;
    is_right
        .then_some(())
        .ok_or_else(|| format!("{status:?} does not follow from {own:?}"))
}

fn judge_workflow(ended: &Ended, attempts: &[Attempt]) -> Checked {
    let Ended { status, steps, .. } = ended;
    for (jobs, counts) in steps.iter().zip(&status.counts) {
        let mut listed = [0; 7];
        for job in jobs {
            judge_job(job, attempts)?;
            listed[job.job.state as usize] += 1;
        }
        if listed != *counts {
            return Err(format!("a step lists {listed:?} and counts {counts:?}"));
        }
    }
    let all = |step: usize, state| steps[step].iter().all(|it| it.job.state == state);
    // The jobs are added together, once, and before the job that adds them succeeds.
    let has_added = steps[0].len() == 2 + ADDED.len();
    let may_lack = steps[0].len() == 2 && steps[0][0].job.state != JobState::Succeeded;
    if !(has_added || may_lack) || steps[1..].iter().any(|jobs| jobs.len() != 1) {
        return Err("jobs were lost or added twice".to_owned());
    }
    let fan_ended = steps[0].iter().filter_map(|it| Some(it.job.record.end?.0)).max();
    let (runs, skipped) = if all(0, JobState::Succeeded) {
        (1, 2)
    } else {
        (2, 1)
    };
    for attempt in attempts {
        let is_of = |step: usize| steps[step][0].job.id == attempt.job;
        if is_of(skipped) || is_of(runs) && Some(attempt.at) < fan_ended {
            return Err(format!("{attempt:?} was of a step that had not started"));
        }
    }
    let expected = match status.workflow.state {
        WorkflowState::Cancelled if ended.was_cancelled => return Ok(()),
        _ if runs == 1 && all(1, JobState::Succeeded) => WorkflowState::Succeeded,
        _ => WorkflowState::Failed,
    };
    let is_right = status.workflow.state == expected
        && status.workflow.steps[skipped].0 == StepState::Skipped
        && all(skipped, JobState::Skipped)
        && !all(runs, JobState::Skipped)
        && (expected == WorkflowState::Succeeded || !status.workflow.plan.parks);
    is_right
        .then_some(())
        .ok_or_else(|| "the outcome does not follow from the jobs".to_owned())
}

/// Every job names the tenant, and under its limit none starts during a successful attempt of another.
fn judge_tenant(ended: &Ended, tenant: Option<&str>) -> Checked {
    let jobs = ended.steps.iter().flatten().map(|status| &status.job);
    if jobs.clone().any(|job| job.group() != tenant) {
        return Err("a job is not of its workflow's tenant".to_owned());
    }
    let details = jobs.filter_map(|job| job.record.details.as_ref().filter(|_| tenant.is_some()));
    let attempts: Vec<_> = details.flat_map(|details| &details.attempts).collect();
    for attempt in &attempts {
        if let Some((end, AttemptEnd::Succeeded)) = attempt.end
            && attempts
                .iter()
                .any(|other| attempt.started < other.started && other.started < end)
        {
            return Err(format!("another job of the tenant started during {attempt:?}"));
        }
    }
    Ok(())
}

impl Run {
    async fn limit_tenants(&self, client: &mut Client) -> Checked {
        let mut patch = QueuePatch::default();
        let one = Limit {
            rate: None,
            in_flight_max: Some(1),
        };
        patch.set_limits(Limit::default(), Some(one));
        let update = client
            .broker
            .on_queue(&self.queue, None, async move |api, queue, _| {
                api.update_queue(queue, patch).await
            });
        update.await.map(drop).map_err(text)
    }

    /// Its body tells the worker what to do.
    fn step_job(&self, name: &'static str) -> StepJob {
        let message = NewMessage {
            body: name.into(),
            ..NewMessage::default()
        };
        StepJob {
            key: Some(name.to_owned()),
            queue: QueueRef::new(DEFAULT_PROJECT, &self.queue),
            outgoing: Outgoing {
                message,
                ..Outgoing::default()
            },
        }
    }

    fn request(&self, key: &str, second: &'static str, tenant: Option<&str>) -> WorkflowRequest {
        let step = |name: &str, after: &[&str], when, jobs: &[&'static str]| StepRequest {
            name: name.to_owned(),
            after: after.iter().map(ToString::to_string).collect(),
            when,
            jobs: jobs.iter().map(|name| self.step_job(name)).collect(),
        };
        WorkflowRequest {
            key: Some(key.to_owned()),
            parks: self.parks,
            group: tenant.map(str::to_owned),
            steps: vec![
                step(STEPS[0], &[], When::Succeeded, &["add", second]),
                step(STEPS[1], &STEPS[..1], When::Succeeded, &["work"]),
                step(STEPS[2], &STEPS[..1], When::Failed, &["work"]),
            ],
            ..WorkflowRequest::default()
        }
    }

    async fn run_workflow(&self, client: &mut Client) -> Checked<Ended> {
        let second = if client.chance(40) { "fail" } else { "work" };
        let id = self
            .start_workflow(client, second, self.tenant.as_deref())
            .await?;
        let was_cancelled = !self.parks && client.chance(25);
        if was_cancelled {
            client.pause(0..=500).await;
            drop(
                client
                    .ask(async move |api| api.cancel_workflow(DEFAULT_PROJECT, id).await)
                    .await,
            );
        }
        let ended = self.await_end(client, id, was_cancelled).await?;
        self.repeat_key(client, &ended.status).await?;
        Ok(ended)
    }

    /// The key of an ended workflow returns it again, also while and after an eager leader packs it.
    async fn repeat_key(&self, client: &mut Client, first: &WorkflowStatus) -> Checked {
        client.pause(0..=600).await;
        let key = first.workflow.plan.key.as_deref().unwrap_or_default();
        let (again, duplicate) = until("repeating a workflow's key", STEP_MAX, async || {
            let new = self.request(key, "work", self.tenant.as_deref());
            client
                .ask(async |api| api.create_workflow(DEFAULT_PROJECT, new, None).await)
                .await
        })
        .await?;
        if duplicate && again.workflow == first.workflow {
            Ok(())
        } else {
            Err(format!("the key of {first:?} has returned {again:?}"))
        }
    }

    async fn start_workflow(
        &self,
        client: &mut Client,
        second: &'static str,
        tenant: Option<&str>,
    ) -> Checked<WorkflowId> {
        let key = client.request_id();
        let (WorkflowStatus { id, .. }, _) = until("creating a workflow", STEP_MAX, async || {
            let new = self.request(&key, second, tenant);
            client
                .ask(async |api| api.create_workflow(DEFAULT_PROJECT, new, None).await)
                .await
        })
        .await?;
        Ok(id)
    }

    async fn await_end(&self, client: &mut Client, id: WorkflowId, was_cancelled: bool) -> Checked<Ended> {
        let status = until("the end of a workflow", STEP_MAX, async || {
            self.poll(client, id).await
        })
        .await?;
        let mut steps = Vec::new();
        for step in STEPS {
            let list = async move |api: &Jobs| {
                api.step_jobs(DEFAULT_PROJECT, id, step, None, &PageRequest::default())
                    .await
            };
            let (_, page) = until("listing jobs", STEP_MAX, async || client.ask(list).await).await?;
            steps.push(page.items);
        }
        Ok(Ended {
            status,
            steps,
            was_cancelled,
        })
    }

    /// Fails unless the workflow has ended.
    async fn poll(&self, client: &mut Client, id: WorkflowId) -> Checked<WorkflowStatus> {
        let status = client
            .ask(async move |api| api.workflow(DEFAULT_PROJECT, id, 2, Box::pin(pending())).await)
            .await?;
        if status.workflow.state == WorkflowState::Parked {
            let queue = QueueRef::new(DEFAULT_PROJECT, &self.dead_letters);
            // It is refused while the last one runs.
            let redrive = client.broker.call(async move |node| {
                let messages = node.message_queues();
                Ok(messages
                    .start_redrive(&queue, NewRedrive::default(), OnExpired::Drop, None)
                    .await
                    .is_ok())
            });
            if redrive.await.result.map_err(text)? {
                client.broker.shared.count("workflow replayed");
            }
            client.pause(300..=600).await;
        }
        match status.workflow.ended {
            Some(_) => Ok(status),
            None => Err(format!("{status:?}")),
        }
    }

    /// A job outside workflows, which may be cancelled while it runs.
    async fn run_job(&self, client: &mut Client) -> Checked<JobStatus> {
        let (key, mut job) = (client.request_id(), JobRequest::default());
        if client.chance(60) {
            job.chosen_id = Some(JobId::of_chosen(&key, 0).0);
            job.retry.attempts_max = Some(1);
        }
        // A chosen id alone must keep a retry from running twice.
        let key = job.chosen_id.is_none().then_some(&*key);
        let accepted = self.send_job(client, job, key).await?;
        let (Some(id), Some(reference)) = (accepted.job, accepted.job_ref()) else {
            return Err("a job was sent without an id".to_owned());
        };
        if client.chance(40) {
            client.pause(0..=200).await;
            drop(
                client
                    .ask(async move |api| api.cancel_job(DEFAULT_PROJECT, id).await)
                    .await,
            );
        }
        let status = until("the end of a job", STEP_MAX, async || {
            let status = client
                .ask(async move |api| api.job(DEFAULT_PROJECT, reference, 2, Box::pin(pending())).await)
                .await?;
            match status.job.record.end {
                Some(_) => Ok(status),
                None => Err(format!("{status:?}")),
            }
        })
        .await?;
        if let JobRef::Chosen(_) = reference {
            // By then an eager leader may have moved the record to disk.
            client.pause(0..=600).await;
            let again = self.send_job(client, job, None).await?;
            let filter = JobFilter {
                project: DEFAULT_PROJECT.to_owned(),
                queue: Some(self.queue.clone()),
                ..JobFilter::default()
            };
            let page = until("listing jobs", STEP_MAX, async || {
                let filter = filter.clone();
                client
                    .ask(async move |api| api.jobs(filter, &PageRequest::default()).await)
                    .await
            })
            .await?;
            let is_listed = page.items.iter().any(|it| it.job.id == id);
            if !(again.duplicate && again.id == accepted.id && is_listed) || status.job.record.attempts > 1 {
                return Err(format!(
                    "{status:?} was sent again as {again:?}, and listed: {is_listed}"
                ));
            }
            client.broker.shared.count("job with a chosen id");
        }
        Ok(status)
    }

    async fn send_job(
        &self,
        client: &mut Client,
        job: JobRequest,
        key: Option<&str>,
    ) -> Checked<SentMessage> {
        until("sending a job", STEP_MAX, async || {
            let batch = vec![Outgoing {
                keep_seconds: Some(86_400),
                job,
                ..self.step_job("work").outgoing
            }];
            let sent = client.broker.on_queue(&self.queue, key, async |api, queue, key| {
                api.send(queue, batch, key).await?.remove(0)
            });
            sent.await.map_err(text)
        })
        .await
    }

    async fn work(&self, mut client: Client) -> Checked {
        while !self.is_done.get() {
            client.pause(20..=200).await;
            let confirms = if client.chance(80) {
                Confirms::Last
            } else {
                Confirms::Nothing
            };
            let context = ReceiveContext {
                confirms,
                ..ReceiveContext::default()
            };
            let request = ReceiveRequest {
                messages_max: 1,
                wait_seconds: Some(2),
                visibility_seconds: Some(VISIBILITY_SECONDS),
                context: Some(context.into()),
                ..ReceiveRequest::default()
            };
            let receive = client
                .broker
                .on_queue(&self.queue, None, async move |api, queue, _| {
                    let stop = Box::pin(pending());
                    api.receive_until(queue, request, ReceiveMode::Key(None), stop)
                        .await
                });
            let invoked = now_us();
            for Delivered { received, job } in receive.await.unwrap_or_default() {
                let context = job.ok_or_else(|| format!("{received:?} is no job"))?;
                let delivery = context.workflow.map(|id| (id, invoked..now_us()));
                self.deliveries.borrow_mut().extend(delivery);
                if client.chance(5) {
                    self.give_back(&mut client, &received).await;
                    continue;
                }
                if context.confirm_start && !self.start(&mut client, &received, context.id).await? {
                    continue;
                }
                let value = Bytes::from(client.request_id());
                let is_acked = self.handle(&mut client, &received, &context, &value).await;
                self.attempts.borrow_mut().push(Attempt {
                    job: context.id,
                    at: received_at(&received),
                    value,
                    is_acked,
                });
            }
        }
        Ok(())
    }

    /// Releases a job for a second.
    async fn give_back(&self, client: &mut Client, received: &ReceivedMessage) {
        let action = SettleAction::Nack {
            delay_seconds: Some(1),
            error: None,
        };
        let request = SettleRequest {
            receipts: vec![(received.receipt.to_string(), action)],
            lenient: false,
            extras: vec![Extras::of_reason(NackReason::Release)],
        };
        let release = client
            .broker
            .on_queue(&self.queue, None, async move |api, queue, _| {
                api.settle(queue, request, None).await
            });
        drop(release.await);
    }

    /// Returns whether the job may run. [`judge_job`] checks that each run has used an attempt.
    async fn start(&self, client: &mut Client, received: &ReceivedMessage, id: JobId) -> Checked<bool> {
        if client.chance(20) {
            return self.lose(client, received, id).await.map(|()| false);
        }
        // Some starts race with the end of the lease.
        if client.chance(10) {
            client.pause(1_800..=2_100).await;
        }
        let receipts = [received.receipt.to_string()];
        let start = client
            .broker
            .on_queue(&self.queue, None, async move |api, queue, _| {
                api.confirm_starts(queue, &receipts).await
            });
        Ok(start.await.is_ok_and(|results| results[0].is_ok()))
    }

    /// Lets a lease expire unconfirmed, and checks that the job does not count it as a failed attempt.
    async fn lose(&self, client: &mut Client, received: &ReceivedMessage, id: JobId) -> Checked {
        client.pause(2_100..=2_500).await;
        let read = client.ask(async move |api| api.job(DEFAULT_PROJECT, id, 0, Box::pin(pending())).await);
        let Ok(status) = read.await else { return Ok(()) };
        let record = &status.job.record;
        let last = record.details.as_ref().and_then(|it| it.attempts.last());
        // An attempt that has had all its returns fails with another error.
        if record.error.as_deref() == Some(LEASE_EXPIRED)
            && last.is_some_and(|it| {
                it.started == received_at(received) && matches!(it.end, Some((_, AttemptEnd::LeaseExpired)))
            })
        {
            return Err(format!(
                "{received:?} never started, and used an attempt: {status:?}"
            ));
        }
        client.broker.shared.count("job lost before its start");
        Ok(())
    }

    /// Returns whether the job was acknowledged with `value`, if that is known.
    async fn handle(
        &self,
        client: &mut Client,
        received: &ReceivedMessage,
        context: &JobContext,
        value: &Bytes,
    ) -> Option<bool> {
        let (receipt, body) = (received.receipt.to_string(), &received.message.body[..]);
        let mut fails = body == b"fail" && client.chance(70);
        if let (b"add", Some(id)) = (body, context.workflow) {
            let (jobs, receipt) = (ADDED.map(|name| self.step_job(name)).into(), receipt.clone());
            let add =
                async move |api: &Jobs| api.add_jobs(DEFAULT_PROJECT, id, STEPS[0], &receipt, jobs).await;
            // A failure after the jobs were added makes the next attempt add them again.
            fails = client.ask(add).await.is_err() || client.chance(25);
        }
        if client.chance(30) {
            let seconds = VISIBILITY_SECONDS;
            self.report(client, &receipt, SettleAction::Visibility { seconds }, value)
                .await;
        }
        // Some attempts lose their lease just before or after the ack.
        let pause = if client.chance(5) { 1_900..=2_300 } else { 0..=100 };
        client.pause(pause).await;
        if fails {
            let nack = SettleAction::Nack {
                delay_seconds: Some(0),
                error: None,
            };
            self.report(client, &receipt, nack, value).await;
            return Some(false);
        }
        let is_acked = self.report(client, &receipt, SettleAction::Ack, value).await;
        if is_acked == Some(true) && client.chance(20) {
            self.report(client, &receipt, SettleAction::Ack, &"repeated".into())
                .await;
        }
        is_acked
    }

    /// Returns whether the receipt was accepted, if that is known.
    async fn report(
        &self,
        client: &mut Client,
        receipt: &str,
        action: SettleAction,
        value: &Bytes,
    ) -> Option<bool> {
        let request = SettleRequest {
            receipts: vec![(receipt.to_owned(), action)],
            lenient: false,
            extras: vec![Extras::of_value(Some(value.clone()))],
        };
        let report = client.broker.on_queue(&self.queue, None, async |api, queue, _| {
            api.settle(queue, request, None).await
        });
        match report.await.ok()?.remove(0) {
            Ok(()) => Some(true),
            Err(SettleError::Rejected(_)) => Some(false),
            Err(_) => None,
        }
    }
}

impl Client {
    /// A cancel or a receipt may come too late, but no record of the workload expires.
    async fn ask<T: 'static>(
        &mut self,
        work: impl AsyncFnOnce(&Jobs) -> Result<T, RequestError> + 'static,
    ) -> Checked<T> {
        let sent = self.broker.call(async move |node| Ok(work(node.jobs()).await));
        sent.await.result.map_err(text)?.map_err(|error| {
            let why = format!("{}: {}", error.code, error.message);
            if matches!(
                error.class,
                ErrorClass::Invalid | ErrorClass::NotFound | ErrorClass::TooLarge
            ) {
                self.broker.shared.note_odd(why.clone());
            }
            why
        })
    }
}
