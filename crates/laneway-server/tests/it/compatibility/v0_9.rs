//! Data, a backup and an archive written by version 0.9 open whole, and so does a cluster that has lost a
//! node. `fixtures/write-v0.9.sh` and `write-v0.9-survivors.sh` wrote them.

use serde_json::{Value, json};

use super::PREFIXES;
use super::fixture::{
    Fixture, assert_kept, check_archive_continues, check_data_and_backup, check_survivors, column,
};
use crate::http::{ctl, items};

const OUTPUT: &str = "secret 0 of the output";

impl Fixture<'_> {
    fn job_id(&self, prefix: &str, name: &str) -> String {
        self.saved(&format!("{prefix}-{name}.id"))
    }

    /// The output that a follower keeps of a job that has ended.
    async fn output(&self, id: &str) -> Vec<String> {
        let stream = self.admin.page(&format!("/v1/jobs/{id}/events")).await;
        let events = stream.lines().filter_map(|line| line.strip_prefix("data: "));
        let mut events: Vec<Value> = events.map(|json| serde_json::from_str(json).unwrap()).collect();
        assert_eq!(events.last().expect(&stream)["kind"], "end", "{stream}");
        let start = events.iter().rposition(|event| event["kind"] == "start");
        events.drain(..start.expect(&stream));
        events.retain(|event| event["kind"] == "output");
        column(&events.into(), "value")
    }

    /// The delivery can read the memo that the old release stored.
    async fn check_memo(&self, queue: &str, message: &Value) {
        let request = json!({"receipt": message["receipt"]});
        let read = self
            .post(200, &format!("/v1/queues/{queue}/memos"), request)
            .await;
        let memo = json!({"key": "charge", "value": "secret 0 of a memo", "output": [[0, 1]]});
        assert_kept(&json!([memo]), &read["memos"], queue);
    }

    async fn check_record_packs(&self, prefix: &str) {
        let deleted = self.job_id(prefix, "deleted");
        self.admin.expect(404, &format!("GET /v1/jobs/{deleted}")).await;

        let done = self.job_id(prefix, "done");
        assert_eq!(self.output(&done).await, [OUTPUT]);
        let send = json!({"messages": [{"body": "again", "keep": 60, "jobId": done, "groupId": "acme"}]});
        let sent = self
            .post(201, &format!("/v1/queues/{prefix}-work/messages"), send)
            .await;
        assert_eq!(sent["messages"][0]["duplicate"], true, "{sent}");
    }

    /// The second run has repeated the output of its memo, and now adds to it.
    async fn check_running_output(&self, prefix: &str) {
        let queue = format!("{prefix}-work");
        let message = self.saved_json(&format!("{prefix}-running.json"));
        self.check_memo(&queue, &message).await;
        let item = json!({"receipt": message["receipt"], "at": 2, "output": [{"value": "upgraded"}]});
        let path = format!("/v1/queues/{queue}/append");
        let appended = self.post(200, &path, json!({"receipts": [item]})).await;
        assert_eq!(appended["results"][0]["ok"], true, "{appended}");
        self.ack(&queue, &message).await;
        let output = self.output(&self.job_id(prefix, "running")).await;
        assert_eq!(output, [OUTPUT, "upgraded"]);
    }

    /// Runs the replayed jobs of a queue. Only the one whose record had expired has lost its memo.
    async fn run_replayed(&self, prefix: &str, queue: &str, names: &[&str]) {
        let receive = format!(r#"POST /v1/queues/{queue}/receive {{"maxMessages":100}}"#);
        let mut messages = Vec::new();
        while messages.len() < names.len() {
            let batch = self.admin.until(200, "receipt", &receive).await;
            messages.extend_from_slice(items(&batch["messages"]));
        }
        assert_eq!(messages.len(), names.len(), "{messages:?}");
        for &name in names {
            let id = self.job_id(prefix, name);
            let message = messages.iter().find(|it| it["job"]["id"] == id).expect(name);
            assert_eq!(message["body"], "secret 0 of a job");
            if name != "expired" {
                self.check_memo(queue, message).await;
            }
            self.ack(queue, message).await;
            let record = self.admin.expect(200, &format!("GET /v1/jobs/{id}")).await;
            assert_eq!(record["state"], "succeeded", "{name}");
        }
    }

    async fn check_dead_jobs(&self, prefix: &str) {
        let (work, plain) = (format!("{prefix}-work"), format!("{prefix}-plain"));
        let retry = format!("dlq retry --all --queue {prefix}-failed --yes");
        ctl(&self.admin, &retry, 0, "");
        self.run_replayed(prefix, &work, &["dead", "rejected", "expired"])
            .await;
        // This job is in the dead-letter queue that the broker created.
        ctl(&self.admin, &format!("job replay --queue {plain} --yes"), 0, "");
        self.run_replayed(prefix, &plain, &["implicit"]).await;
    }

    /// Order 5 was cancelled while it was dormant.
    async fn check_waiting_jobs(&self, prefix: &str) {
        let mut bodies = self.drain_bodies(&format!("{prefix}-named"), 9).await;
        bodies.sort();
        let expected = [0, 1, 2, 3, 4, 6, 7, 8, 9].map(|order| json!({"order": order}).to_string());
        assert_eq!(bodies, expected);
    }

    /// The schedule is due every second, and has sent nothing while it was paused.
    async fn check_paused_schedule(&self, prefix: &str) {
        let peek = format!("GET /v1/queues/{prefix}-runs/messages");
        assert_eq!(self.admin.expect(200, &peek).await["messages"], json!([]));
        ctl(&self.admin, &format!("schedules run {prefix}-paused"), 0, "");
        assert_eq!(self.drain_bodies(&format!("{prefix}-runs"), 1).await, ["report"]);
    }

    async fn check_topic(&self, prefix: &str) {
        let messages = json!([{"body": "slow"}, {"body": "after", "attributes": {"speed": "urgent"}}]);
        let path = format!("/v1/topics/{prefix}/messages");
        self.post(201, &path, json!({"messages": messages})).await;
        let mut bodies = self.drain_bodies(&format!("{prefix}-copies"), 2).await;
        bodies.sort();
        assert_eq!(bodies, ["after", "before"]);
    }

    /// Checks what `populate_0_9` wrote.
    async fn check_0_9(&self) {
        self.check_responses().await;
        for prefix in PREFIXES {
            self.check_record_packs(prefix).await;
            self.check_running_output(prefix).await;
            self.check_dead_jobs(prefix).await;
            self.check_waiting_jobs(prefix).await;
            self.check_paused_schedule(prefix).await;
            self.check_topic(prefix).await;
        }
        self.check_0_2().await;
    }
}

#[tokio::test]
async fn data_backup_and_archive_open_whole() {
    check_data_and_backup(9, async |fixture| fixture.check_0_9().await).await;
}

#[tokio::test]
async fn two_survivors_of_three_nodes_open_whole() {
    check_survivors("v0.9-survivors", 9, async |fixture| fixture.check_0_9().await).await;
}

#[tokio::test]
async fn upgraded_cluster_continues_its_archive() {
    check_archive_continues(9, "wal-hooked", "for wal").await;
}
