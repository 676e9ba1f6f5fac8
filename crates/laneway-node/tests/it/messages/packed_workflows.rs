//! Ended workflows leave memory, and every request gets the response that it got before.

use std::future::pending;

use laneway_core::memory::RowKind;
use laneway_core::messages::Flag;
use laneway_core::messages::jobs::{JobFilter, JobState, RecordFilter, RecordKind};
use laneway_core::messages::workflows::{When, WorkflowId, WorkflowState};
use laneway_node::RequestError;
use laneway_node::backup::restore_on;
use laneway_node::jobs::workflows::{StepJob, StepRequest, WorkflowRequest, WorkflowStatus};
use laneway_node::messages::{Extras, JobStatus, Outgoing};

use super::*;
use crate::test_util::{grow, until};

const KEEP_SECONDS: u32 = 3_600;
const STEPS: [&str; 3] = ["parts", "join", "rescue"];

/// The memory of the node's records and packs of jobs and workflows.
fn job_bytes(node: &Node) -> u64 {
    node.memory().stored_bytes_of(RowKind::Jobs)
}

/// Collects all pages.
async fn pages<T>(limit: u32, read: impl AsyncFn(PageRequest) -> Result<Page<T>, RequestError>) -> Vec<T> {
    let (mut all, mut cursor) = (Vec::new(), None);
    loop {
        let page = read(PageRequest { limit, cursor }).await.unwrap();
        assert!(page.items.len() <= limit as usize);
        all.extend(page.items);
        cursor = page.next_cursor;
        if cursor.is_none() {
            return all;
        }
    }
}

/// What the API says about a project's workflows.
#[derive(Debug, PartialEq)]
struct Responses {
    listed: Vec<WorkflowStatus>,
    cancelled: Vec<WorkflowStatus>,
    workflows: Vec<WorkflowStatus>,
    steps: Vec<Vec<JobStatus>>,
    /// The last job of each step, read by its id.
    read: Vec<JobStatus>,
    jobs: Vec<JobStatus>,
}

impl Client {
    fn workflow_request(&self, key: &str, parts: u32, padding: usize) -> WorkflowRequest {
        let job = |number: u32| StepJob {
            key: Some(number.to_string()),
            queue: self.queue.clone(),
            outgoing: Outgoing {
                message: padded(number, padding),
                ..Outgoing::default()
            },
        };
        let whens = [When::Succeeded, When::Succeeded, When::Failed];
        let steps = (0..).zip(STEPS).zip(whens).map(|((at, name), when)| StepRequest {
            name: name.into(),
            after: Vec::from_iter((at > 0).then(|| STEPS[0].into())),
            when,
            jobs: (0..if at == 0 { parts } else { 1 }).map(job).collect(),
        });
        WorkflowRequest {
            key: Some(key.into()),
            keep_seconds: Some(KEEP_SECONDS),
            steps: steps.collect(),
            ..WorkflowRequest::default()
        }
    }

    async fn start_workflow(&self, request: WorkflowRequest) -> (WorkflowId, bool) {
        let created = self.jobs.create_workflow(DEFAULT_PROJECT, request, None).await;
        created.map(|(status, duplicate)| (status.id, duplicate)).unwrap()
    }

    async fn workflow(&self, id: WorkflowId) -> Result<WorkflowStatus, RequestError> {
        self.jobs
            .workflow(DEFAULT_PROJECT, id, 0, Box::pin(pending()))
            .await
    }

    /// Runs jobs until the workflow has ended. Each one's result is its receipt.
    async fn finish_workflow(&self, id: WorkflowId, action: SettleAction) {
        until(async || {
            let receipts = self
                .receive(100)
                .await
                .into_iter()
                .map(|it| it.receipt.to_string());
            let receipts: Vec<_> = receipts.map(|receipt| (receipt, action.clone())).collect();
            if !receipts.is_empty() {
                let results = receipts
                    .iter()
                    .map(|it| Extras::of_value(Some(it.0.clone().into())));
                let (results, lenient) = (results.collect(), false);
                let request = SettleRequest {
                    receipts,
                    lenient,
                    extras: results,
                };
                self.api.settle(&self.queue, request, None).await.unwrap();
            }
            self.workflow(id).await.unwrap().workflow.ended.is_some()
        })
        .await;
    }

    async fn step_jobs(
        &self,
        id: WorkflowId,
        step: &str,
        state: Option<JobState>,
        limit: u32,
    ) -> Vec<JobStatus> {
        let read = async |page| {
            Ok(self
                .jobs
                .step_jobs(DEFAULT_PROJECT, id, step, state, &page)
                .await?
                .1)
        };
        pages(limit, read).await
    }

    async fn responses(&self, limit: u32) -> Responses {
        let list = async |state| {
            pages(2, async |page| {
                self.jobs.workflows(DEFAULT_PROJECT, state, &page).await
            })
            .await
        };
        let filter = JobFilter {
            project: DEFAULT_PROJECT.into(),
            ..JobFilter::default()
        };
        let mut all = Responses {
            listed: list(None).await,
            cancelled: list(Some(WorkflowState::Cancelled)).await,
            workflows: Vec::new(),
            steps: Vec::new(),
            read: Vec::new(),
            jobs: pages(limit, async |page| self.jobs.jobs(filter.clone(), &page).await).await,
        };
        for id in all.listed.iter().map(|status| status.id) {
            all.workflows.push(self.workflow(id).await.unwrap());
            for step in STEPS {
                let jobs = self.step_jobs(id, step, None, limit).await;
                let last = self.jobs.job(
                    DEFAULT_PROJECT,
                    jobs.last().unwrap().job.id,
                    0,
                    Box::pin(pending()),
                );
                all.read.push(last.await.unwrap());
                all.steps.push(jobs);
            }
        }
        all
    }

    async fn delete_workflows(&self, queue: &str, age_seconds: u32, dry_run: bool) -> u64 {
        let filter = RecordFilter {
            kind: RecordKind::Workflow,
            project: DEFAULT_PROJECT.into(),
            queue: Some(queue.into()),
            age_seconds,
        };
        let batch = self.jobs.delete_records(filter, None, dry_run).await.unwrap();
        assert_eq!(batch.next_cursor, None);
        batch.count
    }
}

async fn restored(source: &Node) -> TestCluster {
    let (mut backup, mut bytes) = (eventually(async || source.backup().await.ok()).await, Vec::new());
    while let Some(chunk) = std::future::poll_fn(|context| backup.poll_chunk(context)).await {
        bytes.extend_from_slice(&chunk.unwrap());
    }
    let cluster = TestCluster::new(1, |_| ());
    restore_on(cluster.vfs(0), &bytes[..], &cluster.options(0), || Ok(())).unwrap();
    cluster.start_all().await
}

async fn check_deletion(queue: &Client, node: &Node, before: &Responses) {
    assert_eq!(queue.delete_workflows("other", 0, false).await, 0);
    assert_eq!(queue.delete_workflows("q", KEEP_SECONDS / 2, false).await, 0);
    assert_eq!(queue.delete_workflows("q", 0, true).await, 5);
    assert_eq!(queue.responses(2).await, *before);
    assert_eq!(queue.delete_workflows("q", 0, false).await, 5);
    assert_eq!((queue.responses(2).await.jobs, job_bytes(node)), (vec![], 0));
}

#[tokio::test(start_paused = true)]
async fn workflows_are_packed_and_survive_a_split_and_a_restore() {
    let cluster = TestCluster::start_of(1, |_| ()).await;
    let mut settings = QueuePatch::default();
    settings.set_flag(Flag::FairGroups, true);
    let queue = Client::create(cluster.node(0), "q", QueueType::Standard, settings).await;
    // One tenant puts them all into one pack.
    let request = |key: &str| WorkflowRequest {
        group: Some("tenant".into()),
        ..queue.workflow_request(key, 3, 0)
    };
    let mut ids = Vec::new();
    for key in ["a", "b", "c", "d", "cancelled"] {
        let (id, _) = queue.start_workflow(request(key)).await;
        if key == "cancelled" {
            queue.jobs.cancel_workflow(DEFAULT_PROJECT, id).await.unwrap();
        }
        queue.finish_workflow(id, SettleAction::Ack).await;
        ids.push(id);
    }
    let before = queue.responses(2).await;
    assert_eq!(
        [before.listed.len(), before.cancelled.len(), before.jobs.len()],
        [5, 1, 25]
    );
    assert!(job_bytes(cluster.node(0)) > 25 * 800);

    until(async || job_bytes(cluster.node(0)) < 512).await;
    assert_eq!(queue.responses(2).await, before);
    grow(cluster.node(0), 8).await;
    let copy = restored(cluster.node(0)).await;
    let (queue, node) = (queue.via(copy.node(0)), copy.node(0));
    assert_eq!(queue.responses(2).await, before);

    let (api, id, job) = (&queue.jobs, ids[0], &before.read[3].job);
    assert_eq!(queue.start_workflow(request("a")).await, (id, true));
    assert_eq!(
        api.cancel_workflow(DEFAULT_PROJECT, id).await.unwrap_err().code,
        "job_ended"
    );
    assert_eq!(
        api.cancel_workflow(DEFAULT_PROJECT, ids[4]).await.as_ref(),
        Ok(&before.workflows[0])
    );
    assert_eq!(
        api.cancel_job(DEFAULT_PROJECT, job.id).await.unwrap_err().code,
        "job_ended"
    );
    assert_eq!(api.delete_job(job).await.unwrap_err().code, "conflict");
    let receipt = String::from_utf8(before.read[3].result.clone().unwrap().into()).unwrap();
    let jobs = request("a").steps.remove(0).jobs;
    let added = api
        .add_jobs(DEFAULT_PROJECT, ids[3], STEPS[0], &receipt, jobs)
        .await;
    assert_eq!(added.unwrap_err().code, ErrorCode::ReceiptExpired.as_str());
    let foreign = api.workflow("other", id, 0, Box::pin(pending())).await;
    assert_eq!(foreign.unwrap_err().code, "workflow_not_found");
    assert_eq!(queue.step_jobs(id, STEPS[0], Some(JobState::Failed), 2).await, []);

    check_deletion(&queue, node, &before).await;
    assert_eq!(queue.start_workflow(request("a")).await, (id, false));

    // In the first cluster, they last until their `keep` ends.
    let queue = queue.via(cluster.node(0));
    cluster.clock.skip(KEEP_SECONDS.into());
    assert_eq!(queue.workflow(id).await.unwrap_err().code, "workflow_not_found");
    until(async || job_bytes(cluster.node(0)) == 0).await;
    assert_eq!(queue.start_workflow(request("a")).await, (id, false));
    copy.stop().await;
    cluster.stop().await;
}

/// A workflow that needs several commands to pack, and has ended.
async fn large_workflow() -> (TestCluster, Client, WorkflowId) {
    let (node, cluster) = one_node().await;
    let queue = Client::create(&node, "q", QueueType::Standard, QueuePatch::default()).await;
    let (id, _) = queue
        .start_workflow(queue.workflow_request("a", 400, 2_000))
        .await;
    queue.finish_workflow(id, SettleAction::Ack).await;
    (cluster, queue, id)
}

/// Returns while the first jobs are packed and the others are not.
async fn begin_packing(cluster: &TestCluster) {
    let whole = job_bytes(cluster.node(0));
    cluster.clock.skip(60);
    for _ in 0..60_000 {
        if job_bytes(cluster.node(0)) < whole {
            break;
        }
        advance(1).await;
    }
    assert!((10_000..whole).contains(&job_bytes(cluster.node(0))));
}

#[tokio::test(start_paused = true)]
async fn large_workflow_reads_the_same_between_its_parts_and_afterwards() {
    let (cluster, queue, id) = large_workflow().await;
    let before = queue.responses(150).await;
    assert_eq!(before.jobs.len(), 402);
    begin_packing(&cluster).await;
    let page = PageRequest::default();
    let (listed, status, jobs, again) = tokio::join!(
        queue.jobs.workflows(DEFAULT_PROJECT, None, &page),
        queue.workflow(id),
        queue.step_jobs(id, STEPS[0], None, 1_000),
        queue.start_workflow(queue.workflow_request("a", 1, 0)),
    );
    assert_eq!(
        (listed.unwrap().items, again),
        (before.listed.clone(), (id, true))
    );
    assert!(status.as_ref() == Ok(&before.workflows[0]) && jobs == before.steps[0]);
    until(async || job_bytes(cluster.node(0)) < 16 * 402).await;
    assert!(queue.responses(150).await == before);
    assert_eq!(queue.delete_workflows("q", 0, false).await, 1);
    assert_eq!(job_bytes(cluster.node(0)), 0);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn large_workflow_is_deleted_wholly_between_its_parts() {
    let (cluster, queue, id) = large_workflow().await;
    begin_packing(&cluster).await;
    assert_eq!(queue.delete_workflows("q", 0, false).await, 1);
    assert_eq!(queue.workflow(id).await.unwrap_err().code, "workflow_not_found");
    assert_eq!(queue.responses(100).await.jobs, []);
    until(async || job_bytes(cluster.node(0)) == 0).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn failed_workflow_is_packed_once_its_dead_letters_are_gone() {
    let (node, cluster) = one_node().await;
    let (queue, dlq) = Client::with_dlq(&node, "q", QueueType::Standard, 1).await;
    let (id, _) = queue.start_workflow(queue.workflow_request("a", 1, 0)).await;
    let nack = SettleAction::Nack {
        delay_seconds: Some(0),
        error: None,
    };
    queue.finish_workflow(id, nack).await;
    let (other, _) = queue.start_workflow(queue.workflow_request("b", 1, 0)).await;
    queue.finish_workflow(other, SettleAction::Ack).await;
    let both = job_bytes(&node);
    until(async || job_bytes(&node) < both * 2 / 3).await;

    dlq.start_redrive(NewRedrive::default()).await;
    until(async || {
        queue.drain(|_| SettleAction::Ack).await;
        job_bytes(&node) < 1_024
    })
    .await;
    let status = queue.workflow(id).await.unwrap();
    let succeeded = status
        .counts
        .iter()
        .map(|counts| counts[JobState::Succeeded as usize]);
    assert_eq!(
        (status.workflow.state, succeeded.collect()),
        (WorkflowState::Failed, vec![1, 0, 1])
    );
    cluster.stop().await;
}
