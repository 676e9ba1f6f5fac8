//! A request that is retried with its id after a split gets its first response.

use laneway_node::test_util::grow;
use serde_json::{Value, json};

use super::start;
use crate::broker::{Broker, messages};

async fn post(broker: &Broker, id: &str, path: &str, body: &str) -> crate::client::Answer {
    let mut client = broker.client().await;
    client
        .send_with("POST", path, &format!("x-laneway-request-id: {id}\r\n"), body)
        .await;
    client.answer("POST").await
}

async fn push_to_lanes(broker: &Broker, queue: &str) {
    let item = |lane| json!({"queue": queue, "partition": format!("lane{lane}"), "payload": 0});
    broker.push_items(&(0..16).map(item).collect()).await;
}

#[tokio::test(start_paused = true)]
async fn seek_and_extend_count_each_lane_once() {
    let (broker, node) = start().await;
    push_to_lanes(&broker, "q").await;
    let lease = broker.pop("q", "partitions=16&leaseSeconds=600").await["leaseId"].take();
    let extend = format!("/api/v1/lease/{}/extend", lease.as_str().unwrap());
    let seek = "/api/v1/consumer-groups/g/queues/q/seek";
    // The second pair is first sent between two rounds of splits.
    for (ids, partitions) in [(["s1", "e1"], 2), (["s2", "e2"], 5)] {
        let send = async || {
            let sought = post(&broker, ids[0], seek, "").await.expect(200).json();
            let extended = post(&broker, ids[1], &extend, "").await.expect(200).json();
            assert_eq!(
                (&sought["updated"], &extended["renewed"]),
                (&json!(16), &json!(16))
            );
            (sought, extended)
        };
        let first = send().await;
        grow(&node, partitions).await;
        push_to_lanes(&broker, "q").await;
        assert_eq!(send().await, first);
    }
    let unread = broker.pop_all("q", "consumerGroup=g&partitions=16").await;
    assert_eq!(unread.len(), 16, "the retry must not seek past later pushes");
    let reused = post(&broker, "s2", seek, r#"{"timestamp":"2020-01-01T00:00Z"}"#).await;
    reused.expect_error(409, "request_id_reused");
}

#[tokio::test(start_paused = true)]
async fn replay_keeps_its_queue_and_lane() {
    let (broker, node) = start().await;
    push_to_lanes(&broker, "q").await;
    let popped = broker.pop("q", "partitions=16").await;
    broker.ack(&popped, &messages(&popped), "dlq").await;
    let letters = broker.get("/api/v1/dlq").await.json();
    let replay_all = async || {
        let mut responses: Vec<Value> = Vec::new();
        for row in messages(&letters) {
            let id = row["id"].as_str().unwrap();
            let response = post(&broker, id, &format!("/api/v1/dlq/{id}/replay"), "")
                .await
                .expect(200)
                .json();
            assert_eq!(
                (&response["queue"], &response["partition"]),
                (&row["queue"], &row["partition"])
            );
            responses.push(response);
        }
        responses
    };
    let first = replay_all().await;
    grow(&node, 4).await;
    assert_eq!(
        (replay_all().await, 16),
        (first, broker.pop_all("q", "partitions=16").await.len())
    );
}
