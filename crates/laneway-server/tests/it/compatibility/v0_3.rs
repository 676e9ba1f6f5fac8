//! Data and a backup written by version 0.3 open whole. `fixtures/write-v0.3.sh` wrote them.

use serde_json::json;

use super::PREFIXES;
use super::fixture::{Fixture, assert_kept, check_data_and_backup, column};
use crate::http::Http;

impl Fixture<'_> {
    async fn check_access(&self, prefix: &str) {
        let triage = self.holder(&format!("{prefix}-triage"));
        triage.expect(200, "GET /v1/queues").await;
        triage.expect(403, "GET /v1/queues/due/messages").await;

        let create = r#"POST /v1/queues {"name":"second"}"#;
        let rejected = self.admin_of(prefix).await.expect(429, create).await;
        assert!(rejected.to_string().contains("queues quota"), "{rejected}");

        let (headers, body) = self
            .resume_webhook(&format!("{prefix}-headers"), "/headers")
            .await;
        assert_eq!(headers["x-token"], "hook-secret");
        assert_eq!(body, format!("for {prefix}"));
    }

    async fn admin_of(&self, project: &str) -> Http {
        let key = json!({"name": "test", "roles": ["admin"], "project": project});
        let key = self.post(201, "/v1/keys", key).await;
        Http::new(&self.admin.url, key["token"].as_str().unwrap())
    }

    async fn check_state(&self, prefix: &str) {
        let add = json!([{"op": "incr", "ns": prefix, "key": "counter", "delta": 0.2, "forever": true},
            {"op": "putIfAbsent", "ns": prefix, "key": "billed", "value": false, "forever": true}]);
        let added = self.post(200, "/api/v1/kv", add).await;
        assert_kept(
            &json!([{"value": 0.3}, {"applied": false}]),
            &added["results"],
            "kv",
        );

        let token = self.saved_json(&format!("{prefix}-permit.json"))["results"][0]["token"].take();
        let acquire =
            json!([{"op": "acquire", "name": prefix, "limit": 2, "owner": "eve", "ttlSeconds": 60}]);
        let refused = self.post(200, "/api/v1/locks", acquire.clone()).await;
        assert_eq!(refused["results"][0]["acquired"], false, "{refused}");
        let release = json!([{"op": "release", "name": prefix, "slot": 1, "token": token}]);
        self.post(200, "/api/v1/locks", release).await;
        let permit = self.post(200, "/api/v1/locks", acquire).await["results"][0].take();
        assert!(permit["token"].as_u64() > token.as_u64(), "{permit}");

        let stream = self.saved_json(&format!("{prefix}-stream.json"));
        let state = self.post(200, "/streams/v1/state/get", stream).await;
        assert_kept(&json!([{"key": "total", "value": 12}]), &state["rows"], "stream");

        let rest = self.pop(&format!("{prefix}-source"), "moved").await;
        assert_kept(
            &json!([{"data": "2", "headers": {"kind": "order"}}]),
            &rest,
            "position",
        );
    }

    /// Version 0.3 enforced `maxWaitTimeSeconds`, so a value that it stored keeps its effect.
    async fn check_max_wait(&self) {
        for prefix in PREFIXES {
            let item = json!({"queue": format!("{prefix}-impatient"), "payload": "too late"});
            self.post(201, "/api/v1/push", json!({"items": [item]})).await;
        }
        for prefix in PREFIXES {
            let line = format!("GET /api/v1/dlq?queue={prefix}-impatient");
            self.admin.until(200, "too late", &line).await;
        }
    }

    async fn check_failures(&self, prefix: &str) {
        let lanes = format!("{prefix}-parked");
        let fifo = format!("{prefix}-parked-fifo");
        for queue in [&lanes, &fifo] {
            let line = format!("POST /v1/lanes/resume?queue={queue}&lane=parked");
            assert_eq!(self.admin.expect(200, &line).await["done"], true);
        }
        for (lane, head) in [("parked", "bad"), ("corrected", "good")] {
            let popped = self.pop(&format!("{lanes}/partition/{lane}"), "billing").await;
            assert_eq!(popped[0]["data"], head);
        }
        let mut bodies = self.drain_bodies(&fifo, 2).await;
        bodies.sort();
        assert_eq!(bodies, ["good", "parked"]);

        // Only the group that failed gets the replay, which has offset 1.
        let replayed = format!("{prefix}-replayed");
        assert_kept(
            &json!([{"offset": 1}]),
            &self.pop(&replayed, "billing").await,
            "replay",
        );
        assert_kept(
            &json!([{"offset": 0}]),
            &self.pop(&replayed, "other").await,
            "original",
        );

        let edited = self.drain_bodies(&format!("{prefix}-edited"), 1).await;
        assert_eq!(edited, ["secret 0, edited"]);
    }

    async fn check_jobs(&self, prefix: &str) {
        let queue = format!("{prefix}-controls");
        let path = format!("/v1/queues/{queue}/messages");
        let again = json!({"messages": [{"body": "again", "uniqueKey": "user-7"}]});
        let sent = self.post(201, &path, again).await.to_string();
        assert!(
            sent.contains(&self.saved(&format!("{prefix}-unique.id"))),
            "{sent}"
        );

        let receive = format!("POST /v1/queues/{queue}/receive {{}}");
        let take = async |body: &str| {
            let messages = self.admin.until(200, "receipt", &receive).await["messages"].take();
            assert_eq!(column(&messages, "body"), [body]);
            self.ack(&queue, &messages[0]).await;
        };
        take("urgent").await;
        take("unique").await;
        let held = self.saved_json(&format!("{prefix}-held.json"));
        self.ack(&queue, &held["messages"][0]).await;
        let later = self.saved(&format!("{prefix}-later.id"));
        self.admin
            .expect(200, &format!(r#"PATCH {path}/{later} {{"delay":0}}"#))
            .await;
        take("later").await;
        let left = self.admin.until(200, "keyRate", &format!("GET {path}")).await;
        assert_eq!(column(&left["messages"], "body"), ["throttled"]);

        self.admin
            .until(200, "", &format!("POST /v1/schedules/{prefix}-cron/run"))
            .await;
        let runs = self.drain_bodies(&format!("{prefix}-runs"), 1).await;
        assert_eq!(runs, ["secret 0 of a schedule"]);
    }

    async fn check_topics(&self, prefix: &str) {
        let messages = json!([{"body": "slow"}, {"body": "after", "attributes": {"speed": "urgent"}}]);
        self.post(
            201,
            &format!("/v1/topics/{prefix}/messages"),
            json!({"messages": messages}),
        )
        .await;
        let mut bodies = self.drain_bodies(&format!("{prefix}-express"), 2).await;
        bodies.sort();
        assert_eq!(bodies, ["after", "before"]);

        let messages = ["first", "second"].map(|id| json!({"body": id, "groupId": "0", "dedupId": id}));
        self.post(
            201,
            &format!("/v1/topics/{prefix}.fifo/messages"),
            json!({"messages": messages}),
        )
        .await;
        assert_eq!(
            self.drain_bodies(&format!("{prefix}-ordered"), 2).await,
            ["first", "second"]
        );

        // The copy that waited in a backlog arrives once its queue has room.
        let project = format!("{prefix}-full");
        self.admin
            .expect(200, &format!(r#"PATCH /v1/quotas/{project} {{"lanes":100}}"#))
            .await;
        let peek = "GET /v1/queues/full/messages";
        self.admin_of(&project)
            .await
            .until(200, r#""body":"waiting""#, peek)
            .await;
    }

    /// What `start_work` left unfinished goes on.
    async fn check_unfinished_work(&self) {
        let id = self.saved_json("task.json")["id"].take();
        let task = format!("GET /v1/dead-letters/tasks/{}", id.as_str().unwrap());
        assert_eq!(self.admin.until(200, r#""done""#, &task).await["processed"], 8);
        let mut bodies = self.drain_bodies("slow", 8).await;
        bodies.sort();
        assert_eq!(bodies, ["0", "1", "2", "3", "4", "5", "6", "7"]);

        assert_eq!(self.drain_bodies("due", 1).await, ["due"]);
        let fired = self.pop("wal-timed", "test").await;
        assert_eq!(column(&fired, "data"), ["secret 0, fired"]);

        // The first batch has all runs of version 0.3, so the second has new ones.
        let mut times = Vec::new();
        for _ in 0..2 {
            let runs = self.pop("wal-ticks", "test").await;
            let runs = runs.as_array().unwrap().iter();
            times.extend(runs.map(|run| run["headers"]["laneway.scheduledAt"].to_string()));
        }
        assert!(times.is_sorted_by(|earlier, later| earlier < later), "{times:?}");
    }
}

#[tokio::test]
async fn data_and_backup_open_whole() {
    check_data_and_backup(3, async |fixture| {
        fixture.check_responses().await;
        fixture.check_0_2().await;
        for prefix in PREFIXES {
            fixture.check_access(prefix).await;
            fixture.check_state(prefix).await;
            fixture.check_failures(prefix).await;
            fixture.check_jobs(prefix).await;
            fixture.check_topics(prefix).await;
        }
        fixture.check_max_wait().await;
        fixture.check_unfinished_work().await;
    })
    .await;
}
