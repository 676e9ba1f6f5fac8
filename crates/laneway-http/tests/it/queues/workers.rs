//! Receives that carry acks, and dead-lettering by receipt.

use serde_json::{Value, json};

use super::{assert_error, call, column, create, get, receive, send, settle};
use crate::broker::Broker;

async fn fifo_with_three(broker: &Broker, settings: Value) {
    create(broker, settings).await;
    let message = |n| json!({"body": n, "groupId": "g", "dedupId": n});
    send(broker, "q", ["0", "1", "2"].map(message).into()).await;
}

async fn log_entries(broker: &Broker) -> u64 {
    broker.applied_indexes().await.iter().sum()
}

#[tokio::test(start_paused = true)]
async fn ack_and_receive_of_the_group_it_frees_are_one_entry() {
    let broker = Broker::start().await;
    create(&broker, json!({"name": "q", "type": "fifo"})).await;
    let messages = (0..10).map(|n| json!({"body": n.to_string(), "groupId": "g", "dedupId": n.to_string()}));
    send(&broker, "q", messages.collect()).await;
    let mut response = call(&broker, "POST /q/receive", json!({})).await.json();
    assert_eq!(response.get("acks"), None);
    let mut entries = Vec::new();
    for n in 1..10 {
        let (ack, before) = (
            column(&response["messages"], "/receipt"),
            log_entries(&broker).await,
        );
        response = call(&broker, "POST /q/receive", json!({"ack": ack})).await.json();
        entries.push(log_entries(&broker).await - before);
        assert_eq!(column(&response["acks"], "/ok"), json!([true]));
        assert_eq!(column(&response["messages"], "/body"), json!([n.to_string()]));
    }
    // Background work may add an entry to some rounds.
    assert_eq!(entries.iter().min(), Some(&1), "{entries:?}");
}

#[tokio::test(start_paused = true)]
async fn bad_receive_applies_no_ack_and_a_bad_receipt_fails_alone() {
    let broker = Broker::start().await;
    create(&broker, json!({"name": "q"})).await;
    send(&broker, "q", json!([{"body": "a"}])).await;
    let receipt = receive(&broker, "q").await[0]["receipt"].take();
    for body in [
        json!({"ack": [receipt], "waitTime": 1}),
        json!({"ack": [receipt], "maxMessages": 0}),
    ] {
        assert_eq!(call(&broker, "POST /q/receive", body).await.status, 400);
    }
    let too_many = call(&broker, "POST /q/receive", json!({"ack": vec![&receipt; 101]})).await;
    assert!(too_many.status >= 400, "{too_many:?}");
    assert_eq!(
        column(&get(&broker, "/q/messages").await["messages"], "/body"),
        json!(["a"])
    );
    let response = call(&broker, "POST /q/receive", json!({"ack": ["x", receipt]}))
        .await
        .json();
    assert_eq!(column(&response["acks"], "/ok"), json!([false, true]));
    assert_eq!(response["messages"], json!([]));
    let missing = call(&broker, "POST /none/receive", json!({"ack": [receipt]})).await;
    assert_error(&missing, 404, "queue_not_found");
}

#[tokio::test(start_paused = true)]
async fn dead_letter_moves_the_message_of_a_live_receipt() {
    let broker = Broker::start().await;
    create(&broker, json!({"name": "dead", "type": "fifo"})).await;
    let redrive = json!({"deadLetterQueue": "dead", "maxReceiveCount": 5});
    fifo_with_three(&broker, json!({"name": "q", "type": "fifo", "redrive": redrive})).await;
    let receipts = column(&receive(&broker, "q").await, "/receipt");
    let reject = async |at: usize| {
        let items = json!([{"receipt": receipts[at], "error": "why"}]);
        settle(&broker, "q/dead-letter", items).await[0].take()
    };
    assert_eq!(reject(0).await["ok"], true);
    assert_eq!(reject(0).await["error"]["code"], "receipt_expired");
    assert_eq!(reject(2).await["ok"], false, "message 1 is not settled");
    assert_eq!(
        settle(&broker, "q/ack", json!([receipts[1]])).await[0]["ok"],
        true
    );
    let dead = receive(&broker, "dead").await;
    assert_eq!(column(&dead, "/body"), json!(["0"]));
    assert_eq!(dead[0]["attributes"]["laneway.deadLetterReason"], "why");
    assert_eq!(
        column(&get(&broker, "/q/messages").await["messages"], "/body"),
        json!(["2"])
    );
}

#[tokio::test(start_paused = true)]
async fn dead_letter_is_a_nack_without_a_dead_letter_queue() {
    let broker = Broker::start().await;
    create(&broker, json!({"name": "q"})).await;
    send(&broker, "q", json!([{"body": "a"}])).await;
    let receipts = column(&receive(&broker, "q").await, "/receipt");
    assert_eq!(settle(&broker, "q/dead-letter", receipts).await[0]["ok"], true);
    assert_eq!(receive(&broker, "q").await[0]["receiveCount"], 2);
}
