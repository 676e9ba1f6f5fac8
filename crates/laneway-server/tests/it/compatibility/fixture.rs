//! Nodes on the data that `fixtures/common.sh` archived, for the releases from 0.2 on.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use laneway_node::FeatureLevel;
use serde_json::{Value, json};

use super::{FILE_STEPS, kill_at, unpack};
use crate::broker::{Broker, WAIT_MAX, eventually, laneway};
use crate::deployed::run;
use crate::http::{Http, ctl, items};

/// The stored subscriptions name this port on the release's own host, so a release's cases run one after
/// another.
const RECEIVER_PORT: u16 = 23630;
pub(super) const TYO_PORT: u16 = 23631;
const PEER_PORT: u16 = 23632;

pub(super) struct Fixture<'a> {
    pub(super) admin: Http,
    pub(super) host: String,
    pub(super) dir: &'a Path,
    receiver: &'a TcpListener,
    /// `admin` talks to the first.
    brokers: Vec<Broker>,
}

/// Runs `check` on the data of release 0.`minor` before and after finalizing, and on its restored backup and
/// archive. With failpoints, each migration is first killed at every step.
pub(super) async fn check_data_and_backup(minor: u16, check: impl AsyncFn(&Fixture<'_>)) {
    let (release, host) = (format!("v0.{minor}"), format!("127.0.2.{minor}"));
    let receiver = claim(&host);
    receiver.set_nonblocking(true).unwrap();

    // A plain run checks only the previous release before finalizing too.
    let skipped = laneway_rig::cases(usize::from(minor + 1 < FeatureLevel::LATEST.0), 0);
    for is_finalized in [false, true].into_iter().skip(skipped) {
        let dir = unpack(&release);
        interrupt_migration(dir.path(), &host, minor);
        let mut fixture = Fixture::start(dir.path(), &host, &receiver).await;
        fixture.await_floor().await;
        if is_finalized {
            fixture.finalize().await;
            drop(fixture);
            fixture = Fixture::start(dir.path(), &host, &receiver).await;
        }
        let placement = fixture.admin.expect(200, "GET /api/v1/cluster/placement").await;
        assert_eq!(
            (&placement["replicas"], &placement["rebuildAfterSeconds"]),
            (&json!(1), &json!(420)),
            "{placement}"
        );
        // A restore resets these, like the placement.
        if minor >= 6 {
            let load = fixture.admin.expect(200, "GET /api/v1/cluster/load").await;
            let leaders = json!({"balanceAbove": 77, "pins": [{"partition": "0", "node": 1}]});
            assert_kept(&leaders, &load["leaders"], "leaders");
        }
        check(&fixture).await;
    }

    let has_archive = minor >= 4;
    for source in ["saved/backup"]
        .into_iter()
        .chain(has_archive.then_some("--archive"))
    {
        let dir = unpack(&release);
        std::fs::remove_dir_all(dir.path().join("data")).unwrap();
        let mut restore = command(&host);
        restore.current_dir(&dir).envs(archive_settings(dir.path()));
        run(restore.args(["restore", source, "--config", "node.toml"])).unwrap();
        interrupt_migration(dir.path(), &host, minor);
        let fixture = Fixture::start(dir.path(), &host, &receiver).await;
        fixture.await_floor().await;
        check(&fixture).await;
    }
}

/// A release's feature level is its minor version.
fn interrupt_migration(dir: &Path, host: &str, minor: u16) {
    if minor >= FeatureLevel::FLOOR.0 {
        return;
    }
    let mut steps = FILE_STEPS.to_vec();
    steps.extend((minor == 2).then_some("migrate-inherited"));
    steps.push("migrate-committed");
    kill_at(&steps, || {
        let mut serve = command(host);
        serve.arg("serve").arg("--config").arg(dir.join("node.toml"));
        serve
    });
}

/// Runs `check` on the fixture `name`, once it is finalized. `host` ends its address, which no other test may
/// use.
pub(super) async fn check_finalized(name: &str, host: u8, check: impl AsyncFn(&Fixture<'_>)) {
    let dir = unpack(name);
    let host = format!("127.0.2.{host}");
    let receiver = claim(&host);
    let fixture = Fixture::start(dir.path(), &host, &receiver).await;
    fixture.finalize().await;
    check(&fixture).await;
}

/// Runs `check` on nodes 1 and 2 of the fixture `name`, whose node 3 died at feature `level`. Finalizing
/// needs every member, so the second run first starts that node, or removes it if its data is lost.
pub(super) async fn check_survivors(name: &str, level: u16, check: impl AsyncFn(&Fixture<'_>)) {
    let host = format!("127.0.2.{}", 150 + level);
    let receiver = claim(&host);
    receiver.set_nonblocking(true).unwrap();
    for is_finalized in [false, true].into_iter().skip(laneway_rig::cases(1, 0)) {
        let dir = unpack(name);
        let mut fixture = Fixture::start_survivors(dir.path(), &host, &receiver).await;
        fixture.await_floor().await;
        // The level is reported before it is stored.
        if level < FeatureLevel::FLOOR.0 {
            let migrated = |broker: &Broker| broker.logged("data of an older release was migrated").pop();
            eventually(|| fixture.brokers.iter().find_map(migrated));
        }
        if is_finalized {
            let finalize = "POST /admin/v1/cluster/finalize";
            fixture.admin.until(503, "node 3 did not confirm", finalize).await;
            if dir.path().join("data/3").exists() {
                fixture.brokers.push(start_member(dir.path(), &host, 3));
            } else {
                ctl(&fixture.admin, "cluster remove-node 3 --yes", 0, "");
            }
            fixture.finalize().await;
            drop(fixture);
            fixture = Fixture::start_survivors(dir.path(), &host, &receiver).await;
        }
        check(&fixture).await;

        // Node 2 takes writes too.
        let second = Http::ready(&fixture.brokers[1].url, &fixture.admin.token).await;
        second.expect(201, r#"POST /v1/queues {"name":"new"}"#).await;
        let send = r#"POST /v1/queues/new/messages {"messages":[{"body":"upgraded"}]}"#;
        second.expect(201, send).await;
        assert_eq!(fixture.drain_bodies("new", 1).await, ["upgraded"]);
    }
}

/// An upgraded cluster adds to the archive of release 0.`minor`, whose `queue` has one message with `body`.
pub(super) async fn check_archive_continues(minor: u16, queue: &str, body: &str) {
    let dir = unpack(&format!("v0.{minor}"));
    let token = saved(dir.path(), "admin.token");
    // Another host than that of `check_data_and_backup`, whose ports are the same.
    let host = format!("127.0.2.{}", 100 + minor);
    let _claim = claim(&host);
    let laneway = || {
        let mut command = command(&host);
        command.current_dir(&dir).envs(archive_settings(dir.path()));
        command
    };
    let start = || {
        Broker::serve_as(
            laneway(),
            &dir.path().join("node.toml"),
            &dir.path().join("data"),
            &[],
        )
    };

    let broker = start();
    let admin = Http::new(&broker.url, token.trim());
    let send = &format!(r#"POST /v1/queues/{queue}/messages {{"messages":[{{"body":"upgraded"}}]}}"#);
    admin.until(200, "", "GET /readyz").await;
    admin.until(200, "", "POST /admin/v1/cluster/finalize").await;
    admin.expect(201, send).await;
    // A 409 means that slow commits have made the archive fail for a moment.
    admin
        .retrying_after(409)
        .until(200, "", "POST /admin/v1/archive/hand-over")
        .await;
    broker.kill();

    std::fs::remove_dir_all(dir.path().join("data")).unwrap();
    run(laneway().args(["archive", "verify"])).unwrap();
    run(laneway().args(["restore", "--archive", "--config", "node.toml"])).unwrap();
    let broker = start();
    let peek = &format!("GET /v1/queues/{queue}/messages");
    let found = Http::new(&broker.url, token.trim()).until(200, "", peek).await;
    let mut bodies = column(&found["messages"], "body");
    bodies.sort();
    assert_eq!(bodies, [body, "upgraded"]);
}

/// The receiver's port is also a lock on the host, against another run of these tests on this machine.
fn claim(host: &str) -> TcpListener {
    eventually(|| TcpListener::bind((host, RECEIVER_PORT)).ok())
}

/// The variables that name a fixture's archive. Nothing if it has none.
fn archive_settings(dir: &Path) -> Vec<(&'static str, String)> {
    if !dir.join("saved/archive").exists() {
        return Vec::new();
    }
    let dir = dir.display();
    vec![
        ("LANEWAY_ARCHIVE_URL", format!("file://{dir}/saved/archive")),
        ("LANEWAY_ARCHIVE_KEY_FILE", format!("{dir}/archive.key")),
        ("LANEWAY_ARCHIVE_INTERVAL", "1s".to_owned()),
    ]
}

fn command(host: &str) -> Command {
    let mut command = laneway();
    command
        .env("LANEWAY_LISTEN", "127.0.0.1:0")
        .env("LANEWAY_TYO_LISTEN", format!("{host}:{TYO_PORT}"))
        .env("LANEWAY_NODES", format!("1={host}:{PEER_PORT}"))
        // The node ignores the downtime and counts on from the fixture's time, so today's date does not
        // matter.
        .env("LANEWAY_CLOCK_JUMP_MS_MAX", "60000");
    command
}

/// All members ignore the downtime, so none confirms today's date to another.
fn start_member(dir: &Path, host: &str, node: u16) -> Broker {
    let peers = [1, 2, 3].map(|node| format!("{node}={host}:{}", PEER_PORT + node - 1));
    let data = dir.join(format!("data/{node}"));
    let mut command = command(host);
    command
        .env("LANEWAY_NODES", peers.join(","))
        .env("LANEWAY_NODE", node.to_string())
        .env("LANEWAY_DATA_DIR", &data);
    if node != 1 {
        command.env("LANEWAY_TYO_LISTEN", "127.0.0.1:0");
    }
    Broker::serve_as(command, &dir.join("node.toml"), &data, &[])
}

impl<'a> Fixture<'a> {
    async fn start(dir: &'a Path, host: &str, receiver: &'a TcpListener) -> Self {
        let broker = Broker::serve_as(command(host), &dir.join("node.toml"), &dir.join("data"), &[]);
        Self::connect(vec![broker], dir, host, receiver).await
    }

    async fn start_survivors(dir: &'a Path, host: &str, receiver: &'a TcpListener) -> Self {
        let brokers = [1, 2].map(|node| start_member(dir, host, node));
        Self::connect(brokers.into(), dir, host, receiver).await
    }

    async fn connect(brokers: Vec<Broker>, dir: &'a Path, host: &str, receiver: &'a TcpListener) -> Self {
        Self {
            admin: Http::ready(&brokers[0].url, saved(dir, "admin.token").trim()).await,
            host: host.to_owned(),
            dir,
            receiver,
            brokers,
        }
    }

    async fn await_floor(&self) {
        let has_level = |features: &Value| features["level"] == FeatureLevel::FLOOR.0;
        self.admin.get_until("/api/v1/cluster/features", has_level).await;
    }

    async fn finalize(&self) {
        let latest = format!(r#""level":{}"#, FeatureLevel::LATEST);
        self.admin
            .until(200, &latest, "POST /admin/v1/cluster/finalize")
            .await;
    }

    pub(super) fn saved(&self, file: &str) -> String {
        saved(self.dir, file).trim().to_owned()
    }

    pub(super) fn saved_json(&self, file: &str) -> Value {
        serde_json::from_str(&self.saved(file)).unwrap()
    }

    pub(super) async fn post(&self, status: u16, path: &str, body: Value) -> Value {
        self.admin.expect(status, &format!("POST {path} {body}")).await
    }

    pub(super) async fn drain_bodies(&self, queue: &str, count: usize) -> Vec<String> {
        column(&self.drain(queue, count).await.into(), "body")
    }

    /// Waits for messages of a lane queue, and settles them.
    pub(super) async fn pop(&self, path: &str, group: &str) -> Value {
        let query = format!("consumerGroup={group}&subscriptionMode=all&batch=100&autoAck=true");
        let line = format!("GET /api/v1/pop/queue/{path}?{query}");
        self.admin.until(200, "messages", &line).await["messages"].take()
    }

    /// Reads return what the release returned. This must come before any change.
    pub(super) async fn check_responses(&self) {
        for line in self.saved("responses.jsonl").lines() {
            let saved: Value = serde_json::from_str(line).unwrap();
            let path = saved["path"].as_str().unwrap();
            let found = self.admin.until(200, "", &format!("GET {path}")).await;
            assert_kept(&saved["body"], &found, path);
        }
    }

    /// A client with a saved API key.
    pub(super) fn holder(&self, key: &str) -> Http {
        Http::new(&self.admin.url, &self.saved(&format!("{key}.token")))
    }

    /// Receives and acknowledges `count` messages, and checks that no other is left.
    pub(super) async fn drain(&self, queue: &str, count: usize) -> Vec<Value> {
        let mut messages = Vec::new();
        while messages.len() < count {
            let line = format!(r#"POST /v1/queues/{queue}/receive {{"maxMessages":100}}"#);
            let batch = self.admin.until(200, "receipt", &line).await;
            let batch = items(&batch["messages"]);
            self.ack_all(queue, batch).await;
            messages.extend_from_slice(batch);
        }
        let left = self
            .admin
            .expect(200, &format!("GET /v1/queues/{queue}/messages"))
            .await;
        assert_eq!(left["messages"], json!([]), "{queue}");
        messages
    }

    pub(super) async fn ack(&self, queue: &str, message: &Value) {
        self.ack_all(queue, std::slice::from_ref(message)).await;
    }

    async fn ack_all(&self, queue: &str, messages: &[Value]) {
        let body = json!({"receipts": column(&messages.into(), "receipt")});
        let acked = self.post(200, &format!("/v1/queues/{queue}/ack"), body).await;
        let expected = vec![json!({"ok": true}); messages.len()];
        assert_kept(&expected.into(), &acked["results"], queue);
    }

    /// Resumes the queue's webhook and takes its delivery to `target`. Returns the headers, named in lower
    /// case, and the body.
    pub(super) async fn resume_webhook(
        &self,
        queue: &str,
        target: &str,
    ) -> (BTreeMap<String, String>, String) {
        let path = format!("/v1/queues/{queue}/subscriptions");
        let listed = self.admin.expect(200, &format!("GET {path}")).await;
        let id = &column(&listed["subscriptions"], "id")[0];
        self.admin
            .expect(200, &format!(r#"PATCH {path}/{id} {{"paused":false}}"#))
            .await;

        // Topics retry their own deliveries to the same receiver.
        let (mut request, head) = eventually(|| {
            let (stream, _) = self.receiver.accept().ok()?;
            stream.set_read_timeout(Some(WAIT_MAX)).unwrap();
            let mut request = BufReader::new(stream);
            let lines = (&mut request).lines().map_while(Result::ok);
            let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
            (*head.first()? == format!("POST {target} HTTP/1.1")).then_some((request, head))
        });
        let headers = head.iter().filter_map(|line| line.split_once(": "));
        let headers: BTreeMap<_, _> = headers
            .map(|(name, value)| (name.to_lowercase(), value.to_owned()))
            .collect();
        let mut body = String::new();
        (&mut request)
            .take(headers["content-length"].parse().unwrap())
            .read_to_string(&mut body)
            .unwrap();
        request
            .get_mut()
            .write_all(b"HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n")
            .unwrap();
        (headers, body)
    }
}

fn saved(dir: &Path, file: &str) -> String {
    std::fs::read_to_string(dir.join("saved").join(file)).unwrap()
}

pub(super) fn column(rows: &Value, field: &str) -> Vec<String> {
    let rows = rows.as_array().unwrap().iter();
    rows.map(|row| row[field].as_str().unwrap().to_owned()).collect()
}

/// Asserts that `found` has every field of `saved`, with the same value. It may have more.
pub(super) fn assert_kept(saved: &Value, found: &Value, path: &str) {
    match (saved, found) {
        (Value::Object(saved), Value::Object(found)) => {
            for (name, saved) in saved {
                let found = found.get(name).unwrap_or_else(|| panic!("{path} has no {name}"));
                assert_kept(saved, found, &format!("{path}.{name}"));
            }
        }
        (Value::Array(saved), Value::Array(found)) if saved.len() == found.len() => {
            for (at, (saved, found)) in saved.iter().zip(found).enumerate() {
                assert_kept(saved, found, &format!("{path}[{at}]"));
            }
        }
        _ => assert_eq!(found, saved, "{path}"),
    }
}
