//! Finding jobs by their arguments, and counting them by state.

use laneway_node::FeatureLevel;
use laneway_node::test_util::advance;

use super::actions::{act, count};
use super::*;

const ORDER_17: &str = "arguments=%7B%22order%22:17%7D";
const STATES: [&str; 7] = [
    "waiting",
    "ready",
    "running",
    "succeeded",
    "failed",
    "cancelled",
    "skipped",
];

fn orders(numbers: impl IntoIterator<Item = u64>) -> Value {
    let job = |order| json!({"body": json!({"order": order, "note": "secret"}).to_string(), "keep": "1h"});
    numbers.into_iter().map(job).collect()
}

/// Checks the counts against a scan of each state. Returns them, and the number of batches.
async fn by_state(broker: &Broker, filter: &str) -> ([u64; 7], u32) {
    let (mut sums, mut batches, mut cursor) = ([0; 7], 0, Some(String::new()));
    while let Some(at) = cursor {
        let batch = read(broker, &format!("/v1/job-states?{filter}&cursor={at}")).await;
        for (sum, state) in sums.iter_mut().zip(STATES) {
            *sum += batch[state].as_u64().unwrap();
        }
        batches += 1;
        cursor = batch["nextCursor"].as_str().map(str::to_owned);
    }
    for (sum, state) in sums.into_iter().zip(STATES) {
        assert_eq!(
            sum,
            count(broker, &format!("{filter}&state={state}")).await,
            "{state}"
        );
    }
    (sums, batches)
}

#[tokio::test(start_paused = true)]
async fn arguments_find_open_and_packed_jobs_and_limit_an_action() {
    let (_leader, others) = Broker::start_spread::<4>().await;
    let broker = &others[0];
    create(broker, json!({"name": "q", "fairGroups": true})).await;
    pack(broker, "q", "g", orders(0..100), &json!("result")).await;
    let long = format!(r#"{{"order":17,"text":"{}","late":1}}"#, "x".repeat(5_000));
    send(broker, "q", json!([{"body": long, "keep": "1h"}])).await;
    let receipt = next(broker, "q").await["receipt"].take();
    let log = json!({"lines": [{"atMs": 1, "text": "line"}]});
    let renewal = json!([{"receipt": receipt, "visibilityTimeout": 600, "progress": 0.5, "log": log}]);
    settle(broker, "q/visibility", renewal).await;
    send(broker, "q", orders([17, 170])).await;

    let jobs = read(broker, &format!("/v1/jobs?{ORDER_17}&withArguments=true")).await["jobs"].take();
    let of_state = |state: &str| {
        jobs.as_array()
            .unwrap()
            .iter()
            .find(|job| job["state"] == state)
            .unwrap()
    };
    let (running, packed) = (of_state("running"), of_state("succeeded"));
    assert_eq!(
        json!([running["arguments"], running["progress"], running["log"]]),
        json!([long[..4096], 0.5, null])
    );
    assert!(packed["arguments"].as_str().unwrap().contains(r#""order":17"#) && packed["result"].is_null());
    let bare = read(broker, &format!("/v1/jobs?{ORDER_17}")).await;
    assert_eq!(column(&bare["jobs"], "/arguments"), json!([null, null, null]));
    assert_eq!(count(broker, "arguments=%7B%22late%22:1%7D").await, 1);

    assert_eq!(by_state(broker, ORDER_17).await.0, [0, 1, 1, 1, 0, 0, 0]);
    assert_eq!(act(broker, &format!("replay?{ORDER_17}")).await, 0);
    assert_eq!(act(broker, &format!("cancel?{ORDER_17}")).await, 2);
    assert_eq!(by_state(broker, "queue=q").await, ([0, 1, 0, 100, 0, 2, 0], 1));
}

/// A job whose order follows `padding` bytes.
fn late_order(order: u64, padding: usize) -> Value {
    let body = format!(r#"{{"text":"{}","order":{order}}}"#, "x".repeat(padding));
    json!({"body": body, "keep": "1h"})
}

#[tokio::test(start_paused = true)]
async fn search_reads_all_of_a_job_that_has_its_message_and_counts_the_others() {
    let (_leader, others) = Broker::start_spread::<4>().await;
    let broker = &others[0];
    create_pair(broker, "q").await;
    let early = format!(r#"{{"order":18,"text":"{}"}}"#, "x".repeat(5_000));
    for (job, how) in [
        (late_order(17, 5_000), "ack"),
        (json!({"body": early, "keep": "1h"}), "ack"),
        (late_order(17, 5_000), "dead-letter"),
    ] {
        send(broker, "q", json!([job])).await;
        end(broker, "q", how, &Value::Null).await;
    }
    let failed = "/v1/jobs?state=failed";
    broker
        .until(failed, |page| page["jobs"][0]["hasDeadLetter"] == true)
        .await;
    let mut delayed = late_order(17, 200_000);
    delayed["delay"] = json!(3_000);
    send(
        broker,
        "q",
        json!([late_order(17, 200_000), late_order(18, 200_000), delayed]),
    )
    .await;
    next(broker, "q").await;
    send_to_slot(broker, "q", 1, json!([late_order(17, 5_000)])).await;

    assert_eq!(by_state(broker, ORDER_17).await.0, [1, 1, 1, 0, 1, 0, 0]);
    for route in ["jobs", "job-count", "job-states"] {
        let batch = read(broker, &format!("/v1/{route}?{ORDER_17}")).await;
        assert_eq!(batch["unsearched"], 1, "{route}");
    }
    let (mut listed, mut unsearched, mut cursor) = (0, 0, Some(String::new()));
    while let Some(at) = cursor {
        let page = read(broker, &format!("/v1/jobs?{ORDER_17}&limit=1&cursor={at}")).await;
        listed += page["jobs"].as_array().unwrap().len();
        unsearched += page["unsearched"].as_u64().unwrap();
        cursor = page["nextCursor"].as_str().map(str::to_owned);
    }
    assert_eq!((listed, unsearched), (4, 1));

    assert_eq!(act(broker, &format!("replay?{ORDER_17}")).await, 1);
    let target = format!("/v1/job-actions/cancel?{ORDER_17}");
    let cancelled = broker.request("POST", &target, "").await.expect(200).json();
    assert_eq!(json!([cancelled["done"], cancelled["unsearched"]]), json!([4, 0]));
    assert_eq!(by_state(broker, "").await.0, [0, 1, 0, 2, 0, 4, 0]);
}

#[tokio::test(start_paused = true)]
async fn search_of_many_large_encrypted_jobs_takes_several_batches() {
    let broker = &Broker::start_with_keys(&[EncryptionKey([7; 32])]).await;
    create(
        broker,
        json!({"name": "q", "encryptionEnabled": true, "maxMessageBytes": 4 << 20}),
    )
    .await;
    for order in [17, 18].repeat(5) {
        send(broker, "q", json!([late_order(order, 4_000_000)])).await;
    }
    assert_eq!(by_state(broker, ORDER_17).await, ([0, 5, 0, 0, 0, 0, 0], 2));
}

#[tokio::test(start_paused = true)]
async fn cancel_below_level_10_counts_the_jobs_that_it_could_not_search() {
    let broker = &Broker::start_at(FeatureLevel::FLOOR).await;
    create(broker, json!({"name": "q"})).await;
    send(broker, "q", json!([late_order(17, 5_000), late_order(17, 0)])).await;
    let target = format!("/v1/job-actions/cancel?{ORDER_17}");
    let cancelled = broker.request("POST", &target, "").await.expect(200).json();
    assert_eq!(json!([cancelled["done"], cancelled["unsearched"]]), json!([1, 1]));
}

/// Runs jobs of one tenant, which share a slot, until they are packed. Returns their ids.
async fn pack(broker: &Broker, queue: &str, tenant: &str, mut jobs: Value, result: &Value) -> Vec<Value> {
    for job in jobs.as_array_mut().unwrap() {
        job["groupId"] = json!(tenant);
    }
    let sent = send(broker, queue, jobs).await;
    let mut ids = Vec::new();
    for job in sent.as_array().unwrap() {
        let message = next(broker, queue).await;
        assert_eq!(ack(broker, queue, &message, result.clone()).await["ok"], true);
        ids.push(job["jobId"].clone());
    }
    advance(40_000).await;
    ids
}

#[tokio::test(start_paused = true)]
async fn packs_are_counted_in_batches_once_and_again_after_a_deletion() {
    let (_leader, others) = Broker::start_spread::<4>().await;
    let broker = &others[0];
    for name in ["q", "r"] {
        create(broker, json!({"name": name, "fairGroups": true})).await;
    }
    // A partition reads 4 MiB for a batch.
    pack(broker, "q", "a", orders(0..100), &json!("x".repeat(60_000))).await;
    let ids = pack(broker, "q", "b", orders(15..20), &json!(1)).await;
    pack(broker, "r", "b", orders(0..3), &json!(1)).await;
    let mut open = orders([17]);
    open[0]["groupId"] = json!("b");
    send(broker, "q", open).await;

    assert_eq!(by_state(broker, "").await, ([0, 1, 0, 108, 0, 0, 0], 2));
    assert_eq!(by_state(broker, "").await, ([0, 1, 0, 108, 0, 0, 0], 1));
    assert_eq!(by_state(broker, "queue=r").await, ([0, 0, 0, 3, 0, 0, 0], 1));
    let of_tenant = format!("groupId=b&{ORDER_17}");
    assert_eq!(by_state(broker, &of_tenant).await.0, [0, 1, 0, 1, 0, 0, 0]);
    let listed = read(
        broker,
        &format!("/v1/jobs?{of_tenant}&state=succeeded&withArguments=true"),
    )
    .await;
    assert_eq!(column(&listed["jobs"], "/id"), json!([ids[2]]));
    assert!(
        listed["jobs"][0]["arguments"]
            .as_str()
            .unwrap()
            .contains(r#""order":17"#)
    );

    let deleted = broker.request("DELETE", &path("jobs", &ids[2]), "").await;
    assert!(deleted.status < 300, "{deleted:?}");
    assert_eq!(by_state(broker, "queue=q").await, ([0, 1, 0, 104, 0, 0, 0], 1));
    for cursor in ["packs.", "packs.400.0", "packs.0.0&name=n"] {
        broker
            .get(&format!("/v1/job-states?cursor={cursor}"))
            .await
            .expect(400);
    }
}

#[tokio::test(start_paused = true)]
async fn job_that_expires_in_a_pack_leaves_its_count() {
    let broker = &Broker::start().await;
    create(broker, json!({"name": "q", "fairGroups": true})).await;
    // The second pack is merged with the first.
    for _ in 0..2 {
        pack(broker, "q", "a", json!([{"body": "a", "keep": 150}]), &json!(1)).await;
    }
    assert_eq!(by_state(broker, "").await, ([0, 0, 0, 2, 0, 0, 0], 1));
    advance(80_000).await;
    assert_eq!(by_state(broker, "").await, ([0, 0, 0, 1, 0, 0, 0], 1));
}

#[tokio::test(start_paused = true)]
async fn counters_need_one_request_unless_a_queue_has_plain_messages() {
    let broker = &Broker::start().await;
    create_pair(broker, "q").await;
    for _ in 0..12 {
        send(broker, "q", orders(0..100)).await;
    }
    send(broker, "q", json!([{"body": "a", "keep": "1h", "delay": 3600}])).await;
    end(broker, "q", "dead-letter", &Value::Null).await;
    next(broker, "q").await;
    let only_dead = "/v1/jobs?state=failed";
    broker.until(only_dead, |page| page["jobs"][0].is_object()).await;
    let expected = [1, 1_198, 1, 0, 1, 0, 0];
    assert_eq!(by_state(broker, "").await, (expected, 1));
    assert_eq!(by_state(broker, "queue=other").await, ([0; 7], 1));
    send(broker, "q", json!([{"body": "plain"}])).await;
    assert_eq!(by_state(broker, "").await, (expected, 2));
}

#[tokio::test(start_paused = true)]
async fn empty_filter_cancels_nothing() {
    let broker = &Broker::start().await;
    create(broker, json!({"name": "q"})).await;
    send(broker, "q", orders([17, 18])).await;
    for filter in ["arguments=", "arguments=%7B%7D"] {
        let target = format!("/v1/job-actions/cancel?{filter}");
        broker.request("POST", &target, "").await.expect(400);
    }
    assert_eq!(by_state(broker, "").await.0, [0, 2, 0, 0, 0, 0, 0]);
}

#[tokio::test(start_paused = true)]
async fn arguments_reach_only_those_who_may_peek_at_their_queue() {
    let (broker, node) = &Broker::start_with_api_keys().await;
    let ask = async |key: &str, method: &str, target: &str, body: Value| {
        let mut client = broker.client().await;
        client
            .send_with(method, &format!("/v1/{target}"), key, &body.to_string())
            .await;
        client.answer(method).await
    };
    let owner = &key(node, "shop", "admin", None).await;
    ask(owner, "POST", "queues", json!({"name": "q"})).await;
    ask(
        owner,
        "POST",
        "queues/q/messages",
        json!({"messages": orders([17])}),
    )
    .await;
    let filter = "%61rguments=%7B%22note%22:%22secret%22%7D";
    for (project, role, pattern, status, found) in [
        ("shop", "producer", None, 403, false),
        ("shop", "consumer", None, 403, false),
        ("shop", "operator", Some("x*"), 200, false),
        ("other", "operator", None, 200, false),
        ("shop", "read-only", None, 200, true),
    ] {
        let key = key(node, project, role, pattern).await;
        for (target, evidence) in [
            ("jobs?withArguments=true".to_owned(), "secret"),
            (format!("job-count?{filter}"), r#""matched":1"#),
            (format!("job-states?{filter}"), r#""ready":1"#),
            ("job-states".to_owned(), r#""ready":1"#),
        ] {
            let response = ask(&key, "GET", &target, json!({})).await.expect(status);
            assert_eq!(response.body.contains(evidence), found, "{role} {target}");
        }
    }
    ask(owner, "GET", &format!("jobs?{filter}"), json!({}))
        .await
        .expect(200);
    let cancelled = ask(owner, "POST", &format!("job-actions/cancel?{filter}"), json!({})).await;
    assert_eq!(cancelled.json()["done"], 1);
    let trail = ask(owner, "GET", "audit", json!({})).await.body;
    assert!(
        trail.contains("cancel?arguments=* changed 1")
            && trail.contains("search in the arguments")
            && !trail.contains("secret"),
        "{trail}"
    );
}
