//! The lists of jobs whose records are packed or dormant.

use laneway_core::memory::RowKind;
use laneway_core::messages::jobs::JobId;
use laneway_node::Node;
use laneway_node::backup::restore_on;
use laneway_node::jobs::{EventId, JobEvent};
use laneway_node::messages::DEFAULT_PROJECT;
use laneway_node::test_util::eventually;

use super::*;

/// A row of lists, with the name of the default project.
const LISTS_BYTES: u64 = 327;

/// The memory of the node's records, packs and rows of lists.
fn job_bytes(node: &Node) -> u64 {
    node.memory().stored_bytes_of(RowKind::Jobs)
}

/// Receives a job, and stores a value and a memo for it.
async fn run(broker: &Broker) -> Value {
    let message = next(broker, "q").await;
    assert_eq!(emit(broker, &message, 0, &["a"]).await, "ok");
    assert_eq!(memo(broker, &message, 0, 7.into()).await, "ok");
    message
}

/// Runs the only job to its end, and waits until its record is the only one in a pack.
async fn run_and_pack(broker: &Broker, node: &Node) -> Value {
    let message = run(broker).await;
    ack(broker, "q", &message, Value::Null).await;
    wait_for_pack(node).await;
    message
}

/// Waits until one pack is all that is left. Below feature level 10, its job also keeps the row of its lists.
async fn wait_for_pack(node: &Node) {
    let keeps_row = node.feature_level() < FeatureLevel::RELEASE_0_10;
    let row = if keeps_row { LISTS_BYTES } else { 0 };
    until(async || (row + 384..row + 500).contains(&job_bytes(node))).await;
}

async fn assert_readable(broker: &Broker, message: &Value) {
    assert_eq!(words(&events(broker, message).await), "start1 a succeeded");
    let listed = read(broker, &job_path(message, "/memos")).await;
    assert_eq!(column(&listed["memos"], "/key"), json!(["k0"]));
}

async fn assert_gone(broker: &Broker, node: &Node, message: &Value) {
    broker.get(&job_path(message, "/events")).await.expect(404);
    until(async || job_bytes(node) == 0).await;
}

#[tokio::test(start_paused = true)]
async fn lists_of_a_packed_job_go_with_it_and_never_reach_the_next_job_with_its_id() {
    for level in [FeatureLevel::FLOOR, FeatureLevel::LATEST] {
        let (broker, node) = &Broker::start_at(level).await.with_node();
        Box::pin(reuse_an_id(broker, node)).await;
    }
}

async fn reuse_an_id(broker: &Broker, node: &Node) {
    create(broker, json!({"name": "q"})).await;
    let job = json!([{"body": "{}", "keep": "1d", "jobId": "00000000-0000-4000-8000-000000000007"}]);
    for how in ["id", "filter", "expiry"] {
        send(broker, "q", job.clone()).await;
        let message = &run_and_pack(broker, node).await;
        assert!(message["job"]["outputs"].is_null() && message["job"]["memos"].is_null());
        assert_readable(broker, message).await;
        let memos = &job_path(message, "/memos");
        broker.request("DELETE", memos, "").await.expect(204);
        assert_eq!(read(broker, memos).await["memos"], json!([]));
        assert_eq!(words(&events(broker, message).await), "start1 a succeeded");
        let delete = async |target: &str| broker.request("DELETE", target, "").await;
        match how {
            "id" => drop(delete(&job_path(message, "")).await.expect(204)),
            "filter" => drop(delete("/v1/jobs?queue=q&olderThan=0s").await.expect(200)),
            _ => broker.skip_days(2),
        }
        assert_gone(broker, node, message).await;
    }
}

#[tokio::test(start_paused = true)]
async fn lists_that_kept_their_row_before_an_upgrade_are_read_and_expire_after_it() {
    let (broker, node) = Broker::start_at(FeatureLevel::FLOOR).await.with_node();
    create(&broker, json!({"name": "q"})).await;
    send(&broker, "q", json!([{"body": "{}", "keep": "1d"}])).await;
    let message = &run_and_pack(&broker, &node).await;
    drop(node);
    let (broker, node) = &broker.restart().await.with_node();
    assert_eq!(node.finalize_upgrade().await, Ok(FeatureLevel::LATEST));
    assert_readable(broker, message).await;
    broker.skip_days(2);
    assert_gone(broker, node, message).await;
}

/// Runs a hundred jobs of one slot, each with its id as its memo's key and its output.
async fn finish_batch(broker: &Broker, batch: usize) -> Vec<Value> {
    let jobs = json!({"messages": vec![json!({"body": "{}", "keep": "1d"}); 100]});
    let header = format!("Idempotency-Key: laneway-slot-0.{batch}\r\n");
    call_with(broker, &header, "POST /q/messages", jobs)
        .await
        .expect(201);
    let received = receive(broker, "q").await;
    let messages = received.as_array().unwrap();
    assert_eq!(messages.len(), 100);
    for list in ["memos", "output"] {
        let items = messages.iter().map(|it| {
            let id = &it["job"]["id"];
            let entry = if list == "memos" {
                json!({"key": id, "value": 1})
            } else {
                json!({"value": id})
            };
            json!({"receipt": it["receipt"], "at": 0, list: [entry]})
        });
        settle(broker, "q/append", items.collect()).await;
    }
    settle(broker, "q/ack", column(&received, "/receipt")).await;
    messages.clone()
}

#[tokio::test(start_paused = true)]
async fn finished_jobs_with_lists_take_a_few_bytes_and_keep_their_own_through_merges() {
    let (broker, node) = &Broker::start_with_keys(&[EncryptionKey([7; 32])])
        .await
        .with_node();
    create(broker, json!({"name": "q", "encryptionEnabled": true})).await;
    let mut all = Vec::new();
    for batch in 0..3 {
        all.extend(finish_batch(broker, batch).await);
        // That leaves room for one pack, so the earlier ones were merged.
        until(async || job_bytes(node) < 2 * 384 + 2 * all.len() as u64).await;
    }
    assert!(job_bytes(node) < 4 * all.len() as u64);

    let forgotten = job_path(&all[0], "/memos");
    broker.request("DELETE", &forgotten, "").await.expect(204);
    broker
        .request("DELETE", &job_path(&all[1], ""), "")
        .await
        .expect(204);
    for (at, message) in all.iter().enumerate().step_by(50) {
        let id = message["job"]["id"].as_str().unwrap();
        assert_eq!(
            words(&events(broker, message).await),
            format!("start1 {id} succeeded")
        );
        let memos = &read(broker, &job_path(message, "/memos")).await["memos"];
        assert_eq!(
            column(memos, "/key"),
            if at == 0 { json!([]) } else { json!([id]) }
        );
    }
}

#[tokio::test(start_paused = true)]
async fn follower_goes_on_where_it_was_when_its_job_is_packed() {
    let (broker, node) = &Broker::start().await.with_node();
    create(broker, json!({"name": "q"})).await;
    let message = &start_job(broker).await;
    // Some pages end at their number of entries, and others at their size.
    let mut values = Vec::from_iter((0..300).map(|number| number.to_string()));
    values.insert(290, "x".repeat(20_000));
    emit(
        broker,
        message,
        0,
        &Vec::from_iter(values.iter().map(String::as_str)),
    )
    .await;
    append(
        broker,
        message,
        json!({"at": 301, "output": [{"repeat": [[1, 3], [200, 201]]}]}),
    )
    .await;
    values.extend(["1", "2", "200"].map(String::from));

    let id: JobId = message["job"]["id"].as_str().unwrap().parse().unwrap();
    let status = node
        .jobs()
        .job(DEFAULT_PROJECT, id, 0, Box::pin(std::future::pending()));
    let follower = node.jobs().follow(status.await.unwrap(), EventId::default());
    let mut follower = follower.await.unwrap().unwrap();
    let mut told = follower.next_events().await.unwrap();
    let (stopped, count) = (told.last().unwrap().0, told.len());
    assert!((2..300).contains(&count));
    ack(broker, "q", message, Value::Null).await;
    wait_for_pack(node).await;

    while !follower.has_ended() {
        told.extend(follower.next_events().await.unwrap());
    }
    let output = told.iter().filter_map(|(_, event)| match event {
        JobEvent::Output { value, .. } => serde_json::from_slice::<String>(value).ok(),
        _ => None,
    });
    assert_eq!(Vec::from_iter(output), values);
    let resumed = broker
        .get(&job_path(message, &format!("/events?after={stopped}")))
        .await;
    let ids = told[count..].iter().map(|(id, _)| id.to_string());
    assert_eq!(column(&json!(parse(&resumed.body)), "/id"), Value::from_iter(ids));
}

#[tokio::test(start_paused = true)]
async fn lists_of_a_packed_workflow_last_as_long_as_the_workflow() {
    let (broker, node) = &Broker::start().await.with_node();
    create(broker, json!({"name": "q"})).await;
    let workflow = json!({"keep": "3d", "steps": [step("only", &[], "succeeded", "q")]});
    for is_deleted in [true, false] {
        begin(broker, &workflow).await;
        let message = &run_and_pack(broker, node).await;
        broker.skip_days(2);
        assert_readable(broker, message).await;
        if is_deleted {
            let delete = broker.request("DELETE", "/v1/workflows?queue=q&olderThan=0s", "");
            delete.await.expect(200);
        } else {
            broker.skip_days(2);
        }
        assert_gone(broker, node, message).await;
    }
}

#[tokio::test(start_paused = true)]
async fn dormant_dead_jobs_are_followed_and_replayed_with_or_without_their_memos() {
    const JOBS: usize = 16;
    for forgets in [false, true] {
        let (broker, node) = &Broker::start().await.with_node();
        create_pair(broker, "q").await;
        send_to_slot(
            broker,
            "q",
            0,
            json!(vec![json!({"body": "{}", "keep": "1d"}); JOBS]),
        )
        .await;
        let mut messages = Vec::new();
        for _ in 0..JOBS {
            messages.push(run(broker).await);
        }
        settle(broker, "q/dead-letter", column(&json!(messages), "/receipt")).await;
        // A record in a row of its own takes at least 528 bytes.
        until(async || job_bytes(node) < JOBS as u64 * (LISTS_BYTES + 500)).await;
        assert_eq!(words(&events(broker, &messages[0]).await), "start1 a failed");

        let replay = format!("/v1/job-actions/replay?queue=q&forgetMemos={forgets}");
        let replayed = broker.request("POST", &replay, "").await.expect(200).json();
        assert_eq!(replayed["done"], JOBS);
        for _ in 0..JOBS {
            let message = next(broker, "q").await;
            assert_eq!(stored_memos(broker, &message).await.len(), usize::from(!forgets));
            assert_eq!(emit(broker, &message, usize::from(!forgets), &["b"]).await, "ok");
        }
    }
}

async fn restored(source: &Node) -> TestCluster {
    let (mut backup, mut bytes) = (eventually(async || source.backup().await.ok()).await, Vec::new());
    while let Some(chunk) = std::future::poll_fn(|context| backup.poll_chunk(context)).await {
        bytes.extend_from_slice(&chunk.unwrap());
    }
    let cluster = TestCluster::new(1, |options| options.partitions = 1);
    restore_on(cluster.vfs(0), &bytes[..], &cluster.options(0), || Ok(())).unwrap();
    cluster.start_all().await
}

#[tokio::test(start_paused = true)]
async fn lists_of_packed_and_running_jobs_survive_a_split_and_a_restore() {
    let cluster = TestCluster::start_of(1, |options| options.partitions = 1).await;
    let (broker, node) = (&Broker::serve(cluster.node(0)).await, cluster.node(0));
    create(broker, json!({"name": "q"})).await;
    let job = json!([{"body": "{}", "keep": "1d"}]);
    send_to_slot(broker, "q", 8, job.clone()).await;
    let packed = &run_and_pack(broker, node).await;
    let mut running = Vec::new();
    for slot in 0..4 {
        send_to_slot(broker, "q", slot * 7, job.clone()).await;
        running.push(run(broker).await);
    }
    grow(node, 4).await;
    for message in &running {
        assert_eq!(emit(broker, message, 1, &["b"]).await, "ok");
    }

    let copy = restored(node).await;
    let (broker, node) = (&Broker::serve(copy.node(0)).await, copy.node(0));
    assert_readable(broker, packed).await;
    for message in &running {
        assert_eq!(stored_memos(broker, message).await[0]["value"], 7);
        assert_eq!(emit(broker, message, 2, &["c"]).await, "ok");
        ack(broker, "q", message, Value::Null).await;
        assert_eq!(words(&events(broker, message).await), "start1 a b c succeeded");
    }
    copy.clock.skip(2 * 86_400);
    assert_gone(broker, node, packed).await;
}
