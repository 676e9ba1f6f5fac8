//! A flipped bit in the records of jobs on disk.

use std::path::PathBuf;

use laneway_core::memory::RowKind;
use laneway_node::ClusterChange;
use laneway_node::test_util::{TestCluster, advance, eventually, until};

use super::*;

const DROP: &str = "/v1/jobs?damaged=true";
const CHOSEN: &str = "00000000-0000-4000-8000-000000000007";

/// The result of the job that is damaged.
const MARKER: &str = "soon-to-be-damaged";

/// Finds the byte to flip in a file.
type Target = fn(&[u8]) -> Option<usize>;

fn position(bytes: &[u8], part: &str) -> Option<usize> {
    bytes.windows(part.len()).position(|it| it == part.as_bytes())
}

/// [`MARKER`] in a small record pack.
fn in_pack(bytes: &[u8]) -> Option<usize> {
    let mut from = 0;
    loop {
        from += position(&bytes[from..], "recs")? + 1;
        if let Some(at) = position(&bytes[from..bytes.len().min(from + 1_500)], MARKER) {
            return Some(from + at);
        }
    }
}

/// The target's place in each of the first node's backlog files that has it.
fn places(cluster: &TestCluster, target: Target) -> Vec<(PathBuf, usize)> {
    let files = cluster.disks[0].files().into_iter().map(|(path, _)| path);
    let backlog = files.filter(|path| path.extension().is_some_and(|it| it == "backlog"));
    let place = |path: PathBuf| Some((path.clone(), target(&cluster.vfs(0).read(&path).ok()?)?));
    backlog.filter_map(place).collect()
}

fn flip(cluster: &TestCluster, places: &[(PathBuf, usize)]) {
    let disk = &cluster.disks[0];
    for (path, at) in places {
        disk.corrupt(path, *at, &[disk.peek(path, *at).unwrap() ^ 1]);
    }
}

/// Fills the WAL with dead data until the target has moved to a backlog file, and flips one of its bits.
async fn damage(broker: &Broker, cluster: &TestCluster, target: Target) -> Vec<(PathBuf, usize)> {
    create(broker, json!({"name": "filler"})).await;
    let found = eventually(async || {
        send(broker, "filler", json!([{"body": "x".repeat(200_000)}])).await;
        call(broker, "POST /filler/purge", json!({})).await;
        advance(1_000).await;
        Some(places(cluster, target)).filter(|found| !found.is_empty())
    });
    let found = found.await;
    flip(cluster, &found);
    found
}

async fn start(nodes: usize) -> (TestCluster, Broker) {
    let cluster = TestCluster::start_of(nodes, |options| options.partitions = 1).await;
    let broker = Broker::serve(cluster.node(0)).await;
    create_pair(&broker, "q").await;
    (cluster, broker)
}

/// Runs a job, and returns its path. `key` is the index of the queue's slot, a dot, and a unique text.
async fn finish(broker: &Broker, key: &str, result: &str) -> String {
    let header = format!("Idempotency-Key: laneway-slot-{key}\r\n");
    let job = json!({"messages": [{"body": "{}", "keep": "1d"}]});
    let sent = call_with(broker, &header, "POST /q/messages", job).await;
    let sent = sent.expect(201).json()["messages"].take();
    ack(broker, "q", &next(broker, "q").await, result.into()).await;
    path("jobs", &sent[0]["jobId"])
}

/// Waits until the jobs take no more memory than so many small packs. A record takes more than one.
async fn packed(cluster: &TestCluster, packs: u64) {
    until(async || cluster.node(0).memory().stored_bytes_of(RowKind::Jobs) < 450 * packs).await;
}

async fn delete(broker: &Broker, target: &str) -> Value {
    broker.request("DELETE", target, "").await.expect(200).json()
}

fn assert_names_the_command(answer: Answer) {
    let body = answer.expect(500).body;
    assert!(body.contains("job delete --damaged"), "{body}");
}

async fn assert_file_is_replaced(cluster: &TestCluster) {
    until(async || cluster.node(0).status().await.storage.damaged_files == 0).await;
}

#[tokio::test(start_paused = true)]
async fn damaged_pack_of_celery_results_is_dropped() {
    use laneway_core::state::{Key, Kind};

    let (cluster, broker) = start(1).await;
    let names = (0..).map(|at: u32| format!("celery-task-meta-{at}"));
    let in_one_slot = |name: &String| Key::new(Kind::Kv, "celery", name).slot().0 == 0;
    let keys = Vec::from_iter(names.filter(in_one_slot).take(20));
    let put = |key| json!({"op": "put", "ns": "celery", "key": key, "value": MARKER, "ttlSeconds": 86_400});
    let puts = Value::from_iter(keys.iter().map(put));
    broker.post("/api/v1/kv", &puts).await.expect(200);
    until(async || cluster.node(0).memory().stored_bytes_of(RowKind::State) < 2_500).await;
    // Only a pack has the keys beside their values.
    damage(&broker, &cluster, |bytes| position(bytes, "celery-task-meta-")).await;
    let lost = &format!("/api/v1/kv/celery/{}", keys[0]);
    broker.get(lost).await.expect(500);

    let expected = json!({"deleted": 20, "dryRun": false, "nextCursor": null});
    assert_eq!(delete(&broker, DROP).await, expected);
    assert_file_is_replaced(&cluster).await;
    broker.post("/api/v1/kv", &puts).await.expect(200);
    assert!(broker.get(lost).await.expect(200).body.contains(MARKER));
}

#[tokio::test(start_paused = true)]
async fn damaged_pack_is_skipped_named_and_dropped() {
    let (mut cluster, broker) = start(1).await;
    let chosen = json!({"messages": [{"body": "{}", "keep": "1d", "jobId": CHOSEN}]});
    call(&broker, "POST /q/messages", chosen.clone())
        .await
        .expect(201);
    ack(&broker, "q", &next(&broker, "q").await, MARKER.into()).await;
    let intact = finish(&broker, "1.a", "intact").await;
    packed(&cluster, 2).await;
    damage(&broker, &cluster, in_pack).await;

    let named = json!({"partitions": [0], "records": 1, "payloads": 0});
    for (method, target, count) in [
        ("GET", "/v1/job-states", "/succeeded"),
        ("GET", "/v1/job-count", "/matched"),
        ("GET", "/v1/jobs?withArguments=true", "/jobs/0/attempts"),
        ("DELETE", "/v1/jobs?dryRun=true", "/deleted"),
    ] {
        let answer = broker.request(method, target, "").await.expect(200);
        assert!(answer.header("laneway-warning").unwrap().contains("--damaged"));
        let body = answer.json();
        assert_eq!(
            (&body["damage"], body.pointer(count)),
            (&named, Some(&json!(1))),
            "{target}"
        );
    }
    let page = broker.get("/console/views/jobs").await.expect(200).body;
    assert!(page.contains("has damaged data"), "{page}");
    let lost = &format!("/v1/jobs/{CHOSEN}");
    assert_names_the_command(broker.get(lost).await);
    assert_names_the_command(call(&broker, "POST /q/messages", chosen.clone()).await);

    broker
        .request("DELETE", &format!("{DROP}&queue=q"), "")
        .await
        .expect(400);
    for (target, dry_run) in [(&*format!("{DROP}&dryRun=true"), true), (DROP, false)] {
        let expected = json!({"deleted": 1, "dryRun": dry_run, "nextCursor": null});
        assert_eq!(delete(&broker, target).await, expected);
    }
    let trail = broker.get("/v1/audit").await.expect(200).body;
    assert_eq!(trail.matches("deleted 1 damaged").count(), 1, "{trail}");
    assert!(read(&broker, "/v1/jobs").await["damage"].is_null());
    assert_file_is_replaced(&cluster).await;
    eventually(async || cluster.node(0).backup().await.ok()).await;

    drop(broker);
    cluster.stop_node(0).await;
    cluster.start_node(0).await;
    let broker = &Broker::serve(cluster.node(0)).await;
    assert_eq!(read(broker, &intact).await["result"], "intact");
    broker.get(lost).await.expect(404);
    call(broker, "POST /q/messages", chosen).await.expect(201);
    assert_eq!(read(broker, lost).await["state"], "ready");
}

#[tokio::test(start_paused = true)]
async fn damaged_pack_holds_up_no_merge_and_is_kept_if_it_can_be_read_again() {
    let (cluster, broker) = &start(1).await;
    let job = finish(broker, "0.a", MARKER).await;
    packed(cluster, 1).await;
    let flipped = damage(broker, cluster, in_pack).await;
    for key in ["0.b", "0.c", "0.d"] {
        finish(broker, key, "later").await;
        packed(cluster, 2).await;
    }
    let states = read(broker, "/v1/job-states").await;
    assert_eq!(
        json!([states["succeeded"], states["damage"]["records"]]),
        json!([3, 1])
    );

    flip(cluster, &flipped);
    assert_eq!(delete(broker, DROP).await["deleted"], 0);
    assert_eq!(read(broker, &job).await["result"], MARKER);
    let states = read(broker, "/v1/job-states").await;
    assert_eq!(json!([states["succeeded"], states["damage"]]), json!([4, null]));
    assert_file_is_replaced(cluster).await;
}

#[tokio::test(start_paused = true)]
async fn workflow_in_a_damaged_pack_runs_again_only_after_the_drop() {
    let (cluster, broker) = &start(1).await;
    let workflow = json!({"key": "k", "steps": [step("only", &[], "succeeded", "q")]});
    let flow = begin(broker, &workflow).await;
    ack(broker, "q", &next(broker, "q").await, MARKER.into()).await;
    packed(cluster, 1).await;
    damage(broker, cluster, in_pack).await;

    let listed = read(broker, "/v1/workflows").await;
    assert_eq!(
        json!([listed["workflows"], listed["damage"]["records"]]),
        json!([[], 2])
    );
    assert_eq!(delete(broker, "/v1/workflows").await["damage"]["records"], 2);
    assert_names_the_command(broker.get(&flow).await);
    assert_names_the_command(broker.post("/v1/workflows", &workflow).await);

    assert_eq!(delete(broker, DROP).await["deleted"], 2);
    assert_eq!(begin(broker, &workflow).await, flow);
    assert_file_is_replaced(cluster).await;
}

#[tokio::test(start_paused = true)]
async fn job_with_a_damaged_result_is_dropped() {
    let (cluster, broker) = &start(1).await;
    // It is too large for a pack.
    let job = finish(broker, "0.a", &MARKER.repeat(6_000)).await;
    damage(broker, cluster, |bytes| position(bytes, MARKER)).await;

    assert_names_the_command(broker.get(&job).await);
    let listed = read(broker, "/v1/jobs?withArguments=true").await;
    assert_eq!(
        json!([listed["jobs"][0]["state"], listed["damage"]["payloads"]]),
        json!(["succeeded", 1])
    );
    assert_eq!(delete(broker, DROP).await["deleted"], 1);
    broker.get(&job).await.expect(404);
    assert_file_is_replaced(cluster).await;
}

#[tokio::test(start_paused = true)]
async fn dead_jobs_with_damaged_attempts_are_listed_kept_and_replayed() {
    const JOBS: usize = 16;
    let (cluster, broker) = &start(1).await;
    send_to_slot(
        broker,
        "q",
        0,
        json!(vec![json!({"body": "{}", "keep": "1d"}); JOBS]),
    )
    .await;
    let messages = receive(broker, "q").await;
    settle(broker, "q/dead-letter", column(&messages, "/receipt")).await;
    // Their attempts move to disk when they become dormant.
    packed(cluster, JOBS as u64).await;
    damage(broker, cluster, |bytes| position(bytes, "past\x01")).await;

    let listed = read(broker, "/v1/jobs?withArguments=true").await;
    assert_eq!(listed["jobs"].as_array().unwrap().len(), JOBS);
    assert!(
        listed["damage"]["payloads"].as_u64() >= Some(JOBS as u64),
        "{listed}"
    );
    assert_names_the_command(broker.get(&path("jobs", &listed["jobs"][0]["id"])).await);
    let kept = delete(broker, DROP).await;
    assert!(kept["deleted"] == 0 && kept["damage"].is_object(), "{kept}");
    let replayed = broker.request("POST", "/v1/job-actions/replay?queue=q", "").await;
    assert_eq!(replayed.expect(200).json()["done"], JOBS);
}

#[tokio::test(start_paused = true)]
async fn pack_that_another_replica_has_is_neither_skipped_nor_dropped() {
    let (cluster, broker) = &start(3).await;
    let job = finish(broker, "0.a", MARKER).await;
    packed(cluster, 1).await;
    let lead = ClusterChange::TransferLeader(None, 1);
    eventually(async || cluster.node(0).change_cluster(lead).await.ok()).await;
    cluster.ready().await;
    damage(broker, cluster, in_pack).await;

    // Node 1 may give up its leadership at any moment.
    let other = &Broker::serve(cluster.node(1)).await;
    let listed = other.get("/v1/jobs").await;
    assert!(
        listed.status != 200 || listed.json()["jobs"][0].is_object(),
        "{listed:?}"
    );
    let dropped = other.request("DELETE", DROP, "").await;
    assert!(
        dropped.status != 200 || dropped.json()["deleted"] == 0,
        "{dropped:?}"
    );
    other.until(&job, |job| job["result"] == MARKER).await;
}

#[tokio::test(start_paused = true)]
async fn drop_needs_the_permission_to_purge_every_queue() {
    let (broker, node) = &Broker::start_with_api_keys().await;
    for (role, pattern, status) in [
        ("producer", None, 403),
        ("operator", Some("q*"), 403),
        ("operator", None, 200),
    ] {
        let mut client = broker.client().await;
        client
            .send_with("DELETE", DROP, &key(node, "a", role, pattern).await, "")
            .await;
        client.answer("DELETE").await.expect(status);
    }
}
