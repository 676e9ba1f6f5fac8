//! Quotas per project.

use serde_json::{Value, json};

use super::{Cluster, column};
use crate::broker::{Broker, output};
use crate::http::Http;

fn create(name: &str, kind: &str) -> String {
    format!("POST /v1/queues {}", json!({"name": name, "type": kind}))
}

fn send_to_group(group: usize) -> String {
    let messages = json!({"messages": [{"body": "a", "groupId": group.to_string()}]});
    format!("POST /v1/queues/name:q/messages {messages}")
}

fn push(queue: &str, lane: &str) -> String {
    let items = json!({"items": [{"queue": queue, "partition": lane, "payload": 1}]});
    format!("POST /api/v1/push {items}")
}

async fn assert_over(caller: &Http, quota: &str, line: &str) {
    let error = caller.expect(429, line).await.to_string();
    assert!(
        error.contains("limit_reached") && error.contains(&format!("its {quota} quota")),
        "{error}"
    );
}

/// Sends the requests at once, and counts those that succeed.
async fn created(caller: &Http, lines: impl Iterator<Item = String>) -> usize {
    let mut requests = tokio::task::JoinSet::new();
    for line in lines {
        let caller = caller.clone();
        requests.spawn(async move { caller.send(&line).await.0 });
    }
    let statuses = requests.join_all().await;
    assert!(
        statuses.iter().all(|status| [201, 429].contains(status)),
        "{statuses:?}"
    );
    statuses.iter().filter(|status| **status == 201).count()
}

async fn consume_all(caller: &Http) {
    loop {
        let received = caller
            .expect(200, r#"POST /v1/queues/name:q/receive {"maxMessages":100}"#)
            .await;
        let receipts = column(&received["messages"], "receipt");
        if receipts.is_empty() {
            return;
        }
        caller
            .expect(
                200,
                &format!("POST /v1/queues/name:q/ack {}", json!({"receipts": receipts})),
            )
            .await;
    }
}

async fn usage(caller: &Http) -> Value {
    caller.expect(200, "GET /v1/quotas").await["projects"][0].take()
}

#[tokio::test]
async fn by_default_one_project_cannot_fill_a_shared_limit() {
    let cluster = Cluster::start_with(1, "limits.lanes_max = 20\nlimits.queues_max = 8", "").await;
    let greedy = cluster.key("operator", json!({"project": "greedy"})).await;
    let other = cluster.key("operator", json!({"project": "other"})).await;
    greedy.expect(201, &create("q", "fifo")).await;
    assert_eq!(created(&greedy, (0..60).map(send_to_group)).await, 10);
    assert_eq!(
        created(&greedy, (0..12).map(|n| create(&format!("q{n}"), "fifo"))).await,
        3
    );
    other.expect(201, &create("q", "fifo")).await;
    assert_eq!(created(&other, (0..10).map(send_to_group)).await, 10);
}

#[tokio::test]
async fn at_the_lane_quota_existing_groups_and_consumers_work() {
    let cluster = Cluster::start(1).await;
    let shop = cluster.key("admin", json!({"project": "shop"})).await;
    shop.expect(201, &create("q", "fifo")).await;
    cluster
        .admin
        .expect(200, r#"PATCH /v1/quotas/shop {"lanes":4}"#)
        .await;
    assert_eq!(created(&shop, [0; 20].into_iter().map(send_to_group)).await, 20);
    for group in 1..4 {
        shop.expect(201, &send_to_group(group)).await;
    }
    assert_over(&shop, "lanes", &send_to_group(4)).await;
    shop.expect(201, &send_to_group(1)).await;
    assert_eq!(usage(&shop).await["lanes"], json!({"limit": 4, "used": 4}));
    consume_all(&shop).await;
    shop.retrying_after(429).until(201, "", &send_to_group(4)).await;
}

#[tokio::test]
async fn byte_quota_holds_on_every_node_and_after_a_restart() {
    let mut cluster = Cluster::spawn(3).await;
    let shop = cluster.key("operator", json!({"project": "shop"})).await;
    shop.until(201, "", &create("q", "standard")).await;
    let send = format!(
        "POST /v1/queues/name:q/messages {}",
        json!({"messages": [{"body": "x".repeat(30_000)}]})
    );
    cluster
        .admin
        .expect(200, r#"PATCH /v1/quotas/shop {"storedBytes":100000}"#)
        .await;
    for _ in 0..3 {
        shop.expect(201, &send).await;
    }
    assert_over(&shop, "storedBytes", &send).await;
    let used = usage(&shop).await["storedBytes"]["used"].as_u64().unwrap();
    assert!((90_000..91_000).contains(&used), "{used}");

    cluster.brokers.drain(..).for_each(Broker::kill);
    let brokers = [1, 2, 3].map(|node| Broker::node(cluster.dir(), node));
    let shops = brokers
        .each_ref()
        .map(|broker| Http::new(&broker.url, &shop.token));
    for shop in &shops {
        shop.until(200, r#""complete":true"#, "GET /v1/quotas").await;
        assert_over(shop, "storedBytes", &send).await;
    }
    consume_all(&shops[1]).await;
    shops[2].retrying_after(429).until(201, "", &send).await;
}

#[tokio::test]
async fn queue_and_subscription_quotas_free_up_on_deletion() {
    let cluster = Cluster::start(1).await;
    let shop = cluster.key("admin", json!({"project": "shop"})).await;
    cluster
        .admin
        .expect(200, r#"PATCH /v1/quotas/shop {"queues":1,"subscriptions":1}"#)
        .await;
    shop.expect(201, &create("q", "standard")).await;
    shop.expect(200, &create("q", "standard")).await;
    assert_over(&shop, "queues", &create("r", "standard")).await;
    // The queue stays empty, so nothing is delivered.
    let receiver = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", receiver.local_addr().unwrap());
    let subscribe = format!("POST /v1/queues/name:q/subscriptions {}", json!({"url": url}));
    shop.expect(201, &subscribe).await;
    assert_over(&shop, "subscriptions", &subscribe).await;
    shop.expect(204, "DELETE /v1/queues/name:q").await;
    shop.expect(201, &create("q", "standard")).await;
    shop.expect(201, &subscribe).await;
}

#[tokio::test(start_paused = true)]
async fn quotas_of_the_default_project_cover_lane_queues() {
    let cluster = Cluster::simulate(1).await;
    let admin = &cluster.admin;
    admin
        .expect(200, r#"PATCH /v1/quotas/default {"queues":1,"lanes":2}"#)
        .await;
    admin.expect(204, "GET /api/v1/pop/queue/only-popped").await;
    for lane in ["a", "b", "a"] {
        admin.expect(201, &push("q", lane)).await;
    }
    assert_over(admin, "lanes", &push("q", "c")).await;
    assert_over(admin, "queues", &push("r", "a")).await;
    assert_over(
        admin,
        "queues",
        r#"POST /api/v1/configure {"queue":"r","options":{}}"#,
    )
    .await;
    assert_over(admin, "queues", &create("r", "standard")).await;
    admin
        .expect(200, r#"POST /api/v1/configure {"queue":"q","options":{}}"#)
        .await;
    admin
        .expect(200, r#"PATCH /v1/quotas/default {"storedBytes":10}"#)
        .await;
    assert_over(admin, "storedBytes", &push("q", "a")).await;
    let forward = r#"POST /api/v1/transaction {"operations":[{"type":"push","queue":"q","partition":"a","payload":1}]}"#;
    assert_over(admin, "storedBytes", forward).await;
    let message = admin.expect(200, "GET /api/v1/pop/queue/q").await["messages"][0].take();
    let ack = json!({"operations": [{"type": "ack", "status": "completed",
        "partitionId": message["partitionId"], "transactionId": message["transactionId"]}]});
    assert_eq!(
        admin
            .expect(200, &format!("POST /api/v1/transaction {ack}"))
            .await["success"],
        true
    );
    admin.expect(200, "DELETE /api/v1/resources/queues/q").await;
    admin.retrying_after(429).until(201, "", &push("r", "a")).await;
}

#[tokio::test]
async fn only_the_clusters_admins_set_quotas_and_see_all_projects() {
    let cluster = Cluster::start(1).await;
    let admin = &cluster.admin;
    let shop = cluster.key("admin", json!({"project": "shop"})).await;
    for caller in [&shop, &cluster.jwt("operator")] {
        caller.expect(403, r#"PATCH /v1/quotas/shop {"queues":9}"#).await;
    }
    for bad in [
        "shop {}",
        r#"shop {"queues":-1}"#,
        r#"shop {"bytes":1}"#,
        r#"a:b {"queues":1}"#,
    ] {
        admin.expect(400, &format!("PATCH /v1/quotas/{bad}")).await;
    }
    let ctl = |command: &str| {
        let mut args = vec!["ctl", "--url", &admin.url, "--token", &admin.token];
        args.extend(command.split(' '));
        let output = output(&args);
        assert!(output.status.success(), "{output:?}");
        let text = String::from_utf8(output.stdout).unwrap();
        text.split_whitespace().collect::<Vec<_>>().join(" ")
    };
    ctl("quotas set shop --queues 5 --lanes 7 --stored-bytes 1KiB --schedule-runs-per-minute 9");
    let changed = ctl("quotas set shop --queues default");
    assert!(
        changed.ends_with("shop 0 of 50000 0 of 7 0 of 1024 0 0 of 9"),
        "{changed}"
    );
    assert!(ctl("quotas list").contains("default 0 0 0 0 0 shop"));
    assert_eq!(
        column(&shop.expect(200, "GET /v1/quotas").await["projects"], "project"),
        ["shop"]
    );
    let first = admin.expect(200, "GET /v1/quotas?limit=1").await;
    let last = admin
        .expect(
            200,
            &format!("GET /v1/quotas?cursor={}", first["nextCursor"].as_str().unwrap()),
        )
        .await;
    assert_eq!(
        [
            column(&first["projects"], "project"),
            column(&last["projects"], "project")
        ],
        [["default"], ["shop"]]
    );
    let trail = shop.expect(200, "GET /v1/audit?action=quota.set").await;
    assert_eq!(
        column(&trail["events"], "detail"),
        [
            "queues=default",
            "queues=5 lanes=7 storedBytes=1024 scheduleRunsPerMinute=9"
        ]
    );
}

#[tokio::test(start_paused = true)]
async fn lane_quota_does_not_reject_sends_to_a_standard_queue() {
    let cluster = Cluster::simulate(1).await;
    cluster
        .admin
        .expect(200, r#"PATCH /v1/quotas/default {"lanes":2}"#)
        .await;
    cluster.admin.expect(201, &create("q", "standard")).await;
    for _ in 0..20 {
        cluster
            .admin
            .expect(201, r#"POST /v1/queues/q/messages {"messages":[{"body":"a"}]}"#)
            .await;
    }
}
