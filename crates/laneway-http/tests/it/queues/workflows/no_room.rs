//! Accepted work finishes on a node whose memory is full or whose disk is low.

use laneway_node::memory::{MemoryCharge, MemoryKind};
use laneway_node::test_util::{TestCluster, eventually, until};
use laneway_node::{FeatureLevel, NodeSettings};

use super::*;

const MIB: u64 = 1 << 20;

/// Half of it is for stored state.
const TOTAL: u64 = 4 * MIB;

pub(super) async fn small_node(level: FeatureLevel) -> Broker {
    let broker = Broker::custom(|it| {
        it.node.partitions = 1;
        it.settings = NodeSettings::default();
        it.settings.memory_bytes_max = TOTAL;
        it.settings.feature_level_max = level;
    });
    let broker = broker.await;
    assert_eq!(broker.node.finalize_upgrade().await, Ok(level));
    create_pair(&broker, "q").await;
    broker
}

/// Stands for other data, so that stored state is at this percentage of its limit.
pub(super) fn fill_to(broker: &Broker, percent: u64) -> MemoryCharge {
    let memory = broker.node.memory();
    let bytes = memory.stored_bytes_max() * percent / 100 - memory.stored_bytes();
    memory.charge(MemoryKind::Topics, bytes)
}

fn jobs(count: usize) -> Value {
    json!(vec![json!({"body": "{}", "keep": "1h"}); count])
}

fn memo(message: &Value) -> Value {
    json!({"receipt": message["receipt"], "at": 0, "memos": [{"key": "k", "value": 1}]})
}

async fn append(broker: &Broker, items: Value) -> Answer {
    call(broker, "POST /q/append", json!({"receipts": items})).await
}

fn is_stored(response: &Answer) -> bool {
    response.status == 200 && !response.body.contains("error")
}

/// Returns the path that adds jobs to a new workflow, whose first job is in `q`.
async fn fan_out(broker: &Broker) -> String {
    let steps = json!([step("first", &[], "succeeded", "q"), {"name": "rest", "after": ["first"]}]);
    begin(broker, &json!({"steps": steps})).await + "/steps/rest/jobs"
}

/// Stores what a running job can store before it ends.
async fn store_everything(broker: &Broker, message: &Value, children: &str) {
    let output = json!({"receipt": message["receipt"], "at": 0, "output": [{"value": 1}]});
    let appended = append(broker, json!([memo(message), output])).await;
    assert!(is_stored(&appended), "{appended:?}");
    assert_eq!(report(broker, message, json!(50)).await["ok"], true);
    assert_eq!(log::extend(broker, message, &["line"]).await["ok"], true);
    let child = json!({"receipt": message["receipt"], "jobs": [{"queue": "q", "body": "child", "key": 1}]});
    broker.post(children, &child).await.expect(201);
    // Celery writes the chunks of a large result, and may replace a task's earlier state.
    for key in ["chunk", "chunk"] {
        let put = json!([{"op": "put", "ns": "n", "key": key, "value": "result", "ttlSeconds": 86_400}]);
        broker.post("/api/v1/kv?draining=true", &put).await.expect(200);
    }
}

/// The job sleeps, is woken, and ends with a result. Its child then ends as a dead letter.
async fn sleep_and_finish(broker: &Broker, message: &Value) {
    let nap = json!([{"receipt": message["receipt"], "delay": "1h"}]);
    assert_eq!(settle(broker, "q/sleep", nap).await[0]["ok"], true);
    sleep::wake(broker, message, "key", json!("signal"))
        .await
        .expect(204);
    let woken = next(broker, "q").await;
    assert_eq!(ack(broker, "q", &woken, json!("done")).await["ok"], true);
    let job = read(broker, &path("jobs", &message["job"]["id"])).await;
    assert_eq!(job["result"], "done");
    settle(
        broker,
        "q/dead-letter",
        json!([next(broker, "q").await["receipt"]]),
    )
    .await;
    assert_eq!(next(broker, "q-dead").await["body"], "child");
}

#[tokio::test(start_paused = true)]
async fn backlog_of_jobs_with_memos_drains_on_a_full_node() {
    const JOBS: usize = 2_500;
    let broker = &small_node(FeatureLevel::LATEST).await;
    for _ in 0..JOBS / 100 {
        let body = json!({"messages": jobs(100)});
        until(async || call(broker, "POST /q/messages", body.clone()).await.status == 201).await;
    }
    let memory = broker.node.memory();
    // Only dormant jobs are this small, so nothing more can be freed before they run.
    until(async || memory.stored_bytes() < 200 * JOBS as u64).await;
    let _others = fill_to(broker, 100);

    let mut left = JOBS;
    while left > 0 {
        let batch = eventually(async || Some(receive(broker, "q").await).filter(|it| *it != json!([]))).await;
        let memos = Value::from_iter(batch.as_array().unwrap().iter().map(memo));
        until(async || is_stored(&append(broker, memos.clone()).await)).await;
        settle(broker, "q/ack", column(&batch, "/receipt")).await;
        assert!(memory.stored_bytes() < TOTAL, "{}", memory.stored_bytes());
        left -= batch.as_array().unwrap().len();
    }
}

#[tokio::test(start_paused = true)]
async fn running_job_finishes_beyond_the_reserve_for_edits() {
    let broker = &small_node(FeatureLevel::LATEST).await;
    let children = fan_out(broker).await;
    let message = next(broker, "q").await;
    let _others = fill_to(broker, 120);
    let refused = call(broker, "POST /q/messages", json!({"messages": jobs(1)})).await;
    assert_error(&refused, 429, "limit_reached");
    store_everything(broker, &message, &children).await;
    sleep_and_finish(broker, &message).await;
}

#[tokio::test(start_paused = true)]
async fn first_memo_has_the_last_reserve_once_lists_leave_memory() {
    let (old, new) = (FeatureLevel::FLOOR, FeatureLevel::LATEST);
    for (level, percent, is_admitted) in [
        (old, 110, true),
        (old, 115, false),
        (new, 170, true),
        (new, 176, false),
    ] {
        let broker = &small_node(level).await;
        send(broker, "q", jobs(1)).await;
        let message = next(broker, "q").await;
        let _others = fill_to(broker, percent);
        let response = append(broker, json!([memo(&message)])).await;
        assert_eq!(
            is_stored(&response),
            is_admitted,
            "{level:?} at {percent}%: {response:?}"
        );
    }
}

/// With segments of 1 MiB, its reserve ends when about 2 MiB are free.
async fn node_with_a_disk() -> (TestCluster, Broker) {
    let cluster = TestCluster::start_of(1, |options| {
        options.partitions = 1;
        options.limits.disk_free_bytes_min = 16 * MIB;
    });
    let cluster = cluster.await;
    cluster.node(0).finalize_upgrade().await.unwrap();
    let broker = Broker::serve(cluster.node(0)).await;
    create_pair(&broker, "q").await;
    (cluster, broker)
}

/// Returns the disk's size.
async fn leave_free(cluster: &TestCluster, bytes: u64) -> u64 {
    let size = cluster.disks[0].used_bytes() + bytes;
    cluster.disks[0].set_disk_bytes(Some(size));
    until(async || cluster.node(0).status().await.disk_low).await;
    size
}

async fn refused_send(broker: &Broker) -> String {
    let refused = call(broker, "POST /q/messages", json!({"messages": jobs(1)})).await;
    assert_error(&refused, 507, "storage_full");
    refused.body
}

#[tokio::test(start_paused = true)]
async fn running_job_finishes_on_a_low_disk() {
    let (cluster, broker) = &node_with_a_disk().await;
    let children = fan_out(broker).await;
    let message = next(broker, "q").await;
    send(broker, "q", jobs(1)).await;
    let forwarded = next(broker, "q").await;
    leave_free(cluster, 8 * MIB).await;
    assert!(refused_send(broker).await.contains("consumers can finish"));
    store_everything(broker, &message, &children).await;
    sleep_and_finish(broker, &message).await;

    let ack = json!({"type": "ackMessage", "queue": "q", "receipt": forwarded["receipt"]});
    let send = json!({"type": "sendMessage", "queue": "q", "message": {"body": "next"}});
    let push = json!({"type": "push", "items": [{"queue": "lanes", "payload": 1}]});
    for (operations, status) in [
        (json!([send]), 507),
        (json!([push]), 507),
        (json!([ack, send, push]), 200),
    ] {
        let body = json!({"operations": operations});
        broker.post("/api/v1/transaction", &body).await.expect(status);
    }
    assert_eq!(next(broker, "q").await["body"], "next");
}

#[tokio::test(start_paused = true)]
async fn results_never_fill_a_low_disk() {
    let (cluster, broker) = &node_with_a_disk().await;
    send(broker, "q", jobs(100)).await;
    let batch = receive(broker, "q").await;
    let size = leave_free(cluster, 5 * MIB).await;
    let (mut stored, mut refused) = (0, Vec::new());
    for message in batch.as_array().unwrap() {
        let receipts = json!([{"receipt": message["receipt"], "result": "x".repeat(100_000)}]);
        let response = call(broker, "POST /q/ack", json!({"receipts": receipts})).await;
        if is_stored(&response) {
            stored += 1;
        } else {
            assert!(response.body.contains("is used up"), "{response:?}");
            refused.push(message["receipt"].clone());
        }
    }
    assert!((10..50).contains(&stored), "{stored}");
    assert!(size - cluster.disks[0].used_bytes() >= MIB / 2);
    let plain = settle(broker, "q/ack", json!(refused[1..])).await;
    assert_eq!(column(&plain, "/ok"), json!(vec![true; refused.len() - 1]));

    cluster.disks[0].set_disk_bytes(None);
    until(async || !cluster.node(0).status().await.disk_low).await;
    assert_eq!(
        ack(broker, "q", &json!({"receipt": refused[0]}), json!(1)).await["ok"],
        true
    );
}

#[tokio::test(start_paused = true)]
async fn lack_of_inodes_makes_a_disk_low_and_is_named() {
    let cluster = TestCluster::start_of(3, |options| options.partitions = 1).await;
    eventually(async || cluster.node(0).finalize_upgrade().await.ok()).await;
    let broker = &Broker::serve(cluster.node(0)).await;
    create(broker, json!({"name": "q"})).await;
    cluster.disks.iter().for_each(|disk| disk.set_out_of_inodes(true));
    let low = async || {
        let nodes = read(broker, "/v1/overview/nodes").await;
        column(&nodes["nodes"], "/diskLow")
            .to_string()
            .matches("true")
            .count()
    };
    until(async || low().await == 3).await;
    let refusal = refused_send(broker).await;
    assert!(
        refusal.contains("no inodes left") && !refusal.contains("bytes are free"),
        "{refusal}"
    );

    cluster
        .disks
        .iter()
        .for_each(|disk| disk.set_out_of_inodes(false));
    until(async || low().await == 0).await;
    send(broker, "q", jobs(1)).await;
}
