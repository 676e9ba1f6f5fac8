//! Outcomes: limits without a dead-letter queue, reasons, one commit, and watches.

use std::time::Duration;

use futures_util::future::join_all;
use laneway_node::PlacementChange;
use laneway_node::budget::ResponseBudget;
use laneway_node::messages::{DeliveryLog, Extras, LogLine, QueueRef, SettleAction, SettleRequest};
use laneway_node::test_util::{TestCluster, until};
use tokio::time::Instant;

use super::*;

fn named(name: &str, attempts: u32) -> Value {
    json!({"body": "{}", "keep": "1h", "maxAttempts": attempts, "attributes": {"job": name}})
}

async fn job_of(broker: &Broker, message: &Value) -> Value {
    read(broker, &path("jobs", &message["job"]["id"])).await
}

async fn until_failed(broker: &Broker, message: &Value) {
    let target = path("jobs", &message["job"]["id"]);
    broker.until(&target, |job| job["hasDeadLetter"] == true).await;
}

async fn finish(broker: &Broker, route: &str, message: &Value, mut entry: Value) {
    entry["receipt"] = message["receipt"].clone();
    let results = settle(broker, &format!("q/{route}"), json!([entry])).await;
    assert_eq!(results[0]["ok"], true, "{results}");
}

#[tokio::test(start_paused = true)]
async fn job_fails_at_its_own_limit_in_a_queue_without_a_dead_letter_queue() {
    for queue_type in ["standard", "fifo"] {
        let broker = &Broker::start().await;
        let settings = json!({"name": "q", "type": queue_type});
        create(broker, settings.clone()).await;
        for (route, attempts) in [("nack", 1), ("dead-letter", 5)] {
            let mut job = named("a", attempts);
            if queue_type == "fifo" {
                (job["groupId"], job["dedupId"]) = ("g".into(), route.into());
            }
            send(broker, "q", json!([job])).await;
            let message = next(broker, "q").await;
            finish(broker, route, &message, json!({"error": "boom"})).await;
            assert_eq!(receive(broker, "q").await, json!([]));
            until_failed(broker, &message).await;
            assert_eq!(job_of(broker, &message).await["attempts"], 1);
        }
        assert_eq!(get(broker, "/q").await["approximate"]["deadLettered"], 2);
        // The queue looks as it was made, so the program that made it can make it again.
        assert_eq!(get(broker, "/q").await["redrive"], Value::Null);
        broker.post("/v1/queues", &settings).await.expect(200);
        call(broker, "PATCH /q", json!({"redrive": null}))
            .await
            .expect(200);
        if queue_type == "standard" {
            let replayed = broker.request("POST", "/v1/job-actions/replay?queue=q", "").await;
            assert_eq!(replayed.expect(200).json()["done"], 2);
            assert_eq!(next(broker, "q").await["receiveCount"], 1);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn failed_jobs_stay_out_of_a_users_queue_and_outlast_the_deletion_of_their_own() {
    let (broker, node) = &Broker::start().await.with_node();
    create(broker, json!({"name": "q"})).await;
    create(broker, json!({"name": "q-dead"})).await;
    for _ in 0..2 {
        send(broker, "q", json!([named("a", 1)])).await;
        let message = next(broker, "q").await;
        finish(broker, "nack", &message, json!({})).await;
        until_failed(broker, &message).await;
        assert_eq!(receive(broker, "q-dead").await, json!([]));
        let name = get(broker, "").await["queues"][2]["name"].take();
        let kept = QueueRef::new("default", name.as_str().unwrap());
        node.message_queues().delete_queue(&kept, true).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn queue_for_failed_jobs_uses_no_quota_until_a_user_creates_it() {
    let broker = &Broker::start().await;
    let used = async || read(broker, "/v1/quotas").await["projects"][0]["queues"]["used"].take();
    create(broker, json!({"name": "q"})).await;
    send(broker, "q", json!([named("a", 1)])).await;
    let message = next(broker, "q").await;
    finish(broker, "nack", &message, json!({})).await;
    until_failed(broker, &message).await;
    assert_eq!(used().await, 1);
    next(broker, "q-dead").await;
    send(broker, "q-dead", json!([named("b", 1)])).await;
    let hints = "x-laneway-want-hints: 1\r\n";
    let response = call_with(broker, hints, "POST /q-dead/receive", json!({"waitTime": 20})).await;
    assert_eq!(response.json()["messages"][0]["job"]["keepsRetrying"], true);

    let own = |hours: &str| json!({"name": "q-dead", "retention": hours});
    broker.post("/v1/queues", &own("2h")).await.expect(201);
    broker.post("/v1/queues", &own("2h")).await.expect(200);
    broker.post("/v1/queues", &own("3h")).await.expect(409);
    assert_eq!(used().await, 2);
    assert_eq!(get(broker, "/q-dead").await["approximate"]["inFlight"], 2);
}

#[tokio::test(start_paused = true)]
async fn create_that_takes_over_a_queue_for_failed_jobs_keeps_its_retention_and_can_be_repeated() {
    let broker = &Broker::start().await;
    create(broker, json!({"name": "q"})).await;
    send(broker, "q", json!([named("a", 1)])).await;
    let message = next(broker, "q").await;
    finish(broker, "nack", &message, json!({})).await;
    until_failed(broker, &message).await;

    let own = json!({"name": "q-dead"});
    broker.post("/v1/queues", &own).await.expect(201);
    broker.post("/v1/queues", &own).await.expect(200);
    let with = |retention: &str| json!({"name": "q-dead", "retention": retention});
    broker.post("/v1/queues", &with("14d")).await.expect(200);
    broker.post("/v1/queues", &with("4d")).await.expect(409);
}

/// Creates `q`, and fails a job there, which the broker keeps in `q-dead`.
async fn fail_into_implicit_queue(broker: &Broker) {
    create(broker, json!({"name": "q"})).await;
    send(broker, "q", json!([named("a", 1)])).await;
    let message = next(broker, "q").await;
    finish(broker, "nack", &message, json!({})).await;
    until_failed(broker, &message).await;
}

async fn discard_dead_job(broker: &Broker) {
    let message = next(broker, "q-dead").await;
    settle(broker, "q-dead/ack", json!([message["receipt"]])).await;
}

#[tokio::test(start_paused = true)]
async fn implicit_dead_letter_queue_is_deleted_once_it_is_empty_and_its_queue_is_gone() {
    let broker = &Broker::start().await;
    let status = async || broker.get("/v1/queues/q-dead").await.status;
    fail_into_implicit_queue(broker).await;
    discard_dead_job(broker).await;
    tokio::time::sleep(Duration::from_secs(90)).await;
    assert_eq!(status().await, 200, "its queue exists");
    call(broker, "DELETE /q", json!({})).await.expect(204);
    assert_eq!(status().await, 404);

    fail_into_implicit_queue(broker).await;
    call(broker, "DELETE /q", json!({})).await.expect(204);
    tokio::time::sleep(Duration::from_secs(90)).await;
    assert_eq!(status().await, 200, "it has a dead letter");
    discard_dead_job(broker).await;
    tokio::time::sleep(Duration::from_secs(30)).await;
    broker
        .until("/v1/queues", |page| page["queues"] == json!([]))
        .await;

    fail_into_implicit_queue(broker).await;
    discard_dead_job(broker).await;
    create(broker, json!({"name": "q-dead"})).await;
    call(broker, "DELETE /q", json!({})).await.expect(204);
    tokio::time::sleep(Duration::from_secs(90)).await;
    assert_eq!(status().await, 200, "a user has taken it over");
}

#[tokio::test(start_paused = true)]
async fn create_that_takes_over_a_queue_for_failed_jobs_keeps_its_pause_and_encryption() {
    let broker = &Broker::start_with_keys(&[laneway_node::EncryptionKey([7; 32])]).await;
    fail_into_implicit_queue(broker).await;
    let settings = json!({"paused": true, "encryptionEnabled": true});
    call(broker, "PATCH /q-dead", settings).await.expect(200);
    let own = create(broker, json!({"name": "q-dead"})).await;
    assert_eq!([&own["paused"], &own["encryptionEnabled"]], [true, true]);
    call(broker, "POST", json!({"name": "q-dead"})).await.expect(200);
    let resumed = json!({"name": "q-dead", "paused": false});
    call(broker, "POST", resumed).await.expect(409);
}

#[tokio::test(start_paused = true)]
async fn large_dead_letters_have_all_moved_when_the_request_returns() {
    let broker = &Broker::start().await;
    create_pair(broker, "q").await;
    let job = json!({"body": "x".repeat(200_000), "keep": "1h"});
    let mut receipts = Vec::new();
    for _ in 0..25 {
        // Plain sends stay in one partition.
        send(broker, "q", json!([job])).await;
        receipts.push(next(broker, "q").await["receipt"].take());
    }
    settle(broker, "q/dead-letter", json!(receipts)).await;
    assert_eq!(get(broker, "/q").await["approximate"]["deadLettered"], 25);
}

#[tokio::test(start_paused = true)]
async fn other_messages_of_such_a_queue_keep_retrying() {
    let broker = &Broker::start().await;
    create(broker, json!({"name": "q"})).await;
    let others = json!([{"body": "plain"}, {"body": "no limit", "keep": "1h"}, named("a", 1)]);
    send(broker, "q", others).await;
    for (route, count) in [("nack", 3), ("dead-letter", 2), ("nack", 2), ("ack", 2)] {
        let hints = "x-laneway-want-hints: 1\r\n";
        let response = call_with(broker, hints, "POST /q/receive", json!({"maxMessages": 10})).await;
        let messages = response.json()["messages"].take();
        let flags = column(&messages, "/job/keepsRetrying");
        let flags = flags.as_array().unwrap();
        assert_eq!(
            (flags.len(), flags.iter().filter(|it| **it == true).count()),
            (count, 1)
        );
        settle(broker, &format!("q/{route}"), column(&messages, "/receipt")).await;
        broker
            .until("/v1/queues", |page| page["queues"][1].is_object())
            .await;
    }
}

/// Each partition is missing at two of the nodes.
async fn five_with_three_replicas() -> TestCluster {
    let cluster = TestCluster::start_of(5, |options| options.partitions = 5).await;
    let change = || PlacementChange::Configure {
        replicas: Some(3),
        rebuild_after_seconds: None,
        move_bytes_per_second: None,
    };
    until(async || cluster.node(0).change_placement(change(), false).await.is_ok()).await;
    until(async || {
        let statuses = join_all((0..5).map(|at| cluster.node(at).status())).await;
        // Every node also has the catalog.
        statuses
            .iter()
            .map(|status| status.groups.len() - 1)
            .sum::<usize>()
            == 5 * 3
    })
    .await;
    cluster.ready().await;
    cluster
}

async fn log_entries(broker: &Broker) -> u64 {
    broker.applied_indexes().await.iter().sum()
}

#[tokio::test(start_paused = true)]
async fn outcomes_with_logs_and_stack_traces_take_one_commit() {
    let broker = &Broker::custom(|setup| setup.node.partitions = 1).await;
    create_pair(broker, "q").await;
    let log = json!({"lines": [{"atMs": 1, "text": "line"}]});
    let failure = json!({"log": log, "error": "boom", "errorClass": "KeyError", "stack": "at main"});
    // The move of the dead letters is a second commit.
    for (route, entry, commits) in [
        ("ack", json!({"log": log, "result": 1}), 1),
        ("dead-letter", failure, 2),
    ] {
        let mut entries = Vec::new();
        for _ in 0..3 {
            send(broker, "q", vec![named("a", 5); 100].into()).await;
            let messages = receive(broker, "q").await;
            let receipts = messages.as_array().unwrap().iter().map(|message| {
                let mut entry = entry.clone();
                entry["receipt"] = message["receipt"].clone();
                entry
            });
            let before = log_entries(broker).await;
            let results = settle(broker, &format!("q/{route}"), receipts.collect()).await;
            entries.push(log_entries(broker).await - before);
            assert_eq!(column(&results, "/ok"), json!(vec![true; 100]));
            assert_eq!(
                job_of(broker, &messages[99]).await["log"]["lines"][0]["text"],
                "line"
            );
        }
        // Background work may add an entry to some rounds.
        assert_eq!(entries.iter().min(), Some(&commits), "{route}: {entries:?}");
    }
    assert_eq!(get(broker, "/q").await["approximate"]["deadLettered"], 300);
}

#[tokio::test(start_paused = true)]
async fn partition_that_is_down_costs_no_job_its_log_and_no_further_wait() {
    let without = ack_beside_lost_partitions(&[]).await;
    let with = ack_beside_lost_partitions(&["line"]).await;
    assert!(
        with < without + Duration::from_secs(1),
        "{with:?} against {without:?}"
    );
}

/// Returns how long the first ack took.
async fn ack_beside_lost_partitions(texts: &[&str]) -> Duration {
    let mut cluster = five_with_three_replicas().await;
    let broker = &Broker::serve(cluster.node(0)).await;
    create(broker, json!({"name": "q"})).await;
    let mut messages = Vec::new();
    for slot in 0..30 {
        send_to_slot(broker, "q", slot, json!([named("a", 5)])).await;
        messages.push(next(broker, "q").await);
    }
    let log = texts
        .first()
        .map(|text| json!({"lines": [{"atMs": 1, "text": text}]}));
    let acks = Value::from_iter(
        messages
            .iter()
            .map(|it| json!({"receipt": it["receipt"], "log": log})),
    );
    // Some partitions have two of their three replicas there.
    cluster.crash(3).await;
    cluster.crash(4).await;
    let started = Instant::now();
    let results = column(&settle(broker, "q/ack", acks.clone()).await, "/ok");
    let (results, elapsed) = (results.as_array().unwrap(), started.elapsed());
    assert!(
        results.contains(&true.into()) && results.contains(&false.into()),
        "{results:?}"
    );
    cluster.start_node(3).await;
    cluster.start_node(4).await;
    cluster.ready().await;
    assert_eq!(
        column(&settle(broker, "q/ack", acks).await, "/ok"),
        json!(vec![true; 30])
    );
    for message in &messages {
        let job = job_of(broker, message).await;
        assert_eq!(job["log"]["lines"][0]["text"], json!(texts.first()));
    }
    elapsed
}

#[tokio::test(start_paused = true)]
async fn log_that_finds_no_memory_is_marked_and_counted() {
    let (broker, node) = &Broker::start().await.with_node();
    create(broker, json!({"name": "q"})).await;
    send(broker, "q", json!([named("a", 5)])).await;
    let message = next(broker, "q").await;
    let budget = ResponseBudget::new(0);
    let _all = budget.charge(budget.capacity_bytes());
    let log = DeliveryLog {
        receipt: message["receipt"].as_str().unwrap().parse().unwrap(),
        dropped: 0,
        lines: vec![LogLine::new(1, "lost".to_owned())],
    };
    let receipt = log.receipt.to_string();
    let extras = Extras {
        log: Some(log.into()),
        ..Default::default()
    };
    let request = SettleRequest {
        receipts: vec![(receipt, SettleAction::Ack)],
        lenient: false,
        extras: vec![extras],
    };
    let queue = QueueRef::new("default", "q");
    let ack = node.message_queues().settle(&queue, request, None);
    assert_eq!(budget.scope(ack).await.0, Ok(vec![Ok(())]));
    let job = job_of(broker, &message).await;
    assert_eq!(job["state"], "succeeded");
    assert_eq!(job["log"], json!({"lines": [], "dropped": 0, "incomplete": true}));
    assert_eq!(node.message_queues().logs_left_out_total(), 1);
}

#[tokio::test(start_paused = true)]
async fn reason_decides_whether_a_job_is_unknown() {
    let broker = &Broker::start().await;
    create_pair(broker, "q").await;
    for (entry, is_unknown) in [
        (json!({"error": "unknown job \"mine\"", "reason": "error"}), false),
        (json!({"error": "unknown job \"a\""}), true),
        (json!({"error": "no such function", "reason": "unknownJob"}), true),
    ] {
        send(broker, "q", json!([named("a", 1)])).await;
        let message = next(broker, "q").await;
        finish(broker, "nack", &message, entry.clone()).await;
        let state = if is_unknown { "ready" } else { "failed" };
        assert_eq!(job_of(broker, &message).await["state"], state);
        call(broker, "POST /q/purge", json!({})).await.expect(200);

        send(
            broker,
            "q",
            json!([{"body": "only the queue limits it", "keep": "1h"}]),
        )
        .await;
        finish(broker, "nack", &next(broker, "q").await, entry).await;
        let again = next(broker, "q").await;
        assert_eq!(again["job"]["unstarted"], json!(is_unknown.then_some(1)));
        finish(broker, "ack", &again, json!({})).await;
    }
}

#[tokio::test(start_paused = true)]
async fn unknown_job_waits_while_a_worker_at_another_node_declares_it() {
    let (first, others) = &Broker::start_three().await;
    create_pair(first, "q").await;
    send(first, "q", json!([{"body": "keeps the other worker busy"}])).await;
    let busy =
        json!({"receipts": [{"receipt": next(first, "q").await["receipt"], "visibilityTimeout": 3600}]});
    send(first, "q", json!([named("send é", 1)])).await;
    let unknown = json!({"error": "unknown job \"send é\"", "delay": 0});
    let mut message = Value::Null;
    let started = Instant::now();
    for _ in 0..30 {
        let names = "x-laneway-job-names: other&send+%C3%A9\r\n";
        call_with(&others[0], names, "POST /q/visibility", busy.clone())
            .await
            .expect(200);
        message = next(first, "q").await;
        assert_eq!(message["receiveCount"], 1);
        finish(first, "nack", &message, unknown.clone()).await;
    }
    assert!(
        (29..45).contains(&started.elapsed().as_secs()),
        "{:?}",
        started.elapsed()
    );
    // The clock is simulated, and a silent worker is forgotten after 20 seconds.
    tokio::time::sleep(Duration::from_secs(21)).await;
    for _ in 0..10 {
        finish(first, "nack", &next(first, "q").await, unknown.clone()).await;
    }
    until_failed(first, &message).await;
}

#[tokio::test(start_paused = true)]
async fn timeline_keeps_an_interrupted_run() {
    let broker = &Broker::start().await;
    create_pair(broker, "q").await;
    send(broker, "q", json!([named("a", 1)])).await;
    finish(
        broker,
        "release",
        &next(broker, "q").await,
        json!({"interrupted": true}),
    )
    .await;
    finish(broker, "release", &next(broker, "q").await, json!({})).await;
    let message = next(broker, "q").await;
    finish(broker, "ack", &message, json!({})).await;
    let job = job_of(broker, &message).await;
    assert_eq!(
        column(&job["timeline"], "/outcome"),
        json!(["interrupted", "succeeded"])
    );
    assert_eq!(column(&job["timeline"], "/attempt"), json!([1, 1]));
    assert_eq!(job["attempts"], 1);
}

#[tokio::test(start_paused = true)]
async fn watch_reports_a_cancel_within_a_second_at_every_node() {
    let cluster = five_with_three_replicas().await;
    let first = &Broker::serve(cluster.node(0)).await;
    create(first, json!({"name": "q"})).await;
    send(first, "q", json!([named("runs on", 1)])).await;
    let other = next(first, "q").await;
    for at in 0..5 {
        let broker = &Broker::serve(cluster.node(at)).await;
        send(first, "q", json!([named("a", 1)])).await;
        let message = next(first, "q").await;
        let body = json!({"receipts": [other["receipt"], message["receipt"]], "waitTime": 60});
        let cancel = async {
            tokio::time::sleep(Duration::from_secs(7)).await;
            end(first, "q", "cancel", &message["job"]).await;
            Instant::now()
        };
        let (response, cancelled) = tokio::join!(call(broker, "POST /q/watch", body), cancel);
        assert_eq!(
            response.expect(200).json(),
            json!({"ended": [message["receipt"]]})
        );
        assert!(cancelled.elapsed() < Duration::from_secs(1));
    }
    let body = json!({"receipts": [other["receipt"]], "waitTime": 1});
    assert_eq!(
        call(first, "POST /q/watch", body).await.json(),
        json!({"ended": []})
    );
    for body in [
        json!({"receipts": []}),
        json!({"receipts": ["x"]}),
        json!({"receipts": [other["receipt"]], "waitTime": 0}),
    ] {
        call(first, "POST /q/watch", body).await.expect(400);
    }
}
