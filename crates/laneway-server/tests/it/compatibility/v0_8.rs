//! Data, a backup and an archive written by version 0.8 open whole. `fixtures/write-v0.8.sh` wrote them.

use serde_json::{Value, json};

use super::PREFIXES;
use super::fixture::{Fixture, assert_kept, check_archive_continues, check_data_and_backup, column};
use crate::broker::{eventually, occurrences};
use crate::http::ctl;

impl Fixture<'_> {
    async fn saved_job(&self, prefix: &str, name: &str) -> Value {
        let id = self.saved(&format!("{prefix}-{name}.id"));
        self.admin.expect(200, &format!("GET /v1/jobs/{id}")).await
    }

    /// The finished jobs of the old release move to record packs. No route shows one, but its
    /// frame starts with a mark.
    fn await_record_packs(&self) {
        eventually(|| (occurrences(&self.dir.join("data/wal"), "recs\0") > 0).then_some(()));
    }

    /// A delivery's log replaces what the same delivery sent to the old release.
    async fn check_running_log(&self, prefix: &str) {
        let receipt = &self.saved_json(&format!("{prefix}-running.json"))["receipt"];
        let lines = ["first", "second"].map(|text| json!({"atMs": 1_798_970_000_000_u64, "text": text}));
        let ack = json!({"receipts": [{"receipt": receipt, "log": {"lines": lines, "dropped": 3}}]});
        let acked = self
            .post(200, &format!("/v1/queues/{prefix}-work/ack"), ack)
            .await;
        assert_eq!(acked["results"][0]["ok"], true, "{acked}");
        let record = self.saved_job(prefix, "running").await;
        assert_eq!(column(&record["log"]["lines"], "text"), ["first", "second"]);
    }

    async fn check_tenants_and_returned_jobs(&self, prefix: &str) {
        let queue = format!("{prefix}-work");
        let id = |name: &str| self.saved(&format!("{prefix}-{name}.id"));
        for name in ["unknown", "released"] {
            let line = format!(r#"PATCH /v1/queues/{queue}/messages/{} {{"delay":0}}"#, id(name));
            self.admin.expect(200, &line).await;
        }
        for line in [
            format!("queue group resume {queue} globex"),
            format!("dlq retry --from {queue} --id {}", id("dead")),
        ] {
            ctl(&self.admin, &line, 0, "");
        }
        // The four jobs below, and the workflow's two.
        self.drain(&queue, 6).await;
        for (name, expected) in [
            ("unknown", json!({"attempts": 1})),
            ("released", json!({"attempts": 1})),
            ("paused", json!({"groupId": "globex"})),
            ("dead", json!({"groupId": "acme", "log": {"dropped": 6}})),
        ] {
            let record = self.saved_job(prefix, name).await;
            assert_eq!(record["state"], "succeeded", "{name}");
            assert_kept(&expected, &record, name);
        }
        let workflow = format!("GET /v1/workflows/{}?waitTime=30", id("workflow"));
        let expected = json!({"state": "succeeded", "groupId": "globex"});
        assert_kept(&expected, &self.admin.expect(200, &workflow).await, "workflow");
    }
}

#[tokio::test]
async fn data_backup_and_archive_open_whole() {
    check_data_and_backup(8, async |fixture| {
        fixture.await_record_packs();
        fixture.check_responses().await;
        for prefix in PREFIXES {
            fixture.check_running_log(prefix).await;
            fixture.check_tenants_and_returned_jobs(prefix).await;
        }
        fixture.check_0_2().await;
    })
    .await;
}

#[tokio::test]
async fn upgraded_cluster_continues_its_archive() {
    check_archive_continues(8, "wal-hooked", "for wal").await;
}
