//! Asks the broker to report cancels of the jobs that have run for a while, so that they need not wait for
//! a renewal.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::select_all;
use laneway_wire::queues::{BATCH_MAX, WatchRequest, WatchResponse};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

use super::Worker;
use super::message::Lease;
use crate::{Client, LanewayError};

/// A job is watched once it has run this long, and watches start at least this far apart.
const INTERVAL: Duration = Duration::from_millis(500);
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
const WAIT_SECONDS: u32 = 10;

#[derive(Default)]
pub(super) struct Watcher {
    /// By the address of their lease, which runs one job at a time.
    running: Mutex<BTreeMap<usize, Running>>,
    has_started: Notify,
}

#[derive(Clone)]
struct Running {
    lease: Arc<Lease>,
    index: usize,
    watch_at: Instant,
}

/// Keeps a job on the list until it is dropped.
pub(super) struct Watched<'a>(&'a Watcher, usize);

impl Watcher {
    pub(super) fn add(&self, lease: &Arc<Lease>, index: usize) -> Watched<'_> {
        let key = Arc::as_ptr(lease).addr();
        let job = Running {
            lease: Arc::clone(lease),
            index,
            watch_at: Instant::now() + INTERVAL,
        };
        self.running().insert(key, job);
        self.has_started.notify_one();
        Watched(self, key)
    }

    pub(super) async fn run(&self, worker: &Worker) -> Infallible {
        loop {
            if self.running().is_empty() {
                self.has_started.notified().await;
            }
            sleep(CHECK_INTERVAL).await;
            let started = Instant::now();
            let is_due = |job: &&Running| job.watch_at <= started && !job.lease.in_transaction.load(SeqCst);
            let jobs = Vec::from_iter(self.running().values().filter(is_due).cloned());
            if jobs.is_empty() {
                continue;
            }
            let watches = jobs.chunks(BATCH_MAX).map(|jobs| Box::pin(watch(worker, jobs)));
            let ended = tokio::select! {
                (ended, ..) = select_all(watches) => ended,
                () = self.outdates_watch(started) => Vec::new(),
            };
            if !ended.is_empty() {
                // Only a renewal's result stops a handler. If this one fails, the next watch asks again.
                let cluster = worker.cluster_within_lease();
                let renew = |client| worker.renew(client, &ended);
                drop(cluster.attempt(cluster.choose(None), renew).await);
            }
            sleep_until(started + INTERVAL - CHECK_INTERVAL).await;
        }
    }

    /// Resolves once a job is due that a watch begun at `started` lacks, or all of its jobs have ended.
    async fn outdates_watch(&self, started: Instant) {
        loop {
            sleep(CHECK_INTERVAL).await;
            let (running, now) = (self.running(), Instant::now());
            let times = || running.values().map(|job| job.watch_at);
            if times().all(|at| at > started) || times().any(|at| started < at && at <= now) {
                return;
            }
        }
    }

    fn running(&self) -> MutexGuard<'_, BTreeMap<usize, Running>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Watched<'_> {
    fn drop(&mut self) {
        self.0.running().remove(&self.1);
    }
}

/// Returns the leases to renew. A failure says nothing of the node's health.
async fn watch<'a>(worker: &Worker, jobs: &'a [Running]) -> Vec<&'a Lease> {
    let receipt = |job: &'a Running| &job.lease.receipts[job.index];
    let mut request = WatchRequest::default();
    request.receipts = jobs.iter().map(receipt).cloned().collect();
    request.wait_time = Some(WAIT_SECONDS);
    let (cluster, path) = (&worker.queue.cluster, worker.queue.path("watch"));
    let send = |mut client: Client| async move {
        client.tracker = None;
        let wait = Duration::from_secs(WAIT_SECONDS.into());
        Ok::<_, LanewayError>(client.post_waiting::<WatchResponse>(&path, &request, wait).await)
    };
    let Ok(Ok(response)) = cluster.attempt(cluster.choose(None), send).await else {
        return Vec::new();
    };
    let ended = jobs.iter().filter(|job| response.ended.contains(receipt(job)));
    let is_unsettled = |job: &&Running| job.lease.handled.load(SeqCst) <= job.index;
    ended.filter(is_unsettled).map(|job| &*job.lease).collect()
}
