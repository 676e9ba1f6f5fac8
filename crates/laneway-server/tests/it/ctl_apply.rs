//! `laneway ctl apply` and `export`, and `laneway dev --apply`.

use std::path::Path;

use laneway_rig::Process;
use serde_json::json;

use crate::broker::{WAIT_MAX, laneway, temp_dir};
use crate::ctl_lanes::Ctl;
use crate::http::Http;

const FILE: &str = include_str!("../fixtures/definitions.toml");

const WEBHOOK: &str = "
queues:
  - name: hooks
    subscriptions:
      - url: HTTP://127.0.0.1:9/hunter0?token=hunter1
        secret: {env: HOOK_SECRET}
        headers: {Authorization: {file: token.txt}}
        paused: true
";

#[test]
fn second_run_and_export_change_nothing() {
    let ctl = Ctl::start();
    assert!(
        ctl.run(0, "apply -f - --dry-run", FILE)
            .ends_with("would make 8 change(s)\n")
    );
    assert!(
        ctl.run(0, "apply -f -", FILE)
            .ends_with("made 8 of 8 change(s)\n")
    );
    assert_eq!(ctl.run(0, "apply -f - --prune", FILE), "no changes\n");
    let jobs = ctl.json("queue get jobs");
    assert_eq!(jobs["visibilityTimeout"], 120);
    assert_eq!(jobs["limits"], json!({"rate": {"count": 100, "per": 1}}));
    assert_eq!(ctl.json("group rate billing --queue orders")["rate"]["per"], 60);
    for format in ["toml", "yaml", "json"] {
        let exported = ctl.ok(&format!("export --format {format}"));
        assert_eq!(
            ctl.run(0, "apply -f - --prune", &exported),
            "no changes\n",
            "{exported}"
        );
    }
    let copy = Ctl::start();
    copy.run(0, "apply -f -", &ctl.ok("export"));
    assert_eq!(copy.ok("export"), ctl.ok("export"));

    let dir = temp_dir();
    let windows = format!("\u{feff}{}", FILE.replace('\n', "\r\n"));
    let utf16 = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [windows.into_bytes(), utf16] {
        let path = dir.path().join("file.txt");
        std::fs::write(&path, bytes).unwrap();
        assert_eq!(ctl.ok(&format!("apply -f {}", path.display())), "no changes\n");
    }
}

#[test]
fn retry_delay_of_1000_is_reported_as_none() {
    let ctl = Ctl::start();
    let apply = |delay: u32| {
        let file = json!({"laneQueues": [{"name": "q", "retryDelay": delay}]});
        ctl.run(0, "apply -f -", &file.to_string())
    };
    let created = apply(1000);
    assert!(!created.contains("retryDelay"), "{created}");
    assert!(apply(2500).contains("retryDelay: 1000 -> 2500"));
    assert!(apply(1000).contains("retryDelay: 2500 -> null"));
    assert_eq!(apply(1000), "no changes\n");
}

#[test]
fn export_and_prune_leave_out_lane_queues_that_a_file_cannot_name() {
    let ctl = Ctl::start();
    for queue in ["", ".", "..", "orders"] {
        ctl.ok(&format!("push {queue} 1"));
    }
    let output = ctl.command("export --json").output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("\"..\" is left out"));
    let exported = ctl.json("export");
    assert_eq!(exported["laneQueues"].as_array().unwrap().len(), 1);
    assert_eq!(exported["laneQueues"][0]["name"], "orders");
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, exported.to_string()).unwrap();
    let applied = ctl.command("apply --prune -f").arg(file.path()).output().unwrap();
    assert_eq!(
        (&*applied.stdout, &*applied.stderr),
        (&b"no changes\n"[..], &b""[..])
    );
}

#[test]
fn omitted_settings_stay_and_only_prune_deletes() {
    let ctl = Ctl::start();
    ctl.run(0, "apply -f -", FILE);
    ctl.ok("schedules pause nightly");
    assert_eq!(ctl.run(0, "apply -f -", FILE), "no changes\n");
    let jobs = "[[queues]]\nname = 'jobs'\nlimits = false\n";
    assert_eq!(
        ctl.run(0, "apply -f -", jobs),
        "~ update queue \"jobs\"\n    limits: {\"rate\":{\"count\":100,\"per\":1}} -> null\nmade 1 of 1 change(s)\n"
    );
    assert!(
        ctl.run(1, "apply -f - --prune --yes", jobs)
            .contains("--prune would delete it")
    );
    assert!(
        ctl.run(1, "apply -f - --prune --yes", "queues = []")
            .contains("defines nothing")
    );
    ctl.ok("queue send spent x");
    let (other, before) = ("queues: [{name: other}]", ctl.ok("export"));
    assert!(
        ctl.run(2, "apply -f - --prune", other)
            .contains("queue \"spent\" with 1 message(s)")
    );
    assert_eq!(ctl.ok("export"), before);
    ctl.run(0, "apply -f - --prune --yes", other);
    let mut left = ctl.json("export");
    assert_eq!(left["queues"].take().as_array().unwrap().len(), 1);
    assert_eq!(
        left,
        json!({"queues": null, "laneQueues": [], "topics": [], "schedules": []})
    );
}

/// A text in `FILE`, what replaces it, and the error that follows.
const MISTAKES: &[(&str, &str, &str)] = &[
    ("30 2 *", "61 2 *", "line 4: schedule \"nightly\": cron"),
    (
        "* * MON-FRI",
        "30 2 *",
        "line 4: schedule \"nightly\": cron never fires",
    ),
    ("30 2 *", "*/90 2 *", "line 4: schedule \"nightly\": cron \"*/90"),
    (
        "priority = 3",
        "attributes = { 'a b' = 'c' }",
        "line 7: schedule \"nightly\": message.attributes has the name",
    ),
    (
        "priority = 3",
        "groupId = 'g'",
        "line 7: schedule \"nightly\": message.groupId applies only",
    ),
    ("priority = 3", "uniqueKey = ''", "message.uniqueKey must have"),
    (
        "lane = \"clock\"",
        "lane = ''",
        "line 13: schedule \"tick\": lane",
    ),
    ("\"cost center\"", "''", "line 18: topic \"events\": tags"),
    (
        "tags = {",
        "snsAttributes = {",
        "line 18: topic \"events\": snsAttributes",
    ),
    ("raw = true", "pending = true", "pending applies only to a url"),
    (
        "name = \"spent\"",
        "name = \"spent\"\nsqsAttributes = { Policy = 'x' }",
        "sqsAttributes: Policy",
    ),
    ("Berlin", "Bonn", "line 5: schedule \"nightly\": timeZone"),
    (
        "queue = \"orders",
        "queue = \"order",
        "line 12: schedule \"tick\": queue names",
    ),
    (
        "[\"eu\", null]",
        "\"eu\"",
        "line 23: subscription \"jobs\" of topic \"events\": filter",
    ),
    (
        "\"2m\"",
        "\"2 moons\"",
        "line 28: queue \"jobs\": visibilityTimeout",
    ),
    ("\"2m\"", "2m", "line 28"),
    (
        "count = 100",
        "count = 0",
        "line 32: queue \"jobs\": limits.rate.count must be between",
    ),
    (
        "perKey",
        "perkey",
        "line 32: queue \"jobs\": limits.perkey is an unknown field",
    ),
    (
        "name = \"spent\"",
        "name = \"jobs\"",
        "line 35: queue \"jobs\" is defined twice",
    ),
    (
        "name = \"spent\"",
        "name = \"spent\"\ntype = \"fifo\"",
        "line 29: queue \"jobs\": redrive",
    ),
    ("Queue = \"spent\",", "Queue = \"jobs\",", "cycle"),
    (
        "leaseTime",
        "leastTime",
        "line 39: lane queue \"orders\": leastTime is an unknown field",
    ),
];

#[test]
fn errors_name_their_line_and_change_nothing() {
    let ctl = Ctl::start();
    for &(from, to, expected) in MISTAKES {
        let error = ctl.run(1, "apply -f -", &FILE.replace(from, to));
        assert!(error.contains(expected), "{to}: {error}");
    }
    assert_eq!(ctl.ok("export"), "queues = []\n");
}

#[test]
fn yaml_and_json_errors_name_their_cause() {
    let ctl = Ctl::start();
    let mut bomb = "a0: &a0 [x, x]\n".to_owned();
    for level in 1..40 {
        bomb += &format!("a{level}: &a{level} [*a{0}, *a{0}]\n", level - 1);
    }
    // Aliases take seconds to reach their limit, and nesting reaches its own at once.
    let bomb = laneway_rig::cases(format!("a: {}{}", "[".repeat(70), "]".repeat(70)), bomb);
    for (file, expected) in [
        (
            "queues:\n- name: a\n- name: b\n  retry:\n    delay: 1d\n",
            "line 5: queue \"b\": retry.delay",
        ),
        (
            "{\"queues\": [\n{\"name\": \"a\",\n\"name\": \"b\"}]}",
            "line 3: duplicate",
        ),
        (&bomb, "limits"),
        ("# nothing\n", "a file has the lists"),
        ("schedules:\n- cron: * * * * *", "in quotes"),
    ] {
        let error = ctl.run(1, "apply -f -", file);
        assert!(error.contains(expected), "{file}: {error}");
    }
    assert_eq!(ctl.ok("export"), "queues = []\n");
}

fn dev(dir: &Path, file: &str, options: &[&str]) -> Process {
    std::fs::write(dir.join("file"), file).unwrap();
    let mut command = laneway();
    command.args([
        "dev",
        "--listen",
        "127.0.0.1:0",
        "--data",
        "data",
        "--apply",
        "file",
    ]);
    command
        .args(options)
        .current_dir(dir)
        .env("HOOK_SECRET", "hunter2");
    Process::spawn(&mut command, &dir.join("log")).unwrap()
}

async fn ready(dev: &mut Process) -> Http {
    let link = |dev: &Process| dev.output.skip_to("console: ");
    let link = dev.wait_until("the link", link).unwrap();
    let url = link.trim_start_matches("console: ").trim_end_matches("/console/");
    let address = url.trim_start_matches("http://");
    crate::broker::eventually(|| std::net::TcpStream::connect(address).ok());
    Http::ready(url, "").await
}

#[tokio::test]
async fn dev_is_ready_only_with_its_definitions() {
    for options in [&[][..], &["--nodes", "1"]] {
        let dir = temp_dir();
        let mut node = dev(dir.path(), FILE, options);
        ready(&mut node).await.expect(200, "GET /v1/schedules/tick").await;
        node.stop(WAIT_MAX).unwrap();

        let mut node = dev(dir.path(), "queues: [{name: jobs, type: fifo}]", options);
        assert_eq!(node.wait_for_exit(WAIT_MAX).unwrap().unwrap().code(), Some(1));
        let log = std::fs::read_to_string(dir.path().join("log")).unwrap();
        assert!(
            log.contains("line 1: queue \"jobs\": type cannot be changed"),
            "{log}"
        );
    }
}

#[tokio::test]
async fn secrets_are_read_only_when_needed_and_never_shown() {
    let dir = temp_dir();
    std::fs::write(dir.path().join("token.txt"), "\u{feff}Bearer hunter3\r\n").unwrap();
    let mut node = dev(dir.path(), WEBHOOK, &[]);
    let http = ready(&mut node).await;
    let ctl = |file: &str, args: &[&str], secret: &str| {
        std::fs::write(dir.path().join("file"), file).unwrap();
        let mut command = laneway();
        command
            .args(["ctl", "--timeout", "60", "--url", &http.url])
            .args(args);
        let output = command
            .current_dir(&dir)
            .env("HOOK_SECRET", secret)
            .output()
            .unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    let exported = ctl("", &["export"], "");
    assert!(
        !exported.contains("hunter2") && !exported.contains("hunter3"),
        "{exported}"
    );
    let slower = format!("{WEBHOOK}        timeout: 1m\n");
    for (file, flag, secret, expected) in [
        (exported, "--prune", "", "no changes"),
        (slower.clone(), "--yes", "", "line 6"),
        (
            slower.replace("secret: {env: HOOK_SECRET}", ""),
            "--yes",
            "",
            "secret is missing",
        ),
        (
            slower.replace("{env: HOOK_SECRET}", "hunter2"),
            "--yes",
            "",
            "env or file",
        ),
        (
            slower.replace("Authorization", "Host"),
            "--yes",
            "hunter2",
            "line 7: webhook",
        ),
        (slower.clone(), "--json", "hunter2", "\"replace\""),
        (slower.clone(), "--yes", "hunter4", "no changes"),
        (slower, "--rotate-secrets", "hunter4", "~ replace webhook"),
    ] {
        let output = ctl(&file, &["apply", "-f", "file", flag], secret);
        assert!(
            output.contains(expected) && !output.contains("hunter"),
            "{file}: {output}"
        );
    }
    let all = http.expect(200, "GET /v1/queues/hooks/subscriptions").await;
    let [one] = &all["subscriptions"].as_array().unwrap()[..] else {
        panic!("{all}");
    };
    let settings = json!([one["timeout"], one["signed"], one["paused"], one["headerNames"]]);
    assert_eq!(settings, json!([60, true, true, ["authorization"]]));
}

/// Applies `file` with `ctl`, whose output must contain `expected`.
fn apply(http: &Http, dir: &Path, file: &str, expected: &str) {
    let path = dir.join("changed");
    std::fs::write(&path, file).unwrap();
    crate::http::ctl(http, &format!("apply -f {}", path.display()), 0, expected);
}

#[tokio::test]
async fn exported_file_neither_resumes_a_later_pause_nor_turns_encryption_off() {
    let dir = temp_dir();
    let file = "
queues: [{name: q}]
laneQueues: [{name: l}]
schedules: [{name: s, queue: q, every: 30d, message: {body: tick}}]
";
    let mut node = dev(dir.path(), file, &[]);
    let http = ready(&mut node).await;
    let exported = String::from_utf8(http.ctl("export").output().unwrap().stdout).unwrap();
    for line in [
        "queue update q --pause --encryption true",
        "queue update l --pause --encryption true",
        "schedule pause s",
    ] {
        crate::http::ctl(&http, line, 0, "");
    }
    apply(&http, dir.path(), &exported, "no changes");
    apply(
        &http,
        dir.path(),
        &exported.replace("tick", "tock"),
        "made 1 of 1",
    );
    assert_eq!(http.expect(200, "GET /v1/schedules/s").await["paused"], true);
}

#[tokio::test]
async fn webhook_that_replaces_a_paused_one_never_delivers() {
    let dir = temp_dir();
    let file = |fields: &str| {
        format!("queues: [{{name: q, subscriptions: [{{url: 'http://127.0.0.1:9/', {fields}}}]}}]")
    };
    let mut node = dev(dir.path(), &file("paused: true"), &[]);
    let http = ready(&mut node).await;
    crate::http::ctl(&http, "queue send q first", 0, "");
    apply(&http, dir.path(), &file("timeout: 5"), "~ replace");
    let created = r#"POST /v1/queues/q/subscriptions {"url":"http://127.0.0.1:9/b","paused":true}"#;
    assert_eq!(http.expect(201, created).await["paused"], true);
    let all = http.expect(200, "GET /v1/queues/q/subscriptions").await;
    assert_eq!(all["subscriptions"][0]["paused"], true);
    let waiting = http.expect(200, "GET /v1/queues/q/messages").await;
    assert_eq!(waiting["messages"][0]["receiveCount"], 0);
}

/// Calls an action of SQS or SNS in the Query protocol, and returns the XML.
pub(crate) async fn aws(http: &Http, action: &str, params: &[(&str, &str)]) -> String {
    let request = crate::http::client().post(&http.url);
    let response = request
        .form(&[&[("Action", action)], params].concat())
        .send()
        .await
        .unwrap();
    let (status, text) = (response.status(), response.text().await.unwrap());
    assert_eq!(status, 200, "{action}: {text}");
    text
}

#[tokio::test]
async fn export_keeps_what_was_set_through_sqs_and_sns() {
    let endpoint = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/hook", endpoint.local_addr().unwrap());
    let dirs = [(); 2].map(|()| temp_dir());
    let mut node = dev(dirs[0].path(), "topics: [{name: t}]\nqueues: [{name: q}]", &[]);
    let http = ready(&mut node).await;
    let (topic, queue) = (
        ("TopicArn", "arn:aws:sns:us-east-1:000000000000:t"),
        ("QueueUrl", "q"),
    );
    let policy = r#"{"http":{"defaultHealthyRetryPolicy":{"numRetries":77}}}"#;
    let set = [
        topic,
        ("AttributeName", "DeliveryPolicy"),
        ("AttributeValue", policy),
    ];
    aws(&http, "SetTopicAttributes", &set).await;
    for (protocol, address) in [("http", &*url), ("sqs", "arn:aws:sqs:us-east-1:000000000000:q")] {
        let subscribe = [
            topic,
            ("Protocol", protocol),
            ("Endpoint", address),
            ("Attributes.entry.1.key", "DeliveryPolicy"),
            (
                "Attributes.entry.1.value",
                r#"{"healthyRetryPolicy":{"numRetries":9}}"#,
            ),
        ];
        aws(&http, "Subscribe", &subscribe).await;
    }
    aws(
        &http,
        "TagQueue",
        &[queue, ("Tag.1.Key", "team"), ("Tag.1.Value", "billing")],
    )
    .await;
    let wait = [
        queue,
        ("Attribute.1.Name", "ReceiveMessageWaitTimeSeconds"),
        ("Attribute.1.Value", "17"),
    ];
    aws(&http, "SetQueueAttributes", &wait).await;
    let ctl = |http: &Http, args: &[&str]| {
        let output = crate::broker::output(&[&["ctl", "--timeout", "60", "--url", &http.url], args].concat());
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let exported = ctl(&http, &["export"]);

    let mut node = dev(dirs[1].path(), &exported, &[]);
    let copy = ready(&mut node).await;
    assert_eq!(ctl(&copy, &["export"]), exported);
    let attributes = aws(&copy, "GetTopicAttributes", &[topic]).await;
    assert!(attributes.contains(":77}"), "{attributes}");
    let listed = aws(&copy, "ListSubscriptionsByTopic", &[topic]).await;
    assert_eq!(listed.matches("PendingConfirmation").count(), 1, "{listed}");
    assert!(aws(&copy, "ListQueueTags", &[queue]).await.contains("billing"));
    let attributes = aws(&copy, "GetQueueAttributes", &[queue, ("AttributeName.1", "All")]).await;
    assert!(attributes.contains(">17<"), "{attributes}");

    let path = dirs[1].path().join("file");
    let apply = ["apply", "-f", path.to_str().unwrap()];
    assert_eq!(ctl(&copy, &apply), "no changes\n");
    let emptied = "topics: [{name: t, snsAttributes: {}}]\nqueues: [{name: q, tags: {}, sqsAttributes: {}}]";
    std::fs::write(&path, emptied).unwrap();
    assert!(ctl(&copy, &apply).ends_with("made 2 of 2 change(s)\n"));
    assert_eq!(ctl(&copy, &apply), "no changes\n");
}
