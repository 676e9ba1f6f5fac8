//! What is told of consumer groups.

use std::time::Duration;

use serde_json::{Value, json};

use crate::broker::{Broker, messages};

async fn get(broker: &Broker, target: &str) -> Value {
    broker
        .get(&format!("/api/v1/consumer-groups{target}"))
        .await
        .expect(200)
        .json()
}

#[tokio::test(start_paused = true)]
async fn groups_are_listed_with_what_they_have_not_settled() {
    let broker = Broker::start().await;
    assert_eq!(get(&broker, "").await, json!([]));
    broker.push_numbers("orders", "eu", 0..3).await;
    broker.push_numbers("orders", "us", 3..4).await;
    broker.push_numbers("other", "eu", 0..1).await;
    let popped = broker
        .pop("orders", "consumerGroup=billing&subscriptionMode=all&batch=2")
        .await;
    broker.ack(&popped, &messages(&popped)[..1], "completed").await;
    broker.pop("other", "consumerGroup=billing").await;
    broker.pop("orders", "").await;

    let rows = get(&broker, "").await;
    let rows = rows.as_array().unwrap();
    let row = |queue: &str, name: &str| {
        let found = rows
            .iter()
            .find(|row| row["queueName"] == queue && row["name"] == name);
        found.unwrap_or_else(|| panic!("{queue} {name} in {rows:?}"))
    };
    assert_eq!(rows.len(), 3);
    let billing = row("orders", "billing");
    let told = [
        "topics",
        "partitionCursors",
        "totalLag",
        "state",
        "kind",
        "subscriptionMode",
        "conflation",
    ];
    let told: Vec<&Value> = told.iter().map(|key| &billing[key]).collect();
    assert_eq!(
        json!(told),
        json!([["orders"], 2, 3, "Stable", "bus", "all", false])
    );
    assert!(billing["subscriptionCreatedAt"].is_string() && billing["subscriptionTimestamp"].is_null());
    assert_eq!(
        (
            &row("other", "billing")["totalLag"],
            &row("other", "billing")["subscriptionMode"]
        ),
        (&json!(0), &json!("new"))
    );
    assert_eq!(row("orders", "__QUEUE_MODE__")["kind"], "queue");
}

#[tokio::test(start_paused = true)]
async fn one_group_is_told_by_queue_and_lane() {
    let broker = Broker::start().await;
    broker.push_numbers("orders", "eu", 0..3).await;
    let popped = broker
        .pop("orders", "consumerGroup=billing&subscriptionMode=all&batch=2")
        .await;
    broker.ack(&popped, &messages(&popped)[..1], "completed").await;
    let detail = get(&broker, "/billing").await;
    let expected = json!({"orders": {"conflation": false, "kind": "bus", "partitions": [{"partition": "eu",
        "workerId": popped["leaseId"], "lastConsumedAt": null, "totalConsumed": 1, "offsetLag": 2, "timeLagSeconds": 0,
        "leaseActive": true}]}});
    assert_eq!(detail, expected);
    broker
        .get("/api/v1/consumer-groups/nobody")
        .await
        .expect_error(404, "not_found");
}

#[tokio::test(start_paused = true)]
async fn lagging_groups_are_those_behind_for_long_enough() {
    let broker = Broker::start().await;
    broker.push_numbers("orders", "eu", 0..2).await;
    broker.push_numbers("orders", "us", 2..3).await;
    broker
        .pop(
            "orders",
            "consumerGroup=billing&subscriptionMode=all&partitions=2&autoAck=true",
        )
        .await;
    broker
        .pop_all("orders", "consumerGroup=billing&autoAck=true")
        .await;
    broker.push_numbers("orders", "eu", 3..4).await;
    assert_eq!(get(&broker, "/lagging").await, json!([]));
    let rows = get(&broker, "/lagging?minLagSeconds=0").await;
    assert_eq!(rows.as_array().unwrap().len(), 1, "{rows}");
    let told = [
        "consumer_group",
        "queue_name",
        "partition_name",
        "offset_lag",
        "worker_id",
    ]
    .map(|key| &rows[0][key]);
    assert_eq!(json!(told), json!(["billing", "orders", "eu", 1, null]));
    assert!(rows[0]["oldest_unconsumed_at"].is_string() && rows[0]["partition_id"].is_string());
    broker
        .get("/api/v1/consumer-groups/lagging?minLagSeconds=x")
        .await
        .expect_error(400, "bad_request");
}

#[tokio::test(start_paused = true)]
async fn deleted_group_is_met_for_the_first_time_again() {
    let broker = Broker::start().await;
    broker.push_numbers("orders", "eu", 0..2).await;
    broker.push_numbers("other", "eu", 0..1).await;
    let all = "consumerGroup=billing&subscriptionMode=all&autoAck=true";
    let delete = async |target: &str| {
        let answer = broker
            .request("DELETE", &format!("/api/v1/consumer-groups/{target}"), "")
            .await;
        answer.expect(200).json()
    };
    assert_eq!(broker.pop_all("orders", all).await.len(), 2);
    assert_eq!(broker.pop_all("other", all).await.len(), 1);
    let answer = delete("billing/queues/orders?deleteMetadata=true").await;
    let expected = json!({"success": true, "consumerGroup": "billing", "queueName": "orders", "deletedPartitions": 1,
        "metadataDeleted": true, "queues": ["orders"]});
    assert_eq!(answer, expected);
    assert!(
        broker.pop_all("other", all).await.is_empty(),
        "only on that queue"
    );
    // The next pop says anew where it starts.
    assert!(
        broker
            .pop_all("orders", "consumerGroup=billing&subscriptionMode=new")
            .await
            .is_empty()
    );

    assert_eq!(
        delete("billing?deleteMetadata=true").await["queues"],
        json!(["orders", "other"])
    );
    assert_eq!(get(&broker, "").await, json!([]));
    broker
        .pop("orders", "consumerGroup=lagging&subscriptionMode=all")
        .await;
    assert_eq!(
        delete("lagging").await["queues"],
        json!(["orders"]),
        "a name that is also a route"
    );
    let nothing = delete("billing").await;
    assert_eq!(
        (&nothing["deletedPartitions"], &nothing["metadataDeleted"]),
        (&json!(0), &json!(false))
    );
    assert_eq!(broker.pop_all("orders", all).await.len(), 2);
    // Without its cursors, but where it once began. Of a switch only the word true is true.
    assert_eq!(
        delete("billing?deleteMetadata=maybe").await["metadataDeleted"],
        false
    );
    assert_eq!(
        broker
            .pop_all("orders", "consumerGroup=billing&autoAck=true")
            .await
            .len(),
        2
    );
}

#[tokio::test(start_paused = true)]
async fn start_of_a_group_can_be_changed() {
    let broker = Broker::start().await;
    broker.push_numbers("orders", "eu", 0..2).await;
    // Times of messages are told in milliseconds.
    tokio::time::sleep(Duration::from_millis(2)).await;
    broker.push_numbers("orders", "eu", 2..5).await;
    let all = "consumerGroup=billing&subscriptionMode=all&autoAck=true";
    let popped = broker.pop_all("orders", all).await;
    assert_eq!(popped.len(), 5);
    let set = async |group: &str, body: Value| {
        let target = format!("/api/v1/consumer-groups/{group}/subscription");
        broker.post(&target, &body).await
    };
    let time = popped[2]["createdAt"].clone();
    let answer = set("billing", json!({"subscriptionTimestamp": time})).await;
    let expected =
        json!({"success": true, "consumerGroup": "billing", "newTimestamp": time, "rowsUpdated": 1});
    assert_eq!(answer.expect(200).json(), expected);
    let told = get(&broker, "").await[0]["subscriptionTimestamp"].clone();
    let millis = time.as_str().unwrap().trim_end_matches('Z');
    assert!(told.as_str().unwrap().starts_with(millis), "{told}");
    assert!(broker.pop_all("orders", all).await.is_empty(), "its cursors stay");
    let target = "/api/v1/consumer-groups/billing?deleteMetadata=false";
    broker.request("DELETE", target, "").await.expect(200);
    assert_eq!(
        broker.pop_all("orders", all).await.len(),
        3,
        "it begins anew from there"
    );

    let unknown = set("none", json!({"subscriptionTimestamp": time})).await;
    assert_eq!(unknown.expect(200).json()["rowsUpdated"], 0);
    for bad in [
        json!({}),
        json!({"subscriptionTimestamp": "now"}),
        json!({"subscriptionTimestamp": "2999-01-01T00:00:00Z"}),
    ] {
        let refused = set("billing", bad).await.expect_error(400, "bad_request");
        assert_eq!(refused.json()["success"], false);
    }
}

#[tokio::test(start_paused = true)]
async fn deletion_of_its_group_wakes_a_waiting_pop() {
    let broker = Broker::start().await;
    broker.push_numbers("orders", "eu", 0..2).await;
    let all = "consumerGroup=billing&subscriptionMode=all";
    assert_eq!(
        broker
            .pop_all("orders", &format!("{all}&autoAck=true"))
            .await
            .len(),
        2
    );
    let patient = format!("{all}&wait=true&timeout=20000");
    let delete = async {
        tokio::time::sleep(std::time::Duration::from_millis(200)).await;
        broker
            .request("DELETE", "/api/v1/consumer-groups/billing", "")
            .await
    };
    let (popped, deleted) = tokio::join!(broker.pop("orders", &patient), delete);
    assert_eq!(deleted.status, 200);
    assert_eq!(messages(&popped).len(), 2);
}
