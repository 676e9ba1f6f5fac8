//! Finding a message by the id that its send returned.

use std::time::Duration;

use laneway_node::EncryptionKey;
use laneway_node::messages::{DEFAULT_PROJECT, QueuePatch, QueueRef};
use laneway_node::test_util::eventually;
use serde_json::{Value, json};

use super::{
    access, assert_error, call, call_with, column, create, get, receive, send, send_to_slot, settle,
};
use crate::broker::{Broker, messages};

fn id_of(sent: &Value) -> &str {
    let id = sent["messageId"].as_str();
    id.or_else(|| sent["message_id"].as_str()).unwrap()
}

async fn find(broker: &Broker, sent: &Value) -> Value {
    let response = broker.get(&format!("/v1/messages/{}", id_of(sent))).await;
    response.expect(200).json()
}

async fn summary(broker: &Broker, sent: &Value) -> Value {
    let found = find(broker, sent).await;
    json!([found["queue"], found["state"], found["waitingFor"], found["body"]])
}

async fn until_state(broker: &Broker, sent: &Value, state: &str) {
    let target = format!("/v1/messages/{}", id_of(sent));
    broker.until(&target, |found| found["state"] == state).await;
}

async fn with_dead_letter_queue() -> Broker {
    let broker = Broker::start().await;
    create_queues(&broker, false).await;
    broker
}

async fn create_queues(broker: &Broker, resets_age: bool) {
    create(broker, json!({"name": "dead"})).await;
    let redrive = json!({"deadLetterQueue": "dead", "maxReceiveCount": 1});
    create(broker, json!({"name": "jobs", "redrive": redrive})).await;
    let patch = QueuePatch {
        dead_letter_resets_age: Some(resets_age),
        ..QueuePatch::default()
    };
    let jobs = QueueRef::new(DEFAULT_PROJECT, "jobs");
    broker
        .node
        .message_queues()
        .update_queue(&jobs, patch)
        .await
        .unwrap();
}

async fn redrive(broker: &Broker) {
    let fast = json!({"maxMessagesPerSecond": 10_000});
    call(broker, "POST /dead/redrives", fast).await.expect(201);
    let is_done = |page: &Value| page["redrives"][0]["status"] != "running";
    broker.until("/v1/queues/dead/redrives", is_done).await;
}

/// Fails the next `count` messages.
async fn fail(broker: &Broker, count: usize) {
    let mut left = count;
    while left > 0 {
        let options = json!({"maxMessages": left.min(100), "waitTime": 20});
        let received = call(broker, "POST /jobs/receive", options)
            .await
            .expect(200)
            .json();
        let nack = |message: &Value| json!({"receipt": message["receipt"], "error": "boom <b>"});
        let nacks: Vec<_> = messages(&received).into_iter().map(nack).collect();
        left -= nacks.len();
        settle(broker, "jobs/nack", nacks.into()).await;
    }
}

async fn replay(broker: &Broker, queue: &str, sent: &Value) -> u16 {
    let target = format!("/v1/dead-letters/messages/{}/replay?queue={queue}", id_of(sent));
    broker.post(&target, &json!({})).await.status
}

#[tokio::test(start_paused = true)]
async fn a_message_is_found_in_every_state_until_its_ack() {
    let broker = with_dead_letter_queue().await;
    let held = send(&broker, "jobs", json!([{"body": "held"}])).await;
    let received = receive(&broker, "jobs").await;
    let sent = json!([
        {"body": "plain"},
        {"body": "urgent", "priority": 5},
        {"body": "later", "delay": 3600},
        {"body": "old", "uniqueKey": "k", "priority": 5},
    ]);
    let sent = send(&broker, "jobs", sent).await;
    let replacement = json!([{"body": "new", "uniqueKey": "k", "priority": 5, "onDuplicate": "replace"}]);
    send(&broker, "jobs", replacement).await;
    for (sent, expected) in [
        (&held[0], json!(["jobs", "inFlight", null, "held"])),
        (&sent[0], json!(["jobs", "waiting", "priority", "plain"])),
        (&sent[1], json!(["jobs", "waiting", null, "urgent"])),
        (&sent[2], json!(["jobs", "delayed", "time", "later"])),
        (&sent[3], json!(["jobs", "waiting", null, "new"])),
    ] {
        assert_eq!(summary(&broker, sent).await, expected);
    }
    let later = format!("/jobs/messages/{}", id_of(&sent[2]));
    call(&broker, &format!("PATCH {later}"), json!({"delay": 0}))
        .await
        .expect(200);
    until_state(&broker, &sent[2], "waiting").await;
    assert_eq!(get(&broker, &later).await["body"], "later");

    settle(&broker, "jobs/ack", column(&received, "/receipt")).await;
    let gone = broker.get(&format!("/v1/messages/{}", id_of(&held[0]))).await;
    assert_error(&gone, 404, "message_not_found");
    assert!(gone.body.contains("acknowledged"), "{gone:?}");
    let malformed = broker.get("/v1/queues/jobs/messages/17").await.expect(400);
    assert!(malformed.body.contains("a UUID such as"), "{malformed:?}");
    let elsewhere = broker
        .get(&format!("/v1/queues/dead/messages/{}", id_of(&sent[0])))
        .await;
    assert_error(&elsewhere, 404, "message_not_found");
    let unknown = broker
        .get(&format!("/v1/messages/{}?queue=no", id_of(&sent[0])))
        .await;
    assert_error(&unknown, 404, "queue_not_found");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_is_found_while_it_moves_to_its_dead_letter_queue() {
    let broker = with_dead_letter_queue().await;
    for _ in 0..laneway_rig::cases(10, 100) {
        let sent = send(&broker, "jobs", json!([{"body": "x"}])).await;
        // `find` fails if the message is missing even once.
        let follow = async || while find(&broker, &sent[0]).await["state"] != "deadLetter" {};
        let moved = async { tokio::join!(fail(&broker, 1), follow(), follow(), follow()) };
        tokio::time::timeout(Duration::from_secs(30), moved)
            .await
            .unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_id_follows_a_message_through_dead_letters_replays_and_a_restart() {
    let broker = with_dead_letter_queue().await;
    // More than a search without the index would read.
    let filler = vec![json!({"body": "filler"}); 100];
    for _ in 0..25 {
        send(&broker, "jobs", filler.clone().into()).await;
    }
    let sent = send(&broker, "jobs", json!([{"body": "mine", "delay": 1}])).await;
    let sent = &sent[0];
    fail(&broker, 2_501).await;
    until_state(&broker, sent, "deadLetter").await;
    let broker = broker.restart().await;
    let found = get(&broker, &format!("/jobs/messages/{}", id_of(sent))).await;
    assert_eq!(
        ["queue", "sourceQueue", "body", "error", "attempts"].map(|field| found[field].clone()),
        [
            json!("dead"),
            json!("jobs"),
            json!("mine"),
            json!("boom <b>"),
            json!(1)
        ]
    );
    let page = broker
        .get(&format!("/console/views/message?id={}", id_of(sent)))
        .await;
    let html = page.expect(200).body;
    assert!(
        html.contains("boom &lt;b&gt;") && html.contains("Edit and replay"),
        "{html}"
    );

    assert_eq!(replay(&broker, "jobs", sent).await, 200);
    assert_eq!(
        summary(&broker, sent).await,
        json!(["jobs", "waiting", null, "mine"])
    );
    assert_eq!(replay(&broker, "jobs", sent).await, 404);
    fail(&broker, 1).await;
    until_state(&broker, sent, "deadLetter").await;

    assert_eq!(replay(&broker, "dead", sent).await, 200);
    let by_operator = format!("/v1/lanes/dead-letter?queue=jobs&messageId={}", id_of(sent));
    broker.post(&by_operator, &json!({})).await.expect(200);
    assert_eq!(
        summary(&broker, sent).await,
        json!(["dead", "deadLetter", null, "mine"])
    );

    redrive(&broker).await;
    assert_eq!(
        summary(&broker, sent).await,
        json!(["jobs", "waiting", null, "mine"])
    );
}

#[tokio::test(start_paused = true)]
async fn an_encrypted_fifo_message_waits_for_its_group() {
    let broker = Broker::start_with_keys(&[EncryptionKey([7; 32])]).await;
    create(
        &broker,
        json!({"name": "q", "type": "fifo", "encryptionEnabled": true}),
    )
    .await;
    let message = |body| json!([{"body": body, "groupId": "g", "dedupId": body}]);
    send(&broker, "q", message("first")).await;
    receive(&broker, "q").await;
    let sent = send(&broker, "q", message("second")).await;
    assert_eq!(
        summary(&broker, &sent[0]).await,
        json!(["q", "waiting", "group", "second"])
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lane_message_has_a_state_for_each_consumer_group() {
    let broker = Broker::start().await;
    let item = |id| json!({"queue": "q", "partition": "p", "transactionId": id, "payload": id});
    let sent = broker.push_items(&json!([item("a"), item("b")])).await;
    assert_eq!(
        summary(&broker, &sent[1]).await,
        json!(["q", "waiting", null, "\"b\""])
    );
    let query = |group| format!("consumerGroup={group}&subscriptionMode=all&batch=1");
    let popped = broker.pop("q", &query("done")).await;
    broker.ack(&popped, &messages(&popped), "completed").await;
    broker.pop("q", &query("busy")).await;
    broker.make_dead_letter("q", &query("failed")).await;
    let states = async |sent: &Value| {
        let progress = find(&broker, sent).await["progress"].take();
        json!([
            column(&progress, "/consumerGroup"),
            column(&progress, "/state"),
            column(&progress, "/waitingFor")
        ])
    };
    assert_eq!(
        states(&sent[0]).await,
        json!([
            ["failed", "busy", "done"],
            ["deadLetter", "inFlight", "settled"],
            [null, null, null]
        ])
    );
    assert_eq!(
        states(&sent[1]).await,
        json!([
            ["done", "busy", "failed"],
            ["waiting", "waiting", "waiting"],
            [null, "group", null]
        ])
    );
    let page = broker
        .get(&format!("/console/views/message?id={}", id_of(&sent[0])))
        .await;
    assert!(page.expect(200).body.contains("End lease"));

    assert_eq!(replay(&broker, "q", &sent[1]).await, 404);
    assert_eq!(replay(&broker, "q", &sent[0]).await, 200);
    let purge = broker.post("/api/v1/resources/queues/q/purge", &json!({})).await;
    purge.expect(200);
    assert_eq!(find(&broker, &sent[1]).await["body"], Value::Null);
}

#[tokio::test(start_paused = true)]
async fn a_redriven_message_keeps_its_place_among_those_of_its_send() {
    let broker = with_dead_letter_queue().await;
    let sent = send(
        &broker,
        "jobs",
        json!([{"body": "a"}, {"body": "b"}, {"body": "c"}]),
    )
    .await;
    let received = receive(&broker, "jobs").await;
    let second = received
        .as_array()
        .unwrap()
        .iter()
        .find(|message| message["body"] == "b");
    settle(&broker, "jobs/nack", json!([second.unwrap()["receipt"]])).await;
    until_state(&broker, &sent[1], "deadLetter").await;
    redrive(&broker).await;
    let listed = get(&broker, "/jobs/messages").await;
    assert_eq!(column(&listed["messages"], "/body"), json!(["a", "b", "c"]));
}

#[tokio::test(start_paused = true)]
async fn messages_are_found_after_a_split() {
    let broker = Broker::start().await;
    let mut expected = Vec::new();
    create_queues(&broker, true).await;
    for body in 0..12 {
        let sent = send_to_slot(&broker, "jobs", body, json!([{"body": body.to_string()}])).await[0].take();
        fail(&broker, 1).await;
        until_state(&broker, &sent, "deadLetter").await;
        expected.push((sent, json!(["dead", "deadLetter", null, body.to_string()])));
    }
    for (sent, summary) in &mut expected[..6] {
        assert_eq!(replay(&broker, "jobs", sent).await, 200);
        (summary[0], summary[1]) = (json!("jobs"), json!("waiting"));
    }
    for body in 0..12 {
        let sent = send_to_slot(&broker, "jobs", 12 + body, json!([{"body": "new"}])).await[0].take();
        expected.push((sent, json!(["jobs", "waiting", null, "new"])));
        let item = json!([{"queue": "lanes", "partition": body.to_string(), "payload": body}]);
        let sent = broker.push_items(&item).await.remove(0);
        expected.push((sent, json!(["lanes", "waiting", null, body.to_string()])));
    }
    let growth = broker.node.growth();
    growth.grow(6, false).await.unwrap();
    eventually(async || (growth.status().await.ok()?.partitions == 6).then_some(())).await;
    for (sent, expected) in &expected {
        assert_eq!(&summary(&broker, sent).await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_key_finds_only_what_it_may_peek_at() {
    let (broker, node) = &Broker::start_with_api_keys().await;
    let owner = &access::key(node, "default", "admin", None).await;
    let request = async |key: &str, method, target: &str, body: Value| {
        let mut client = broker.client().await;
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        client.send_with(method, target, key, &body).await;
        client.answer(method).await
    };
    let redrive = json!({"deadLetterQueue": "dead", "maxReceiveCount": 1});
    for settings in [
        json!({"name": "dead"}),
        json!({"name": "jobs", "redrive": redrive}),
    ] {
        call_with(broker, owner, "POST", settings).await.expect(201);
    }
    let batch = json!({"messages": [{"body": "secret"}, {"body": "secret"}]});
    let sent = call_with(broker, owner, "POST /jobs/messages", batch).await;
    let sent = sent.expect(201).json()["messages"].take();
    let target = format!("/v1/lanes/dead-letter?queue=jobs&messageId={}", id_of(&sent[1]));
    request(owner, "POST", &target, json!({})).await.expect(200);
    let items = json!({"items": [{"queue": "lanes", "payload": "secret"}]});
    let pushed = request(owner, "POST", "/api/v1/push", items).await.json();

    // The statuses for the waiting message, the dead letter and the lane's message.
    for (project, role, pattern, statuses) in [
        ("default", "operator", None, [200, 200, 200]),
        ("default", "operator", Some("jobs"), [200, 404, 404]),
        ("default", "operator", Some("lanes"), [404, 404, 200]),
        ("default", "producer", None, [403, 403, 403]),
        ("other", "admin", None, [404, 404, 404]),
    ] {
        let key = access::key(node, project, role, pattern).await;
        let messages = [(&sent[0], "jobs"), (&sent[1], "jobs"), (&pushed[0], "lanes")];
        for ((sent, queue), status) in messages.into_iter().zip(statuses) {
            let target = format!("/v1/messages/{}", id_of(sent));
            let anywhere = request(&key, "GET", &target, Value::Null).await.expect(status);
            let named = request(&key, "GET", &format!("{target}?queue={queue}"), Value::Null).await;
            for response in [anywhere, named] {
                assert_eq!(response.body.contains("secret"), status == 200, "{response:?}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_lane_message_of_a_timer_or_schedule_is_found_in_its_named_queue() {
    let broker = Broker::start().await;
    broker.push_numbers("q", "p", 0..3).await;
    let spec = json!({"every": 86_400, "queue": "q", "lane": "p", "message": {"body": "7"}});
    broker
        .request("PUT", "/v1/schedules/s", &spec.to_string())
        .await
        .expect(201);
    let run = broker.post("/v1/schedules/s/run", &json!({})).await.json();
    let target = format!("/v1/messages/{}", id_of(&run));
    assert!(
        broker
            .get(&target)
            .await
            .expect(404)
            .body
            .contains("name that queue")
    );
    let found = broker.get(&format!("{target}?queue=q")).await.expect(200).json();
    assert_eq!(json!([found["body"], found["offset"]]), json!(["7", 3]));

    let timer = |key: &str, delay_ms: u64| json!({"op": "schedule", "queue": "q", "timerKey": key, "txn": key, "delayMs": delay_ms, "payload": "OA=="});
    let timers = json!({"operations": [timer("soon", 1), timer("late", 3_600_000)]});
    let timers = broker.post("/api/v1/timers", &timers).await.expect(200).json();
    let target = |timer: usize| format!("/v1/messages/{}?queue=q", id_of(&timers["results"][timer]));
    broker
        .until("/api/v1/resources/state", |totals| totals["timers"] == 1)
        .await;
    assert_eq!(broker.get(&target(0)).await.expect(200).json()["body"], "8");
    assert_error(&broker.get(&target(1)).await, 404, "message_not_found");
    for _ in 0..12 {
        let item = json!([{"queue": "q", "partition": "p", "payload": "x".repeat(800_000)}]);
        broker.push_items(&item).await;
    }
    // A timer's id is random, and may look like that of a deleted lane. This one has the same time, and does
    // not.
    let unknown = format!("{}-7fff-bfff-ffffffffffff", &id_of(&run)[..13]);
    let response = broker.get(&format!("/v1/messages/{unknown}?queue=q")).await;
    assert_error(&response, 409, "search_incomplete");
}

#[tokio::test(start_paused = true)]
async fn celery_task_is_found_by_its_own_id() {
    let broker = with_dead_letter_queue().await;
    let id = |at: u32| format!("d9078da5-9915-40a0-bfa1-{at:012}");
    let task = |at: u32| json!({"body": at.to_string(), "attributes": {"task": "add", "id": id(at)}, "delay": at % 2 * 3_600});
    let sent = send(&broker, "jobs", (0..100).map(task).collect()).await;
    for (at, state) in [(98, "waiting"), (99, "delayed")] {
        let found = find(&broker, &json!({"messageId": id(at)})).await;
        assert_eq!(found["messageId"], sent[at as usize]["messageId"]);
        assert_eq!(found["state"], state);
    }
    for target in [id(100), format!("{}?queue=dead", id(98))] {
        broker.get(&format!("/v1/messages/{target}")).await.expect(404);
    }
}
