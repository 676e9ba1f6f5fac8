//! Data and a backup written by version 0.2 open whole. `fixtures/write-v0.2.sh` wrote them.

use ring::hmac;
use serde_json::{Value, json};

use super::fixture::{Fixture, TYO_PORT, check_data_and_backup, check_survivors, column};
use super::{PREFIXES, unpack};
use crate::broker::laneway;
use crate::deployed::{assert_fails, run};

impl Fixture<'_> {
    async fn check_lanes(&self, prefix: &str) {
        let queue = format!("{prefix}-lanes");
        let pop = |lane| format!("GET /api/v1/pop/queue/{queue}/partition/{lane}?batch=10");
        self.admin.expect(204, &pop(0)).await;
        let mut ack = self.saved_json(&format!("{prefix}-lease.json"))["messages"][0].take();
        ack["status"] = json!("completed");
        let acked = self.admin.expect(200, &format!("POST /api/v1/ack {ack}")).await;
        assert_eq!(acked[0]["leaseReleased"], true, "{acked}");

        let letters = self
            .admin
            .expect(200, &format!("GET /api/v1/dlq?queue={queue}"))
            .await;
        assert_eq!(column(&letters["messages"], "data"), ["secret 1.0"]);
        for lane in 0..8 {
            let item =
                json!({"queue": queue, "partition": lane.to_string(), "transactionId": "2", "payload": 0});
            let pushed = self
                .admin
                .expect(201, &format!("POST /api/v1/push {}", json!({"items": [item]})))
                .await;
            assert_eq!(pushed[0]["status"], "duplicate");
            let first = usize::from(lane < 2);
            let expected: Vec<_> = (first..3)
                .map(|offset| format!("secret {lane}.{offset}"))
                .collect();
            assert_eq!(
                column(&self.admin.expect(200, &pop(lane)).await["messages"], "data"),
                expected
            );
        }
    }

    async fn check_fifo(&self, prefix: &str) {
        let queue = format!("{prefix}-fifo");
        self.ack(
            &queue,
            &self.saved_json(&format!("{prefix}-receipt.json"))["messages"][0],
        )
        .await;
        let mut messages = self.drain(&queue, 16).await;
        assert!(
            messages
                .iter()
                .all(|message| message["attributes"] == json!({"kind": "order"}))
        );
        messages.sort_by_key(|message| message["groupId"].to_string());
        let expected: Vec<_> = (0..16).map(|n| format!("{}.{}", n / 2, n % 2)).collect();
        assert_eq!(column(&messages.into(), "body"), expected);
    }

    /// The redrive of `wal-dead` is running in the fixture.
    async fn check_redrives(&self) {
        let letters = self
            .admin
            .expect(200, "GET /v1/queues/checkpoint-dead/messages")
            .await;
        assert_eq!(
            letters["messages"][0]["attributes"]["laneway.deadLetterReason"],
            "boom"
        );
        let redrive = json!({"onExpired": "drop"});
        self.post(201, "/v1/queues/checkpoint-dead/redrives", redrive)
            .await;
        for prefix in PREFIXES {
            let done = self
                .admin
                .until(
                    200,
                    r#""status":"done""#,
                    &format!("GET /v1/queues/{prefix}-dead/redrives"),
                )
                .await;
            assert_eq!(done["redrives"][0]["moved"], 8, "{done}");
            let mut bodies = column(&self.drain(&format!("{prefix}-jobs"), 8).await.into(), "body");
            bodies.sort();
            assert_eq!(bodies, ["0", "1", "2", "3", "4", "5", "6", "7"]);
        }
    }

    async fn check_keys(&self, prefix: &str) {
        let holder = |name| self.holder(&format!("{prefix}-{name}"));
        let send = |queue| format!(r#"POST /v1/queues/{queue}/messages {{"messages":[{{"body":"x"}}]}}"#);
        holder("worker").expect(201, &send("orders.new")).await;
        holder("worker").expect(403, &send("other")).await;
        holder("revoked").expect(401, "GET /v1/queues").await;
        self.admin.expect(404, &send("orders.new")).await;
        self.admin
            .until(
                200,
                &format!("{prefix}-revoked"),
                "GET /v1/audit?action=key.revoke",
            )
            .await;
    }

    async fn check_webhook(&self, prefix: &str) {
        let (headers, body) = self
            .resume_webhook(&format!("{prefix}-hooked"), "/hook?token=url-token")
            .await;
        assert_eq!(body, format!("for {prefix}"));
        let (time, signature) = headers["laneway-signature"]["t=".len()..]
            .split_once(",v1=")
            .unwrap();
        let key = hmac::Key::new(hmac::HMAC_SHA256, b"hook-secret");
        let tag = hmac::sign(&key, format!("{time}.{body}").as_bytes());
        assert_eq!(
            signature,
            tag.as_ref()
                .iter()
                .map(|byte| format!("{byte:02x}"))
                .collect::<String>()
        );
    }

    /// Checks what `populate_0_2` wrote.
    pub(super) async fn check_0_2(&self) {
        let growth = self.admin.expect(200, "GET /api/v1/cluster/growth").await;
        assert_eq!(growth["partitions"], 3);
        for prefix in PREFIXES {
            self.check_lanes(prefix).await;
            self.check_fifo(prefix).await;
            self.check_keys(prefix).await;
            self.check_webhook(prefix).await;
            check_realm(&self.host, prefix).await;
        }
        self.check_redrives().await;
    }
}

/// The realm still needs its key, and its durable subscription has kept a message. Uses Engine.IO long
/// polling.
async fn check_realm(host: &str, realm: &str) {
    let client = crate::http::client();
    let poll = async |url: &str| {
        client
            .get(url)
            .send()
            .await
            .unwrap()
            .error_for_status()
            .unwrap()
            .text()
            .await
            .unwrap()
    };
    let url = format!("http://{host}:{TYO_PORT}/socket.io/?EIO=4&transport=polling");
    let opened: Value = serde_json::from_str(&poll(&url).await[1..]).unwrap();
    let url = format!("{url}&sid={}", opened["sid"].as_str().unwrap());
    let login = |key| {
        format!(
            "42{}",
            json!(["AUTHENTICATION", {"realm": realm, "role": "consumer", "key": key}])
        )
    };
    let subscription =
        json!({"consumer": "billing", "producer": "shop", "event": "order", "durable": true, "ack": true});
    for (packet, expected) in [
        ("40".to_owned(), "40{".to_owned()),
        (login("wrong"), "AUTH_FAIL".to_owned()),
        (login("realm-key"), "AUTH_OK".to_owned()),
        (
            format!("42{}", json!(["SUBSCRIBE", subscription])),
            format!("for {realm}"),
        ),
    ] {
        client
            .post(&url)
            .body(packet)
            .send()
            .await
            .unwrap()
            .error_for_status()
            .unwrap();
        // A session that misses a ping is closed, which fails the poll.
        while !poll(&url).await.contains(&expected) {}
    }
}

#[tokio::test]
async fn data_and_backup_open_whole() {
    check_data_and_backup(2, async |fixture| fixture.check_0_2().await).await;
}

/// Version 0.9 wrote this data at the level of 0.2.
#[tokio::test]
async fn two_survivors_of_three_nodes_open_whole() {
    check_survivors("v0.9-level-2-survivors", 2, async |fixture| {
        fixture.check_0_2().await
    })
    .await;
}

/// The header of such a backup does not say that the cluster needed credentials. Only its keys do.
#[test]
fn restore_drops_authentication_only_when_told_to() {
    let dir = unpack("v0.2");
    let restore = |flags: &str| {
        let line = format!("restore saved/backup --partitions 2 --data-dir {flags}");
        run(laneway().current_dir(&dir).args(line.split(' ')))
    };
    assert_fails(restore("open"), "--without-authentication");
    restore("open --without-authentication").unwrap();
}
