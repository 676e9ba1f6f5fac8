//! Job controls, schedules and topics in `laneway ctl` and in the producer.

use std::time::{Duration, SystemTime};

use laneway_client::wire::queues::OnDuplicate;
use laneway_client::{Client, Cluster, NewMessage};
use serde_json::json;

use crate::broker::eventually;
use crate::ctl_lanes::Ctl;
use crate::http::Http;

#[test]
fn message_is_sent_for_later_moved_and_cancelled() {
    let ctl = Ctl::start();
    ctl.ok("queue create q");
    let id = ctl.ok("queue send q a --delay 30d --priority 7 --unique-key k --ttl 1h");
    let id = id.trim();
    assert_eq!(
        ctl.ok("queue send q b --unique-key k"),
        format!("{id} duplicate\n")
    );
    assert!(ctl.ok("queue peek q").contains(" time 2"));
    ctl.run(2, &format!("queue reschedule q {id}"), "");
    ctl.ok(&format!("queue reschedule q {id} --at 2020-01-01T00:00:00Z"));
    eventually(|| ctl.ok("queue get q").contains("priority 7").then_some(()));
    assert_eq!(
        ctl.json("queue receive q --wait 20s --visibility-timeout 1h")["messages"][0]["body"],
        "a"
    );
    assert!(
        ctl.run(1, &format!("queue cancel q {id}"), "")
            .contains("in_flight")
    );
    let cancel = format!("queue cancel q {}", ctl.ok("queue send q c --delay 1h").trim());
    ctl.ok(&cancel);
    assert!(ctl.run(1, &cancel, "").contains("message_not_found"));
}

#[tokio::test]
async fn sleeping_job_is_found_spared_by_a_purge_and_woken() {
    let ctl = Ctl::start();
    ctl.ok("queue create q --fair-groups true");
    assert!(ctl.ok("export").contains("fairGroups = true"));
    let http = Http::ready(ctl.json("context list")[0]["url"].as_str().unwrap(), "").await;
    let job = json!({"body": "a", "keep": 600, "uniqueKey": "k", "groupId": "g"});
    let post = async |status, verb: &str, body: serde_json::Value| {
        http.expect(status, &format!("POST /v1/queues/q/{verb} {body}"))
            .await
    };
    post(201, "messages", json!({"messages": [job]})).await;
    let receive = async || {
        post(200, "receive", json!({"waitTime": 30, "visibilityTimeout": 600})).await["messages"][0].take()
    };
    let message = receive().await;
    post(
        200,
        "sleep",
        json!({"receipts": [{"receipt": message["receipt"], "delay": "3d"}]}),
    )
    .await;
    assert!(ctl.ok("job find q k --group g").contains("sleeps until"));
    ctl.ok("queue send q plain");
    assert_eq!(ctl.json("queue purge q --only-waiting")["purged"], 1);
    let wake = format!("job wake {}", message["job"]["id"].as_str().unwrap());
    assert!(ctl.run(2, &format!("{wake} yes"), "").contains("not JSON"));
    ctl.ok(&format!("{wake} -7"));
    assert_eq!(receive().await["job"]["signal"], -7);
}

#[tokio::test]
async fn job_is_followed_and_replayed_without_its_memos() {
    let ctl = Ctl::start();
    let id = ctl.ok("job send q answer");
    let id = id.trim();
    let http = Http::ready(ctl.json("context list")[0]["url"].as_str().unwrap(), "").await;
    let post = async |verb: &str, body: serde_json::Value| {
        http.expect(200, &format!("POST /v1/queues/q/{verb} {body}"))
            .await
    };
    let receive = async || {
        post("receive", json!({"waitTime": 30, "visibilityTimeout": 600})).await["messages"][0].take()
    };
    let receipt = &receive().await["receipt"];
    let output = json!({"receipt": receipt, "at": 0, "output": [{"value": "hi"}]});
    let memos = json!({"receipt": receipt, "at": 0, "memos": [{"key": "search", "value": 17}]});
    post("append", json!({"receipts": [output, memos]})).await;
    post(
        "dead-letter",
        json!({"receipts": [{"receipt": receipt, "error": "boom"}]}),
    )
    .await;
    assert!(ctl.run(4, &format!("job follow {id}"), "").contains("failed"));
    let text = ctl.command(&format!("job follow {id}")).output().unwrap().stdout;
    assert!(String::from_utf8_lossy(&text).contains("\noutput   \"hi\"\n"));
    let events = ctl
        .command(&format!("job follow {id} --json"))
        .output()
        .unwrap()
        .stdout;
    let end = events.trim_ascii_end().rsplit(|byte| *byte == b'\n').next();
    let end: serde_json::Value = serde_json::from_slice(end.unwrap()).unwrap();
    let after = end["id"].as_str().unwrap();
    ctl.run(4, &format!("job follow {id} --after {after}"), "");
    assert!(ctl.ok(&format!("job get {id}")).contains("\nsearch "));
    assert_eq!(ctl.json(&format!("job get {id}"))["memos"][0]["bytes"], 2);

    ctl.ok("job replay --all --forget-memos --yes");
    let message = receive().await;
    assert!(message["job"]["memos"].is_null());
    post(
        "ack",
        json!({"receipts": [{"receipt": message["receipt"], "result": 7}]}),
    )
    .await;
    let events = ctl.ok(&format!("job follow {id}"));
    assert!(
        events.contains("\nstart    attempt 2 at ") && !events.contains("output"),
        "{events}"
    );
    assert!(events.ends_with("\nend      succeeded 7\n"), "{events}");
}

#[tokio::test]
async fn waits_children_and_costs_are_shown_and_a_wait_is_woken_by_name() {
    let ctl = Ctl::start();
    let id = ctl.ok("job send q answer --cost 40");
    let id = id.trim();
    let http = Http::ready(ctl.json("context list")[0]["url"].as_str().unwrap(), "").await;
    let post = async |verb: &str, body: serde_json::Value| {
        http.expect(200, &format!("POST /v1/queues/q/{verb} {body}"))
            .await
    };
    let receive = async || {
        post("receive", json!({"waitTime": 30, "visibilityTimeout": 600})).await["messages"][0]["receipt"]
            .take()
    };
    let receipt = receive().await;
    let jobs = [json!({"queue": "q", "body": "{}"})];
    let sent = post(
        "children",
        json!({"receipt": receipt, "key": "read", "count": 1, "jobs": jobs}),
    )
    .await;
    let child = sent["jobs"][0]["id"].as_str().unwrap();
    let waits = json!([{"key": "approval", "timeout": 600}, {"key": "read", "kind": "children"}]);
    post(
        "sleep",
        json!({"receipts": [{"receipt": receipt, "waits": waits, "charge": 25}]}),
    )
    .await;

    let words = |text: String| Vec::from_iter(text.split_whitespace()).join(" ");
    let shown = words(ctl.ok(&format!("job get {id}")));
    for part in [
        "the wake \"approval\" until 2",
        "the children \"read\"",
        "cost 40 charged 25",
        &format!("{child} read[0] q"),
        "0 of the 1 children",
    ] {
        assert!(shown.contains(part), "{part}: {shown}");
    }
    assert!(words(ctl.ok(&format!("job get {child}"))).contains(&format!("parent {id} as read[0]")));

    // A retry's pause ends by itself, so a file must not keep it.
    let nack = json!({"receipt": receive().await, "delay": 600, "pause": true});
    post("nack", json!({"receipts": [nack]})).await;
    eventually(|| (ctl.json("queue get q")["pauseReason"] == "retry").then_some(()));
    assert!(!ctl.ok("export").contains("pause"));
    ctl.ok("queue resume q");

    let wake = format!("job wake {id} true --name approval");
    ctl.ok(&wake);
    assert!(ctl.run(1, &wake, "").contains("already_woken"));
    post("ack", json!({"receipts": [{"receipt": receive().await}]})).await;
    assert!(
        ctl.ok(&format!("job follow {id}"))
            .contains("\nresume   attempt 1 at ")
    );
    assert!(ctl.ok(&format!("job get {id}")).contains(" slept"));

    let debounce = "--unique-key k --on-duplicate replace --delay 1h --debounce-max-wait 1s";
    let get = format!(
        "job get {}",
        ctl.ok(&format!("job send q index {debounce}")).trim()
    );
    eventually(|| (ctl.json(&get)["state"] == "ready").then_some(()));
}

#[test]
fn jobs_are_counted_and_cancelled_by_a_filter() {
    let ctl = Ctl::start();
    ctl.ok("queue create q");
    for name in ["a", "a", "b"] {
        ctl.ok(&format!("queue send q x --attribute job={name} --keep 1h"));
    }
    ctl.ok("queue update q --pause");
    assert!(ctl.ok("job list --name b").contains("ready (paused)"));
    assert!(ctl.run(2, "job cancel --yes", "").contains("--all"));
    ctl.run(2, "job cancel 1 --queue q", "");
    assert!(ctl.run(2, "job cancel --name a", "").contains("cancel 2 job(s)"));
    assert_eq!(ctl.ok("job cancel --all --dry-run"), "would cancel 3 job(s)\n");
    assert_eq!(ctl.ok("job cancel --name a --yes"), "cancelled 2 job(s)\n");
    assert_eq!(ctl.ok("job count --state ready"), "1\n");
    assert_eq!(ctl.json("job replay --queue q")["matched"], 0);
}

#[test]
fn message_is_shown_and_replayed_by_its_id() {
    let ctl = Ctl::start();
    ctl.ok("queue create dead");
    ctl.ok("queue create q --dlq dead --max-receives 3");
    let id = ctl.ok("queue send q hello");
    let show = format!("message show {}", id.trim());
    assert!(ctl.ok(&show).contains("waits for    a worker"));
    ctl.ok(&format!("message dead-letter q {}", id.trim()));
    let found = ctl.json(&show);
    assert_eq!(
        [&found["queue"], &found["state"], &found["body"]],
        ["dead", "deadLetter", "hello"]
    );
    ctl.ok(&format!("dlq retry --id {}", id.trim()));
    assert_eq!(ctl.json(&show)["queue"], "q");
    assert!(ctl.run(1, "message show 17", "").contains("UUID"));
}

#[test]
fn errors_that_differ_by_an_id_are_counted_listed_and_discarded_together() {
    let ctl = Ctl::start();
    ctl.ok("queue create dead");
    ctl.ok("queue create q --dlq dead --max-receives 1");
    for error in ["lost/17", "lost/2b", "refused"] {
        ctl.ok("queue send q x --keep 1h");
        let receipt = ctl.json("queue receive q")["messages"][0]["receipt"].take();
        ctl.ok(&format!(
            "queue nack q {} --error {error}",
            receipt.as_str().unwrap()
        ));
    }
    let page = eventually(|| Some(ctl.json("dlq groups")).filter(|page| page["deadLetters"] == 3));
    for line in ["dlq groups --queue dead", "job names q", "job names q --day"] {
        assert!(ctl.ok(line).contains("lost/*"), "{line}");
    }
    let history = ctl.ok("overview history q --day");
    assert!(!history.contains("figures are missing"), "{history}");
    let group = format!(
        "--queue q --error-group {}",
        page["groups"][0]["id"].as_str().unwrap()
    );
    let listed = ctl.json(&format!("dlq list {group}"));
    assert_eq!(listed["messages"].as_array().unwrap().len(), 2);
    ctl.ok(&format!("--yes dlq discard {group}"));
    assert_eq!(ctl.json("dlq groups")["groups"], json!([page["groups"][1]]));
}

#[test]
fn limits_change_one_at_a_time() {
    let ctl = Ctl::start();
    ctl.ok("queue create q --rate 5/10m --key-max-in-flight 2");
    assert_eq!(
        ctl.json("queue update q --max-in-flight 3 --rate off")["limits"],
        json!({"maxInFlight": 3, "perKey": {"maxInFlight": 2}})
    );
    assert!(
        ctl.ok("queue update q --delay 0")
            .contains("max in flight per key")
    );
    assert_eq!(ctl.json("queue update q --no-limits")["limits"], json!(null));
    ctl.ok("queue create lanes --kind lane");
    ctl.run(2, "queue update lanes --rate 1/s", "");
    ctl.ok("group rate billing 100/s --queue lanes");
    assert!(ctl.ok("group rate").contains("100/1s"));
    ctl.ok("group rate billing off --queue lanes");
    assert_eq!(ctl.json("group rate"), json!([]));
}

#[test]
fn burst_is_set_shown_and_exported() {
    let ctl = Ctl::start();
    ctl.ok("queue create q --rate 10/20s,burst=0 --key-rate 5/s,burst=2");
    assert!(
        ctl.ok("queue update q --max-in-flight 3")
            .contains("10/20s,burst=0")
    );
    ctl.run(2, "queue update q --rate 5/s,size=2", "");
    assert!(
        ctl.run(1, "queue update q --rate 5/s,burst=6", "")
            .contains("limits.rate.burst")
    );
    ctl.ok("queue create lanes --kind lane");
    assert!(
        ctl.ok("group rate billing 100/s,burst=7 --queue lanes")
            .contains("100/1s,burst=7")
    );
    let exported = ctl.json("export").to_string();
    for burst in [0, 2, 7] {
        assert!(exported.contains(&format!("\"burst\":{burst}")), "{exported}");
    }
}

#[test]
fn schedule_and_topic_reach_a_queue() {
    let ctl = Ctl::start();
    ctl.ok("queue create q");
    ctl.ok("schedules set s q tick --every 30d");
    assert_eq!(ctl.json("schedules pause s")["nextRuns"], json!([]));
    for (flags, is_paused) in [(" --keep-paused", true), ("", true), (" --paused", true)] {
        let set = ctl.json(&format!("schedules set s q tick --every 30d{flags}"));
        assert_eq!(set["paused"], is_paused, "{flags}");
    }
    assert!(ctl.ok("schedules resume s").contains("every 30days"));
    ctl.ok("schedules run s");
    ctl.ok("schedules delete s");
    assert_eq!(ctl.json("schedules list"), json!([]));

    ctl.ok("topics create t");
    assert!(ctl.ok("topics update t --tag a=b").contains("a=b"));
    let id = ctl.json("topics subscriptions create t q --raw true --filter {\"k\":[\"v\"]}")["id"].take();
    let id = id.as_str().unwrap();
    ctl.ok("topics publish t filtered");
    ctl.run(0, "topics publish t --attribute k=v", "one\r\ntwo\r\n");
    let bodies = eventually(|| {
        let page = ctl.json("queue peek q");
        let all = page["messages"].as_array().unwrap().iter();
        let mut bodies: Vec<_> = all.map(|one| one["body"].as_str().unwrap().to_owned()).collect();
        bodies.sort();
        (bodies.len() >= 3).then_some(bodies)
    });
    assert_eq!(bodies, ["one", "tick", "two"]);
    let updated = ctl.json(&format!("topics subscriptions update t {id} --no-filter"));
    assert_eq!(json!([updated["filter"], updated["raw"]]), json!([null, true]));
    ctl.ok(&format!("topics subscriptions delete t {id}"));
    ctl.ok("topics delete t");
    assert_eq!(ctl.json("topics list"), json!([]));
}

#[tokio::test]
async fn producer_fails_an_invalid_job_alone_and_keeps_the_last_replacement() {
    let ctl = Ctl::start();
    ctl.ok("queue create q");
    let client = Client::new(ctl.json("context list")[0]["url"].as_str().unwrap()).unwrap();
    let producer = Cluster::new([client.clone()])
        .unwrap()
        .message_queue("q")
        .producer();
    let tomorrow = SystemTime::now() + Duration::from_secs(86_400);
    let mut pending = Vec::new();
    for n in 0..300 {
        let job = NewMessage::json(&n)
            .unwrap()
            .unique_key("k")
            .on_duplicate(OnDuplicate::Replace);
        let job = job.deliver_at(tomorrow).ttl(Duration::from_secs(60));
        pending.push(
            producer
                .enqueue(job.priority(if n == 7 { 10 } else { 9 }))
                .await
                .unwrap(),
        );
    }
    for (n, sent) in pending.into_iter().enumerate() {
        let status = sent.await.err().map(|error| error.status());
        assert_eq!(status, (n == 7).then_some(Some(400)), "{n}");
    }
    let page = client.message_queue("q").peek_jobs(None, 10, None).await.unwrap();
    let [job] = &page.messages[..] else {
        panic!("{page:?}");
    };
    assert_eq!((job.message.body.as_str(), job.priority), ("299", 9));
    assert!(job.deliver_at.is_some() && job.expires_at.is_some());
}
