//! Jobs and workflows from feature level 8 go on as before. `fixtures/write-v0.9-level-8.sh` wrote them.

use serde_json::json;

use super::fixture::{Fixture, assert_kept, check_finalized};
use crate::broker::until;

/// The stored state is smaller only once both the old packs and the workflows have become record packs.
const PACKED_BYTES_MAX: u64 = 16_000;

impl Fixture<'_> {
    async fn check_finished_work_leaves_memory(&self) {
        let name = r#"laneway_memory_bytes{kind="partitions"}"#;
        until(async || self.admin.metric("prometheus", name).await.unwrap() < PACKED_BYTES_MAX).await;
        self.check_responses().await;
        let deleted = self.saved("deleted.id");
        self.admin.expect(404, &format!("GET /v1/jobs/{deleted}")).await;

        let sent = self
            .post(201, "/v1/queues/packed/messages", self.saved_json("chosen.json"))
            .await;
        assert_eq!(sent["messages"][0]["duplicate"], true, "{sent}");
        let workflow = self
            .post(200, "/v1/workflows", self.saved_json("succeeded-workflow.json"))
            .await;
        assert_eq!(workflow["id"], self.saved("succeeded-workflow.id"));

        for (path, count) in [("/v1/jobs?queue=packed", 199), ("/v1/workflows", 2)] {
            assert_eq!(
                self.admin.expect(200, &format!("DELETE {path}")).await["deleted"],
                count
            );
        }
    }

    /// Its queue has no dead-letter queue, so its limit of one attempt never had an effect.
    async fn check_job_keeps_retrying(&self) {
        let receive = "POST /v1/queues/unlimited/receive {}";
        for route in ["nack", "dead-letter", "nack", "ack"] {
            let received = self.admin.until(200, "receipt", receive).await;
            let body = json!({"receipts": [received["messages"][0]["receipt"]]});
            let settled = self
                .post(200, &format!("/v1/queues/unlimited/{route}"), body)
                .await;
            assert_eq!(settled["results"][0]["ok"], true, "{settled}");
        }
    }

    async fn check_running_job_can_store_output(&self) {
        let message = self.saved_json("running.json");
        let entry = json!({"receipt": message["receipt"], "at": 0, "output": [{"value": "later"}]});
        let stored = self
            .post(200, "/v1/queues/running/append", json!({"receipts": [entry]}))
            .await;
        assert_kept(&json!([{"ok": true}]), &stored["results"], "append");
        self.ack("running", &message).await;
        let id = message["job"]["id"].as_str().unwrap();
        let events = self.admin.page(&format!("/v1/jobs/{id}/events")).await;
        assert!(events.contains(r#""value":"later""#), "{events}");
    }
}

#[tokio::test]
async fn jobs_and_workflows_go_on_as_before() {
    check_finalized("v0.9-level-8", 58, async |fixture| {
        fixture.check_finished_work_leaves_memory().await;
        fixture.check_job_keeps_retrying().await;
        fixture.check_running_job_can_store_output().await;
    })
    .await;
}
