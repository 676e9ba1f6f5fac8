//! Data and a backup written by version 0.2 open whole. `fixtures/write-v0.2.sh` wrote them.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::path::Path;

use laneway_node::FeatureLevel;
use ring::hmac;
use serde_json::{Value, json};

use super::{PREFIXES, unpack};
use crate::broker::{Broker, WAIT_MAX, eventually, laneway};
use crate::deployed::run;
use crate::http::Http;

/// The stored subscriptions name this address, so the cases run one after another.
const RECEIVER: &str = "127.0.2.2:23630";

const VARIABLES: [(&str, &str); 3] = [
    ("LANEWAY_LISTEN", "127.0.0.1:0"),
    ("LANEWAY_TYO_LISTEN", "127.0.2.2:23631"),
    ("LANEWAY_NODES", "1=127.0.2.2:23632"),
];

struct Fixture<'a> {
    dir: &'a Path,
    admin: Http,
    _broker: Broker,
}

impl<'a> Fixture<'a> {
    async fn start(dir: &'a Path) -> Self {
        let broker = Broker::serve(&dir.join("node.toml"), &dir.join("data"), &VARIABLES);
        let admin = Http::new(&broker.url, saved(dir, "admin.token").trim());
        admin.until(200, "", "GET /readyz").await;
        Self {
            dir,
            admin,
            _broker: broker,
        }
    }

    fn saved_json(&self, file: &str) -> Value {
        serde_json::from_str(&saved(self.dir, file)).unwrap()
    }

    /// Receives and acknowledges `count` messages, and checks that no other is left.
    async fn drain(&self, queue: &str, count: usize) -> Vec<Value> {
        let mut messages = Vec::new();
        while messages.len() < count {
            let line = format!(r#"POST /v1/queues/{queue}/receive {{"maxMessages":100}}"#);
            let batch = self.admin.until(200, "receipt", &line).await;
            for message in batch["messages"].as_array().unwrap() {
                self.ack(queue, message).await;
                messages.push(message.clone());
            }
        }
        let left = self
            .admin
            .expect(200, &format!("GET /v1/queues/{queue}/messages"))
            .await;
        assert_eq!(left["messages"], json!([]), "{queue}");
        messages
    }

    async fn ack(&self, queue: &str, message: &Value) {
        let line = format!(
            "POST /v1/queues/{queue}/ack {}",
            json!({"receipts": [message["receipt"]]})
        );
        assert_eq!(self.admin.expect(200, &line).await["results"][0]["ok"], true);
    }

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
        self.admin
            .expect(201, "POST /v1/queues/checkpoint-dead/redrives {}")
            .await;
        for prefix in PREFIXES {
            let done = self
                .admin
                .until(200, "done", &format!("GET /v1/queues/{prefix}-dead/redrives"))
                .await;
            assert_eq!(done["redrives"][0]["moved"], 8);
            let mut bodies = column(&self.drain(&format!("{prefix}-jobs"), 8).await.into(), "body");
            bodies.sort();
            assert_eq!(bodies, ["0", "1", "2", "3", "4", "5", "6", "7"]);
        }
    }

    async fn check_keys(&self, prefix: &str) {
        let holder = |name| {
            Http::new(
                &self.admin.url,
                saved(self.dir, &format!("{prefix}-{name}.token")).trim(),
            )
        };
        let send = |queue| format!(r#"POST /v1/queues/{queue}/messages {{"messages":[{{"body":"x"}}]}}"#);
        holder("worker").expect(201, &send("orders.new")).await;
        holder("worker").expect(403, &send("other")).await;
        holder("revoked").expect(401, "GET /v1/queues").await;
        self.admin.expect(404, &send("orders.new")).await;
        self.admin
            .until(200, &format!("{prefix}-revoked"), "GET /v1/audit?limit=100")
            .await;
    }

    async fn check_webhook(&self, prefix: &str, receiver: &TcpListener) {
        let path = format!("/v1/queues/{prefix}-hooked/subscriptions");
        let listed = self.admin.expect(200, &format!("GET {path}")).await;
        let id = &column(&listed["subscriptions"], "id")[0];
        self.admin
            .expect(200, &format!(r#"PATCH {path}/{id} {{"paused":false}}"#))
            .await;

        let (stream, _) = eventually(|| receiver.accept().ok());
        stream.set_read_timeout(Some(WAIT_MAX)).unwrap();
        let mut request = BufReader::new(stream);
        let lines = (&mut request).lines().map(Result::unwrap);
        let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
        assert_eq!(head[0], "POST /hook?token=url-token HTTP/1.1");
        let headers: BTreeMap<_, _> = head.iter().filter_map(|line| line.split_once(": ")).collect();
        let mut body = String::new();
        (&mut request)
            .take(headers["Content-Length"].parse().unwrap())
            .read_to_string(&mut body)
            .unwrap();
        assert_eq!(body, format!("for {prefix}"));
        let (time, signature) = headers["Laneway-Signature"]["t=".len()..]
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
        request
            .get_mut()
            .write_all(b"HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n")
            .unwrap();
    }

    async fn check_all(&self, receiver: &TcpListener) {
        let growth = self.admin.expect(200, "GET /api/v1/cluster/growth").await;
        assert_eq!(growth["partitions"], 3);
        for prefix in PREFIXES {
            self.check_lanes(prefix).await;
            self.check_fifo(prefix).await;
            self.check_keys(prefix).await;
            self.check_webhook(prefix, receiver).await;
            check_realm(prefix).await;
        }
        self.check_redrives().await;
    }
}

/// The realm still needs its key, and its durable subscription has kept a message. Uses Engine.IO long polling.
async fn check_realm(realm: &str) {
    let client = reqwest::Client::builder()
        .no_proxy()
        .tls_built_in_root_certs(false);
    let client = client.timeout(WAIT_MAX).build().unwrap();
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
    let url = format!("http://{}/socket.io/?EIO=4&transport=polling", VARIABLES[1].1);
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

fn saved(dir: &Path, file: &str) -> String {
    std::fs::read_to_string(dir.join("saved").join(file)).unwrap()
}

fn column(rows: &Value, field: &str) -> Vec<String> {
    let rows = rows.as_array().unwrap().iter();
    rows.map(|row| row[field].as_str().unwrap().to_owned()).collect()
}

#[tokio::test]
async fn data_and_backup_open_whole() {
    let receiver = TcpListener::bind(RECEIVER).unwrap();
    receiver.set_nonblocking(true).unwrap();

    for is_finalized in [false, true] {
        let dir = unpack("v0.2");
        let mut fixture = Fixture::start(dir.path()).await;
        fixture
            .admin
            .until(200, r#""level":2"#, "GET /api/v1/cluster/features")
            .await;
        if is_finalized {
            let latest = format!(r#""level":{}"#, FeatureLevel::LATEST);
            fixture
                .admin
                .until(200, &latest, "POST /admin/v1/cluster/finalize")
                .await;
            drop(fixture);
            fixture = Fixture::start(dir.path()).await;
        }
        let placement = fixture.admin.expect(200, "GET /api/v1/cluster/placement").await;
        assert_eq!(
            (&placement["replicas"], &placement["rebuildAfterSeconds"]),
            (&json!(1), &json!(420)),
            "{placement}"
        );
        fixture.check_all(&receiver).await;
    }

    let dir = unpack("v0.2");
    std::fs::remove_dir_all(dir.path().join("data")).unwrap();
    let mut restore = laneway();
    restore.current_dir(&dir).envs(VARIABLES);
    run(restore.args(["restore", "saved/backup", "--config", "node.toml"])).unwrap();
    Fixture::start(dir.path()).await.check_all(&receiver).await;
}
