//! What a message and its dead letter keep of their failures.

use laneway_node::EncryptionKey;
use serde_json::{Value, json};

use super::{call, column, create, receive, send, settle};
use crate::broker::{Broker, ack_item, messages};

const MESSAGE_LETTERS: &str = "/v1/dead-letters/messages?kind=message&queue=dead";
const LANE_LETTERS: &str = "/v1/dead-letters/messages?kind=lane&queue=q";
const GROUP: &str = "consumerGroup=g&subscriptionMode=all&wait=true";

/// Sends a message to `jobs`, whose dead letters go to `dead`, and returns where to look it up.
async fn one_job(broker: &Broker, attempts: u32, encrypted: bool) -> String {
    create(broker, json!({"name": "dead"})).await;
    let redrive = json!({"deadLetterQueue": "dead", "maxReceiveCount": attempts});
    let settings = json!({"name": "jobs", "redrive": redrive, "encryptionEnabled": encrypted});
    create(broker, settings).await;
    let sent = send(broker, "jobs", json!([{"body": "x", "attributes": {"k": "v"}}])).await;
    format!("/v1/messages/{}", sent[0]["messageId"].as_str().unwrap())
}

async fn fail_job(broker: &Broker, verb: &str, error: &str, stack: &str) {
    let received = call(broker, "POST /jobs/receive", json!({"waitTime": 20})).await;
    let receipt = received.expect(200).json()["messages"][0]["receipt"].take();
    let nack = json!([{"receipt": receipt, "error": error, "errorClass": "KeyError", "stack": stack}]);
    assert_eq!(settle(broker, &format!("jobs/{verb}"), nack).await[0]["ok"], true);
}

/// Returns where to look the message up.
async fn fail_in_lane(broker: &Broker, status: &str, stack: Value) -> String {
    let popped = broker.pop("q", GROUP).await;
    let message = messages(&popped)[0];
    let mut ack = ack_item(message, status);
    (ack["consumerGroup"], ack["error"]) = ("g".into(), status.into());
    (ack["errorClass"], ack["stack"]) = ("TypeError".into(), stack);
    let results = broker.post("/api/v1/ack", &ack).await.expect(200).json();
    assert_eq!(results[0]["success"], true);
    format!("/v1/messages/{}", message["id"].as_str().unwrap())
}

async fn letter(broker: &Broker, target: &str) -> Value {
    broker.until(target, |page| page["messages"][0].is_object()).await;
    broker.get(target).await.json()["messages"][0].take()
}

async fn looked_up(broker: &Broker, target: &str) -> Value {
    broker.get(target).await.expect(200).json()["progress"][0]["failures"].take()
}

#[tokio::test(start_paused = true)]
async fn a_dead_letter_keeps_its_last_failures_until_its_replay() {
    let broker = Broker::start().await;
    let target = one_job(&broker, 7, false).await;
    for attempt in 1..=6 {
        let stack = format!("top {attempt} {} bottom", "é".repeat(9_000));
        fail_job(&broker, "nack", &format!("e{attempt}"), &stack).await;
    }
    assert_eq!(
        column(&looked_up(&broker, &target).await, "/attempt"),
        json!([2, 3, 4, 5, 6])
    );
    let options = json!({"waitTime": 20, "visibilityTimeout": 1});
    call(&broker, "POST /jobs/receive", options).await.expect(200);
    letter(&broker, MESSAGE_LETTERS).await;

    let broker = broker.restart().await;
    let letter = letter(&broker, MESSAGE_LETTERS).await;
    let failures = &letter["failures"];
    assert_eq!(
        column(failures, "/error"),
        json!(["e3", "e4", "e5", "e6", "lease expired"])
    );
    assert_eq!(
        column(failures, "/expired"),
        json!([false, false, false, false, true])
    );
    assert_eq!(
        [&failures[2]["errorClass"], &failures[2]["stack"]],
        [&json!("KeyError"), &Value::Null]
    );
    let stack = failures[3]["stack"].as_str().unwrap();
    assert!(stack.starts_with("top 6") && stack.ends_with("bottom") && stack.len() <= 4_096);
    assert!(failures[3]["at"].as_str() < failures[4]["at"].as_str());

    // Consumers of the dead-letter queue neither see the failures nor change them.
    let received = receive(&broker, "dead").await;
    assert!(!received.to_string().contains("failures"), "{received}");
    assert_eq!(received[0]["attributes"]["k"], "v");
    settle(&broker, "dead/nack", column(&received, "/receipt")).await;
    assert_eq!(&looked_up(&broker, &target).await, failures);

    let replay = format!(
        "/v1/dead-letters/messages/{}/replay?queue=jobs",
        letter["id"].as_str().unwrap()
    );
    broker.post(&replay, &json!({})).await.expect(200);
    assert_eq!(looked_up(&broker, &target).await, json!([]));
    assert_eq!(receive(&broker, "jobs").await[0]["attributes"], json!({"k": "v"}));
}

#[tokio::test(start_paused = true)]
async fn a_lane_keeps_failures_and_expired_leases() {
    let broker = Broker::start().await;
    broker.push_numbers("q", "p", 0..1).await;
    let target = fail_in_lane(&broker, "failed", "at f".into()).await;
    assert_eq!(looked_up(&broker, &target).await[0]["stack"], "at f");
    broker.pop("q", &format!("{GROUP}&leaseSeconds=1")).await;
    // These routes have always ignored other keys, whatever their type.
    fail_in_lane(&broker, "dlq", json!(["at g"])).await;
    let failures = letter(&broker, LANE_LETTERS).await["failures"].take();
    assert_eq!(
        column(&failures, "/error"),
        json!(["failed", "lease expired", "dlq"])
    );
    assert_eq!(column(&failures, "/errorClass"), json!(["TypeError", null, null]));
    assert_eq!(looked_up(&broker, &target).await, failures);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn encrypted_queues_store_no_stack_in_the_clear() {
    const STACK: &str = "in charge(card=4111111111111111)";
    let broker = Broker::start_with_keys(&[EncryptionKey([7; 32])]).await;
    one_job(&broker, 5, true).await;
    fail_job(&broker, "dead-letter", "declined", STACK).await;
    let options = json!({"queue": "q", "options": {"encryptionEnabled": true}});
    broker.post("/api/v1/configure", &options).await.expect(200);
    broker.push_numbers("q", "p", 0..1).await;
    fail_in_lane(&broker, "dlq", STACK.into()).await;
    for target in [MESSAGE_LETTERS, LANE_LETTERS] {
        assert_eq!(letter(&broker, target).await["failures"][0]["stack"], STACK);
    }
    assert!(broker.holds(b"KeyError") && !broker.holds(STACK.as_bytes()));
}
