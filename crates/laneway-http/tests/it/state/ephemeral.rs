//! Ephemeral queues over HTTP. The simulation's crate compares their rules with a model.

use std::time::Duration;

use futures_util::future::join_all;
use laneway_node::FeatureLevel;
use laneway_node::memory::MemoryKind;
use laneway_node::test_util::advance;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::column;
use crate::broker::Broker;
use crate::client::Answer;

const BASE: &str = "/api/v1/ephemeral";

async fn post(broker: &Broker, route: &str, body: Value) -> Answer {
    broker.post(&format!("{BASE}/{route}"), &body).await
}

async fn get(broker: &Broker, route: &str) -> Answer {
    broker.get(&format!("{BASE}/{route}")).await
}

async fn push(broker: &Broker, queue: &str, payloads: &[u64]) -> Answer {
    let messages = Vec::from_iter(payloads.iter().map(|it| json!({"payload": it})));
    post(broker, "push", json!({"queue": queue, "messages": messages})).await
}

async fn pop(broker: &Broker, query: &str) -> Value {
    get(broker, &format!("pop?{query}")).await.expect(200).json()["messages"].take()
}

async fn ack(broker: &Broker, group: &str, id: &Value, status: &str) -> Value {
    let body = json!({"queue": "q", "group": group, "acks": [{"id": id, "status": status}]});
    post(broker, "ack", body).await.expect(200).json()["results"][0]["outcome"].take()
}

async fn configure(broker: &Broker, options: Value) {
    let response = post(broker, "configure", json!({"queue": "q", "options": options})).await;
    let expected = json!({"queue": "q", "options": options, "declared": true});
    assert_eq!(response.expect(201).json(), expected);
}

async fn listed(broker: &Broker) -> Value {
    get(broker, "queues").await.expect(200).json()["queues"].take()
}

#[tokio::test(start_paused = true)]
async fn messages_are_leased_alone_and_dropped_at_the_retry_limit() {
    let broker = Broker::start().await;
    configure(&broker, json!({"retryLimit": 2, "leaseSeconds": 2})).await;
    assert_eq!(
        push(&broker, "q", &[1, 2, 3]).await.expect(201).json(),
        json!({"pushed": 3})
    );
    let (first, second) = (
        pop(&broker, "queue=q&group=g").await,
        pop(&broker, "queue=q&group=g").await,
    );
    let id = &first[0]["id"];
    assert_eq!(
        first,
        json!([{"id": id, "partition": "Default", "payload": 1, "attempts": 1}])
    );
    assert_eq!(ack(&broker, "other", id, "completed").await, "unknown");
    assert_eq!(ack(&broker, "g", &json!("no id"), "completed").await, "unknown");
    assert_eq!(ack(&broker, "g", id, "failed").await, "redelivered");
    let again = pop(&broker, "queue=q&group=g&batch=5").await;
    assert_eq!(
        (column(&again, "payload"), column(&again, "attempts")),
        (json!([1, 3]), json!([2, 1]))
    );
    assert_eq!(ack(&broker, "g", id, "failed").await, "acked");
    assert_eq!(ack(&broker, "g", &again[1]["id"], "success").await, "acked");
    let expired = pop(&broker, "queue=q&group=g&wait=true").await;
    assert_eq!(
        (&expired[0]["id"], &expired[0]["attempts"]),
        (&second[0]["id"], &json!(2))
    );
    let queue = listed(&broker).await[0].take();
    assert_eq!(
        (&queue["depth"], &queue["drops"]["retry"]),
        (&json!(1), &json!(1))
    );
}

#[tokio::test(start_paused = true)]
async fn a_push_that_no_queue_could_hold_is_too_large_under_both_policies() {
    let broker = Broker::start().await;
    let message = format!(r#"{{"payload":"{}"}}"#, "x".repeat(8 << 20));
    let body = format!(r#"{{"queue":"q","messages":[{message},{message}]}}"#);
    for policy in ["reject", "dropOldest"] {
        configure(&broker, json!({"policy": policy})).await;
        let pushed = broker.request("POST", &format!("{BASE}/push"), &body).await;
        pushed.expect_error(413, "payload_too_large");
        assert_eq!(listed(&broker).await[0]["depth"], 0);
    }
}

#[tokio::test(start_paused = true)]
async fn limits_reject_or_drop_and_a_declaration_survives_a_restart() {
    let broker = Broker::start().await;
    configure(&broker, json!({"maxLength": 2})).await;
    push(&broker, "q", &[1, 2, 3])
        .await
        .expect_error(429, "queue_full");
    configure(
        &broker,
        json!({"maxLength": 2, "policy": "dropOldest", "ttlSeconds": 60}),
    )
    .await;
    assert_eq!(pop(&broker, "queue=q&group=g").await, json!([]));
    push(&broker, "q", &[1, 2, 3]).await.expect(201);
    let broker = broker.restart().await;
    assert_eq!(
        get(&broker, "queues/q/depth?group=g").await.expect(200).json(),
        json!({"queue": "q", "group": "g", "tier": "declared", "pending": 2, "partitionsPending": 1, "bytes": 2,
            "partitions": [{"partition": "Default", "pending": 2, "bytes": 2}],
            "groups": [{"group": "g", "pending": 2, "skipped": 1}]})
    );
    assert_eq!(
        pop(&broker, "queue=q&group=g&commitOnDelivery=true").await[0]["payload"],
        2
    );
    broker.skip_days(1);
    assert_eq!(pop(&broker, "queue=q&group=g").await, json!([]));
    assert_eq!(
        listed(&broker).await[0]["drops"],
        json!({"bounds": 1, "ttl": 1, "retry": 0})
    );
    push(&broker, "q", &[4]).await.expect(201);
    let reset = post(&broker, "reset", json!({"queue": "q"})).await;
    assert_eq!(reset.expect(200).json(), json!({"queue": "q", "dropped": 1}));
    for existed in [true, false] {
        let deleted = broker.request("DELETE", &format!("{BASE}/queue/q"), "").await;
        assert_eq!(
            deleted.expect(200).json(),
            json!({"queue": "q", "deleted": existed, "declared": existed})
        );
    }
    get(&broker, "queues/q/depth")
        .await
        .expect_error(404, "ephemeral_queue_not_found");
}

#[tokio::test(start_paused = true)]
async fn pushes_wake_the_pops_of_every_node_at_once() {
    let (leader, others) = Broker::start_three().await;
    leader.node.finalize_upgrade().await.unwrap();
    let queries = [
        "queue=q&wait=true&autoAck=true",
        "queue=q&wait=true&autoAck=true&partition=Default",
    ];
    let pops = (0..12).map(|at| {
        let (broker, query) = (&others[at % 2], queries[at / 6]);
        async move { (pop(broker, query).await, Instant::now()) }
    });
    let pushes = async {
        let mut times = Vec::new();
        for number in 0..12 {
            advance(1_300).await;
            times.push(Instant::now());
            push(&leader, "q", &[number]).await.expect(201);
        }
        times
    };
    let (mut popped, pushed) = tokio::join!(join_all(pops), pushes);
    popped.sort_by_key(|(_, at)| *at);
    for (number, ((messages, at), since)) in popped.iter().zip(pushed).enumerate() {
        assert_eq!(column(messages, "payload"), json!([number]));
        assert!(
            *at - since < Duration::from_millis(100),
            "{number} took {:?}",
            *at - since
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_waiting_pop_gathers_until_its_window_is_full_or_over() {
    let broker = Broker::start().await;
    configure(&broker, json!({"windowBuffer": {"ms": 2_500, "count": 3}})).await;
    let query = "queue=q&wait=true&batch=10&autoAck=true";
    let pushes = async {
        for number in 0..4 {
            advance(100).await;
            push(&broker, "q", &[number]).await.expect(201);
        }
    };
    let (full, ()) = tokio::join!(pop(&broker, query), pushes);
    assert_eq!(column(&full, "payload"), json!([0, 1, 2]));
    let started = Instant::now();
    assert_eq!(column(&pop(&broker, query).await, "payload"), json!([3]));
    assert!((2_500..2_600).contains(&started.elapsed().as_millis()));
}

#[tokio::test(start_paused = true)]
async fn an_inbox_for_each_request_leaves_memory_flat_and_the_catalog_alone() {
    let broker = Broker::start().await;
    broker.node.finalize_upgrade().await.unwrap();
    let before = broker.applied_indexes().await;
    assert_eq!(pop(&broker, "queue=first").await, json!([]));
    let after = broker.applied_indexes().await;
    assert_eq!(
        before.iter().zip(&after).filter(|(old, new)| old != new).count(),
        1
    );
    let stored = async || {
        broker.get("/api/v1/resources/state").await.json()["memoryBytes"]
            .as_u64()
            .unwrap()
    };
    let mut sizes = Vec::new();
    for number in 0..240 {
        let inbox = format!("inbox-{number:03}");
        let query = format!("queue={inbox}&wait=true&autoAck=true");
        let reply = async {
            advance(500).await;
            push(&broker, &inbox, &[number]).await.expect(201);
        };
        assert_eq!(tokio::join!(pop(&broker, &query), reply).0[0]["payload"], number);
        sizes.push(stored().await);
    }
    let peak = |range: std::ops::Range<usize>| *sizes[range].iter().max().unwrap();
    assert!(peak(160..240) <= peak(0..80) * 21 / 20, "{sizes:?}");
    push(&broker, "abandoned", &[1]).await.expect(201);
    let used = broker.node.memory().used_bytes(MemoryKind::Partitions);
    advance(595_000).await;
    assert_eq!(column(&listed(&broker).await, "queue"), json!(["abandoned"]));
    broker
        .until("/api/v1/resources/state", |state| state["memoryBytes"] == 0)
        .await;
    assert!(broker.node.memory().used_bytes(MemoryKind::Partitions) < used);
    assert_eq!(broker.applied_indexes().await[0], before[0]);
}

#[tokio::test(start_paused = true)]
async fn bad_requests_create_nothing() {
    let broker = Broker::start().await;
    let one = json!([{"payload": 1}]);
    for (route, body) in [
        ("push", json!({"queue": "", "messages": one})),
        ("push", json!({"queue": "q".repeat(513), "messages": one})),
        (
            "push",
            json!({"queue": "q", "partition": "a\0b", "messages": one}),
        ),
        (
            "push",
            json!({"queue": "q", "messages": [{"payload": 1}, {"data": 2}]}),
        ),
        ("push", json!({"queue": "q", "messages": vec![&one[0]; 10_001]})),
        ("ack", json!({"queue": "q"})),
        ("configure", json!({"queue": "q", "options": {"policy": "block"}})),
        ("configure", json!({"queue": "q", "options": {"ttlSeconds": -1}})),
        (
            "configure",
            json!({"queue": "q", "options": {"deadLetterQueue": true}}),
        ),
    ] {
        post(&broker, route, body)
            .await
            .expect_error(400, "ephemeral_bad_request");
    }
    for route in [
        "pop",
        "pop?queue=q&batch=many",
        "pop?queue=q&autoAck=perhaps",
        "pop?queue=q&group=%00",
    ] {
        get(&broker, route)
            .await
            .expect_error(400, "ephemeral_bad_request");
    }
    assert_eq!(listed(&broker).await, json!([]));
}

#[tokio::test(start_paused = true)]
async fn they_need_feature_level_10() {
    let broker = Broker::start_at(FeatureLevel::FLOOR).await;
    push(&broker, "q", &[1]).await.expect_error(409, "conflict");
    for route in ["pop?queue=q", "queues", "queues/q/depth"] {
        get(&broker, route).await.expect_error(409, "conflict");
    }
}
