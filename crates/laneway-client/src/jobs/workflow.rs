//! Describing and starting a workflow.

use std::time::Duration;

use laneway_wire::workflows::{OnFailure, StepRequest, When, WorkflowRequest};

use super::handle::WorkflowHandle;
use super::named::Call;
use crate::failover::unique_id;
use crate::handle::whole_seconds;
use crate::{Client, Cluster, LanewayError};

/// A graph of steps. It starts with at most 1,000 jobs, and a running job can [add](crate::Job::add) more.
#[derive(Clone, Debug)]
#[must_use = "a workflow does nothing until it is started"]
pub struct Workflow {
    cluster: Cluster,
    request: WorkflowRequest,
    steps: Vec<Step>,
}

/// Any number of jobs that run in parallel.
#[derive(Clone, Debug)]
#[must_use = "a step does nothing until it is in a workflow"]
pub struct Step {
    request: StepRequest,
    calls: Vec<Call>,
}

impl Cluster {
    /// Begins to describe a workflow.
    ///
    /// ```
    /// # use laneway_client::*;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let Ok(url) = std::env::var("DOC_EXAMPLES_URL") else { return Ok(()) };
    /// # let cluster = Cluster::new([Client::new(&url)?])?;
    /// let media = cluster.message_queue("media");
    /// let (resize, album) = (media.job::<u32, ()>("resize"), media.job::<u32, ()>("album"));
    /// let flow = cluster
    ///     .workflow()
    ///     .step(Step::new("resize", [resize.call(&1), resize.call(&2)]))
    ///     .step(Step::new("album", [album.call(&7)]).after("resize"));
    /// assert_eq!(flow.start().await?.jobs("resize", None).await?.len(), 2);
    /// # Ok(()) }
    /// ```
    pub fn workflow(&self) -> Workflow {
        Workflow {
            cluster: self.clone(),
            request: WorkflowRequest::default(),
            steps: Vec::new(),
        }
    }
}

impl Workflow {
    /// While the record of a workflow with this key lasts, starting it again returns that one.
    pub fn key(mut self, key: impl Into<String>) -> Self {
        self.request.key = Some(key.into());
        self
    }

    /// Makes all its jobs those of one tenant, whose turns, pause and limits they follow.
    pub fn group(mut self, group: impl Into<String>) -> Self {
        self.request.group_id = Some(group.into());
        self
    }

    /// Sets how long its records last after its end, from a minute to 30 days. The default is a day.
    pub fn keep(mut self, keep: Duration) -> Self {
        self.request.keep = Some(whole_seconds(keep));
        self
    }

    /// Cancels it after this time, at most 90 days. The default is 7 days.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.request.timeout = Some(whole_seconds(timeout));
        self
    }

    /// Says whether a dead-lettered job fails its step, which is the default, or parks the workflow.
    pub fn on_failure(mut self, action: OnFailure) -> Self {
        self.request.on_failure = Some(action);
        self
    }

    /// Adds one of up to 100 steps.
    pub fn step(mut self, step: Step) -> Self {
        self.steps.push(step);
        self
    }

    /// Creates the workflow, wholly or not at all, and returns when it is durable.
    pub async fn start(mut self) -> Result<WorkflowHandle, LanewayError> {
        for Step { mut request, calls } in self.steps {
            for call in calls {
                request.jobs.push(call.into_job(&self.cluster).await?);
            }
            self.request.steps.push(request);
        }
        let (cluster, request) = (&self.cluster, &self.request);
        let jobs = request.steps.iter().flat_map(|step| &step.jobs);
        let queues = jobs.map(|job| job.queue.as_str()).collect();
        // All attempts share one id, because one at a frozen node may arrive after the queues are created.
        let id = &unique_id();
        let attempt =
            move |client: Client| async move { client.with_request_id(id).create_workflow(request).await };
        let created = cluster
            .creating_queues(queues, || cluster.request(attempt))
            .await?;
        let mut handle = cluster.workflow_handle(&created.id);
        handle.is_duplicate = request.key.is_some() && created.duplicate == Some(true);
        Ok(handle)
    }
}

impl Step {
    /// A step that starts with the workflow. It may have no jobs.
    pub fn new(name: impl Into<String>, calls: impl IntoIterator<Item = Call>) -> Self {
        let mut request = StepRequest::default();
        request.name = name.into();
        Self {
            request,
            calls: calls.into_iter().collect(),
        }
    }

    /// Adds a step that this one waits for.
    pub fn after(mut self, step: impl Into<String>) -> Self {
        self.request.after.push(step.into());
        self
    }

    /// Says how the earlier steps must end, or else this one is skipped. By default all must succeed.
    pub fn when(mut self, when: When) -> Self {
        self.request.when = Some(when);
        self
    }
}
