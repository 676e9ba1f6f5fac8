//! Data, a backup and an archive written by version 0.7 open whole. `fixtures/write-v0.7.sh` wrote them.

use serde_json::json;

use super::PREFIXES;
use super::fixture::{Fixture, assert_kept, check_archive_continues, check_data_and_backup};
use crate::broker::until;
use crate::http::ctl;

const WAITING_JOBS: usize = 10;

impl Fixture<'_> {
    async fn check_dormant_and_sleeping_jobs(&self, prefix: &str) {
        let queue = format!("{prefix}-work");
        let id = |name: &str| self.saved(&format!("{prefix}-{name}.id"));
        for line in [
            format!("job wake {} 7", id("asleep")),
            format!("dlq retry --from {queue} --id {}", id("dead")),
        ] {
            ctl(&self.admin, &line, 0, "");
        }
        let messages = self.drain(&queue, WAITING_JOBS + 3).await;
        for (name, job) in [
            ("asleep", json!({"sleeps": 1, "signal": 7})),
            ("woken", json!({"sleeps": 1, "signal": "before"})),
            ("dead", json!({"maxAttempts": 2})),
            ("waiting", json!({"maxAttempts": 2})),
        ] {
            let message = messages
                .iter()
                .find(|it| it["job"]["id"] == id(name))
                .expect(name);
            assert_kept(&json!({"body": "secret 0 of a job", "job": job}), message, name);
            let record = self
                .admin
                .expect(200, &format!("GET /v1/jobs/{}", id(name)))
                .await;
            assert_eq!(record["state"], "succeeded", "{name}");
        }
    }
}

#[tokio::test]
async fn data_backup_and_archive_open_whole() {
    check_data_and_backup(7, async |fixture| {
        fixture.check_responses().await;
        let dormant = async || fixture.admin.metric("prometheus", "laneway_dormant_jobs").await;
        until(async || dormant().await >= Some(2 * WAITING_JOBS as u64)).await;
        for prefix in PREFIXES {
            fixture.check_dormant_and_sleeping_jobs(prefix).await;
        }
        fixture.check_0_2().await;
    })
    .await;
}

#[tokio::test]
async fn upgraded_cluster_continues_its_archive() {
    check_archive_continues(7, "wal-hooked", "for wal").await;
}
