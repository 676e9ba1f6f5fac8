//! Who may send children, what is refused, and what a full node admits.

use laneway_node::FeatureLevel;
use laneway_node::test_util::eventually;

use super::super::no_room::{fill_to, small_node};
use super::*;

#[track_caller]
fn assert_refused(response: &Answer, text: &str) {
    assert_error(response, 400, "invalid_request");
    assert!(response.body.contains(text), "{response:?}");
}

#[tokio::test(start_paused = true)]
async fn bad_children_are_refused_and_none_is_stored() {
    let broker = &with_queues().await;
    create(broker, json!({"name": "ordered", "type": "fifo"})).await;
    let parent = &start_parent(broker).await;
    let with = |field: &str, value: Value| {
        let mut job = child("c");
        job[field] = value;
        children_request(parent, 2, 0, &[child("c"), job])
    };
    let mut long_key = children_request(parent, 1, 0, &[child("c")]);
    long_key["key"] = "k".repeat(257).into();
    for (request, text) in [
        (
            with("queue", json!("ordered")),
            "jobs[1]: a child needs a standard queue",
        ),
        (with("groupId", json!("acme")), "a child has its parent's groupId"),
        (with("key", json!("k")), "key does not apply to a child"),
        (with("keep", json!(1)), "keep"),
        (long_key, "key must have 1 to 256 bytes"),
        (children_request(parent, 1, 0, &[]), "jobs must not be empty"),
        (children_request(parent, 1, 1, &[child("c")]), "more than count"),
        (
            children_request(parent, 100_001, 0, &[child("c")]),
            "at most 100000 children",
        ),
    ] {
        assert_refused(&call(broker, "POST /q/children", request).await, text);
    }
    assert_error(
        &post_children(broker, parent, &[child("missing")]).await,
        404,
        "queue_not_found",
    );
    assert_eq!(receive(broker, "c").await, json!([]));

    send_children(broker, parent, &[child("c")]).await;
    let more = post_children(broker, parent, &[child("c"), child("c")]).await;
    assert_refused(&more, "an earlier run sent 1 children");
    let cursor = json!({"receipt": parent["receipt"], "cursor": "x"});
    call(broker, "POST /q/child-results", cursor).await.expect(400);

    send(
        broker,
        "ordered",
        json!([{"body": "a", "keep": 60, "groupId": "g", "dedupId": "d"}]),
    )
    .await;
    let request = children_request(&next(broker, "ordered").await, 1, 0, &[child("c")]);
    assert_refused(
        &call(broker, "POST /ordered/children", request).await,
        "start a workflow",
    );
}

#[tokio::test(start_paused = true)]
async fn job_of_a_workflow_has_no_keep_or_ttl() {
    let broker = &with_queues().await;
    for field in ["keep", "ttl"] {
        let mut job = child("q");
        job[field] = 60.into();
        let workflow = json!({"steps": [{"name": "s", "jobs": [job]}]});
        let text = format!("jobs[0]: {field} does not apply to a job of a workflow");
        assert_refused(&broker.post("/v1/workflows", &workflow).await, &text);
    }
}

#[tokio::test(start_paused = true)]
async fn children_nest_ten_deep() {
    let broker = &with_queues().await;
    let mut parent = start_parent(broker).await;
    for _ in 0..10 {
        send_children(broker, &parent, &[child("q")]).await;
        parent = next(broker, "q").await;
    }
    assert_refused(
        &post_children(broker, &parent, &[child("q")]).await,
        "at most 10 deep",
    );
}

#[tokio::test(start_paused = true)]
async fn children_need_the_new_feature_level() {
    let broker = &Broker::start_at(FeatureLevel::FLOOR).await;
    create(broker, json!({"name": "q"})).await;
    let refused = post_children(broker, &start_parent(broker).await, &[child("q")]).await;
    assert!(refused.expect(409).body.contains("needs feature level 10"));
}

#[tokio::test(start_paused = true)]
async fn consumer_sends_children_only_to_the_queues_of_its_patterns() {
    let (broker, node) = &Broker::start_with_api_keys().await;
    let owner = &key(node, "a", "operator", None).await;
    let producer = &key(node, "a", "producer", None).await;
    let narrow = &key(node, "a", "producer", Some("q")).await;
    let consumer = &key(node, "a", "consumer", Some("q*")).await;
    let settler = &key(node, "a", "queues.messages.settle", None).await;
    let foreign = &key(node, "b", "operator", None).await;
    let create =
        async |key, name| call_with(broker, key, "POST", json!({"name": name})).await.json()["id"].take();
    create(owner, "q").await;
    create(owner, "q2").await;
    let (billing, theirs) = (create(owner, "billing").await, create(foreign, "q3").await);
    call_with(broker, producer, "POST /q/jobs", json!({"name": "n"})).await;
    let received = call_with(broker, consumer, "POST /q/receive", json!({"waitTime": 9})).await;
    let parent = &received.json()["messages"][0];
    for (key, queue, status) in [
        (consumer, "billing", 403),
        (consumer, billing.as_str().unwrap(), 403),
        (consumer, theirs.as_str().unwrap(), 404),
        (settler, "q2", 403),
        (producer, "q2", 403),
        (consumer, "q2", 200),
    ] {
        let request = children_request(parent, 1, 0, &[child(queue)]);
        call_with(broker, key, "POST /q/children", request)
            .await
            .expect(status);
    }
    let request = json!({"receipt": parent["receipt"]});
    call_with(broker, consumer, "POST /q/child-results", request)
        .await
        .expect(200);

    let list = async |key| {
        let (mut client, target) = (
            broker.client().await,
            path("jobs", &parent["job"]["id"]) + "/children",
        );
        client.send_with("GET", &target, key, "").await;
        column(
            &client.answer("GET").await.expect(200).json()["jobs"],
            "/parent/id",
        )
    };
    assert_eq!(list(owner).await, json!([parent["job"]["id"]]));
    assert_eq!(list(producer).await, json!([null]));
    assert_eq!(list(narrow).await, json!([]));
}

#[tokio::test(start_paused = true)]
async fn parent_that_has_children_goes_first_on_a_full_node() {
    let broker = &small_node(FeatureLevel::LATEST).await;
    let (begun, new) = (start_parent(broker).await, start_parent(broker).await);
    let half = |at| children_request(&begun, 2, at, &[child("q")]);
    call(broker, "POST /q/children", half(0)).await.expect(200);
    let _others = fill_to(broker, 145);
    assert_eq!(post_children(broker, &new, &[child("q")]).await.status, 429);
    call(broker, "POST /q/children", half(1)).await.expect(200);
}

#[tokio::test(start_paused = true)]
async fn backlog_of_parents_drains_on_a_full_node() {
    const PARENTS: usize = 300;
    const CHILDREN: usize = 10;
    let broker = &small_node(FeatureLevel::LATEST).await;
    for _ in 0..PARENTS / 100 {
        send(
            broker,
            "q",
            json!(vec![json!({"body": "parent", "keep": "1h"}); 100]),
        )
        .await;
    }
    let _others = fill_to(broker, 100);
    let (mut left, mut refusals) = (PARENTS, 0);
    while left > 0 {
        let batch = eventually(async || Some(receive(broker, "q").await).filter(|it| *it != json!([]))).await;
        for message in batch.as_array().unwrap() {
            if message["body"] == "child" || results(broker, message).await.0 != json!([]) {
                left -= usize::from(message["body"] == "parent");
                ack(broker, "q", message, Value::Null).await;
            } else if post_children(broker, message, &vec![child("q"); CHILDREN])
                .await
                .status
                == 200
            {
                wait(broker, message).await;
            } else {
                refusals += 1;
                settle(
                    broker,
                    "q/sleep",
                    json!([{"receipt": message["receipt"], "delay": 5}]),
                )
                .await;
            }
        }
        assert!(refusals < 100 * PARENTS, "{left} parents make no progress");
    }
    assert!(refusals > 0, "the node had room for all children at once");
}
