//! The nodes of one site, and the commands that its operator runs.

use std::fs;
use std::net::TcpStream;
use std::time::SystemTime;

use laneway_rig::{Process, Signal, free_port, wait_for};
use serde_json::Value;

use super::bucket::Bucket;
use crate::broker::{WAIT_MAX, assert_no_internal_error, laneway};
use crate::http::Http;

pub(super) const PUSH: &str = r#"POST /api/v1/push {"items":[{"queue":"probe","payload":1}]}"#;

/// A site that archives to a bucket. Its nodes' logs are printed if the test fails.
pub(super) struct Site(crate::site::Site);

impl std::ops::Deref for Site {
    type Target = crate::site::Site;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

/// Killed when dropped.
pub(super) struct Node {
    process: Process,
    pub(super) http: Http,
}

impl Site {
    pub(super) fn new(nodes: u16, bucket: &Bucket, more: &str) -> Self {
        let settings = format!("limits.leader_wait_ms = '20s'\n{}{more}", bucket.settings());
        let nodes = Vec::from_iter(1..=nodes);
        Self(crate::site::Site::new(&nodes, "partitions = 2", &settings))
    }

    /// Runs `serve` or `standby`, with any flags, and waits until it listens.
    #[track_caller]
    pub(super) fn start(&self, line: &str, node: u16) -> Node {
        let address = format!("127.0.0.1:{}", free_port().unwrap());
        let mut command = laneway();
        command.current_dir(self.dir()).args(line.split(' '));
        command.args(["--config", &format!("{node}.toml"), "--listen", &address]);
        let mut process = Process::spawn(&mut command, &self.path(&format!("{node}.log"))).unwrap();
        process
            .wait_until("the node to listen", |_| TcpStream::connect(&address).ok())
            .unwrap();
        Node {
            process,
            http: Http::new(&format!("http://{address}"), ""),
        }
    }

    /// Starts the first `count` nodes, and waits until they are ready.
    pub(super) async fn serve(&self, count: u16) -> Vec<Node> {
        let nodes: Vec<_> = (1..=count).map(|node| self.start("serve", node)).collect();
        for node in &nodes {
            node.http.until(200, "", "GET /readyz").await;
        }
        nodes
    }

    #[track_caller]
    pub(super) fn ctl(&self, node: &Node, line: &str, code: i32, expected: &str) -> String {
        let line = format!("ctl --timeout 60 --url {} {line}", node.http.url);
        self.run(&line, code, expected)
    }

    /// Repeats the command after a 503, and while slow commits make the archive fail for a moment.
    #[track_caller]
    pub(super) fn hand_over(&self, node: &Node) {
        let line = format!("ctl --url {} archive hand-over", node.http.url);
        let (mut code, mut text) = (None, String::new());
        wait_for(2 * WAIT_MAX, || {
            (code, text) = self.try_run(&line);
            (!text.contains("(503 ") && !text.contains("no_archive")).then_some(())
        });
        assert!(code == Some(0) && text.contains("Handed over"), "{text}");
    }

    /// Restores node 1 of a new site to `at`, and starts it. Also returns the time of the point that was
    /// taken.
    pub(super) async fn restored(bucket: &Bucket, at: SystemTime) -> (Self, Node, SystemTime) {
        let site = Self::new(1, bucket, "");
        let line = format!("restore --archive --config 1.toml --at {}", format_time(at));
        let report = site.run(&line, 0, "delivered again");
        assert!(report.contains("a new prefix"), "{report}");
        let point = times_in(&report)[0];
        assert!(point <= at, "{} is after {}", format_time(point), format_time(at));
        let node = site.serve(1).await.remove(0);
        (site, node, point)
    }

    /// The first and last time of each range that `archive list` shows.
    #[track_caller]
    pub(super) fn ranges(&self) -> Vec<(SystemTime, SystemTime)> {
        let list = self.run("archive list --json --config 1.toml", 0, "");
        let list: Value = serde_json::from_str(&list).unwrap();
        let ranges = list["ranges"].as_array().unwrap().iter();
        ranges
            .map(|range| (time(&range["from"]).unwrap(), time(&range["to"]).unwrap()))
            .collect()
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for node in 1..=3 {
                let log = fs::read_to_string(self.path(&format!("{node}.log"))).unwrap_or_default();
                let lines: Vec<_> = log.lines().collect();
                let tail = lines[lines.len().saturating_sub(15)..].join("\n");
                eprintln!("{}/{node}.log:\n{tail}", self.dir().display());
            }
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        assert_no_internal_error(&self.process.log.text());
    }
}

impl Node {
    pub(super) fn signal(&mut self, signal: Signal) {
        self.process.signal(signal).unwrap();
    }

    /// Waits until the archive holds all that was acknowledged before this call. Returns the newest point's
    /// time.
    pub(super) async fn archived(&self) -> SystemTime {
        let now = SystemTime::now();
        self.reaches("/admin/v1/archive", "ok", "newestPointAt", now)
            .await
    }

    /// Waits until this standby has applied all that was acknowledged before this call.
    pub(super) async fn applied(&self) -> SystemTime {
        let now = SystemTime::now();
        self.reaches("/admin/v1/standby", "following", "appliedPointAt", now)
            .await
    }

    pub(super) async fn reaches(&self, path: &str, state: &str, field: &str, at: SystemTime) -> SystemTime {
        let is_reached = |status: &Value| status["state"] == state && time(&status[field]) > Some(at);
        time(&self.http.get_until(path, is_reached).await[field]).unwrap()
    }

    /// Every API must refuse reads and writes with this code.
    pub(super) async fn assert_refuses(&self, code: &str) {
        for line in [
            PUSH,
            "GET /api/v1/pop/queue/probe",
            "GET /api/v1/kv/a/b",
            r#"POST /v1/queues {"name":"late"}"#,
        ] {
            let body = self.http.expect(503, line).await;
            assert!(
                body["code"] == code || body["error"]["code"] == code,
                "{line}: {body}"
            );
        }
        self.http.expect(503, "GET /readyz").await;
        self.http.expect(200, "GET /livez").await;
    }

    pub(super) async fn page(&self, path: &str) -> String {
        self.http.page(path).await
    }

    pub(super) async fn metric(&self, name: &str) -> f64 {
        let page = self.page("/metrics/prometheus").await;
        let value = page
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        value
            .unwrap_or_else(|| panic!("no {name} in {page}"))
            .parse()
            .unwrap()
    }
}

pub(super) fn time(value: &Value) -> Option<SystemTime> {
    humantime::parse_rfc3339(value.as_str()?).ok()
}

pub(super) fn format_time(time: SystemTime) -> String {
    humantime::format_rfc3339_millis(time).to_string()
}

/// The times that a command's output names.
pub(super) fn times_in(text: &str) -> Vec<SystemTime> {
    let lines = text
        .lines()
        .filter(|line| !line.starts_with(|first: char| first.is_ascii_digit()));
    lines
        .flat_map(str::split_whitespace)
        .filter_map(|word| {
            humantime::parse_rfc3339(word.trim_matches(|c: char| c.is_ascii_punctuation())).ok()
        })
        .collect()
}
