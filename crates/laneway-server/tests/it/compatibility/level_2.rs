//! Settings and work from feature level 2 keep their meaning. `fixtures/write-v0.9-level-2.sh` wrote them.

use serde_json::{Value, json};

use super::fixture::{Fixture, assert_kept, check_finalized};
use crate::http::items;

impl Fixture<'_> {
    async fn finalize_notes(&self) -> String {
        self.post(200, "/admin/v1/cluster/finalize", json!({})).await["notes"].to_string()
    }

    async fn merge_options(&self, queue: &str, options: Value) {
        let request = json!({"queue": queue, "mode": "merge", "options": options});
        self.post(200, "/api/v1/configure", request).await;
    }

    async fn check_max_wait_is_inert_until_it_is_set_again(&self) {
        let notes = self.finalize_notes().await;
        assert!(notes.contains(r#"set again: kept, renewed""#), "{notes}");
        self.merge_options("kept", json!({"retryLimit": 5})).await;
        // Queues are served by name, so each pass has been at `kept` before it comes to these.
        for queue in ["renewed", "young"] {
            self.merge_options(queue, json!({"maxWaitTimeSeconds": 1})).await;
        }
        let push = json!({"items": [{"queue": "young", "payload": 1}]});
        self.post(201, "/api/v1/push", push).await;
        for (queue, count) in [("renewed", 3), ("young", 1)] {
            let path = format!("/api/v1/dlq?queue={queue}");
            self.admin.get_until(&path, |page| page["total"] == count).await;
        }
        let popped = self
            .admin
            .until(200, "messages", "GET /api/v1/pop/queue/kept?batch=10");
        assert_eq!(items(&popped.await["messages"]).len(), 3);
        let notes = self.finalize_notes().await;
        assert!(notes.contains(r#"set again: kept""#), "{notes}");
    }

    async fn check_projects_get_no_default_quotas(&self) {
        let notes = self.finalize_notes().await;
        assert!(notes.contains("no default quotas"), "{notes}");
        let quotas = self
            .admin
            .expect(200, r#"PATCH /v1/quotas/shop {"queues":1}"#)
            .await;
        let expected = json!({"queues": {"limit": 1}, "lanes": {"limit": null}});
        assert_kept(&expected, &quotas, "quotas");
    }

    /// By its old rules, it also moves the messages that were never dead letters.
    async fn check_redrive_finishes(&self) {
        let is_done = |page: &Value| page["redrives"][0]["status"] == "done";
        let page = self
            .admin
            .get_until("/v1/queues/few-dead/redrives", is_done)
            .await;
        assert_eq!(page["redrives"][0]["moved"], 10, "{page}");
        assert!(
            self.drain_bodies("other", 10)
                .await
                .contains(&"direct".to_owned())
        );
    }

    async fn check_search_among_too_many_dead_letters(&self) {
        let find =
            async |status, id: &str| self.admin.expect(status, &format!("GET /v1/messages/{id}")).await;
        let peeked = self
            .admin
            .expect(200, "GET /v1/queues/many-dead/messages?limit=1")
            .await;
        let first = peeked["messages"][0]["messageId"].as_str().unwrap();
        assert_eq!(find(200, first).await["state"], "deadLetter");
        let unknown = format!("{}-7fff-bfff-ffffffffffff", &self.saved("many-last.id")[..13]);
        assert_eq!(find(409, &unknown).await["error"]["code"], "search_incomplete");
        // They cannot hide a message that is sent after them.
        let later = find(404, "ffffffff-ffff-7fff-bfff-ffffffffffff").await;
        assert_eq!(later["error"]["code"], "message_not_found");
    }
}

#[tokio::test]
async fn settings_a_redrive_and_dead_letters_keep_their_meaning() {
    check_finalized("v0.9-level-2", 52, async |fixture| {
        fixture.check_max_wait_is_inert_until_it_is_set_again().await;
        fixture.check_projects_get_no_default_quotas().await;
        fixture.check_redrive_finishes().await;
        fixture.check_search_among_too_many_dead_letters().await;
    })
    .await;
}
