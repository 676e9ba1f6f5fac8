//! Transactions that acknowledge and send on message queues.

use laneway_node::EncryptionKey;
use serde_json::{Value, json};

use super::{column, put, with};
use crate::broker::Broker;
use crate::client::Answer;

impl Broker {
    async fn declare(&self, settings: Value) {
        self.post("/v1/queues", &settings).await.expect(201);
    }

    /// Receives until it has this many messages.
    async fn take_messages(&self, queue: &str, count: usize) -> Value {
        let (target, mut all) = (format!("/v1/queues/{queue}/receive"), Vec::new());
        while all.len() < count {
            let request = json!({"maxMessages": count - all.len(), "waitTime": 20, "visibilityTimeout": 600});
            let body = self.post(&target, &request).await.expect(200).json();
            let batch = body["messages"].as_array().unwrap();
            assert!(!batch.is_empty(), "{queue} has only {all:?}");
            all.extend(batch.iter().cloned());
        }
        all.into()
    }

    async fn stored_messages(&self, queue: &str) -> Value {
        let page = self.get(&format!("/v1/queues/{queue}/messages")).await;
        page.expect(200).json()["messages"].take()
    }

    /// Posts a transaction as the libraries do.
    pub(crate) async fn transact_checked(&self, body: &Value) -> Answer {
        let (mut client, header) = (self.client().await, "laneway-check-kind: 1\r\n");
        client
            .send_with("POST", "/api/v1/transaction", header, &body.to_string())
            .await;
        client.answer("POST").await
    }
}

fn send(queue: &str, message: &Value) -> Value {
    json!({"type": "sendMessage", "queue": queue, "message": message})
}

fn ack(queue: &str, message: &Value) -> Value {
    json!({"type": "ackMessage", "queue": queue, "receipt": message["receipt"]})
}

#[tokio::test(start_paused = true)]
async fn ack_and_send_commit_with_kv_timers_and_lanes_or_not_at_all() {
    // Through a node that leads nothing, so that every part goes to a peer.
    let (_leader, others) = Broker::start_spread::<3>().await;
    let broker = &others[0];
    broker.declare(json!({"name": "jobs"})).await;
    broker.declare(json!({"name": "emails"})).await;
    broker
        .transact(json!({"operations": [send("jobs", &json!({"body": "job"}))]}))
        .await;
    let job = broker.take_messages("jobs", 1).await[0].take();
    let incr =
        |key: u8| json!({"op": "incr", "ns": "n", "key": key.to_string(), "delta": 1, "forever": true});
    let body = json!({
        "operations": [
            ack("jobs", &job),
            {"type": "push", "queue": "log", "payload": 1},
            send("emails", &json!({"body": "hello", "attributes": {"a": "b"}})),
        ],
        "kv": (0..8).map(incr).chain([put("value", json!("text"))]).collect::<Value>(),
        "timers": [{"op": "schedule", "queue": "later", "timerKey": "k", "delayMs": 3_600_000, "txn": "t", "payload": "MQ=="}],
    });

    let failing = json!({"kv": [with(&put("absent", json!(1)), &json!({"expect": 5, "required": true}))]});
    let failed = broker.transact(with(&body, &failing)).await;
    assert_eq!(
        (&failed["reason"], &failed["failedIndex"]),
        (&json!("kv_precondition"), &json!(3))
    );
    assert_eq!(broker.stored_messages("emails").await, json!([]));

    let results = broker.transact(body.clone()).await["results"].take();
    let types = column(&results, "type");
    assert_eq!(
        types.as_array().unwrap()[..4],
        ["ackMessage", "push", "sendMessage", "kv"]
    );
    let repeated = broker.transact(body).await;
    assert_eq!(repeated["reason"], "ack_rejected");
    assert!(
        repeated["error"]
            .as_str()
            .unwrap()
            .contains("no longer in the queue"),
        "{repeated}"
    );

    assert_eq!(broker.stored_messages("jobs").await, json!([]));
    let emails = broker.stored_messages("emails").await;
    assert_eq!(column(&emails, "messageId"), json!([results[2]["messageId"]]));
    assert_eq!(
        (&emails[0]["body"], &emails[0]["attributes"]),
        (&json!("hello"), &json!({"a": "b"}))
    );
    assert_eq!(broker.pop_all("log", "").await.len(), 1);
    let reads = ["7", "value"].map(|key| json!({"op": "get", "ns": "n", "key": key}));
    assert_eq!(
        column(&broker.call("kv", json!(reads)).await, "value"),
        json!([1, "text"])
    );
}

#[tokio::test(start_paused = true)]
async fn sends_keep_their_options_order_and_dedup_ids() {
    let broker = Broker::start().await;
    broker.declare(json!({"name": "fifo", "type": "fifo"})).await;
    let in_group = |id: &str| send("fifo", &json!({"body": id, "groupId": "g", "dedupId": id}));
    let operations = ["b", "a", "b", "c"].map(in_group);
    let results = broker.transact(json!({"operations": operations})).await["results"].take();
    assert_eq!(column(&results, "duplicate"), json!([false, false, true, false]));
    let again = broker
        .transact(json!({"operations": [in_group("d"), in_group("a")]}))
        .await;
    assert_eq!(again["reason"], "duplicate");
    let plain = json!({"messages": [{"body": "x", "groupId": "g", "dedupId": "c"}]});
    let plain = broker
        .post("/v1/queues/fifo/messages", &plain)
        .await
        .expect(201)
        .json();
    assert_eq!(plain["messages"][0]["messageId"], results[3]["messageId"]);
    assert_eq!(
        column(&broker.stored_messages("fifo").await, "body"),
        json!(["b", "a", "c"])
    );

    broker.declare(json!({"name": "jobs"})).await;
    let job = json!({"body": "x", "delay": 3_600, "priority": 7, "ttl": 60, "uniqueKey": "k"});
    for duplicate in [false, true] {
        let response = broker.transact(json!({"operations": [send("jobs", &job)]})).await;
        assert_eq!(response["results"][0]["duplicate"], duplicate, "{response}");
    }
    let jobs = broker.stored_messages("jobs").await;
    assert_eq!(
        (column(&jobs, "state"), column(&jobs, "priority")),
        (json!(["delayed"]), json!([7]))
    );
    assert!(jobs[0]["expiresAt"].is_string(), "{jobs}");
}

#[tokio::test(start_paused = true)]
async fn bad_operations_are_named_and_nothing_is_done() {
    let broker = Broker::start().await;
    broker.declare(json!({"name": "jobs"})).await;
    let good = send("jobs", &json!({"body": "x"}));
    for (bad, named) in [
        (send("jobs", &json!({"body": "x", "groupId": "g"})), "groupId"),
        (send("jobs", &json!({"body": "x", "priority": 10})), "priority"),
        (send("jobs", &json!({"body": "x", "colour": 1})), "colour"),
        (with(&good, &json!({"delay": 5})), "delay"),
        (json!({"type": "ackMessage", "queue": "jobs"}), "receipt"),
    ] {
        let response = broker
            .post("/api/v1/transaction", &json!({"operations": [good, bad]}))
            .await;
        let response = response.expect(400);
        assert!(response.body.contains(named), "{response:?}");
    }
    for (bad, reason) in [
        (send("missing", &json!({"body": "x"})), "queue_not_found"),
        (ack("jobs", &json!({"receipt": "x"})), "ack_rejected"),
        (ack("jobs", &json!({"receipt": "f".repeat(48)})), "ack_rejected"),
    ] {
        assert_eq!(
            broker.transact(json!({"operations": [good, bad]})).await["reason"],
            reason
        );
    }
    broker
        .post("/api/v1/transaction", &json!({"operations": vec![good; 1_001]}))
        .await
        .expect(400);
    assert_eq!(broker.stored_messages("jobs").await, json!([]));
}

#[tokio::test(start_paused = true)]
async fn checked_push_goes_to_the_message_queue_of_its_name() {
    let broker = Broker::start().await;
    broker.declare(json!({"name": "emails"})).await;
    let push = |queue| json!({"type": "push", "queue": queue, "transactionId": "t", "payload": {"a": 1}, "headers": {"h": "v"}});
    let body = json!({"operations": [push("emails"), push("log")]});
    let results = broker.transact_checked(&body).await.expect(200).json()["results"].take();
    assert_eq!(column(&results, "queueName"), json!(["emails", "log"]));
    let email = broker.take_messages("emails", 1).await[0].take();
    assert_eq!(
        [&email["messageId"], &email["body"], &email["attributes"]],
        [&results[0]["messageId"], &json!(r#"{"a":1}"#), &json!({"h": "v"})]
    );
    let repeat = json!({"operations": [push("emails")]});
    assert_eq!(
        broker.transact_checked(&repeat).await.json()["reason"],
        "duplicate"
    );
    let timer = json!({"op": "schedule", "queue": "emails", "timerKey": "k", "delayMs": 1, "txn": "t", "payload": "MQ=="});
    broker
        .transact_checked(&json!({"timers": [timer]}))
        .await
        .expect(409);
    let lane_queues = async || {
        column(
            &broker.get("/api/v1/resources/queues").await.json()["queues"],
            "name",
        )
    };
    assert_eq!(lane_queues().await, json!(["log"]));

    // Queen's clients send no header.
    broker.transact(repeat).await;
    assert_eq!(lane_queues().await.as_array().unwrap().len(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sends_to_an_encrypted_queue_are_not_stored_in_the_clear() {
    const SECRET: &str = "the moon is made of cheese";
    let broker = Broker::start_with_keys(&[EncryptionKey([7; 32])]).await;
    broker
        .declare(json!({"name": "secrets", "encryptionEnabled": true}))
        .await;
    let kv: Value = (0..8)
        .map(|key| put(&key.to_string(), json!("in the clear")))
        .collect();
    broker
        .transact(json!({"operations": [send("secrets", &json!({"body": SECRET}))], "kv": kv}))
        .await;
    assert_eq!(broker.take_messages("secrets", 1).await[0]["body"], SECRET);
    assert!(broker.holds(b"in the clear") && !broker.holds(SECRET.as_bytes()));
}
