//! Data, a backup and an archive written by version 0.5 open whole. `fixtures/write-v0.5.sh` wrote them.

use serde_json::{Value, json};

use super::PREFIXES;
use super::fixture::{Fixture, assert_kept, check_archive_continues, check_data_and_backup};

const BODY: &str = "secret 0 of a job";

impl Fixture<'_> {
    async fn check_deleted_records(&self, prefix: &str) {
        for (route, name) in [("jobs", "deleted"), ("workflows", "deleted-workflow")] {
            let id = self.saved(&format!("{prefix}-{name}.id"));
            self.admin.expect(404, &format!("GET /v1/{route}/{id}")).await;
        }
    }

    async fn check_chosen_id_is_taken(&self, prefix: &str) {
        let id = self.saved(&format!("{prefix}-succeeded.id"));
        let send = json!({"messages": [{"body": BODY, "keep": 60, "jobId": id}]});
        let sent = self
            .post(201, &format!("/v1/queues/{prefix}-work/messages"), send)
            .await;
        assert_kept(
            &json!([{"jobId": id, "duplicate": true}]),
            &sent["messages"],
            "sent",
        );
    }

    async fn nack_job(&self, queue: &str, message: &Value) {
        let nack = json!({"receipts": [{"receipt": message["receipt"], "error": "late"}]});
        let response = self.post(200, &format!("/v1/queues/{queue}/nack"), nack).await;
        assert_eq!(response["results"][0]["ok"], true, "{response}");
    }

    /// The running job is in its last attempt, which counts although its worker confirmed no start.
    async fn check_last_attempt_counts(&self, prefix: &str) {
        let receipt = self.saved_json(&format!("{prefix}-running.json"))["receipt"].take();
        let shorten = json!({"receipts": [{"receipt": receipt, "visibilityTimeout": 0}]});
        self.post(200, &format!("/v1/queues/{prefix}-work/visibility"), shorten)
            .await;
        let id = self.saved(&format!("{prefix}-running.id"));
        let job = self
            .admin
            .until(200, "deadLettered", &format!("GET /v1/jobs/{id}"))
            .await;
        assert_kept(&json!({"state": "failed", "attempts": 2}), &job, "job");
    }

    /// The first step gets a second attempt, which its queue does not allow. Two jobs follow it.
    async fn check_workflow_with_own_attempts(&self, prefix: &str) {
        let queue = format!("{prefix}-steps");
        self.nack_job(&queue, &self.saved_json(&format!("{prefix}-step.json")))
            .await;
        assert_eq!(self.drain_bodies(&queue, 3).await, [BODY; 3]);
        let id = self.saved(&format!("{prefix}-workflow.id"));
        let line = format!("GET /v1/workflows/{id}?waitTime=30");
        assert_eq!(self.admin.expect(200, &line).await["state"], "succeeded");
    }

    async fn check_jobs_of_schedule_and_transaction(&self, prefix: &str) {
        self.admin
            .until(200, "", &format!("POST /v1/schedules/{prefix}/run"))
            .await;
        assert_eq!(self.drain_bodies(&format!("{prefix}-runs"), 2).await, [BODY; 2]);
        let listed = self
            .admin
            .expect(200, &format!("GET /v1/jobs?queue={prefix}-runs"))
            .await;
        let job = json!({"name": "resize", "maxAttempts": 2, "state": "succeeded"});
        assert_kept(&json!([job, job]), &listed["jobs"], "jobs");
    }
}

#[tokio::test]
async fn data_backup_and_archive_open_whole() {
    check_data_and_backup(5, async |fixture| {
        fixture.check_responses().await;
        for prefix in PREFIXES {
            fixture.check_deleted_records(prefix).await;
            fixture.check_chosen_id_is_taken(prefix).await;
            fixture.check_last_attempt_counts(prefix).await;
            fixture.check_workflow_with_own_attempts(prefix).await;
            fixture.check_jobs_of_schedule_and_transaction(prefix).await;
        }
        fixture.check_0_2().await;
    })
    .await;
}

#[tokio::test]
async fn upgraded_cluster_continues_its_archive() {
    check_archive_continues(5, "wal-runs", BODY).await;
}
