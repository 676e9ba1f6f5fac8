//! `laneway ctl queues` against a running node.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;

use serde_json::{Value, json};

use crate::broker::{Broker, eventually, temp_dir};
use crate::deployed::run;
use crate::http::Http;

struct Ctl {
    broker: Broker,
    _dir: tempfile::TempDir,
}

impl Ctl {
    fn start() -> Self {
        Self::with_config("")
    }

    fn with_config(tables: &str) -> Self {
        let dir = temp_dir();
        Self {
            broker: Broker::start_on(&dir.path().join("data"), &[], tables),
            _dir: dir,
        }
    }

    /// Standard output on success, else standard error.
    fn run(&self, line: &str) -> Result<String, String> {
        run(&mut Http::new(&self.broker.url, "").ctl(&format!("queues {line}")))
    }

    #[track_caller]
    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.run(&format!("{line} --json")).unwrap()).unwrap()
    }
}

#[test]
fn failed_message_is_dead_lettered_redriven_and_acknowledged() {
    let ctl = Ctl::start();
    ctl.json("create dead");
    ctl.json("create jobs --dlq dead --max-receives 1");
    ctl.json("send jobs a\u{1b}[2J\u{202e}b --attribute k=v=w");
    let received = ctl.json("receive jobs");
    assert_eq!(received["messages"][0]["attributes"], json!({"k": "v=w"}));
    let receipt = received["messages"][0]["receipt"].as_str().unwrap();
    ctl.json(&format!("nack jobs {receipt} --error boom"));
    assert!(
        ctl.run(&format!("ack jobs {receipt}"))
            .unwrap_err()
            .contains("receipt_expired")
    );
    assert_eq!(ctl.run("receive jobs").unwrap(), "no visible messages\n");
    eventually(|| (ctl.json("get dead")["approximate"]["visible"] == 1).then_some(()));

    let peeked = ctl.run("peek dead").unwrap();
    assert!(
        peeked.contains("boom") && peeked.contains("a\u{fffd}[2J\u{fffd}b"),
        "{peeked}"
    );
    assert!(
        ctl.run("redrive start dead --dry-run")
            .unwrap()
            .contains("would move 1 ")
    );
    assert!(ctl.run("redrive start dead").unwrap().contains("done: 1 moved"));
    assert_eq!(ctl.json("redrive get dead")["moved"], 1);

    let again = ctl.json("receive jobs --ack");
    assert_eq!(
        again["messages"][0]["messageId"],
        received["messages"][0]["messageId"]
    );
    assert_eq!(ctl.json("purge jobs")["purged"], 0);
}

#[test]
fn update_keeps_the_parts_of_a_policy_that_it_does_not_name() {
    let ctl = Ctl::start();
    let dead = ctl.json("create dead");
    ctl.json("create jobs --retry-delay 2s --max-retry-delay 1m --max-message-bytes 2KiB");
    assert!(
        ctl.run("update jobs --max-receives 3")
            .unwrap_err()
            .contains("needs --dlq")
    );
    ctl.json("update jobs --dlq dead");
    let queue = ctl.json("update jobs --max-receives 3 --backoff EXPONENTIAL");
    assert_eq!(
        queue["redrive"],
        json!({"deadLetterQueue": dead["id"], "maxReceiveCount": 3})
    );
    assert_eq!(
        queue["retry"],
        json!({"delay": 2, "backoff": "exponential", "maxDelay": 60})
    );
    assert_eq!(queue["maxMessageBytes"], 2048);
    assert_eq!(ctl.json("update jobs --no-dlq")["redrive"], Value::Null);
}

#[tokio::test]
async fn name_shared_by_both_kinds_is_not_deleted_by_guess() {
    let ctl = Ctl::start();
    let client = laneway_client::Client::new(&ctl.broker.url).unwrap();
    client
        .push(&[laneway_client::Push::new("jobs", &1).unwrap()])
        .await
        .unwrap();
    ctl.json("create jobs");
    assert!(ctl.run("delete jobs").unwrap_err().contains("--kind"));
    let list = ctl.json("list");
    assert_eq!(list["queues"][0]["name"], "jobs");
    assert_eq!(list["messageQueues"][0]["name"], "jobs");
    ctl.json("delete jobs --kind message");
    assert_eq!(ctl.json("get jobs")["totals"]["pending"], 1);
}

#[test]
fn webhook_reaches_loopback_only_when_the_configuration_allows_it() {
    let receiver = TcpListener::bind("127.0.0.1:0").unwrap();
    receiver.set_nonblocking(true).unwrap();
    let subscribe = format!(
        "subscriptions create jobs http://{}/hook",
        receiver.local_addr().unwrap()
    );
    let strict = Ctl::start();
    strict.json("create jobs");
    assert!(strict.run(&subscribe).unwrap_err().contains("blocked address"));

    let ctl = Ctl::with_config("[webhooks]\nallow = \"127.0.0.1\"\n");
    ctl.json("create jobs");
    let created = ctl.json(&subscribe);
    ctl.json("send jobs hello!");
    let (mut stream, _) = eventually(|| receiver.accept().ok());
    let mut request = Vec::new();
    BufReader::new(&stream).read_until(b'!', &mut request).unwrap();
    assert!(request.starts_with(b"POST /hook ") && request.ends_with(b"\r\n\r\nhello!"));
    stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").unwrap();
    eventually(|| (ctl.json("get jobs")["approximate"]["inFlight"] == 0).then_some(()));
    assert_eq!(ctl.json("purge jobs")["purged"], 0);

    let id = created["id"].as_str().unwrap();
    let listed = &ctl.json("subscriptions list jobs")[0];
    assert_eq!((&listed["id"], &listed["url"]), (&created["id"], &created["url"]));
    assert_eq!(listed["lastStatus"], 204);
    assert_eq!(
        ctl.json(&format!("subscriptions pause jobs {id}"))["paused"],
        true
    );
    ctl.json(&format!("subscriptions delete jobs {id}"));
    let error = ctl.run(&format!("subscriptions get jobs {id}")).unwrap_err();
    assert!(error.contains("404 subscription_not_found"), "{error}");
}
