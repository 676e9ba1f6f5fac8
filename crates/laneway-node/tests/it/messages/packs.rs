//! Finished jobs leave memory, and can be read, listed, repeated and deleted wherever their packs go.

use std::collections::BTreeSet;
use std::future::pending;
use std::ops::Range;

use laneway_core::memory::RowKind;
use laneway_core::messages::jobs::{JobFilter, JobId, JobRef, JobState, RecordFilter, RecordKind};
use laneway_node::access::Principal;
use laneway_node::jobs::JobSelection;
use laneway_node::messages::{Controls, JobRequest, JobStatus, Outgoing};
use laneway_node::{ClusterChange, NodeConfig, RequestError};

use super::*;
use crate::test_util::{grow, until};

const JOBS: u32 = 600;
const KEEP_SECONDS: u32 = 3_600;

fn little_log(options: &mut NodeConfig) {
    options.partitions = 1;
    options.storage.wal_segment_bytes = 64 << 10;
    options.storage.wal_segments_max = 4;
    options.storage.checkpoint_ms_max = 200;
    options.storage.runs_in_memory_max = 8;
}

fn chosen(number: u32) -> u128 {
    1 << 100 | u128::from(number)
}

/// Every tenth job has a chosen id, every hundredth a rare name, and each of three tenants a third of them.
fn job(number: u32) -> Outgoing {
    let mut message = numbered(number);
    let name = if number.is_multiple_of(100) {
        "rare"
    } else {
        "usual"
    };
    message.attributes.push(Attribute::text("job", name));
    message.tenant = Some(format!("tenant{}", number % 3));
    Outgoing {
        message,
        controls: Controls::default(),
        keep_seconds: Some(KEEP_SECONDS),
        job: JobRequest {
            chosen_id: number.is_multiple_of(10).then(|| chosen(number)),
            ..JobRequest::default()
        },
        ..Outgoing::default()
    }
}

/// The queue `q` with its finished jobs.
struct History {
    queue: Client,
    ids: Vec<JobId>,
}

impl History {
    async fn start(node: &Node) -> Self {
        Self {
            queue: Client::create(node, "q", QueueType::Standard, QueuePatch::default()).await,
            ids: Vec::new(),
        }
    }

    /// Returns the id of each, and whether it is a duplicate.
    async fn send(&self, numbers: Range<u32>) -> Vec<(JobId, bool)> {
        let Client { api, queue, .. } = &self.queue;
        let key = fresh_key();
        retry(async || {
            let sent = api.send(queue, numbers.clone().map(job).collect(), Some(&key));
            let sent = sent.await?.into_iter();
            sent.map(|it| it.map(|it| (it.job.unwrap(), it.duplicate)))
                .collect()
        })
        .await
    }

    async fn finish(&mut self, numbers: Range<u32>) {
        for first in numbers.step_by(100) {
            let sent = self.send(first..first + 100).await;
            self.ids.extend(sent.into_iter().map(|(id, _)| id));
            self.queue.drain(|_| SettleAction::Ack).await;
        }
    }

    async fn read(&self, job: impl Into<JobRef>) -> Result<JobStatus, RequestError> {
        self.queue
            .jobs
            .job(DEFAULT_PROJECT, job, 0, Box::pin(pending()))
            .await
    }

    async fn list(&self, name: Option<&str>, tenant: Option<&str>) -> Vec<JobId> {
        let selection = JobSelection {
            filter: JobFilter {
                project: DEFAULT_PROJECT.into(),
                name: name.map(Into::into),
                ..JobFilter::default()
            },
            error: None,
            group: tenant.map(Into::into),
            arguments: None,
            with_arguments: false,
            caller: Principal::anonymous(),
        };
        let (mut keys, mut cursor) = (Vec::new(), None);
        loop {
            let page = PageRequest { limit: 250, cursor };
            let list = async || self.queue.jobs.selected_jobs(selection.clone(), &page).await.ok();
            let page = eventually(list).await;
            keys.extend(
                page.items
                    .iter()
                    .map(|it| (it.job.record.end.unwrap().0, it.job.id)),
            );
            cursor = page.next_cursor;
            if cursor.is_none() {
                assert!(keys.is_sorted_by(|a, b| a > b));
                return keys.into_iter().map(|(_, id)| id).collect();
            }
        }
    }

    /// Job 1 has been deleted.
    async fn check(&mut self, node: &Node) {
        self.queue = self.queue.via(node);
        let ids = |wanted: fn(&usize) -> bool| -> BTreeSet<JobId> {
            let numbers = (0..self.ids.len()).filter(|number| *number != 1).filter(wanted);
            numbers.map(|number| self.ids[number]).collect()
        };
        let listed = async |name, tenant| BTreeSet::from_iter(self.list(name, tenant).await);
        assert_eq!(listed(None, None).await, ids(|_| true));
        assert_eq!(listed(Some("rare"), None).await, ids(|number| number % 100 == 0));
        assert_eq!(listed(None, Some("tenant1")).await, ids(|number| number % 3 == 1));
        for number in [0, 110, 520] {
            let (id, status) = (
                self.ids[number as usize],
                self.read(JobRef::Chosen(chosen(number))).await,
            );
            assert_eq!(status, self.read(id).await);
            assert_eq!(status.unwrap().arguments, Some(numbered(number).body));
            assert_eq!(self.send(number..number + 1).await, [(id, true)]);
        }
        assert_eq!(
            self.read(self.ids[2]).await.unwrap().job.state,
            JobState::Succeeded
        );
        assert_eq!(self.read(self.ids[1]).await.unwrap_err().code, "job_not_found");
        let cancelled = self.queue.jobs.cancel_job(DEFAULT_PROJECT, self.ids[2]).await;
        assert_eq!(cancelled.unwrap_err().code, "job_ended");
    }

    async fn delete_second(&self) {
        let job = self.read(self.ids[1]).await.unwrap().job;
        self.queue.jobs.delete_job(&job).await.unwrap();
    }

    async fn delete_all(&self, queue: &str, age_seconds: u32, dry_run: bool) -> u64 {
        let filter = RecordFilter {
            kind: RecordKind::Job,
            project: DEFAULT_PROJECT.into(),
            queue: Some(queue.into()),
            age_seconds,
        };
        let (mut count, mut cursor) = (0, None);
        loop {
            let batch = self
                .queue
                .jobs
                .delete_records(filter.clone(), cursor.as_deref(), dry_run);
            let batch = batch.await.unwrap();
            count += batch.count;
            cursor = batch.next_cursor;
            if cursor.is_none() {
                return count;
            }
        }
    }
}

/// The memory of the node's records and packs of jobs.
fn job_bytes(node: &Node) -> u64 {
    node.memory().stored_bytes_of(RowKind::Jobs)
}

/// Waits until each of the three tenants' slots has one pack.
async fn packed(node: &Node) {
    until(async || job_bytes(node) <= 3 * 400 + 5 * u64::from(JOBS) / 2).await;
}

async fn lead_all(node: &Node, number: u16) {
    let change = ClusterChange::TransferLeader(None, number);
    until(async || node.change_cluster(change).await.is_ok()).await;
}

#[tokio::test(start_paused = true)]
async fn packed_jobs_survive_a_split_and_a_rebuilt_node() {
    let mut cluster = TestCluster::start_of(3, little_log).await;
    let mut history = History::start(cluster.node(0)).await;
    history.finish(0..JOBS).await;
    packed(cluster.node(0)).await;
    history.delete_second().await;
    grow(cluster.node(0), 3).await;
    history.check(cluster.node(1)).await;

    cluster.wipe(2).await;
    cluster.ready().await;
    cluster.start_node(2).await;
    lead_all(cluster.node(2), 3).await;
    assert!(
        cluster.has_file(2, "partitions/0000/current"),
        "it came as a snapshot"
    );
    history.check(cluster.node(2)).await;
    packed(cluster.node(2)).await;

    assert_eq!(history.delete_all("other", 0, false).await, 0);
    assert_eq!(history.delete_all("q", KEEP_SECONDS / 2, false).await, 0);
    assert_eq!(history.delete_all("q", 0, true).await, u64::from(JOBS) - 1);
    assert_eq!(history.delete_all("q", 0, false).await, u64::from(JOBS) - 1);
    assert_eq!(
        (history.list(None, None).await, job_bytes(cluster.node(2))),
        (vec![], 0)
    );
    assert_eq!(history.send(0..1).await, [(history.ids[0], false)]);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn packed_jobs_outlast_their_index_and_then_free_the_disk() {
    let mut cluster = TestCluster::start_of(1, little_log).await;
    let mut history = History::start(cluster.node(0)).await;
    history.finish(0..JOBS).await;
    packed(cluster.node(0)).await;
    history.delete_second().await;
    history.check(cluster.node(0)).await;

    // Other messages push the packs out of the WAL.
    let other = Client::create(
        cluster.node(0),
        "other",
        QueueType::Standard,
        QueuePatch::default(),
    )
    .await;
    let (vfs, dir) = (cluster.vfs(0), cluster.dir(0).join("partitions/0000"));
    let indexes = || {
        Vec::from_iter(
            vfs.list(&dir)
                .unwrap()
                .into_iter()
                .filter(|name| name.ends_with(".index")),
        )
    };
    let storage = async |cluster: &TestCluster| cluster.node(0).status().await.storage;
    let large = || NewMessage {
        body: vec![b'x'; 30_000].into(),
        ..numbered(0)
    };
    for _ in 0..16 {
        other.send([large()]).await;
        advance(300).await;
    }
    retry(async || other.api.delete_queue(&other.queue, true).await).await;
    until(async || !indexes().is_empty()).await;
    cluster.stop_node(0).await;
    indexes()
        .iter()
        .for_each(|name| vfs.remove(&dir.join(name)).unwrap());
    cluster.start_node(0).await;
    history.check(cluster.node(0)).await;

    assert!(storage(&cluster).await.backlog_live_bytes > 100 * u64::from(JOBS));
    cluster.clock.skip(KEEP_SECONDS.into());
    until(async || job_bytes(cluster.node(0)) == 0 && storage(&cluster).await.backlog_bytes == 0).await;
    assert_eq!(
        history.read(history.ids[2]).await.unwrap_err().code,
        "job_not_found"
    );
    assert_eq!(history.send(0..1).await, [(history.ids[0], false)]);
    cluster.stop().await;
}
