//! The rates of consumer groups.

use std::time::Duration;

use futures_util::future::join_all;
use laneway_node::ClusterChange;
use laneway_node::test_util::{eventually, grow};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::broker::{Broker, ack_item, messages};

const LIST: &str = "/api/v1/resources/group-rates";

/// No token comes back during a test.
const THREE_A_DAY: &str = r#"{"count": 3, "per": "24h"}"#;

fn path(group: &str, queue: &str) -> String {
    format!("/api/v1/consumer-groups/{group}/queues/{queue}/rate")
}

async fn set(broker: &Broker, group: &str, queue: &str, rate: &str) -> Value {
    broker
        .request("PUT", &path(group, queue), rate)
        .await
        .expect(200)
        .json()
}

async fn fill(broker: &Broker, queue: &str, lanes: u64) {
    let item = |n| json!({"queue": queue, "partition": format!("lane{}", n % lanes), "payload": n});
    broker.push_items(&(0..lanes * 20).map(item).collect()).await;
}

#[tokio::test(start_paused = true)]
async fn rate_is_set_listed_kept_and_ends_with_its_queue() {
    let broker = Broker::start().await;
    broker
        .request("PUT", &path("g", "q"), THREE_A_DAY)
        .await
        .expect(404);
    fill(&broker, "q", 1).await;
    fill(&broker, "other", 1).await;
    let expected =
        json!({"queue": "q", "consumerGroup": "g", "rate": {"count": 3, "per": 86_400}, "throttled": false});
    assert_eq!(set(&broker, "g", "q", THREE_A_DAY).await, expected);
    set(&broker, "g", "other", THREE_A_DAY).await;
    for (body, field) in [
        (r#"{"count": 0, "per": 1}"#, "count"),
        (r#"{"count": 1000001, "per": 1}"#, "count"),
        (r#"{"count": 1, "per": 0}"#, "per"),
        (r#"{"count": 1, "per": "25h"}"#, "per"),
        (r#"{"count": 1}"#, "per"),
        (r#"{"count": 1, "per": 1, "burst": 2}"#, "burst"),
    ] {
        let error = broker
            .request("PUT", &path("g", "q"), body)
            .await
            .expect(400)
            .json();
        assert!(error["error"].as_str().unwrap().contains(field), "{error}");
    }

    let broker = broker.restart().await;
    assert_eq!(broker.get(&path("g", "q")).await.json(), expected);
    assert_eq!(
        broker.get(&format!("{LIST}?queue=q")).await.json()["rates"],
        json!([expected])
    );
    assert_eq!(broker.get(LIST).await.json()["rates"][0]["queue"], "other");
    for _ in 0..2 {
        let removed = broker.request("DELETE", &path("g", "other"), "").await;
        assert_eq!(removed.expect(200).json()["rate"], Value::Null);
    }
    broker
        .request("DELETE", "/api/v1/resources/queues/q", "")
        .await
        .expect(200);
    fill(&broker, "q", 1).await;
    assert_eq!(broker.get(LIST).await.json()["rates"], json!([]));
    let popped = broker
        .pop("q", "consumerGroup=g&subscriptionMode=all&batch=10")
        .await;
    assert_eq!(messages(&popped).len(), 10);
}

#[tokio::test(start_paused = true)]
async fn rates_of_one_queue_are_limited() {
    let broker = Broker::start_with_limits(|limits| limits.groups_max = 1).await;
    fill(&broker, "q", 1).await;
    set(&broker, "g", "q", THREE_A_DAY).await;
    broker
        .request("PUT", &path("h", "q"), THREE_A_DAY)
        .await
        .expect(429);
    set(&broker, "g", "q", r#"{"count": 1, "per": 1}"#).await;
}

#[tokio::test(start_paused = true)]
async fn burst_bounds_a_pop_and_survives_a_restart() {
    let broker = Broker::start().await;
    fill(&broker, "q", 1).await;
    for (burst, expected) in [(3, 3), (0, 1)] {
        let rate = json!({"count": 10, "per": 86_400, "burst": burst});
        let group = format!("g{burst}");
        assert_eq!(set(&broker, &group, "q", &rate.to_string()).await["rate"], rate);
        let query = format!("consumerGroup={group}&subscriptionMode=all&batch=10");
        assert_eq!(messages(&broker.pop("q", &query).await).len(), expected);
    }
    let broker = broker.restart().await;
    assert_eq!(broker.get(&path("g3", "q")).await.json()["rate"]["burst"], 3);
}

#[tokio::test(start_paused = true)]
async fn every_kind_of_pop_is_limited() {
    let broker = Broker::start().await;
    fill(&broker, "shop.q", 8).await;
    for (group, target) in [
        ("a", "/queue/shop.q?batch=10"),
        ("b", "/queue/shop.q?batch=100&partitions=8"),
        ("c", "/queue/shop.q/partition/lane1?batch=10&autoAck=true"),
        ("d", "?namespace=shop&batch=10&wait=true&timeout=1000"),
        ("e", "/queue/shop.q?batch=10&conflation=true"),
        ("__QUEUE_MODE__", "/queue/shop.q?batch=10"),
    ] {
        set(&broker, group, "shop.q", THREE_A_DAY).await;
        let mut target = format!("/api/v1/pop{target}");
        if group.len() == 1 {
            target += &format!("&consumerGroup={group}&subscriptionMode=all");
        }
        assert_eq!(
            messages(&broker.get(&target).await.expect(200).json()).len(),
            3,
            "{target}"
        );
        let empty = broker.get(&target).await;
        assert!(
            empty.status == 204 || empty.json()["messages"] == json!([]),
            "{empty:?}"
        );
    }

    let target = "/api/v1/pop/queue/shop.q?batch=10&consumerGroup=f&subscriptionMode=all";
    let mut popped = broker.get(target).await.json();
    set(&broker, "f", "shop.q", THREE_A_DAY).await;
    for expected in [3, 0] {
        let acks: Vec<_> = messages(&popped)
            .into_iter()
            .map(|message| ack_item(message, "completed"))
            .collect();
        let body = json!({"acknowledgments": acks, "consumerGroup": "f"});
        popped = broker.post(target, &body).await.expect(200).json();
        assert_eq!(popped["acks"][0]["success"], true);
        assert_eq!(popped["messages"].as_array().unwrap().len(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn throttled_pop_waits_shows_and_costs_no_attempt() {
    let broker = Broker::start().await;
    fill(&broker, "q", 1).await;
    set(&broker, "g", "q", THREE_A_DAY).await;
    let query = "consumerGroup=g&subscriptionMode=all&batch=5&wait=true&timeout=120000";
    assert_eq!(
        messages(&broker.pop("q", &format!("{query}&autoAck=true")).await).len(),
        3
    );
    let observe = async {
        for (target, row) in [
            ("/api/v1/consumer-groups", "/0"),
            ("/api/v1/consumer-groups/g", "/q"),
            ("/api/v1/resources/queues/q/lanes", "/lanes/0"),
            ("/v1/overview/groups?queue=q", "/groups/0"),
            (LIST, "/rates/0"),
        ] {
            let row = eventually(async || {
                let body = broker.get(target).await.expect(200).json();
                body.pointer(row).filter(|row| row["throttled"] == true).cloned()
            });
            assert_eq!(row.await["rate"]["count"], 3, "{target}");
        }
        let name = r#"laneway_group_throttled_seconds_total{queue="q",group="g"} "#;
        eventually(async || {
            let page = broker.get("/metrics/detailed").await.body;
            let seconds: f64 = page
                .lines()
                .find_map(|line| line.strip_prefix(name))?
                .parse()
                .unwrap();
            (seconds >= 2.0).then_some(())
        })
        .await;
        broker.request("DELETE", &path("g", "q"), "").await.expect(200);
    };
    let (popped, ()) = tokio::join!(broker.pop("q", query), observe);
    assert_eq!(messages(&popped).len(), 5);
    let lane = &broker.get("/api/v1/resources/queues/q/lanes").await.json()["lanes"][0];
    assert_eq!((&lane["deliveries"], lane.get("rate")), (&json!(1), None));
}

#[tokio::test(start_paused = true)]
async fn throttled_queue_does_not_delay_the_others_of_a_pop() {
    let broker = Broker::start().await;
    fill(&broker, "shop.slow", 4).await;
    broker
        .post(
            "/api/v1/configure",
            &json!({"queue": "shop.fast", "namespace": "shop", "options": {}}),
        )
        .await
        .expect(200);
    set(&broker, "__QUEUE_MODE__", "shop.slow", THREE_A_DAY).await;
    let target = "/api/v1/pop?namespace=shop&batch=3&wait=true&timeout=120000";
    assert_eq!(
        broker.get(target).await.json()["messages"][0]["queue"],
        "shop.slow"
    );
    let push = async {
        let rate = path("__QUEUE_MODE__", "shop.slow");
        eventually(async || (broker.get(&rate).await.json()["throttled"] == true).then_some(())).await;
        fill(&broker, "shop.fast", 1).await;
    };
    let (popped, ()) = tokio::join!(broker.get(target), push);
    assert_eq!(popped.expect(200).json()["messages"][0]["queue"], "shop.fast");
}

/// Returns when the request began and ended, and how many messages it got.
async fn timed_pop(broker: &Broker) -> (Instant, Instant, usize) {
    let began = Instant::now();
    let answer = broker
        .get("/api/v1/pop/queue/q?batch=2&leaseSeconds=1&wait=true&timeout=300")
        .await;
    let count = if answer.status == 200 {
        messages(&answer.json()).len()
    } else {
        0
    };
    (began, Instant::now(), count)
}

#[tokio::test(start_paused = true)]
async fn rate_holds_across_nodes_leader_changes_and_splits() {
    let (first, others) = Broker::start_three().await;
    let brokers = [&first, &others[0], &others[1]];
    fill(&first, "q", 40).await;
    // A refill takes so long that any leader that began with a full bucket would exceed the rate.
    set(&first, "__QUEUE_MODE__", "q", r#"{"count": 30, "per": 6}"#).await;
    for broker in &brokers {
        broker.get(LIST).await.expect(200);
    }
    let pops = parking_lot::Mutex::new(Vec::new());
    let total = || pops.lock().iter().map(|pop: &(_, _, usize)| pop.2).sum::<usize>();
    let consume = |at: usize| {
        let (broker, pops) = (brokers[at % 3], &pops);
        async move {
            loop {
                let pop = timed_pop(broker).await;
                pops.lock().push(pop);
            }
        }
    };
    let disturb = async {
        eventually(async || (total() >= 30).then_some(())).await;
        for step in 1..=4 {
            if step == 4 {
                grow(&first.node, 8).await;
            } else {
                let lead = ClusterChange::TransferLeader(None, step);
                eventually(async || first.node.change_cluster(lead).await.ok()).await;
            }
            let before = total();
            eventually(async || (total() >= before + 10).then_some(())).await;
        }
    };
    tokio::select! {
        _ = join_all((0..9).map(consume)) => {}
        () = disturb => {}
    }
    let pops = pops.into_inner();
    for (from, ..) in &pops {
        let mut count = 0;
        for (_, ended, messages) in pops.iter().filter(|pop| pop.0 >= *from) {
            count += messages;
            let span = *ended - *from + Duration::from_secs(6);
            assert!(
                count as f64 <= span.as_secs_f64() * 5.0,
                "{count} in {span:?} less 6s"
            );
        }
    }
}
