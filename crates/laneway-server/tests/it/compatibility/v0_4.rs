//! Data, a backup and an archive written by version 0.4 open whole. `fixtures/write-v0.4.sh` wrote them.

use serde_json::json;

use super::PREFIXES;
use super::fixture::{Fixture, assert_kept, check_archive_continues, check_data_and_backup, column};

impl Fixture<'_> {
    /// The receipt of the running job is still live.
    async fn check_running_job(&self, prefix: &str) {
        let receipt = self.saved_json(&format!("{prefix}-running.json"))["receipt"].take();
        let ack = json!({"receipts": [{"receipt": receipt, "result": "late"}]});
        self.post(200, &format!("/v1/queues/{prefix}-work/ack"), ack)
            .await;
        let id = self.saved(&format!("{prefix}-running.id"));
        let job = self.admin.expect(200, &format!("GET /v1/jobs/{id}")).await;
        assert_kept(&json!({"state": "succeeded", "result": "late"}), &job, "job");
    }

    /// A replay continues the parked workflow.
    async fn check_workflow(&self, prefix: &str) {
        let query = format!("kind=message&queue={prefix}-parked");
        let line = format!("GET /v1/dead-letters/messages?{query}");
        let ids = column(&self.admin.expect(200, &line).await["messages"], "id");
        self.post(
            200,
            &format!("/v1/dead-letters/replay?{query}"),
            json!({"ids": ids}),
        )
        .await;
        let bodies = self.drain_bodies(&format!("{prefix}-steps"), 2).await;
        assert_eq!(bodies, ["part", "join"]);
        let id = self.saved(&format!("{prefix}-workflow.id"));
        let line = format!("GET /v1/workflows/{id}?waitTime=30");
        assert_eq!(self.admin.expect(200, &line).await["state"], "succeeded");
    }

    async fn check_transaction_and_topic(&self, prefix: &str) {
        let sent = self.drain_bodies(&format!("{prefix}-paced"), 1).await;
        assert_eq!(sent, ["committed"]);
        let copies = format!("{prefix}-copies");
        assert_eq!(column(&self.pop(&copies, "test").await, "data"), ["before"]);
        let publish = json!({"messages": [{"body": "after"}]});
        self.post(201, &format!("/v1/topics/{prefix}/messages"), publish)
            .await;
        assert_eq!(column(&self.pop(&copies, "test").await, "data"), ["after"]);
    }
}

#[tokio::test]
async fn data_backup_and_archive_open_whole() {
    check_data_and_backup(4, async |fixture| {
        fixture.check_responses().await;
        fixture.check_0_2().await;
        for prefix in PREFIXES {
            fixture.check_running_job(prefix).await;
            fixture.check_workflow(prefix).await;
            fixture.check_transaction_and_topic(prefix).await;
        }
    })
    .await;
}

#[tokio::test]
async fn upgraded_cluster_continues_its_archive() {
    check_archive_continues(4, "wal-paced", "committed").await;
}
