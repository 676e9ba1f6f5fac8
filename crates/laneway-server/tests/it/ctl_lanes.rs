//! The `laneway ctl` commands for lane queues, and contexts.

use std::io::{BufRead, BufReader, Seek, Write};
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};

use serde_json::{Value, json};

use crate::broker::{Broker, eventually, laneway, temp_dir, wait};

/// A node, and a configuration directory whose current context names it.
pub(crate) struct Ctl {
    pub(crate) broker: Broker,
    dir: tempfile::TempDir,
}

impl Ctl {
    pub(crate) fn start() -> Self {
        let dir = temp_dir();
        let ctl = Self {
            broker: Broker::start(&dir.path().join("data")),
            dir,
        };
        ctl.ok(&format!("context add test --url {}", ctl.broker.url));
        ctl.ok("context use test");
        eventually(|| {
            ctl.command("status")
                .output()
                .unwrap()
                .status
                .success()
                .then_some(())
        });
        ctl
    }

    pub(crate) fn command(&self, line: &str) -> Command {
        let mut command = laneway();
        command.args(["ctl", "--timeout", "60"]).args(line.split(' '));
        command
            .env("XDG_CONFIG_HOME", self.dir.path())
            .env_remove("LANEWAY_URL")
            .env_remove("LANEWAY_TOKEN");
        command
    }

    /// Checks the exit code. Returns standard output on success, else standard error.
    #[track_caller]
    pub(crate) fn run(&self, code: i32, line: &str, input: &str) -> String {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(input.as_bytes()).unwrap();
        file.rewind().unwrap();
        let output = self.command(line).stdin(file).output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{line}: {output:?}");
        String::from_utf8(if code == 0 { output.stdout } else { output.stderr }).unwrap()
    }

    #[track_caller]
    pub(crate) fn ok(&self, line: &str) -> String {
        self.run(0, line, "")
    }

    #[track_caller]
    pub(crate) fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.ok(&format!("{line} --json"))).unwrap()
    }

    #[track_caller]
    pub(crate) fn payloads(&self, line: &str) -> Vec<Value> {
        let text = self.ok(&format!("{line} --json"));
        text.lines()
            .map(|line| serde_json::from_str::<Value>(line).unwrap()["data"].take())
            .collect()
    }
}

#[test]
fn stuck_message_is_found_dead_lettered_and_replayed() {
    let ctl = Ctl::start();
    ctl.ok("queue create q --retry-limit 1 --retry-delay 1h");
    ctl.ok("push q 1 -2 --lane a");
    let fail = || ctl.run(0, "ack --error boom", &ctl.ok("pop q --json"));
    fail();
    assert!(ctl.ok("queue lanes q --state backoff").contains("boom"));
    ctl.run(3, "pop q", "");
    assert_eq!(
        ctl.json("queue update q --no-retry-delay")["options"]["retryLimit"],
        1
    );
    fail();
    assert!(ctl.run(2, "dlq retry --all --queue q", "").contains("--yes"));
    ctl.run(2, "dlq retry --id x --dry-run", "");
    assert_eq!(ctl.json("dlq discard --queue q --until 1d --yes")["total"], 0);
    assert_eq!(ctl.json("dlq retry --all --queue q --dry-run")["total"], 1);
    assert_eq!(
        ctl.json("dlq retry --all --queue q --error BOOM --yes")["processed"],
        1
    );
    assert_eq!(ctl.json("dlq cancel --queue q")["status"], "done");
    ctl.ok("queue pause q");
    assert!(ctl.run(3, "pop q", "").contains("paused"));
    ctl.ok("queue resume q");
    assert_eq!(ctl.payloads("pop q --max 5 --ack"), [-2, 1]);
    assert_eq!(ctl.json("queue purge q")["purged"], 3);
    ctl.run(1, "queue pause typo", "");
}

#[test]
fn message_in_backoff_is_dead_lettered_without_a_lease() {
    let ctl = Ctl::start();
    ctl.ok("cluster finalize --yes");
    ctl.ok("queue create q --retry-limit 3 --retry-delay 1h");
    ctl.ok("push q 1 2 --lane a");
    let popped = ctl.ok("pop q --json");
    ctl.run(0, "ack --error boom", &popped);
    let message: Value = serde_json::from_str(&popped).unwrap();
    let [lane, id] = ["partitionId", "transactionId"].map(|key| message[key].as_str().unwrap());
    assert!(
        ctl.run(1, &format!("ack {lane} {id} --status failed"), "")
            .contains("not leased")
    );
    ctl.ok(&format!("ack {lane} {id} --status dlq --error stuck"));
    let letters = ctl.json("dlq list --queue q --lane a --since 1h");
    assert_eq!(
        (&letters["total"], &letters["messages"][0]["errorMessage"]),
        (&json!(1), &json!("stuck"))
    );
    assert_eq!(ctl.json("dlq list --lane b")["total"], 0);
    assert_eq!(ctl.json("dlq list --until 1h")["total"], 0);
    assert_eq!(ctl.payloads("pop q"), [2]);
}

#[test]
fn push_reads_lines_and_stops_at_the_first_bad_one() {
    let ctl = Ctl::start();
    let line = |digit| format!(r#"{{"id":1234567890123456789012{digit},"to":{{"name":"a"}}}}"#);
    let input = format!("\u{feff}{}\r\n\r\n{}\n{}", line(1), line(2), line(1));
    let report = ctl.run(0, "push ids --id-field id --lane-field to.name", &input);
    assert_eq!(report, "pushed 2 message(s), skipped 1 duplicate(s)\n");
    assert!(ctl.ok("tail ids --lane a --no-follow").contains(&line(2)));

    let numbers = Vec::from_iter((0..1200).map(|number| number.to_string())).join("\n");
    assert!(
        ctl.run(1, "push q", &format!("{numbers}\noops\n5"))
            .contains("line 1201")
    );
    assert!(ctl.run(1, "push q", "1\0\n\0").contains("UTF-16"));
    assert_eq!(ctl.run(0, "push cr", "1\r2\r"), "pushed 2 message(s)\n");
    ctl.run(1, "push q 1 oops", "");
    ctl.run(2, "push q 1 2 --id same", "");
    assert_eq!(
        ctl.payloads("tail q --from-beginning --no-follow"),
        Vec::from_iter(0..1200)
    );
    ctl.ok("queue create jobs");
    assert!(ctl.run(1, "push jobs 1", "").contains("queue send"));
}

#[test]
fn control_and_direction_characters_are_escaped_without_loss() {
    let ctl = Ctl::start();
    let text = "a\u{1b}[2J\u{9b}\u{7f}\u{202e}\u{200f}b";
    ctl.run(0, "push q --text --lane x\u{202e}", text);
    ctl.ok("push q [\r\n1] --lane x\u{202e}");
    for line in [
        "tail q --no-follow",
        "tail q --no-follow --json",
        "queue lanes q --json",
        "pop q",
    ] {
        let output = ctl.ok(line);
        assert!(
            !output.contains(['\r', '\u{1b}', '\u{9b}', '\u{7f}', '\u{202e}', '\u{200f}']),
            "{output:?}"
        );
    }
    assert_eq!(ctl.payloads("tail q --no-follow"), [json!(text), json!([1])]);
}

#[test]
fn tail_follows_old_and_new_lanes_without_a_group() {
    let ctl = Ctl::start();
    ctl.ok("push q 1 2 --lane a");
    let mut tail = ctl
        .command("tail q --last 1 --max 3")
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(tail.stdout.take().unwrap())
        .lines()
        .map(Result::unwrap);
    assert!(lines.next().unwrap().ends_with("a  1  2"));
    ctl.ok("push q 3 --lane a");
    ctl.ok("push q 4 --lane b");
    assert!(wait(&mut tail).success());
    let mut rest: Vec<_> = lines
        .map(|line| line.split_once("  ").unwrap().1.to_owned())
        .collect();
    rest.sort();
    assert_eq!(rest, ["a  2  3", "b  0  4"]);
    assert_eq!(ctl.json("group list"), json!([]));
}

#[test]
fn group_is_moved_and_deleted() {
    let ctl = Ctl::start();
    ctl.ok("push q 1 2 3");
    let popped = ctl.json("pop q --group g --from beginning");
    let [lane, id, lease] =
        ["partitionId", "transactionId", "leaseId"].map(|key| popped[key].as_str().unwrap());
    ctl.run(1, &format!("ack {lane} {id} --lease {lease} --group other"), "");
    ctl.ok(&format!("ack {lane} {id} --lease {lease} --group g"));
    assert_eq!(ctl.json("group list")[0]["totalLag"], 2);
    for (to, lag) in [
        ("END", 0),
        ("2h", 3),
        ("now", 0),
        ("2020-01-01T00:00Z", 3),
        ("latest", 0),
        ("beginning", 3),
    ] {
        ctl.ok(&format!("group seek g --queue q --to {to}"));
        assert_eq!(ctl.json("group lag g")["totals"][0]["totalLag"], lag, "{to}");
    }
    ctl.run(2, "group seek g --queue q --to 5", "");
    assert_eq!(ctl.ok("group delete g"), "deleted g from 1 queue(s)\n");
    ctl.run(1, "group lag g", "");
}

#[test]
fn bench_moves_its_messages_and_removes_its_queue() {
    let ctl = Ctl::start();
    let report = ctl.json("bench --messages 205 --batch 20 --clients 3");
    assert!(report["consume"]["messagesPerSecond"].as_f64().unwrap() > 0.0);
    assert_eq!(ctl.json("queue list")["queues"], json!([]));
}

#[test]
fn context_keeps_its_token_private() {
    let ctl = Ctl::start();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = listener.local_addr().unwrap();
    assert!(
        !ctl.ok(&format!("context add test --url {url} --token s3cret --json"))
            .contains("s3cret")
    );
    let file = ctl.dir.path().join("laneway/contexts.toml");
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    for (line, sends_token) in [
        ("group list".to_owned(), true),
        (format!("group list --url {url}"), false),
    ] {
        let mut child = ctl.command(&line).stderr(Stdio::null()).spawn().unwrap();
        let head = BufReader::new(listener.accept().unwrap().0)
            .lines()
            .map(Result::unwrap);
        assert_eq!(
            head.take_while(|line| !line.is_empty())
                .collect::<String>()
                .contains("s3cret"),
            sends_token
        );
        child.wait().unwrap();
    }
    ctl.run(2, &format!("status --context test --url {}", ctl.broker.url), "");
    ctl.run(1, "context use typo", "");
    assert_eq!(ctl.json("context delete test"), json!([]));
    std::fs::write(file, "[contexts.a]\ntoken = \"s3cret").unwrap();
    let error = ctl.run(1, "context list", "");
    assert!(
        error.contains("contexts.toml:2") && !error.contains("s3cret"),
        "{error}"
    );
}

#[test]
fn completions_cover_nested_commands() {
    for shell in ["bash", "zsh", "fish"] {
        let output = laneway().args(["completions", shell]).output().unwrap();
        assert!(
            String::from_utf8(output.stdout).unwrap().contains("lane-field"),
            "{shell}"
        );
    }
}
