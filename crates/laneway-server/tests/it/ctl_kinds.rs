//! `laneway ctl` with both kinds of queue, the console's ids, JSON errors and questions.

use serde_json::{Value, json};

use crate::broker::eventually;
use crate::ctl_lanes::Ctl;

#[test]
fn command_for_the_other_kind_names_the_right_one() {
    let ctl = Ctl::start();
    ctl.ok("push lanes 1");
    let created = ctl.command("queue create pay --lease-time 30s").output().unwrap();
    let said = String::from_utf8(created.stderr).unwrap();
    assert!(
        said.contains("pay is a message queue") && said.contains("--kind lane"),
        "{said}"
    );
    for (line, advice) in [
        ("queue send lanes x", "ctl push"),
        ("queue receive lanes", "ctl pop"),
        ("queue peek lanes", "ctl tail"),
        ("queue ack lanes r", "ctl ack"),
        ("queue nack lanes r", "ctl ack --status failed"),
        ("queue release lanes r", "ctl ack --status retry"),
        ("queue redrive start lanes", "ctl dlq retry --all"),
        ("queue redrive list lanes", "ctl dlq tasks"),
        ("queue redrive get lanes", "ctl dlq wait"),
        ("queue redrive cancel lanes", "ctl dlq cancel"),
        ("queue subscriptions list lanes", "only message queues"),
        ("push pay 1", "ctl queue send"),
        ("pop pay", "ctl queue receive"),
        ("tail pay", "ctl queue peek"),
        ("ack a t --queue pay", "ctl queue ack"),
        ("queue lanes pay", "ctl lane list, or queue peek"),
        ("group list --queue pay", "no consumer groups"),
        ("group seek g --queue pay --to end", "no consumer groups"),
        ("dlq purge --queue pay", "ctl queue purge"),
    ] {
        let error = ctl.run(1, line, "");
        assert!(error.contains(advice), "{line}: {error}");
    }
    assert!(ctl.run(1, "queue peek typo", "").contains("queue_not_found"));
    // A name that both kinds have works with the commands of each.
    ctl.ok("queue create lanes");
    ctl.ok("queue send lanes x");
    assert_eq!(ctl.payloads("pop lanes"), [1]);
}

#[test]
fn every_option_of_a_lane_queue_has_a_flag() {
    let ctl = Ctl::start();
    let defaults = ctl.json("queue create plain --kind lane")["options"].take();
    let flags = "--lease-time 1 --retry-limit 2 --delay 3 --retention 4 --dedup-window 5 --window-buffer 6 --completed-retention 7 \
                 --dead-letters no --namespace n --task t --queen-retry-delay 8ms --ttl 9 --max-size 10 --priority -11 --max-wait-time 12 \
                 --min-pop-wait-time 13ms --retention-sink-hold s3 --retention-sink-hold-max 14m";
    let expected = json!({
        "leaseTime": 1, "retryLimit": 2, "delayedProcessing": 3, "retentionSeconds": 4, "dedupWindowSeconds": 5, "windowBuffer": 6,
        "completedRetentionSeconds": 7, "retentionEnabled": true, "deadLetterQueue": false, "dlqAfterMaxRetries": false,
        "namespace": "n", "task": "t", "retryDelay": 8, "ttl": 9, "maxSize": 10, "priority": -11, "maxWaitTimeSeconds": 12,
        "minPopWaitTime": 13, "retentionSinkHold": "s3", "retentionSinkHoldMaxSeconds": 840, "encryptionEnabled": false,
    });
    assert_eq!(ctl.json(&format!("queue create q {flags}"))["options"], expected);
    let unchanged = defaults
        .as_object()
        .unwrap()
        .iter()
        .filter(|(key, value)| expected[key] == **value);
    assert_eq!(
        Vec::from_iter(unchanged.map(|(key, _)| key)),
        ["encryptionEnabled"]
    );
    assert_eq!(
        ctl.json("queue update q --encryption true")["options"]["encryptionEnabled"],
        true
    );

    ctl.ok("queue update q --retention-enabled false");
    assert!(
        ctl.run(2, "queue update q --completed-retention 1h", "")
            .contains("deletes unsettled")
    );
    ctl.run(2, "queue create jobs --kind message --window-buffer 1s", "");
}

#[test]
fn ids_that_the_console_shows_name_messages_and_dead_letters() {
    let ctl = Ctl::start();
    for (lane, id) in [("a", "order-1"), ("b", "order-1"), ("ab", "1"), ("c", "order-3")] {
        ctl.ok(&format!("push q \"{lane}\" --lane {lane} --id {id}"));
        let lease = ctl.json(&format!("pop q --lane {lane}"))["leaseId"].take();
        let lease = lease.as_str().unwrap();
        ctl.ok(&format!("ack {lane} {id} --queue q --lease {lease} --status dlq"));
    }
    assert!(
        ctl.run(1, "dlq retry --id order-1", "")
            .contains("2 dead letters have the id")
    );
    assert!(
        ctl.run(1, "dlq delete --id nobody", "")
            .contains("no dead letter has the id")
    );
    assert!(ctl.ok("dlq retry b order-1 --from q").contains("is now in q/b"));
    assert!(
        ctl.ok("dlq retry --id order-1 --payload 5")
            .contains("is now in q/a")
    );
    assert_eq!(ctl.payloads("pop q --lane a"), [5]);
    assert_eq!(ctl.json("dlq delete --id order-3")["deleted"], 1);
    assert!(ctl.ok("dlq retry --id 1 --from q").contains("is now in q/ab"));
    assert_eq!(ctl.json("dlq list --queue q")["total"], 0);

    ctl.ok("queue create dead");
    let ids = ["jobs", "mail"].map(|queue| {
        ctl.ok(&format!("queue create {queue} --dlq dead --max-receives 1"));
        ctl.ok(&format!("queue send {queue} x"));
        let message = ctl.json(&format!("queue receive {queue}"))["messages"][0].take();
        let [id, receipt] = ["messageId", "receipt"].map(|key| message[key].as_str().unwrap().to_owned());
        ctl.ok(&format!("queue nack {queue} {receipt} --error boom"));
        id
    });
    let listed = |queue: &str| {
        ctl.json(&format!("dlq list --queue {queue}"))["messages"]
            .as_array()
            .unwrap()
            .clone()
    };
    eventually(|| (listed("dead").len() == 2).then_some(()));
    let [of_mail] = listed("mail").try_into().unwrap();
    assert_eq!(
        (&of_mail["messageId"], &of_mail["error"]),
        (&json!(ids[1]), &json!("boom"))
    );
    assert!(
        ctl.ok("dlq list --queue dead --limit 1")
            .ends_with("there are more: --offset 1\n")
    );
    assert_eq!(ctl.json(&format!("dlq retry --id {}", ids[0]))["replayed"], 1);
    let letter = of_mail["id"].as_str().unwrap();
    ctl.run(1, &format!("dlq delete --id {letter} --from jobs"), "");
    assert_eq!(
        ctl.json(&format!("dlq delete --id {letter} --from mail"))["deleted"],
        1
    );
    assert_eq!(
        ctl.json("queue receive jobs --wait 30s")["messages"][0]["messageId"],
        ids[0]
    );
    assert_eq!(listed("dead").len(), 0);
}

#[test]
fn errors_are_json_with_the_json_flag() {
    let ctl = Ctl::start();
    for (line, exit, code, status) in [
        ("queue peek typo", 1, "queue_not_found", json!(404)),
        ("pop typo", 3, "no_messages", Value::Null),
        ("push q 1 2 --id same", 2, "usage", Value::Null),
        ("push --no-such-flag", 2, "usage", Value::Null),
        ("push q \u{1b}\u{202e}", 1, "failed", Value::Null),
    ] {
        let text = ctl.run(exit, &format!("{line} --json"), "");
        let error = serde_json::from_str::<Value>(&text).unwrap()["error"].take();
        assert_eq!(
            (&error["code"], &error["status"]),
            (&json!(code), &status),
            "{line}"
        );
        assert!(
            error["message"].as_str().unwrap().len() > 5 && text.lines().count() == 1,
            "{text}"
        );
    }
}

/// `script` has other flags on other systems.
#[cfg(target_os = "linux")]
#[test]
fn remove_node_and_grow_ask_only_at_a_terminal() {
    use std::io::{Seek, Write};
    use std::process::Command;

    let ctl = Ctl::start();
    // `script` provides the terminal, and `exec` makes the command lead its process group, as an interactive
    // shell would.
    let typed = |line: &str, reply: &str| {
        let plain = ctl.command(line);
        let words = [plain.get_program()].into_iter().chain(plain.get_args());
        let words = Vec::from_iter(words.map(|word| format!("'{}'", word.display())));
        let mut input = tempfile::tempfile().unwrap();
        writeln!(input, "{reply}").unwrap();
        input.rewind().unwrap();
        let mut script = Command::new("script");
        script.args(["-qec", &format!("exec {}", words.join(" ")), "/dev/null"]);
        script
            .env_clear()
            .envs(plain.get_envs().filter_map(|(name, value)| Some((name, value?))));
        String::from_utf8(script.stdin(input).output().unwrap().stdout).unwrap()
    };
    for (line, question) in [
        ("cluster grow --partitions 5", "Grow from 4 to 5 partitions?"),
        ("cluster remove-node 1", "Remove node 1?"),
    ] {
        let shown = typed(line, "n");
        assert!(
            shown.contains(question) && shown.contains("nothing was changed"),
            "{shown}"
        );
    }
    assert!(typed("cluster grow --partitions 5", "y").contains("has 5 partitions"));
    assert_eq!(
        ctl.ok("cluster grow --partitions 6"),
        "the cluster has 6 partitions\n"
    );
}

#[test]
fn dead_letters_of_all_kinds_are_listed() {
    let ctl = Ctl::start();
    ctl.ok("push both 1 --lane a --id order-1");
    let lease = ctl.json("pop both")["leaseId"].take();
    let lease = lease.as_str().unwrap();
    ctl.ok(&format!(
        "ack a order-1 --queue both --lease {lease} --status dlq"
    ));
    let errors = |flags: &str| {
        let listed = ctl.json(&format!("dlq list {flags}"));
        let rows = listed["messages"].as_array().unwrap().iter();
        Vec::from_iter(rows.map(|row| row["error"].as_str().unwrap().to_owned()))
    };
    for (count, queue) in (1..).zip(["jobs", "both"]) {
        ctl.ok(&format!("queue create {queue}-dead"));
        ctl.ok(&format!(
            "queue create {queue} --kind message --dlq {queue}-dead --max-receives 1"
        ));
        ctl.ok(&format!("queue send {queue} x"));
        let receipt = ctl.json(&format!("queue receive {queue}"))["messages"][0]["receipt"].take();
        let receipt = receipt.as_str().unwrap();
        ctl.ok(&format!("queue nack {queue} {receipt} --error {queue}-failed"));
        eventually(|| (errors("--kind message").len() == count).then_some(()));
    }

    let shown = |line: &str| {
        let text = ctl.ok(line);
        ["order-1", "jobs-failed", "both-failed"].map(|part| text.contains(part))
    };
    assert_eq!(shown("dlq list"), [true, true, true]);
    assert_eq!(shown("dlq list --queue both"), [true, false, true]);
    assert_eq!(shown("dlq list --kind lane"), [true, false, false]);
    assert_eq!(shown("dlq list --lane a"), [true, false, false]);
    assert_eq!(errors("--kind message"), ["both-failed", "jobs-failed"]);
    assert_eq!(errors("--kind message --offset 1"), ["jobs-failed"]);
    assert_eq!(errors("--kind message --queue jobs"), ["jobs-failed"]);
    assert!(errors("--kind realm").is_empty());
    assert!(
        ctl.ok("dlq list --kind all --limit 2")
            .ends_with("there are more: --offset 2\n")
    );
    assert_eq!(ctl.json("dlq list --kind all")["messages"][2]["kind"], "lane");
    let [row] = ctl.json("dlq list")["messages"]
        .as_array()
        .unwrap()
        .clone()
        .try_into()
        .unwrap();
    assert_eq!(row["transactionId"], "order-1");
    ctl.run(2, "dlq list --kind message --lane a", "");
    assert!(
        ctl.run(1, "dlq list --kind message --queue typo", "")
            .contains("there is no queue")
    );

    let overview = ctl.ok("overview");
    assert_eq!(
        overview
            .matches("is both a lane queue and a message queue")
            .count(),
        1
    );
    assert!(overview.contains("\"both\" is both"), "{overview}");
}

#[test]
fn a_topic_s_dead_letter_is_listed_and_replayed() {
    let ctl = Ctl::start();
    ctl.ok("queue create dead --kind message");
    ctl.ok("queue create gone --kind message");
    ctl.ok("topics create t");
    ctl.ok("topics subscriptions create t gone --raw true --dlq dead");
    ctl.ok("queue delete gone --yes");
    ctl.ok("topics publish t hello");
    let listed = || ctl.json("dlq list --kind message")["messages"][0].clone();
    let letter = eventually(|| Some(listed()).filter(|letter| !letter.is_null()));
    assert!(ctl.ok("dlq list").contains("queue gone: "));

    ctl.ok("queue create gone --kind message");
    ctl.ok(&format!("dlq retry --id {}", letter["id"].as_str().unwrap()));
    let receive = || ctl.json("queue receive gone")["messages"][0]["body"].clone();
    assert_eq!(
        eventually(|| Some(receive()).filter(|body| !body.is_null())),
        "hello"
    );
}
