//! Lost receives, heartbeats, and a node that tells its clients to use another.

use futures_util::FutureExt;
use laneway_node::test_util::{TestCluster, advance, eventually};
use laneway_node::{ClusterChange, PlacementChange};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::broker::{Broker, messages, payloads};
use crate::client::Answer;

async fn call(broker: &Broker, headers: &str, method: &str, target: &str, body: &str) -> Answer {
    let mut client = broker.client().await;
    client.send_with(method, target, headers, body).await;
    client.answer(method).await
}

fn own(id: u8) -> String {
    format!("x-laneway-receive-id: {id:032x}\r\n")
}

fn lost(id: u8) -> String {
    format!("x-laneway-lost-receives: {:032x}, {id:032X}\r\n", 999)
}

async fn receive(broker: &Broker, headers: &str, count: usize) -> Vec<Value> {
    let body = json!({"maxMessages": count, "visibilityTimeout": 3600, "waitTime": 20}).to_string();
    let response = call(broker, headers, "POST", "/v1/queues/q/receive", &body).await;
    response.expect(200).json()["messages"]
        .as_array()
        .unwrap()
        .clone()
}

#[tokio::test(start_paused = true)]
async fn another_node_returns_a_lost_receive_without_using_an_attempt() {
    let (first, others) = Broker::start_spread::<2>().await;
    first.post("/v1/queues", &json!({"name": "q"})).await.expect(201);
    let two = json!({"messages": [{"body": "a"}, {"body": "b"}]});
    first.post("/v1/queues/q/messages", &two).await.expect(201);
    let kept = receive(&first, &own(1), 1).await.remove(0);
    let dropped = receive(&first, &own(0xab), 1).await.remove(0);

    let again = receive(&others[0], &(own(3) + &lost(0xab)), 10).await;
    assert_eq!(again.len(), 1);
    assert_eq!(again[0]["messageId"], dropped["messageId"]);
    assert_eq!(again[0]["receiveCount"], 1);
    for (message, is_valid) in [(&dropped, false), (&kept, true), (&again[0], true)] {
        let ack = json!({"receipts": [message["receipt"]]});
        let response = first.post("/v1/queues/q/ack", &ack).await.json();
        assert_eq!(response["results"][0]["error"].is_null(), is_valid, "{response}");
    }
}

/// A proxy can keep a poll open after its worker has given it up.
#[tokio::test(start_paused = true)]
async fn message_returns_that_an_abandoned_poll_takes_near_its_end() {
    let (first, others) = Broker::start_spread::<2>().await;
    first.post("/v1/queues", &json!({"name": "q"})).await.expect(201);
    let report_and_send = async {
        let report = call(&others[0], &lost(0xab), "POST", "/v1/queues/q/receive", "{}").await;
        report.expect(200);
        advance(10_000).await;
        let late = json!({"messages": [{"body": "a"}]});
        first.post("/v1/queues/q/messages", &late).await.expect(201);
    };
    let headers = own(0xab);
    let (abandoned, ()) = tokio::join!(receive(&first, &headers, 1), report_and_send);

    let again = receive(&others[0], &own(3), 1).await;
    assert_eq!(again.len(), 1);
    assert_eq!(again[0]["messageId"], abandoned[0]["messageId"]);
    assert_eq!(again[0]["receiveCount"], 1);
}

#[tokio::test(start_paused = true)]
async fn lost_pop_frees_only_its_own_lanes() {
    let broker = Broker::start().await;
    // A pop for several lanes makes its lease id in another way.
    for lanes in [1, 8] {
        let queue = format!("q{lanes}");
        let target =
            format!("/api/v1/pop/queue/{queue}?batch=9&partitions={lanes}&leaseSeconds=3600&wait=true");
        let pop = async |headers: String| {
            call(&broker, &headers, "GET", &target, "")
                .await
                .expect(200)
                .json()
        };
        broker.push_numbers(&queue, "kept", 0..1).await;
        let kept = pop(own(1)).await;
        broker.push_numbers(&queue, "dropped", 1..3).await;
        let dropped = pop(own(2)).await;

        assert_eq!(payloads(&pop(lost(2)).await), payloads(&dropped));
        let results = broker.ack(&kept, &messages(&kept), "completed").await;
        assert_eq!(results[0]["success"], true);
    }
}

#[tokio::test(start_paused = true)]
async fn invalid_receive_ids_are_rejected_and_lease_nothing() {
    let broker = Broker::start().await;
    broker.push_numbers("q", "a", 0..1).await;
    let nine = vec!["0".repeat(32); 9].join(",");
    for headers in [
        "x-laneway-receive-id: 12\r\n".to_owned(),
        format!("x-laneway-receive-id: {}\r\n", "ü".repeat(16)),
        format!("x-laneway-lost-receives: {nine}\r\n"),
        own(1) + &own(2),
        own(1) + &lost(1),
    ] {
        let response = call(&broker, &headers, "GET", "/api/v1/pop/queue/q", "").await;
        assert!(response.expect(400).body.contains("x-laneway-"));
    }
    assert_eq!(messages(&broker.pop("q", "").await).len(), 1);
}

async fn await_advice(broker: &Broker, reason: Option<&str>) {
    eventually(async || {
        let response = broker.get("/livez").await.expect(200);
        (response.header("x-laneway-avoid") == reason).then_some(())
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn node_without_a_quorum_says_so_and_does_not_wait_for_a_leader() {
    let mut cluster = TestCluster::start_of(3, |options| options.partitions = 1).await;
    let broker = Broker::serve(cluster.node(0)).await;
    cluster.stop_node(2).await;
    await_advice(&broker, None).await;
    cluster.stop_node(1).await;
    await_advice(&broker, Some("no-quorum")).await;

    let fail_fast = "x-laneway-fail-fast: 1\r\n";
    let response = call(&broker, fail_fast, "POST", "/v1/queues", r#"{"name":"q"}"#).await;
    assert_eq!(response.header("connection"), Some("close"));
    let error = &response.expect(503).json()["error"];
    assert_eq!(error["code"], "no_leader");
    assert_eq!(error["retryable"], true);
    assert!(
        error["message"]
            .as_str()
            .unwrap()
            .contains("this node has no quorum")
    );
    call(&broker, fail_fast, "GET", "/admin/v1/status", "")
        .await
        .expect(200);

    cluster.start_node(1).await;
    await_advice(&broker, None).await;
}

#[tokio::test(start_paused = true)]
async fn node_with_a_low_disk_forwards_sends_and_says_so() {
    let mut cluster = TestCluster::start_of(3, |options| options.partitions = 1).await;
    cluster.stop_node(2).await;
    cluster.disks[2].set_disk_bytes(Some(1 << 40));
    let mut options = cluster.options(2);
    options.limits.disk_free_bytes_min = u64::MAX / 4;
    let full = cluster.try_start(2, options).await.unwrap();
    let lead = ClusterChange::TransferLeader(None, 1);
    eventually(async || cluster.node(0).change_cluster(lead).await.ok()).await;
    eventually(async || full.readiness().ready.then_some(())).await;

    let broker = Broker::serve(&full).await;
    await_advice(&broker, Some("disk-full")).await;
    broker.push_numbers("q", "a", 0..1).await;
    assert_eq!(messages(&broker.pop("q", "").await).len(), 1);
}

#[tokio::test(start_paused = true)]
async fn probe_reports_a_silent_node_until_it_returns() {
    let cluster = TestCluster::start_of(3, |options| options.partitions = 1).await;
    let broker = Broker::serve(cluster.node(0)).await;
    let reports =
        async |path: &str, value: &str| broker.get(path).await.header("x-laneway-cluster") == Some(value);
    assert!(reports("/livez", "1").await);
    cluster.isolate(&[2]);
    eventually(async || reports("/livez", "silent-node").await.then_some(())).await;
    assert!(reports("/no-such-route", "1").await);
    tokio::time::sleep(std::time::Duration::from_secs(30)).await;
    // Clients of 0.7 restart their long polls for as long as they see the first value.
    assert!(reports("/livez", "absent-node").await);
    cluster.isolate(&[]);
    eventually(async || reports("/livez", "1").await.then_some(())).await;
}

#[tokio::test(start_paused = true)]
async fn node_with_a_stalled_disk_closes_its_connections_and_still_forwards() {
    let cluster = TestCluster::start_of(3, |options| options.partitions = 1).await;
    let broker = Broker::serve(cluster.node(2)).await;
    broker.push_numbers("q", "a", 0..1).await;
    broker
        .post("/v1/queues", &json!({"name": "empty"}))
        .await
        .expect(201);
    let lead = ClusterChange::TransferLeader(None, 1);
    eventually(async || cluster.node(0).change_cluster(lead).await.ok()).await;
    cluster.settle().await;
    let mut idle = broker.client().await;
    idle.request("GET", "/readyz/node", "").await.expect(200);
    let poll = async |seconds: u64| {
        let began = Instant::now();
        let response = broker
            .post("/v1/queues/empty/receive", &json!({"waitTime": seconds}))
            .await;
        assert_eq!(response.header("connection"), Some("close"));
        assert_eq!(response.expect(200).json()["messages"], json!([]));
        began.elapsed().as_secs()
    };

    cluster.stall_disks(&[2]);
    let began = Instant::now();
    poll(20).await;
    // Closing it while idle could fail a request that is on its way.
    idle.request("GET", "/livez", "").await.expect(200);
    assert!(idle.try_answer("GET").await.is_none());
    assert!(began.elapsed().as_secs() < 5);
    let probe = broker.get("/readyz/node").await.expect(503);
    assert_eq!(probe.header("x-laneway-avoid"), Some("disk-stalled"));
    // A client that has only this node is still served, and does not spin.
    assert_eq!(poll(20).await, 1);
    broker.push_numbers("q", "a", 1..2).await;

    cluster.stall_disks(&[]);
    await_advice(&broker, None).await;
    assert_eq!(
        broker.get("/readyz/node").await.expect(200).header("connection"),
        None
    );
}

#[tokio::test(start_paused = true)]
async fn withdrawn_node_waits_for_a_leader_unless_the_client_prefers_to_retry() {
    let cluster = TestCluster::start_of(3, |options| options.partitions = 1).await;
    let broker = Broker::serve(cluster.node(2)).await;
    broker.post("/v1/queues", &json!({"name": "m"})).await.expect(201);
    // Otherwise the leaders would move to the node that both others reach.
    let drain = async || {
        cluster
            .node(0)
            .change_placement(PlacementChange::Drain(2), false)
            .await
            .ok()
    };
    eventually(drain).await;
    let lead = ClusterChange::TransferLeader(None, 1);
    eventually(async || cluster.node(0).change_cluster(lead).await.ok()).await;
    cluster.settle().await;
    cluster.cut(&[[0, 2]]);
    eventually(async || cluster.node(2).is_withdrawn().then_some(())).await;
    for (headers, seconds) in [
        ("x-laneway-fail-fast: 1\r\nidempotency-key: a\r\n", 0),
        ("x-laneway-fail-fast: 1\r\n", 3),
        ("idempotency-key: b\r\n", 3),
    ] {
        let began = Instant::now();
        let response = call(
            &broker,
            headers,
            "POST",
            "/v1/queues/m/messages",
            r#"{"messages":[{"body":"1"}]}"#,
        )
        .await;
        assert_eq!(response.expect(503).json()["error"]["code"], "no_leader");
        assert_eq!(began.elapsed().as_secs(), seconds);
    }
}

const HEARTBEAT: &str = "x-laneway-heartbeat: 1\r\n";

/// The number of heartbeats, the line with the status, and the real body.
fn unframe(response: Answer) -> (usize, String, String) {
    let body = response.expect(200).body;
    let rest = body.trim_start_matches(' ');
    let (line, content) = rest.split_once('\n').unwrap();
    (body.len() - rest.len(), line.to_owned(), content.to_owned())
}

#[tokio::test(start_paused = true)]
async fn long_poll_has_a_heartbeat_each_second_and_then_its_real_response() {
    let (broker, _others) = Broker::start_spread::<2>().await;
    broker.post("/v1/queues", &json!({"name": "q"})).await.expect(201);
    let poll = |headers| {
        call(
            &broker,
            headers,
            "POST",
            "/v1/queues/q/receive",
            r#"{"waitTime":10}"#,
        )
    };
    let send = async || {
        let one = json!({"messages": [{"body": "a"}]});
        broker.post("/v1/queues/q/messages", &one).await.expect(201);
    };

    let empty = poll(HEARTBEAT).await;
    assert_eq!(empty.header("x-laneway-cluster"), Some("1"));
    assert_eq!(empty.header("cache-control"), Some("no-store"));
    let (beats, line, body) = unframe(empty);
    assert!((10..=11).contains(&beats), "{beats}");
    assert_eq!((line.as_str(), body), ("200", poll("").await.body));

    let (response, ()) = tokio::join!(poll(HEARTBEAT), advance(3_000).then(|_| send()));
    let received: Value = serde_json::from_str(&unframe(response).2).unwrap();
    assert_eq!(received["messages"][0]["body"], "a");

    send().await;
    assert!(poll(HEARTBEAT).await.body.starts_with('{'), "a quick response");

    broker.push_numbers("lanes", "a", 0..1).await;
    broker.pop("lanes", "").await;
    let target = "/api/v1/pop/queue/lanes?wait=true&timeout=2000";
    let (_, line, body) = unframe(call(&broker, HEARTBEAT, "GET", target, "").await);
    assert_eq!((line.as_str(), body.as_str()), ("204", ""));

    let delete = advance(3_000).then(|_| call(&broker, "", "DELETE", "/v1/queues/q", ""));
    let (_, line, body) = unframe(tokio::join!(poll(HEARTBEAT), delete).0);
    assert!(line.starts_with('4') && body.contains("error"), "{line} {body}");
}

#[tokio::test(start_paused = true)]
async fn poll_whose_client_has_left_during_heartbeats_leases_nothing() {
    let (broker, _others) = Broker::start_spread::<2>().await;
    broker.post("/v1/queues", &json!({"name": "q"})).await.expect(201);
    let mut client = broker.client().await;
    let body = r#"{"waitTime":20,"visibilityTimeout":3600}"#;
    client
        .send_with("POST", "/v1/queues/q/receive", HEARTBEAT, body)
        .await;
    advance(2_000).await;
    drop(client);
    let one = json!({"messages": [{"body": "a"}]});
    broker.post("/v1/queues/q/messages", &one).await.expect(201);
    assert_eq!(receive(&broker, "", 1).await[0]["receiveCount"], 1);
}

#[tokio::test(start_paused = true)]
async fn heartbeats_end_when_the_node_loses_its_quorum() {
    let mut cluster = TestCluster::start_of(3, |options| options.partitions = 1).await;
    let broker = Broker::serve(cluster.node(0)).await;
    broker.post("/v1/queues", &json!({"name": "q"})).await.expect(201);
    let poll = call(
        &broker,
        HEARTBEAT,
        "POST",
        "/v1/queues/q/receive",
        r#"{"waitTime":20}"#,
    );
    let stop = async {
        advance(2_000).await;
        cluster.stop_node(2).await;
        cluster.stop_node(1).await;
    };
    let (beats, line, _) = unframe(tokio::join!(poll, stop).0);
    assert!((2..=5).contains(&beats), "{beats}");
    assert!(line.ends_with(" no-quorum"), "{line}");
}
