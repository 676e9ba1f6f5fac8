//! Failed attempts, groups of errors, and a day of figures.

use laneway_node::test_util::{TestCluster, advance, eventually};

use super::*;

fn jobs(name: &str, count: usize) -> Value {
    json!(vec![
        json!({"body": "{}", "attributes": {"job": name}, "keep": "1h"});
        count
    ])
}

/// Sends jobs and fails each once, with the error for its number.
async fn fail(broker: &Broker, queue: &str, jobs: Value, error: impl Fn(usize) -> String) {
    let count = jobs.as_array().unwrap().len();
    send(broker, queue, jobs).await;
    for n in 0..count {
        let nack =
            json!({"receipt": next(broker, queue).await["receipt"], "delay": "12h", "error": error(n)});
        assert_eq!(
            settle(broker, &format!("{queue}/nack"), json!([nack])).await[0]["ok"],
            true
        );
    }
}

fn with_request_id(n: usize) -> String {
    format!("HTTP 503 for req_{:x}", 0x1f00 + n * 4_099)
}

#[tokio::test(start_paused = true)]
async fn group_by_pattern_lists_and_resolves_exactly_its_dead_letters() {
    // The gateway leads no partition, so every request crosses the network.
    let (_leader, others) = Broker::start_spread::<2>().await;
    let broker = &others[0];
    create(broker, json!({"name": "dead"})).await;
    for (queue, count) in [("q", 82), ("other", 2)] {
        let redrive = json!({"deadLetterQueue": "dead", "maxReceiveCount": 1});
        create(broker, json!({"name": queue, "redrive": redrive})).await;
        fail(broker, queue, jobs("a", count), with_request_id).await;
    }
    fail(broker, "q", jobs("a", 3), |_| "card 4 declined".to_owned()).await;
    let target = "/v1/dead-letters?groupBy=pattern";
    broker.until(target, |page| page["deadLetters"] == 87).await;
    assert_eq!(read(broker, "/v1/dead-letters").await["total"], 85);
    broker.get("/v1/dead-letters?groupBy=size").await.expect(400);
    let groups = read(broker, target).await["groups"].take();
    assert_eq!(
        json!([column(&groups, "/count"), column(&groups, "/error")]),
        json!([
            [82, 3, 2],
            ["HTTP 503 for req_*", "card 4 declined", "HTTP 503 for req_*"]
        ])
    );

    let (source, id) = ("kind=message&queue=dead", groups[0]["id"].as_str().unwrap());
    let listed = read(
        broker,
        &format!("/v1/dead-letters/messages?{source}&group={id}&limit=100"),
    )
    .await;
    assert_eq!(column(&listed["messages"], "/origin"), json!(vec!["q"; 82]));
    let body = json!({"group": groups[2]["id"], "until": groups[2]["lastFailedAt"]});
    let discarded = broker
        .post(&format!("/v1/dead-letters/discard?{source}"), &body)
        .await;
    assert_eq!(discarded.expect(200).json()["done"], 2);
    let body = json!({"errorGroup": id, "expectCount": 82});
    let task = broker
        .post(&format!("/v1/dead-letters/tasks/replay?{source}"), &body)
        .await;
    let task = path("dead-letters/tasks", &task.expect(201).json()["id"]);
    broker.until(&task, |task| task["status"] == "done").await;
    assert_eq!(read(broker, target).await["groups"], json!([groups[1]]));
    assert_eq!(get(broker, "/q").await["approximate"]["visible"], 82);
}

#[tokio::test(start_paused = true)]
async fn failed_attempts_show_by_name_while_their_jobs_wait() {
    let broker = Broker::start().await;
    create(&broker, json!({"name": "q"})).await;
    // Unique errors outnumber the places for patterns.
    let error = |n| match n % 2 {
        0 => with_request_id(n),
        _ => "z".repeat(n),
    };
    fail(&broker, "q", jobs("charge", 20), error).await;
    send(&broker, "q", jobs("mail", 1)).await;
    end(&broker, "q", "release", &Value::Null).await;
    call(
        &broker,
        "POST /q/receive",
        json!({"visibilityTimeout": 1, "waitTime": 5}),
    )
    .await
    .expect(200);
    let again = next(&broker, "q").await;
    send(&broker, "q", jobs("nap", 1)).await;
    sleep::sleep(&broker, &next(&broker, "q").await).await;
    send(&broker, "q", jobs("healthy", 3)).await;

    let names = get(&broker, "/q/job-names").await["names"].take();
    assert_eq!(
        json!(["/name", "/failed", "/failedAttempts", "/error"].map(|field| column(&names, field))),
        json!([
            ["charge", "mail"],
            [0, 0],
            [20, 1],
            ["HTTP 503 for req_*", "lease expired"]
        ])
    );
    assert!(names[0]["failingSince"].as_str() < names[1]["failingSince"].as_str());
    let overview = read(&broker, "/v1/overview").await;
    assert_eq!(
        overview["failingJobs"],
        json!([{"queue": "q", "name": "charge", "failedAttempts": 20, "error": "HTTP 503 for req_*"}])
    );
    let total = r#"laneway_job_failed_attempts_total{project="default",queue="q",name="charge"} 20"#;
    page_with(&broker, &[total]).await;

    let first = get(&broker, "/q/messages?stuck=true&limit=20").await;
    let cursor = first["nextCursor"].as_str().unwrap();
    let rest = get(&broker, &format!("/q/messages?stuck=true&cursor={cursor}")).await;
    assert_eq!(overview["stuckLanes"], 21);
    assert_eq!(
        column(&first["messages"], "/attributes/job"),
        json!(vec!["charge"; 20])
    );
    assert_eq!(
        column(&rest["messages"], "/messageId"),
        json!([again["messageId"]])
    );
    for query in ["messages?stuck=true&state=delayed", "job-names?window=week"] {
        broker.get(&format!("/v1/queues/q/{query}")).await.expect(400);
    }
}

#[tokio::test(start_paused = true)]
async fn error_needs_the_permission_to_peek_at_its_queue() {
    let (broker, node) = &Broker::start_with_api_keys().await;
    let owner = &key(node, "a", "operator", None).await;
    call_with(broker, owner, "POST", json!({"name": "q"}))
        .await
        .expect(201);
    call_with(
        broker,
        owner,
        "POST /q/messages",
        json!({"messages": jobs("a", 1)}),
    )
    .await
    .expect(201);
    for _ in 0..5 {
        let received = call_with(broker, owner, "POST /q/receive", json!({"waitTime": 5}))
            .await
            .json();
        let nack = json!({"receipt": received["messages"][0]["receipt"], "delay": 0, "error": "secret"});
        call_with(broker, owner, "POST /q/nack", json!({"receipts": [nack]}))
            .await
            .expect(200);
    }
    for (project, role, pattern, sees_count, sees_error) in [
        ("a", "queues-read-only", None, true, true),
        ("a", "queues.list", None, true, false),
        ("a", "operator", Some("own*"), false, false),
        ("b", "operator", None, false, false),
    ] {
        let key = key(node, project, role, pattern).await;
        for target in ["/v1/queues/q/job-names", "/v1/overview"] {
            let mut client = broker.client().await;
            client.send_with("GET", target, &key, "").await;
            let body = client.answer("GET").await.body;
            assert_eq!(
                (body.contains(r#""failedAttempts":5"#), body.contains("secret")),
                (sees_count, sees_error),
                "{role} {target}: {body}"
            );
        }
    }
}

/// What the node has of the day: failed attempts, since when, messages sent, and the first sample's time.
async fn day_at(broker: &Broker) -> (Value, Value) {
    let names = get(broker, "/q/job-names?window=day").await;
    let history = read(broker, "/v1/overview/history?queue=q&window=day").await;
    let overview = read(broker, "/v1/overview?window=day").await;
    // Each node takes its own first sample, in the same second.
    let second = |point: &Value| point["timeMs"].as_u64().map(|ms| ms / 1000);
    let figures = json!([
        names["names"][0]["failedAttempts"],
        names["names"][0]["failingSince"],
        history["throughput"][0]["sentPerSecond"],
        second(&history["points"][0]),
        second(&overview["timeline"][0]),
    ]);
    (figures, names["gaps"].clone())
}

#[tokio::test(start_paused = true)]
async fn day_survives_a_rolling_restart_and_a_crash_leaves_a_gap() {
    let mut cluster = TestCluster::start_of(3, |options| options.partitions = 1).await;
    // A node takes and copies samples only while its gateway runs.
    let mut brokers = Vec::new();
    for at in 0..3 {
        brokers.push(Broker::serve(cluster.node(at)).await);
    }
    let broker = &brokers[0];
    create(broker, json!({"name": "q"})).await;
    fail(broker, "q", jobs("a", 9), with_request_id).await;
    let hour = "/v1/overview/history?queue=q";
    for broker in &brokers {
        broker
            .until(hour, |history| history["points"][1].is_object())
            .await;
    }
    cluster.clock.skip(8 * 3_600);
    assert_eq!(get(broker, "/q/job-names").await["names"], json!([]));
    let (night, _) = day_at(broker).await;
    assert_eq!(json!([night[0], night[2]]), json!([9, 0.01]));
    let history = read(broker, &format!("{hour}&window=day")).await;
    let gap = &history["gaps"][0];
    assert!(
        gap["to"].as_str() > night[1].as_str(),
        "no sample has the skipped hours: {gap}"
    );

    // Nobody reads these counts before the restart.
    fail(broker, "q", jobs("a", 2), |_| "late".to_owned()).await;
    let mut expected = night;
    expected[0] = json!(11);
    for at in 0..3 {
        drop(brokers.remove(0));
        cluster.stop_node(at).await;
        cluster.start_node(at).await;
        cluster.ready().await;
        brokers.push(Broker::serve(cluster.node(at)).await);
        let whole = (expected.clone(), Value::Null);
        eventually(async || (day_at(&brokers[2]).await == whole).then_some(())).await;
    }

    // Peers notice the crash only of a process that has shared its counts once.
    advance(6_000).await;
    drop(brokers.pop());
    cluster.crash(2).await;
    cluster.start_node(2).await;
    cluster.ready().await;
    let (figures, gaps) =
        eventually(async || Some(day_at(&brokers[0]).await).filter(|it| it.1.is_array())).await;
    assert_eq!((figures, gaps.as_array().unwrap().len()), (expected, 1));
}

#[tokio::test(start_paused = true)]
async fn largest_queue_loses_its_oldest_counts_at_the_memory_limit() {
    let cluster = TestCluster::new(1, |_| ());
    let mut settings = laneway_node::NodeSettings::default();
    settings.memory_bytes_max = 8 << 20;
    let node = cluster
        .try_start_with(0, cluster.options(0), settings)
        .await
        .unwrap();
    let broker = Broker::serve(&node).await;
    for queue in ["small", "q"] {
        create(&broker, json!({"name": queue})).await;
    }
    fail(&broker, "small", jobs("a", 1), with_request_id).await;
    let many: Value = (0..100).map(|n| jobs(&n.to_string(), 1)[0].take()).collect();
    for _ in 0..5 {
        fail(&broker, "q", many.clone(), |_| "z".repeat(300)).await;
        get(&broker, "/q/job-names").await;
        cluster.clock.skip(3_600);
    }
    let (small, large) = (
        get(&broker, "/small/job-names?window=day").await,
        get(&broker, "/q/job-names?window=day").await,
    );
    assert_eq!(
        json!([small["names"][0]["failedAttempts"], small["gaps"]]),
        json!([1, null])
    );
    assert!(
        large["gaps"].is_array() && large["names"][0]["failedAttempts"].as_u64() < Some(5),
        "{large}"
    );
    let page = page_with(&broker, &[]).await;
    let used = page
        .lines()
        .find_map(|line| line.strip_prefix(r#"laneway_memory_bytes{kind="history"} "#));
    assert!(
        (20_000..140_000).contains(&used.unwrap().parse::<u64>().unwrap()),
        "{used:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn rates_use_the_time_that_was_observed_and_a_new_cluster_misses_nothing() {
    let cluster = TestCluster::start_of(1, |_| ()).await;
    let broker = &Broker::serve(cluster.node(0)).await;
    assert_eq!(read(broker, "/v1/overview?window=day").await["gaps"], Value::Null);
    create(broker, json!({"name": "q"})).await;
    advance(20_000).await;
    for window in ["hour", "day"] {
        let names = get(broker, &format!("/q/job-names?window={window}")).await;
        assert!(
            (20..=21).contains(&names["observedSeconds"].as_u64().unwrap()),
            "{names}"
        );
        for route in ["overview?", "overview/history?queue=q&", "queues/q/job-names?"] {
            let figures = read(broker, &format!("/v1/{route}window={window}")).await;
            assert_eq!(figures["gaps"], Value::Null, "{route}{window}");
        }
    }
    cluster.clock.skip(7_200);
    let observed = get(broker, "/q/job-names").await["observedSeconds"].take();
    assert!(
        (3_300..=3_600).contains(&observed.as_u64().unwrap()),
        "{observed}"
    );
}
