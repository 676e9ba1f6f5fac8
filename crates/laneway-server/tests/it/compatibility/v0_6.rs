//! Data, a backup and an archive written by version 0.6 open whole. `fixtures/write-v0.6.sh` and
//! `write-v0.6-full.sh` wrote them.

use serde_json::json;

use super::PREFIXES;
use super::fixture::{
    Fixture, assert_kept, check_archive_continues, check_data_and_backup, check_finalized, column,
};
use crate::broker::until;
use crate::http::ctl;

const BODY: &str = "secret 0 of a job";
const LANES: usize = 40;
const WAITING_JOBS: usize = 20;

impl Fixture<'_> {
    /// Each lane has two messages. The group has settled the first `settled` of the queue.
    async fn check_unsettled(&self, queue: &str, group: &str, settled: usize) {
        let all = (0..2 * LANES).map(|at| format!("{}.{}", at / 2, at % 2));
        let mut expected = Vec::from_iter(all.skip(settled));
        let query =
            format!("consumerGroup={group}&subscriptionMode=all&batch=100&partitions={LANES}&autoAck=true");
        let pop = format!("GET /api/v1/pop/queue/{queue}?{query}");
        let mut found = Vec::new();
        while found.len() < expected.len() {
            found.extend(column(&self.admin.until(200, "", &pop).await["messages"], "data"));
        }
        self.admin.expect(204, &pop).await;
        expected.sort();
        found.sort();
        assert_eq!(found, expected, "{queue} for {group}");
    }

    /// Only the job whose start was confirmed has used its last attempt. The others succeed.
    async fn check_unfinished_jobs(&self, prefix: &str) {
        let queue = format!("{prefix}-work");
        let id = |name: &str| self.saved(&format!("{prefix}-{name}.id"));
        for name in ["started", "unstarted"] {
            let receipt = self.saved_json(&format!("{prefix}-{name}.json"))["receipt"].take();
            let shorten = json!({"receipts": [{"receipt": receipt, "visibilityTimeout": 1}]});
            self.post(200, &format!("/v1/queues/{queue}/visibility"), shorten)
                .await;
        }
        let started = format!("GET /v1/jobs/{}", id("started"));
        self.admin.until(200, "deadLettered", &started).await;
        for line in [
            format!("queue reschedule {queue} {} --delay 0s", id("delayed")),
            format!("dlq retry --from {queue} --id {}", id("dead")),
        ] {
            ctl(&self.admin, &line, 0, "");
        }
        assert_eq!(
            self.drain_bodies(&queue, WAITING_JOBS + 3).await,
            [BODY; WAITING_JOBS + 3]
        );
        for name in ["waiting", "delayed", "dead", "unstarted"] {
            let job = self
                .admin
                .expect(200, &format!("GET /v1/jobs/{}", id(name)))
                .await;
            assert_kept(&json!({"state": "succeeded", "arguments": BODY}), &job, name);
        }
    }
}

#[tokio::test]
async fn data_backup_and_archive_open_whole() {
    check_data_and_backup(6, async |fixture| {
        fixture.check_responses().await;
        let dormant = async || fixture.admin.metric("prometheus", "laneway_dormant_lanes").await;
        until(async || dormant().await >= Some(2 * LANES as u64)).await;
        fixture.check_unsettled("indexed", "new", 0).await;
        for prefix in PREFIXES {
            let queue = format!("{prefix}-dormant");
            fixture.check_unsettled(&queue, "old", 3).await;
            fixture.check_unsettled(&queue, "new", 0).await;
            fixture.check_unfinished_jobs(prefix).await;
        }
        fixture.check_0_2().await;
    })
    .await;
}

#[tokio::test]
async fn upgraded_cluster_continues_its_archive() {
    check_archive_continues(6, "wal-hooked", "for wal").await;
}

#[tokio::test]
async fn queue_that_filled_its_node_delivers_every_job() {
    check_finalized("v0.6-full", 206, async |fixture| {
        let count: usize = fixture.saved("count").parse().unwrap();
        let bodies = fixture.drain_bodies("backlog", count).await;
        let mut numbers: Vec<usize> = bodies.iter().map(|body| body.parse().unwrap()).collect();
        numbers.sort_unstable();
        assert_eq!(numbers, Vec::from_iter(0..count));
    })
    .await;
}
