//! Topics at the limits of quotas, queues and memory.

use futures_util::{StreamExt, stream};
use laneway_node::memory::MemoryKind;
use laneway_node::test_util::{advance, eventually};
use laneway_node::{Node, NodeConfig, NodeSettings};
use serde_json::{Value, json};

use super::client::Sns;
use crate::broker::{Broker, Setup};
use crate::client::Answer;

/// One partition, which may POST to loopback.
pub(super) async fn start(set: impl FnOnce(&mut NodeConfig, &mut NodeSettings)) -> (Broker, Node) {
    let set = |it: &mut Setup| {
        it.node.partitions = 1;
        it.http.webhook_addresses.allow("127.0.0.1").unwrap();
        set(&mut it.node, &mut it.settings);
    };
    Broker::custom(set).await.with_node()
}

async fn create_topic(broker: &Broker, name: &str) {
    let topic = json!({"name": name, "maxMessageBytes": 1 << 20});
    broker.post("/v1/topics", &topic).await.expect(201);
}

async fn subscribe_new_queue(broker: &Broker, topic: &str, name: &str) {
    let kind = if name.ends_with(".fifo") {
        "fifo"
    } else {
        "standard"
    };
    let queue = json!({"name": name, "type": kind, "maxMessageBytes": 1 << 20});
    broker.post("/v1/queues", &queue).await.expect(201);
    let path = format!("/v1/topics/{topic}/subscriptions");
    broker
        .post(&path, &json!({"queue": name, "raw": true}))
        .await
        .expect(201);
}

async fn publish(broker: &Broker, topic: &str, body: &str) -> Answer {
    let mut message = json!({"body": body});
    if topic.ends_with(".fifo") {
        (message["groupId"], message["dedupId"]) = (json!("g"), json!(body[..1]));
    }
    let path = format!("/v1/topics/{topic}/messages");
    broker.post(&path, &json!({"messages": [message]})).await
}

/// Receives and acknowledges what is there, and returns the first character of each body.
async fn take(broker: &Broker, queue: &str) -> String {
    let path = format!("/v1/queues/{queue}");
    let received = broker
        .post(&format!("{path}/receive"), &json!({"maxMessages": 10}))
        .await;
    let mut firsts = String::new();
    for message in received.expect(200).json()["messages"].as_array().unwrap() {
        let receipts = json!({"receipts": [message["receipt"]]});
        broker.post(&format!("{path}/ack"), &receipts).await.expect(200);
        firsts.push_str(&message["body"].as_str().unwrap()[..1]);
    }
    firsts
}

async fn set_quota(broker: &Broker, bytes: u64) {
    let quota = json!({"storedBytes": bytes}).to_string();
    broker
        .request("PATCH", "/v1/quotas/default", &quota)
        .await
        .expect(200);
}

async fn used_bytes(broker: &Broker) -> u64 {
    let quotas = broker.get("/v1/quotas").await.expect(200).json();
    quotas["projects"][0]["storedBytes"]["used"]
        .as_u64()
        .expect("the usage is shown")
}

/// The messages in all inboxes and backlogs.
async fn held_messages(node: &Node) -> u64 {
    let messages = node.message_queues();
    let queues = messages.local_queues(|queue| queue.project == "topics:default");
    let counts = messages.counts(&queues).await.unwrap();
    counts
        .iter()
        .map(|one| one.visible + one.in_flight + one.delayed)
        .sum()
}

async fn create_tagged_topic(broker: &Broker, number: usize) -> Answer {
    let tags: Value = (0..50)
        .map(|key| (format!("{key:0128}"), "v".repeat(256)))
        .collect();
    broker
        .post("/v1/topics", &json!({"name": format!("t{number}"), "tags": tags}))
        .await
}

async fn subscribe_with_large_filter(broker: &Broker, number: usize) -> Answer {
    let filter = json!({"a": [{"anything-but": Vec::from_iter(0..4_000)}]});
    let spec = json!({"url": format!("http://127.0.0.1:1/{number}"), "filter": filter});
    broker.post("/v1/topics/t/subscriptions", &spec).await
}

/// Calls `create` until it gets a 429 that names `limit`, and returns how many succeeded.
async fn fill(limit: &str, create: impl AsyncFn(usize) -> Answer) -> usize {
    for number in 0..100 {
        let response = create(number).await;
        if response.status != 201 {
            assert!(
                response.status == 429 && response.body.contains(limit),
                "{response:?}"
            );
            return number;
        }
    }
    panic!("nothing was refused");
}

#[tokio::test(start_paused = true)]
async fn topics_and_filters_count_towards_the_quota_and_the_memory_account() {
    for limit in ["storedBytes", "memory_bytes_max"] {
        let (broker, node) = &start(|_, settings| settings.memory_bytes_max = 256 << 20).await;
        create_topic(broker, "t").await;
        let (memory, mut _others) = (node.memory(), None);
        if limit == "storedBytes" {
            set_quota(broker, 1 << 20).await;
        } else {
            let bytes = memory.free_bytes(MemoryKind::Topics) - (1 << 20);
            _others = Some(memory.charge(MemoryKind::Topics, bytes));
        }
        let before = memory.used_bytes(MemoryKind::Topics);
        // A compiled filter has 4,000 values of 32 bytes.
        let filters = fill(limit, async |number| {
            subscribe_with_large_filter(broker, number).await
        })
        .await;
        assert!((1..=7).contains(&filters), "{filters}");
        assert!(memory.used_bytes(MemoryKind::Topics) - before > filters as u64 * 128_000);
        broker.request("DELETE", "/v1/topics/t", "").await.expect(204);
        eventually(async || (memory.used_bytes(MemoryKind::Topics) < before).then_some(())).await;

        let topics = fill(limit, async |number| create_tagged_topic(broker, number).await).await;
        assert!((1..=54).contains(&topics), "{topics}");
        assert!(used_bytes(broker).await > topics as u64 * 19_200);
    }
}

#[tokio::test(start_paused = true)]
async fn body_that_a_filter_cannot_parse_within_the_memory_is_refused() {
    let (broker, _) = &start(|_, settings| settings.memory_bytes_max = 64 << 20).await;
    create_topic(broker, "t").await;
    let spec = json!({"url": "http://127.0.0.1:1/", "filter": {"a": [1]}, "filterScope": "body"});
    broker.post("/v1/topics/t/subscriptions", &spec).await.expect(201);
    publish(broker, "t", &"a".repeat(900_000)).await.expect(201);
    let objects = json!(vec![json!({"": 1}); 120_000]).to_string();
    let refusal = publish(broker, "t", &objects).await.expect(429);
    assert!(refusal.body.contains("memory_bytes_max"), "{refusal:?}");
}

#[tokio::test(start_paused = true)]
async fn copies_obey_the_quota_and_each_arrives_once() {
    for topic in ["t", "t.fifo"] {
        let (broker, node) = &start(|_, _| {}).await;
        create_topic(broker, topic).await;
        let queues = Vec::from_iter((0..7).map(|number| format!("q{number}")));
        for queue in &queues {
            subscribe_new_queue(broker, topic, queue).await;
        }
        set_quota(broker, 100_000).await;
        publish(broker, topic, &"a".repeat(80_000)).await.expect(201);
        // One copy fits in the queues and one in a backlog. The others must wait.
        let is_waiting = |page: &Value| {
            page.to_string()
                .contains("undelivered messages of project default")
        };
        broker
            .until(&format!("/v1/topics/{topic}/subscriptions"), is_waiting)
            .await;
        assert!(held_messages(node).await <= 3);
        let refusal = publish(broker, topic, &"b".repeat(80_000)).await.expect(429);
        assert!(refusal.body.contains("project default is"), "{refusal:?}");

        let mut got = vec![String::new(); queues.len()];
        eventually(async || {
            // Blocked copies are retried after a pause, and each poll costs eight requests.
            advance(500).await;
            let is_done = held_messages(node).await == 0;
            for (queue, got) in queues.iter().zip(&mut got) {
                got.push_str(&take(broker, queue).await);
            }
            is_done.then_some(())
        })
        .await;
        assert_eq!(got, ["a"; 7], "{topic}");
    }
}

#[tokio::test(start_paused = true)]
async fn copy_without_a_backlog_is_retried_alone_and_its_bytes_are_shown() {
    let (broker, _) = &start(|options, _| options.limits.queues_max = 4).await;
    create_topic(broker, "t").await;
    subscribe_new_queue(broker, "t", "q").await;
    let (url, mut posts) = super::urls::endpoint(None).await;
    let mut paths = Vec::new();
    for number in 0..3 {
        let spec = json!({"url": format!("{url}/{number}"), "raw": true});
        let created = broker
            .post("/v1/topics/t/subscriptions", &spec)
            .await
            .expect(201)
            .json();
        paths.push(format!(
            "/v1/topics/t/subscriptions/{}",
            created["id"].as_str().unwrap()
        ));
    }
    publish(broker, "t", &"a".repeat(50_000)).await.expect(201);
    // Beside `q` there is room for the inbox and two backlogs.
    let mut numbers = Vec::new();
    for _ in 0..2 {
        numbers.push(
            posts.recv().await.unwrap().0.uri.path()[1..]
                .parse::<usize>()
                .unwrap(),
        );
    }
    let is_reported = |page: &Value| page.to_string().contains("queues_max");
    broker.until("/v1/topics/t/subscriptions", is_reported).await;
    assert_eq!(take(broker, "q").await, "a");
    assert!(used_bytes(broker).await > 50_000);

    broker.request("DELETE", &paths[numbers[0]], "").await.expect(204);
    numbers.push(posts.recv().await.unwrap().0.uri.path()[1..].parse().unwrap());
    numbers.sort_unstable();
    assert_eq!(numbers, [0, 1, 2]);
    assert_eq!(take(broker, "q").await, "");
}

#[tokio::test(start_paused = true)]
async fn subscription_that_cannot_be_asked_to_confirm_is_not_stored() {
    let (broker, _) = &start(|options, _| options.limits.queues_max = 1).await;
    create_topic(broker, "t").await;
    broker.post("/v1/queues", &json!({"name": "q"})).await.expect(201);
    let input =
        json!({"TopicArn": "arn:aws:sns:r:1:t", "Protocol": "http", "Endpoint": "http://127.0.0.1:1/"});
    let sns = Sns { broker, key: None };
    sns.send("sns", "Subscribe", &input).await.expect(403);
    let page = broker.get("/v1/topics/t/subscriptions").await.expect(200).json();
    assert_eq!(page["subscriptions"], json!([]));
}

#[tokio::test(start_paused = true)]
async fn small_messages_to_the_most_subscribers_are_accepted() {
    let (broker, node) = &start(|_, _| {}).await;
    create_topic(broker, "t").await;
    let subscribe = async |number: u32| {
        let queue = format!("arn:aws:sqs:us-east-1:000000000000:{number:080}");
        let input = json!({"TopicArn": "arn:aws:sns:r:1:t", "Protocol": "sqs", "Endpoint": queue});
        Sns { broker, key: None }
            .send("sns", "Subscribe", &input)
            .await
            .expect(200);
    };
    stream::iter(0..laneway_rig::cases(500, 2_000))
        .map(subscribe)
        .buffer_unordered(16)
        .count()
        .await;
    let messages = json!({"messages": vec![json!({"body": "a"}); 100]});
    let published = broker
        .post("/v1/topics/t/messages", &messages)
        .await
        .expect(201)
        .json();
    let results = published["messages"].as_array().unwrap();
    assert_eq!(
        results.iter().filter(|one| one["messageId"].is_string()).count(),
        100
    );
    assert!(held_messages(node).await >= 100);
}
