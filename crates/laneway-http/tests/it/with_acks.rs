//! Pops that carry acks, and the routing hints for lanes.

use laneway_core::ids::{LaneId, QueueId, Slot};
use serde_json::{Value, json};

use crate::broker::{Broker, ack_item, messages, payloads};
use crate::client::Answer;

async fn ack_and_pop(broker: &Broker, query: &str, popped: &Value) -> Answer {
    let acks: Vec<_> = messages(popped)
        .into_iter()
        .map(|message| ack_item(message, "completed"))
        .collect();
    let (target, body) = (
        format!("/api/v1/pop/queue/q{query}"),
        json!({"acknowledgments": acks}),
    );
    let mut client = broker.client().await;
    client
        .send_with(
            "POST",
            &target,
            "x-laneway-want-position: 1\r\n",
            &body.to_string(),
        )
        .await;
    client.answer("POST").await
}

/// With one worker thread, nothing can run between the ack and the claim.
#[tokio::test(start_paused = true)]
async fn ack_and_claim_of_the_lane_it_frees_are_one_entry() {
    let broker = Broker::start().await;
    broker.push_numbers("q", "a", 0..5).await;
    let mut popped = broker.pop("q", "batch=1").await;
    for number in 1..=5 {
        let query = ["?batch=1", "/partition/a?batch=1"][number % 2];
        let response = ack_and_pop(&broker, query, &popped).await.expect(200);
        assert!(
            !response.header("x-laneway-position").unwrap().contains(','),
            "{response:?}"
        );
        popped = response.json();
        assert_eq!(popped["acks"][0]["leaseReleased"], true);
        assert_eq!(
            payloads(&popped),
            Vec::from_iter((number < 5).then(|| json!(number)))
        );
    }
    let metrics = broker.get("/metrics/prometheus").await;
    assert!(metrics.body.contains("\nlaneway_messages_settled_total 5\n"));
}

#[tokio::test(start_paused = true)]
async fn freed_lane_is_claimed_again_through_a_follower() {
    let (_leader, followers) = Broker::start_three().await;
    let broker = &followers[0];
    broker.push_numbers("q", "a", 0..20).await;
    let mut popped = broker.pop("q", "batch=1").await;
    for number in 1..20 {
        popped = ack_and_pop(broker, "?batch=1", &popped).await.expect(200).json();
        assert_eq!(payloads(&popped), [json!(number)]);
    }
}

#[tokio::test(start_paused = true)]
async fn busy_lane_does_not_starve_other_partitions() {
    let broker = Broker::start().await;
    broker.push_numbers("q", "busy", 0..100).await;
    let mut popped = broker.pop("q", "batch=1").await;
    for lane in 0..12 {
        broker.push_numbers("q", &lane.to_string(), 0..1).await;
    }
    let mut others = 0;
    for _ in 0..99 {
        popped = ack_and_pop(&broker, "?batch=1", &popped).await.expect(200).json();
        others += usize::from(popped["partition"] != "busy");
    }
    assert_eq!(others, 12);
}

#[tokio::test(start_paused = true)]
async fn bad_pop_applies_no_ack_and_a_stale_ack_is_reported() {
    let broker = Broker::start().await;
    broker.push_numbers("q", "a", 0..2).await;
    let mut popped = broker.pop("q", "batch=1").await;
    for query in ["?wait=true", "?autoAck=true", "?frames=true", "?batch=0"] {
        ack_and_pop(&broker, query, &popped).await.expect(400);
    }
    assert_eq!(broker.pop("q", "").await, Value::Null, "the lane is still leased");
    popped["messages"][0]["leaseId"] = json!("stale");
    let response = ack_and_pop(&broker, "", &popped).await.expect(200).json();
    assert_eq!(response["acks"][0]["error"], "invalid or expired lease");
    assert_eq!(response["messages"], json!([]));
}

#[tokio::test(start_paused = true)]
async fn routing_names_the_slot_and_leader_of_a_lane() {
    let broker = Broker::start().await;
    let routing = async || {
        broker
            .get("/v1/routing?kind=lane&queue=q")
            .await
            .expect(200)
            .json()
    };
    assert_eq!(routing().await["queue"], Value::Null);
    broker.push_numbers("q", "a", 0..1).await;
    let lane: LaneId = broker.pop("q", "").await["partitionId"]
        .as_str()
        .unwrap()
        .parse()
        .unwrap();
    let routing = routing().await;
    let seed = u64::from_str_radix(routing["queue"]["seed"].as_str().unwrap(), 16).unwrap();
    assert_eq!(
        Slot::of(QueueId(u64::from_le_bytes(seed.to_be_bytes())), "a"),
        lane.slot()
    );
    assert_eq!(routing["slots"].as_array().unwrap().len(), 1024);
    assert_eq!(routing["slots"][1022], 2);
    assert_eq!(
        (&routing["node"], &routing["leaders"]),
        (&json!(1), &json!([1, 1, 1]))
    );
    broker.get("/v1/routing?kind=realm").await.expect(400);
}
