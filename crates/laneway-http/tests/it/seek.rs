//! Cursors moved on purpose.

use std::time::Duration;

use serde_json::{Value, json};

use crate::broker::{Broker, messages, payloads, sorted_numbers};

const POP: &str = "consumerGroup=g&subscriptionMode=all&partitions=9";

async fn seek(broker: &Broker, target: &str, body: Value) -> (u16, Value) {
    let answer = broker
        .post(&format!("/api/v1/consumer-groups/{target}/seek"), &body)
        .await;
    (answer.status, answer.json())
}

/// Pops all there is and settles it.
async fn work_off(broker: &Broker) -> Vec<u64> {
    sorted_numbers(&broker.pop_all("q", &format!("{POP}&autoAck=true")).await)
}

#[tokio::test(start_paused = true)]
async fn queue_is_read_again_from_a_time_on_and_skipped_to_the_end() {
    let broker = Broker::start().await;
    broker.push_numbers("q", "a", 0..2).await;
    broker.push_numbers("q", "b", 2..4).await;
    tokio::time::sleep(Duration::from_millis(20)).await;
    let later = broker
        .push_items(&json!([{"queue":"q","partition":"a","payload":4}]))
        .await;
    assert_eq!(work_off(&broker).await, [0, 1, 2, 3, 4]);

    let message = later[0]["transaction_id"].as_str().unwrap();
    let popped = broker
        .pop_all("q", "consumerGroup=other&subscriptionMode=all&partitions=9")
        .await;
    let found = popped
        .iter()
        .find(|found| found["transactionId"] == message)
        .unwrap();
    let lane = found["partitionId"].as_str().unwrap();
    let detail = broker
        .get(&format!("/api/v1/messages/{lane}/{message}"))
        .await
        .json();
    let at = detail["createdAt"].as_str().unwrap();

    let (status, answer) = seek(&broker, "g/queues/q", json!({"timestamp": at})).await;
    let expected = json!({"success":true,"consumerGroup":"g","queueName":"q","partitionName":null,"seekToEnd":false,
        "targetTimestamp":at,"partitionsUpdated":2,"updated":2});
    assert_eq!((status, answer), (200, expected));
    assert_eq!(work_off(&broker).await, [4]);

    let (_, answer) = seek(
        &broker,
        "g/queues/q",
        json!({"timestamp": "1970-01-01T00:00:00Z"}),
    )
    .await;
    assert_eq!(answer["updated"], 2);
    let (_, answer) = seek(&broker, "g/queues/q/partitions/b", json!({"toEnd": true})).await;
    assert_eq!(
        (&answer["updated"], &answer["partitionName"]),
        (&json!(1), &json!("b"))
    );
    assert_eq!(work_off(&broker).await, [0, 1, 4]);

    broker.push_numbers("q", "a", 5..7).await;
    let (_, answer) = seek(&broker, "g/queues/q", json!({})).await;
    assert_eq!(
        (&answer["seekToEnd"], &answer["updated"]),
        (&json!(true), &json!(2))
    );
    assert!(work_off(&broker).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn seek_ends_leases_and_wakes_who_waits() {
    let broker = Broker::start().await;
    broker.push_numbers("q", "a", 0..2).await;
    let popped = broker.pop("q", POP).await;
    let patient = format!("{POP}&wait=true&timeout=20000");
    let waiting = broker.pop("q", &patient);
    let sought = async {
        tokio::time::sleep(Duration::from_millis(200)).await;
        seek(
            &broker,
            "g/queues/q",
            json!({"timestamp": "1970-01-01T00:00:00Z"}),
        )
        .await
    };
    let (again, (status, _)) = tokio::join!(waiting, sought);
    assert_eq!(status, 200);
    assert_eq!(payloads(&again), [0, 1]);
    let messages = messages(&popped);
    let late = broker.ack(&popped, &[messages[1]], "completed").await;
    assert_eq!(late[0]["error"], "invalid or expired lease");
}

#[tokio::test(start_paused = true)]
async fn group_that_never_popped_starts_where_it_was_sought_to() {
    let broker = Broker::start().await;
    broker.push_numbers("q", "a", 0..2).await;
    let (_, answer) = seek(
        &broker,
        "g/queues/q",
        json!({"timestamp": "1970-01-01T00:00:00Z"}),
    )
    .await;
    assert_eq!(answer["updated"], 1);
    let popped = broker.pop_all("q", "consumerGroup=g&autoAck=true").await;
    assert_eq!(sorted_numbers(&popped), [0, 1]);

    let beginning = json!({"timestamp": "1970-01-01T00:00:00Z"});
    broker.push_numbers("q", "b", 2..3).await;
    seek(&broker, "h/queues/q/partitions/a", beginning).await;
    let popped = broker.pop_all("q", "consumerGroup=h&autoAck=true").await;
    assert_eq!(
        sorted_numbers(&popped),
        [0, 1],
        "the other lane starts like that of any new group"
    );

    seek(
        &broker,
        "late/queues/q",
        json!({"timestamp": "2099-01-01T00:00:00Z"}),
    )
    .await;
    broker.push_numbers("q", "b", 3..4).await;
    let popped = broker.pop_all("q", "consumerGroup=late&autoAck=true").await;
    assert_eq!(sorted_numbers(&popped), [3], "the end, as all are older");
}

#[tokio::test(start_paused = true)]
async fn seek_without_a_target_or_of_nothing_changes_nothing() {
    let broker = Broker::start().await;
    broker.push_numbers("q", "a", 0..2).await;
    broker.pop("q", POP).await;
    let before = broker.baseline().await;
    let cases = [
        ("g/queues/q", json!({"position":"beginning"}), 400),
        ("g/queues/q", json!({"timestamp":"yesterday"}), 400),
        ("g/queues/q", json!({"toEnd":"maybe"}), 400),
        ("g/queues/none", json!({"toEnd":true}), 404),
        ("g/queues/q/partitions/none", json!({"toEnd":true}), 404),
        ("new/queues/q/partitions/none", json!({"toEnd":true}), 404),
        ("/queues/q", json!({"toEnd":true}), 400),
    ];
    for (target, body, expected) in cases {
        let (status, answer) = seek(&broker, target, body.clone()).await;
        assert_eq!(
            (status, &answer["success"]),
            (expected, &json!(false)),
            "{target} {body}: {answer}"
        );
        assert!(answer["error"].is_string(), "{answer}");
    }
    assert_eq!(broker.state().await, before);
}

/// Each partition has more lanes than one step of a scan visits.
#[tokio::test(start_paused = true)]
async fn a_time_is_found_in_every_page_of_lanes() {
    const LANES: u64 = 5_000;
    let broker = Broker::start().await;
    let item = |lane, payload| json!({"queue": "q", "partition": format!("l{lane}"), "payload": payload});
    broker
        .push_items(&(0..LANES).map(|lane| item(lane, LANES)).collect())
        .await;
    tokio::time::sleep(Duration::from_millis(20)).await;
    let later: Vec<u64> = (0..LANES).step_by(50).collect();
    broker
        .push_items(&later.iter().map(|lane| item(*lane, *lane)).collect())
        .await;
    let newest = broker.get("/api/v1/messages?queue=q&limit=100").await.json();
    let at = newest["messages"][99]["createdAt"].as_str().unwrap();

    let (_, answer) = seek(&broker, "g/queues/q", json!({"timestamp": at})).await;
    assert_eq!(answer["updated"], LANES);
    assert_eq!(work_off(&broker).await, later);
    let from = format!("consumerGroup=late&subscriptionFrom={at}&partitions=64&autoAck=true");
    assert_eq!(sorted_numbers(&broker.pop_all("q", &from).await), later);
}
