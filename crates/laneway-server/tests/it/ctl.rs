//! `laneway ctl` against a running node.

use laneway_client::wire::AckStatus;
use laneway_client::{Ack, Client, Pop, Push};

use crate::broker::{Broker, output, temp_dir};

#[track_caller]
fn ctl(broker: &Broker, args: &[&str]) -> String {
    let output = output(&[&["ctl", "--timeout", "60", "--url", &broker.url], args].concat());
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "{args:?}: {stderr}");
    String::from_utf8(output.stdout).unwrap()
}

#[track_caller]
fn json(broker: &Broker, args: &[&str]) -> serde_json::Value {
    serde_json::from_str(&ctl(broker, &[args, &["--json"]].concat())).unwrap()
}

/// Pushes one message and dead-letters it.
async fn dead_letter(broker: &Broker, queue: &str, transaction_id: &str) {
    let client = Client::new(&broker.url).unwrap();
    client
        .push(&[Push::new(queue, &"payload")
            .unwrap()
            .transaction_id(transaction_id)])
        .await
        .unwrap();
    let popped = client.pop(&Pop::new(queue)).await.unwrap().unwrap();
    let ack = Ack::of(&popped.messages[0], AckStatus::DeadLetter).because("no good");
    assert!(client.ack(&[ack]).await.unwrap()[0].dlq);
}

#[test]
fn node_that_does_not_answer_is_told_after_the_timeout() {
    // Connections are made, but nobody takes them: as with a process that is stopped.
    let hung = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", hung.local_addr().unwrap());
    for command in [&["status"][..], &["cluster", "remove-node", "2"]] {
        let output = output(&[&["ctl", "--url", &url, "--timeout", "1"], command].concat());
        let told = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(1), "{told}");
        for part in [
            "no response from",
            "may be hung",
            "--url",
            "longer than 1 s with --timeout",
        ] {
            assert!(told.contains(part), "{told}");
        }
        assert_eq!(told.lines().count(), 1, "{told}");
        assert_eq!(
            told.contains("may have been applied"),
            command.len() > 1,
            "{told}"
        );
    }
}

/// The address of a server that gives these errors in turn to the requests that start with `prefix`, and 404
/// to all others.
fn failing_server(prefix: &'static str, errors: [(u16, &'static str); 2]) -> String {
    use std::io::{Read, Write};

    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        let mut errors = errors.into_iter();
        for mut caller in listener.incoming().flatten() {
            let mut start = vec![0; prefix.len()];
            caller.read_exact(&mut start).unwrap();
            let (status, code) = if start == prefix.as_bytes() {
                errors.next().unwrap()
            } else {
                (404, "not_found")
            };
            let body = serde_json::json!({"error": "no", "code": code}).to_string();
            let head = format!(
                "HTTP/1.1 {status} No\r\nconnection: close\r\ncontent-length: {}",
                body.len()
            );
            write!(caller, "{head}\r\n\r\n{body}").unwrap();
            drop(caller.read_to_end(&mut Vec::new()));
        }
    });
    address
}

#[test]
fn job_follow_repeats_its_first_request_during_a_failover() {
    let address = failing_server("GET /v1/jobs/", [(503, "no_leader"), (403, "forbidden")]);
    let output = output(&["ctl", "--url", &address, "job", "follow", "7"]);
    let told = String::from_utf8_lossy(&output.stderr);
    assert!(told.contains("forbidden"), "{told}");
}

#[test]
fn push_warns_of_an_unknown_outcome_if_any_attempt_had_one() {
    for (first, warns) in [("outcome_unknown", true), ("superseded", false)] {
        let address = failing_server("POST", [(503, first), (403, "forbidden")]);
        let output = output(&["ctl", "--url", &address, "push", "orders", "1"]);
        let told = String::from_utf8_lossy(&output.stderr);
        assert!(told.contains("forbidden"), "{told}");
        assert_eq!(told.contains("may or may not be stored"), warns, "{told}");
    }
}

#[test]
fn addresses_that_are_no_node_s_are_told() {
    // It hangs up on what is no handshake, as a peer port does.
    let peer_port = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = peer_port.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        while let Ok((mut caller, _)) = peer_port.accept() {
            let _ = std::io::Read::read(&mut caller, &mut [0; 4096]);
        }
    });
    let check = |url: &str, part: &str| {
        let output = output(&["ctl", "--url", url, "status"]);
        let told = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(1), "{told}");
        assert!(told.contains(part), "{told}");
    };
    check(&address, "not its HTTP port");
    check(&format!("ftp://{address}"), "host:port or an http://");
    check(&format!("http://{address}"), "not its HTTP port");
}

#[tokio::test]
async fn dead_letters_are_listed_replayed_and_deleted() {
    let dir = temp_dir();
    let broker = Broker::start(&dir.path().join("data"));
    for transaction_id in ["t1", "t2", "t3"] {
        dead_letter(&broker, "q", transaction_id).await;
    }
    let text = ctl(&broker, &["dlq", "list", "--queue", "q"]);
    assert_eq!(text.lines().count(), 4, "{text}");
    assert!(text.contains("no good") && text.contains("t1"), "{text}");
    assert!(!text.contains("there are more"), "{text}");
    let page = ctl(&broker, &["dlq", "list", "--limit", "2"]);
    assert_eq!(page.lines().last(), Some("there are more: --offset 2"));
    let rest = ctl(&broker, &["dlq", "list", "--limit", "2", "--offset", "2"]);
    assert_eq!(rest.lines().count(), 2, "{rest}");
    assert!(rest.contains("t1"), "{rest}");
    let rows = json(&broker, &["dlq", "list", "--limit", "3"]);
    let row = |transaction_id: &str| {
        let rows = rows["messages"].as_array().unwrap();
        rows.iter()
            .find(|row| row["transactionId"] == transaction_id)
            .unwrap()
            .clone()
    };
    let lane = row("t1")["partitionId"].as_str().unwrap().to_owned();
    let elsewhere = ["dlq", "retry", &lane, "t1", "--queue", "mended"];
    assert!(ctl(&broker, &elsewhere).contains("t1 is now in mended/Default"));
    assert!(
        ctl(
            &broker,
            &["dlq", "retry", "--id", row("t2")["id"].as_str().unwrap()]
        )
        .contains("t2 is now in q")
    );
    assert_eq!(
        ctl(&broker, &["dlq", "delete", &lane, "t3"]),
        "deleted 1 dead letter(s) of t3\n"
    );
    assert_eq!(
        ctl(&broker, &["dlq", "purge", "--queue", "q", "--group", "nobody"]),
        "deleted 0 dead letter(s) of queue q\n"
    );
    assert_eq!(
        json(&broker, &["dlq", "list"])["messages"]
            .as_array()
            .unwrap()
            .len(),
        0
    );
    let empty = ctl(&broker, &["dlq", "list", "--queue", "q"]);
    assert_eq!(empty.lines().count(), 1, "{empty}");
    let nosuch = output(&["ctl", "--url", &broker.url, "dlq", "list", "--queue", "nosuch"]);
    let nosuch = String::from_utf8(nosuch.stderr).unwrap();
    assert!(nosuch.contains("there is no queue \"nosuch\""), "{nosuch}");
    let again = output(&["ctl", "--url", &broker.url, "dlq", "delete", &lane, "t3"]);
    assert_eq!(again.status.code(), Some(1));
    assert!(String::from_utf8(again.stderr).unwrap().contains("404"));
    broker.stop();
}

#[tokio::test]
async fn control_characters_of_a_transaction_id_are_not_printed() {
    let dir = temp_dir();
    let broker = Broker::start(&dir.path().join("data"));
    for transaction_id in ["a\u{1b}[2J", "b\nc"] {
        dead_letter(&broker, "q", transaction_id).await;
    }
    let rows = json(&broker, &["dlq", "list"]);
    let (lane, id) = (
        rows["messages"][0]["partitionId"].as_str().unwrap(),
        rows["messages"][1]["id"].as_str().unwrap(),
    );
    let texts = [
        ctl(&broker, &["dlq", "list"]),
        ctl(&broker, &["dlq", "retry", "--id", id]),
        ctl(&broker, &["dlq", "delete", lane, "b\nc"]),
    ];
    assert_eq!(texts.each_ref().map(|text| text.lines().count()), [3, 1, 1]);
    for text in texts {
        let is_masked = text.contains("a\u{fffd}[2J") || text.contains("b\\nc");
        assert!(is_masked && !text.contains('\u{1b}'), "{text:?}");
    }
    broker.stop();
}

#[tokio::test]
async fn node_and_queues_are_shown() {
    let dir = temp_dir();
    let broker = Broker::start(&dir.path().join("data"));
    let client = Client::new(&broker.url).unwrap();
    client
        .push(&[
            Push::new("orders", &1).unwrap().lane("eu"),
            Push::new("orders", &2).unwrap(),
        ])
        .await
        .unwrap();
    let status = ctl(&broker, &["status"]);
    assert!(
        status.contains("ready") && status.contains("catalog") && status.contains("leads"),
        "{status}"
    );
    assert!(status.contains("node 1 of cluster dev ("), "{status}");
    assert_eq!(json(&broker, &["status"])["cluster"], "dev");
    assert_eq!(json(&broker, &["status"])["groups"].as_array().unwrap().len(), 5);
    let queues = ctl(&broker, &["queue", "list"]);
    assert!(
        queues.lines().nth(1).unwrap().starts_with("orders  2"),
        "{queues}"
    );
    let queue = ctl(&broker, &["queue", "get", "orders"]);
    assert!(queue.contains("eu") && queue.contains("Default"), "{queue}");
    assert_eq!(json(&broker, &["queue", "get", "orders"])["totals"]["pending"], 2);
    let digests = json(&broker, &["debug", "digest"]);
    assert_eq!(digests["groups"].as_array().unwrap().len(), 5);
    assert_eq!(ctl(&broker, &["debug", "digest"]).lines().count(), 6);
    let one = ctl(&broker, &["debug", "digest", "--partition", "catalog"]);
    assert_eq!(one.lines().count(), 2, "{one}");
    let args = ["ctl", "--url", &broker.url, "debug", "digest", "--partition", "9"];
    assert_eq!(output(&args).status.code(), Some(1));
    broker.stop();
}

#[tokio::test]
async fn journal_is_dumped_whole_also_after_a_kill() {
    let dir = temp_dir();
    let data = dir.path().join("data");
    let storage = "debug_journal_bytes_max = 10000000\n";
    let dump_to = dir.path().join("dump");
    let dump_to = dump_to.to_str().unwrap();
    let broker = Broker::start_on(&data, &[], storage);
    let client = Client::new(&broker.url).unwrap();
    for n in 0..50 {
        client.push(&[Push::new("orders", &n).unwrap()]).await.unwrap();
    }
    broker.kill();
    let broker = Broker::start_on(&data, &[], storage);
    let (mut stored, mut records) = (0, 0);
    for partition in ["0", "1", "2", "3"] {
        let to_file = ["debug", "journal", "--partition", partition, "--output", dump_to];
        let told = ctl(&broker, &to_file);
        assert!(
            told.contains("complete") && told.contains("2 opening(s)"),
            "{told}"
        );
        let dump = std::fs::read_to_string(dump_to).unwrap();
        // Something may have been applied meanwhile.
        let later = ctl(&broker, &to_file[..4]);
        let behind_summary = |dump: &str| dump.split_once('\n').map(|(_, records)| records.to_owned());
        let (first, later) = (behind_summary(&dump).unwrap(), behind_summary(&later).unwrap());
        assert!(later.starts_with(&first), "{later} does not begin with {first}");
        let mut seen = std::collections::BTreeSet::new();
        for line in dump.lines().skip(1) {
            records += 1;
            let record: laneway_core::journal::Record = serde_json::from_str(line).unwrap();
            if seen.insert(record.index) {
                stored += record
                    .commands
                    .iter()
                    .map(|applied| applied.stored.len())
                    .sum::<usize>();
            }
        }
    }
    assert_eq!(stored, 50);
    assert!(records > 50, "{records}");
    broker.stop();
    // A refusal leaves no file, and the older one alone.
    let broker = Broker::start(&data);
    let refused = output(&[
        "ctl",
        "--url",
        &broker.url,
        "debug",
        "journal",
        "--partition",
        "0",
        "--output",
        dump_to,
    ]);
    let told = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(
        !refused.status.success() && told.contains("debug_journal_bytes_max"),
        "{told}"
    );
    assert!(std::fs::metadata(dump_to).unwrap().len() > 0);
    assert!(!std::path::Path::new(&format!("{dump_to}.part")).exists());
    broker.stop();
}

#[tokio::test]
async fn cluster_of_one_is_shown_and_not_changed() {
    let dir = temp_dir();
    let broker = Broker::start(&dir.path().join("data"));
    let status = ctl(&broker, &["cluster", "status"]);
    assert!(status.starts_with("cluster dev ("), "{status}");
    assert!(
        status.contains("5 of 5") && status.contains("REPLICAS"),
        "{status}"
    );
    let cluster = json(&broker, &["cluster", "status"]);
    assert_eq!(cluster["groups"][0]["partition"], "catalog");
    assert_eq!(cluster["groups"].as_array().unwrap().len(), 5);
    assert_eq!(cluster["nodes"][0]["connected"], true);
    let leads = ctl(&broker, &["cluster", "transfer-leader", "--to", "1"]);
    assert_eq!(leads, "nothing to do: node 1 leads every group already\n");
    let done = json(
        &broker,
        &["cluster", "transfer-leader", "--partition", "2", "--to", "1"],
    );
    assert_eq!(
        done,
        serde_json::json!({"changed": [], "note": "node 1 leads partition 2 already"})
    );
    assert_eq!(
        ctl(&broker, &["cluster", "remove-node", "9"]),
        "nothing to do: node 9 is no member of any group, nor is it in the cluster file of the asked node: is the number right?\n"
    );
    let refused = |args: &[&str], code| {
        let output = output(&[&["ctl", "--url", &broker.url, "cluster"], args].concat());
        let stderr = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(code), "{stderr}");
        assert!(code == 2 || stderr.lines().count() == 1, "{stderr}");
    };
    refused(&["add-node", "2"], 1);
    refused(&["remove-node", "1"], 1);
    refused(&["transfer-leader", "--to", "2"], 1);
    refused(&["transfer-leader", "--to", "1", "--partition", "x"], 1);
    refused(&["transfer-leader"], 2);
    refused(&["add-node", "0"], 2);
    broker.stop();
}

#[test]
fn unreachable_node_and_bad_address_fail_with_one_line() {
    for (url, wanted) in [
        ("http://127.0.0.1:1", "cannot connect"),
        ("ftp://x", "not an address such as"),
        ("x", "host:port"),
    ] {
        let output = output(&["ctl", "--url", url, "status"]);
        let stderr = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(1), "{stderr}");
        assert!(stderr.contains(wanted) && stderr.lines().count() == 1, "{stderr}");
    }
}
