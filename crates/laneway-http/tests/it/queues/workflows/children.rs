//! Jobs that send children and wait for them.

mod limits;

use std::sync::Arc;

use laneway_node::spans::{Span, SpanSink};
use laneway_node::test_util::{TestCluster, grow};

use super::*;

const KEY: &str = "read";

fn child(queue: &str) -> Value {
    json!({"queue": queue, "body": "child"})
}

fn children_request(parent: &Value, count: usize, at: usize, jobs: &[Value]) -> Value {
    json!({"receipt": parent["receipt"], "key": KEY, "count": count, "at": at, "jobs": jobs})
}

async fn post_children(broker: &Broker, parent: &Value, jobs: &[Value]) -> Answer {
    call(
        broker,
        "POST /q/children",
        children_request(parent, jobs.len(), 0, jobs),
    )
    .await
}

/// Sends the children of a job in `q`, and returns each one's id and whether it is a duplicate.
async fn send_children(broker: &Broker, parent: &Value, jobs: &[Value]) -> Value {
    let mut sent = Vec::new();
    for (at, chunk) in (0..).step_by(1_000).zip(jobs.chunks(1_000)) {
        let request = children_request(parent, jobs.len(), at, chunk);
        let response = call(broker, "POST /q/children", request).await.expect(200).json();
        sent.extend(response["jobs"].as_array().unwrap().clone());
    }
    sent.into()
}

async fn wait(broker: &Broker, parent: &Value) {
    let item = json!({"receipt": parent["receipt"], "waits": [{"key": KEY, "kind": "children"}]});
    assert_eq!(settle(broker, "q/sleep", json!([item])).await[0]["ok"], true);
}

/// The ended children, and the pending keys.
async fn results(broker: &Broker, parent: &Value) -> (Value, Value) {
    let (mut children, mut pending, mut cursor) = (Vec::new(), Vec::new(), Value::Null);
    loop {
        let request = json!({"receipt": parent["receipt"], "cursor": cursor});
        let mut page = call(broker, "POST /q/child-results", request)
            .await
            .expect(200)
            .json();
        children.append(page["children"].as_array_mut().unwrap());
        pending.append(page["pending"].as_array_mut().unwrap());
        cursor = page["nextCursor"].take();
        if cursor.is_null() {
            return (children.into(), pending.into());
        }
    }
}

async fn start_parent(broker: &Broker) -> Value {
    send(broker, "q", json!([{"body": "parent", "keep": "7d"}])).await;
    next(broker, "q").await
}

async fn job(broker: &Broker, id: &Value) -> Value {
    read(broker, &path("jobs", id)).await
}

async fn replay(broker: &Broker, query: &str) {
    let replayed = broker
        .request("POST", &format!("/v1/job-actions/replay?{query}"), "")
        .await;
    assert_eq!(replayed.expect(200).json()["done"], 1);
}

async fn dead_letter(broker: &Broker, queue: &str, message: &Value) {
    settle(
        broker,
        &format!("{queue}/dead-letter"),
        json!([message["receipt"]]),
    )
    .await;
    let target = path("jobs", &message["job"]["id"]);
    broker.until(&target, |job| job["hasDeadLetter"] == true).await;
}

async fn with_queues() -> Broker {
    let broker = Broker::start().await;
    create_pair(&broker, "q").await;
    create_pair(&broker, "c").await;
    broker
}

#[tokio::test(start_paused = true)]
async fn children_are_sent_once_and_their_results_outlast_their_keep() {
    let broker = with_queues().await;
    let first = start_parent(&broker).await;
    let jobs = [0, 1].map(|n| json!({"queue": "c", "body": n.to_string(), "keep": 60}));
    let half = children_request(&first, 2, 1, &jobs[1..]);
    call(&broker, "POST /q/children", half).await.expect(200);
    assert_eq!(results(&broker, &first).await, (json!([]), json!([])));
    settle(&broker, "q/release", json!([first["receipt"]])).await;
    assert_eq!(
        post_children(&broker, &first, &jobs).await.json()["error"]["code"],
        "receipt_expired"
    );

    let second = next(&broker, "q").await;
    let sent = send_children(&broker, &second, &jobs).await;
    assert_eq!(column(&sent, "/duplicate"), json!([false, true]));
    assert_eq!(results(&broker, &second).await, (json!([]), json!([KEY])));
    wait(&broker, &second).await;
    let (broker, id) = (&broker.restart().await, &first["job"]["id"]);
    let listing = &(path("jobs", id) + "/children");
    for ended in 0..2 {
        assert_eq!(job(broker, id).await["sleeping"], true);
        assert_eq!(
            read(broker, listing).await["waits"],
            json!([{"key": KEY, "count": 2, "ended": ended}])
        );
        let message = next(broker, "c").await;
        ack(broker, "c", &message, message["body"].clone()).await;
    }
    broker.skip_days(2);
    let last = next(broker, "q").await;
    let (children, _) = results(broker, &last).await;
    assert_eq!(column(&children, "/job/result"), json!(["0", "1"]));
    assert_eq!(column(&children, "/job/id"), column(&sent, "/id"));
    assert_eq!(
        children[1]["job"]["parent"],
        json!({"id": id, "key": KEY, "index": 1})
    );
    let child = &path("jobs", &sent[0]["id"]);
    assert_error(&broker.request("DELETE", child, "").await, 409, "conflict");

    ack(broker, "q", &last, Value::Null).await;
    broker.get(child).await.expect(404);
    assert_eq!(job(broker, id).await["children"], 2);
}

#[tokio::test(start_paused = true)]
async fn every_end_of_a_child_ends_the_wait() {
    let broker = &with_queues().await;
    for (how, state, reason) in [
        ("ack", "succeeded", None),
        ("dead-letter", "failed", Some("deadLettered")),
        ("purge", "failed", Some("purged")),
        ("delete-queue", "failed", Some("queueDeleted")),
        ("expire", "failed", Some("expired")),
        ("delete", "cancelled", None),
        ("cancel", "cancelled", None),
    ] {
        let (parent, mut new) = (start_parent(broker).await, child(how));
        if how == "expire" {
            create(broker, json!({"name": how})).await;
            new["ttl"] = 2.into();
        } else {
            create_pair(broker, how).await;
        }
        let sent = send_children(broker, &parent, &[new]).await;
        wait(broker, &parent).await;
        if how != "expire" {
            end(broker, how, how, &job(broker, &sent[0]["id"]).await).await;
        }
        let woken = next(broker, "q").await;
        let ended = &results(broker, &woken).await.0[0]["job"];
        assert_eq!(
            json!([ended["state"], ended["reason"]]),
            json!([state, reason]),
            "{how}"
        );
        ack(broker, "q", &woken, Value::Null).await;
    }
}

#[tokio::test(start_paused = true)]
async fn children_that_end_before_the_sleep_make_their_parent_ready_at_once() {
    let broker = &with_queues().await;
    let parent = start_parent(broker).await;
    send_children(broker, &parent, &[child("c")]).await;
    ack(broker, "c", &next(broker, "c").await, Value::Null).await;
    wait(broker, &parent).await;
    assert_eq!(next(broker, "q").await["job"]["id"], parent["job"]["id"]);
}

#[tokio::test(start_paused = true)]
async fn every_end_of_a_parent_reaches_its_grandchildren() {
    for how in ["cancel", "dead-letter", "purge", "ack", "workflow"] {
        let broker = &with_queues().await;
        let flow = begin(broker, &json!({"steps": [step("top", &[], "succeeded", "q")]})).await;
        let parent = next(broker, "q").await;
        send_children(broker, &parent, &[child("c")]).await;
        let request = children_request(&next(broker, "c").await, 1, 0, &[child("c")]);
        let sent = call(broker, "POST /c/children", request).await.expect(200).json();
        settle(broker, "q/release", json!([parent["receipt"]])).await;
        if how == "workflow" {
            broker
                .post(&format!("{flow}/cancel"), &json!({}))
                .await
                .expect(200);
        } else {
            end(broker, "q", how, &parent["job"]).await;
        }
        let grandchild = path("jobs", &sent["jobs"][0]["id"]) + "?waitTime=60";
        assert_eq!(read(broker, &grandchild).await["state"], "cancelled", "{how}");
    }
}

#[tokio::test(start_paused = true)]
async fn replay_sends_only_the_children_that_the_failure_cancelled() {
    let broker = &with_queues().await;
    let (parent, jobs) = (start_parent(broker).await, vec![child("c"); 3]);
    let first = send_children(broker, &parent, &jobs).await;
    ack(broker, "c", &next(broker, "c").await, json!("kept")).await;
    dead_letter(broker, "c", &next(broker, "c").await).await;
    dead_letter(broker, "q", &parent).await;
    assert_eq!(job(broker, &first[2]["id"]).await["state"], "cancelled");

    broker.skip_days(3);
    replay(broker, "queue=c&state=failed").await;
    replay(broker, "queue=q").await;
    let parent = next(broker, "q").await;
    let again = send_children(broker, &parent, &jobs).await;
    assert_eq!(column(&again, "/duplicate"), json!([true, true, false]));
    wait(broker, &parent).await;
    for _ in 0..2 {
        ack(broker, "c", &next(broker, "c").await, json!("new")).await;
    }
    let parent = next(broker, "q").await;
    assert_eq!(
        column(&results(broker, &parent).await.0, "/job/result"),
        json!(["kept", "new", "new"])
    );

    dead_letter(broker, "q", &parent).await;
    replay(broker, "queue=q&forgetMemos=true").await;
    let anew = send_children(broker, &next(broker, "q").await, &jobs[..2]).await;
    assert_eq!(column(&anew, "/duplicate"), json!([false, false]));
}

#[tokio::test(start_paused = true)]
async fn parent_of_many_children_runs_twice_and_lists_them_after_its_end() {
    let count = laneway_rig::cases(2_500, 10_000);
    let broker = &with_queues().await;
    let parent = start_parent(broker).await;
    let jobs = Vec::from_iter((0..count).map(|n| json!({"queue": "c", "body": n.to_string()})));
    let sent = send_children(broker, &parent, &jobs).await;
    wait(broker, &parent).await;
    for _ in 0..count / 100 {
        assert_eq!(job(broker, &parent["job"]["id"]).await["state"], "waiting");
        let batch = receive(broker, "c").await;
        let acks = batch.as_array().unwrap().iter();
        let acks = acks.map(|it| json!({"receipt": it["receipt"], "result": it["body"]}));
        settle(broker, "c/ack", acks.collect()).await;
    }
    let woken = next(broker, "q").await;
    let (children, _) = results(broker, &woken).await;
    assert_eq!(column(&children, "/job/result"), column(&json!(jobs), "/body"));
    let memory = broker.node.memory();
    let held_bytes = memory.stored_bytes();
    ack(broker, "q", &woken, Value::Null).await;

    // Only records on disk are this small.
    laneway_node::test_util::until(async || memory.stored_bytes() < held_bytes / 5).await;
    let page = read(
        broker,
        &(path("jobs", &parent["job"]["id"]) + "/children?cursor=1000&limit=100"),
    )
    .await;
    assert_eq!(
        column(&page["jobs"], "/id"),
        json!(column(&sent, "/id").as_array().unwrap()[1_000..1_100])
    );
    assert_eq!(page["nextCursor"], "1100");
}

#[tokio::test(start_paused = true)]
async fn large_results_come_in_several_pages() {
    let broker = &with_queues().await;
    let parent = start_parent(broker).await;
    send_children(broker, &parent, &vec![child("c"); 6]).await;
    let values = Value::from_iter((0..6).map(|n| n.to_string().repeat(1_000_000)));
    for value in values.as_array().unwrap() {
        ack(broker, "c", &next(broker, "c").await, value.clone()).await;
    }
    let first = call(
        broker,
        "POST /q/child-results",
        json!({"receipt": parent["receipt"]}),
    )
    .await;
    assert!(first.json()["nextCursor"].is_string());
    assert!(column(&results(broker, &parent).await.0, "/job/result") == values);
}

#[derive(Debug)]
struct NoCollector;

impl SpanSink for NoCollector {
    fn record(&self, _: Span) {}
}

#[tokio::test(start_paused = true)]
async fn child_continues_the_trace_of_its_send() {
    const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";
    let broker = &Broker::custom(|it| it.settings.spans = Some(Arc::new(NoCollector))).await;
    create(broker, json!({"name": "q"})).await;
    let request = children_request(&start_parent(broker).await, 1, 0, &[child("q")]);
    let header = format!("traceparent: 00-{TRACE}-00f067aa0ba902b7-01\r\n");
    call_with(broker, &header, "POST /q/children", request)
        .await
        .expect(200);
    let message = next(broker, "q").await;
    let context = message["attributes"]["traceparent"].as_str();
    assert!(context.is_some_and(|it| it.contains(TRACE)), "{message}");
}

/// Runs a parent as a library would, and returns whether it has finished.
async fn run_parent(broker: &Broker, parent: &Value, count: usize) -> bool {
    let (children, pending) = results(broker, parent).await;
    if children.as_array().unwrap().len() == count {
        return ack(broker, "q", parent, Value::Null).await["ok"] == true;
    }
    assert_eq!(pending, json!([]), "the parent ran before its children had ended");
    send_children(broker, parent, &vec![child("q"); count]).await;
    wait(broker, parent).await;
    false
}

#[tokio::test(start_paused = true)]
async fn one_handler_finishes_all_parents_and_children_under_a_tenants_limit_of_one() {
    let size = laneway_rig::cases(10, 100);
    let broker = &Broker::start().await;
    create(
        broker,
        json!({"name": "q", "limits": {"perKey": {"maxInFlight": 1}}}),
    )
    .await;
    let parent = json!({"body": "parent", "keep": "1h", "groupId": "acme"});
    send(broker, "q", json!(vec![parent; size])).await;
    let (mut finished, mut runs) = (0, 0);
    while finished < size {
        let message = next(broker, "q").await;
        assert_eq!(message["groupId"], "acme");
        if runs % size == 0 {
            assert_eq!(receive(broker, "q").await, json!([]));
        }
        runs += 1;
        if message["body"] == "child" {
            ack(broker, "q", &message, Value::Null).await;
        } else {
            finished += usize::from(run_parent(broker, &message, size).await);
        }
    }
    assert_eq!(runs, size * (size + 2));
}

#[tokio::test(start_paused = true)]
async fn parents_go_on_through_a_split_and_the_loss_of_nodes() {
    let mut cluster = TestCluster::start_of(3, |options| options.partitions = 1).await;
    let broker = &Broker::serve(cluster.node(0)).await;
    create(broker, json!({"name": "q"})).await;
    create(broker, json!({"name": "c"})).await;
    for slot in 0..4 {
        send_to_slot(broker, "q", slot * 7, json!([{"body": "parent", "keep": "1h"}])).await;
        let parent = next(broker, "q").await;
        send_children(
            broker,
            &parent,
            &[child("c"), json!({"queue": "c", "body": "late", "delay": 20})],
        )
        .await;
        ack(broker, "c", &next(broker, "c").await, json!("before")).await;
        wait(broker, &parent).await;
    }
    grow(cluster.node(0), 4).await;
    for node in [1, 2] {
        cluster.crash(node).await;
        cluster.start_node(node).await;
        cluster.ready().await;
    }
    for _ in 0..4 {
        ack(broker, "c", &next(broker, "c").await, json!("after")).await;
        let (children, _) = results(broker, &next(broker, "q").await).await;
        assert_eq!(column(&children, "/job/result"), json!(["before", "after"]));
    }
}
