//! `x-laneway-want-position`: which entries of the log an answer rests on.

use laneway_core::ids::PartitionId;
use laneway_core::journal::Position;
use serde_json::{Value, json};

use crate::broker::{Broker, ack_item};
use crate::client::{Answer, Client};

const WANT: &str = "x-laneway-want-position: 1\r\n";

async fn ask(client: &mut Client, headers: &str, method: &str, target: &str, body: &Value) -> Answer {
    let body = if body.is_null() {
        String::new()
    } else {
        body.to_string()
    };
    client.send_with(method, target, headers, &body).await;
    client.answer(method).await
}

fn positions(answer: &Answer) -> Vec<Position> {
    let text = answer.header("x-laneway-position").unwrap_or_default();
    let texts = text.split(',').filter(|text| !text.is_empty());
    texts
        .map(|text| {
            text.parse()
                .unwrap_or_else(|error| panic!("{error} in {answer:?}"))
        })
        .collect()
}

fn only(answer: &Answer) -> Position {
    let found = positions(answer);
    assert_eq!(found.len(), 1, "{answer:?}");
    found[0]
}

fn one_message(lane: &str) -> Value {
    json!({"items": [{"queue": "q", "partition": lane, "payload": 1}]})
}

#[tokio::test(start_paused = true)]
async fn each_step_of_a_message_names_a_later_entry_of_its_partition() {
    let broker = Broker::start().await;
    let mut client = broker.client().await;
    let mut wanted = async |method: &str, target: &str, body: Value| {
        let answer = ask(&mut client, WANT, method, target, &body).await;
        assert!((200..300).contains(&answer.status), "{answer:?}");
        answer
    };
    let body = json!({"queue": "q", "options": {"retryLimit": 0, "leaseTime": 60}});
    let configured = only(&wanted("POST", "/api/v1/configure", body).await);
    assert_eq!(configured.partition, PartitionId::CATALOG);

    let mut steps = vec![only(&wanted("POST", "/api/v1/push", one_message("p")).await)];
    let popped = wanted("GET", "/api/v1/pop/queue/q", Value::Null).await;
    steps.push(only(&popped));
    let message = popped.json()["messages"][0].clone();
    let lease = message["leaseId"].as_str().unwrap();
    let target = format!("/api/v1/lease/{lease}/extend");
    steps.push(only(&wanted("POST", &target, json!({"seconds": 90})).await));
    steps.push(only(
        &wanted("POST", "/api/v1/ack", ack_item(&message, "dlq")).await,
    ));
    let listed = wanted("GET", "/api/v1/dlq?queue=q", Value::Null).await;
    let row = listed.json()["messages"][0]["id"].as_str().unwrap().to_owned();
    steps.push(only(
        &wanted("POST", &format!("/api/v1/dlq/{row}/replay"), Value::Null).await,
    ));
    let again = wanted("GET", "/api/v1/pop/queue/q", Value::Null).await;
    steps.push(only(&again));
    let message = again.json()["messages"][0].clone();
    steps.push(only(
        &wanted("POST", "/api/v1/ack", ack_item(&message, "dlq")).await,
    ));
    let (lane, id) = (
        message["partitionId"].as_str().unwrap(),
        message["transactionId"].as_str().unwrap(),
    );
    let target = format!("/api/v1/messages/{lane}/{}", id.replace(':', "%3A"));
    steps.push(only(&wanted("DELETE", &target, Value::Null).await));
    assert!(steps.is_sorted_by(|a, b| a < b), "{steps:?}");
    assert!(steps.iter().all(|step| step.partition == steps[0].partition));

    // Reads name the last entry that was applied when they looked, of each partition that they asked.
    let listed = positions(&listed);
    assert_eq!(listed.len(), 3, "{listed:?}");
    assert!(listed.contains(&steps[3]), "{listed:?} {steps:?}");
    let empty = wanted("GET", "/api/v1/pop/queue/q", Value::Null).await;
    assert_eq!((empty.status, positions(&empty).len()), (204, 3));
    assert!(positions(&empty).contains(steps.last().unwrap()), "{empty:?}");
    let pinned = wanted("GET", "/api/v1/pop/queue/q/partition/p", Value::Null).await;
    assert_eq!(only(&pinned), *steps.last().unwrap());

    let deleted = only(&wanted("DELETE", "/api/v1/resources/queues/q", Value::Null).await);
    assert!(deleted > configured, "{deleted}");
    assert_eq!(deleted.partition, PartitionId::CATALOG);
}

#[tokio::test(start_paused = true)]
async fn request_over_several_partitions_names_an_entry_of_each() {
    let broker = Broker::start().await;
    let mut client = broker.client().await;
    let items: Vec<Value> = (0..40)
        .map(|n| json!({"queue": "q", "partition": format!("lane{n}"), "payload": n}))
        .collect();
    let pushed = ask(
        &mut client,
        WANT,
        "POST",
        "/api/v1/push",
        &json!({ "items": items }),
    )
    .await;
    let pushed = positions(&pushed.expect(201));
    let partitions: Vec<u16> = pushed.iter().map(|position| position.partition.0).collect();
    assert!([0, 1, 2].iter().all(|id| partitions.contains(id)), "{pushed:?}");
    assert!(pushed.is_sorted(), "{pushed:?}");
    let popped = ask(
        &mut client,
        WANT,
        "GET",
        "/api/v1/pop/queue/q?partitions=64&autoAck=true",
        &Value::Null,
    )
    .await;
    // With autoAck the claims, and the entries that settled what they got.
    let popped = positions(&popped.expect(200));
    for partition in 0..3 {
        let entries = popped
            .iter()
            .filter(|position| position.partition.0 == partition)
            .count();
        assert!(entries >= 2, "{popped:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn repeats_and_refusals_name_the_entry_that_holds_them() {
    let broker = Broker::start().await;
    let mut client = broker.client().await;
    let headers = format!("{WANT}x-laneway-request-id: r1\r\n");
    let push = one_message("p");
    let first = ask(&mut client, &headers, "POST", "/api/v1/push", &push).await;
    let repeat = ask(&mut client, &headers, "POST", "/api/v1/push", &push).await;
    assert_eq!((first.status, &first.body), (201, &repeat.body));
    assert!(only(&repeat) > only(&first), "{repeat:?}");
    let other = json!({"items": [{"queue": "q", "partition": "p", "payload": 2}]});
    let reused = ask(&mut client, &headers, "POST", "/api/v1/push", &other).await;
    assert!(
        only(&reused.clone().expect_error(409, "request_id_reused")) > only(&repeat),
        "{reused:?}"
    );

    for (number, method, rest) in [(2, "POST", "/retry"), (3, "DELETE", "")] {
        // The second time it is the one that was moved.
        let message = broker.make_dead_letter("q", "").await;
        let lane = message["partitionId"].as_str().unwrap();
        let id = message["transactionId"].as_str().unwrap().replace(':', "%3A");
        let target = format!("/api/v1/messages/{lane}/{id}{rest}");
        let headers = format!("{WANT}x-laneway-request-id: r{number}\r\n");
        let first = ask(&mut client, &headers, method, &target, &Value::Null).await;
        let repeat = ask(&mut client, &headers, method, &target, &Value::Null).await;
        assert_eq!(
            (first.status, &first.body),
            (repeat.status, &repeat.body),
            "{target}"
        );
        assert!((200..300).contains(&first.status), "{first:?}");
        assert!(only(&repeat) > only(&first), "{repeat:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn nobody_gets_a_position_who_did_not_ask_and_other_words_are_refused() {
    let broker = Broker::start().await;
    let mut client = broker.client().await;
    let plain = ask(&mut client, "", "POST", "/api/v1/push", &one_message("p")).await;
    assert_eq!(plain.expect(201).header("x-laneway-position"), None);
    let before = broker.baseline().await;
    for wrong in ["0", "true", "", "1, 1", "2"] {
        let headers = format!("x-laneway-want-position: {wrong}\r\n");
        let refused = ask(&mut client, &headers, "POST", "/api/v1/push", &one_message("p")).await;
        let refused = refused.expect_error(400, "bad_request");
        assert!(refused.body.contains("x-laneway-want-position"), "{refused:?}");
    }
    let two = |name: &str| format!("{name}: 1\r\n{name}: 2\r\n");
    for name in ["x-laneway-want-position", "x-laneway-request-id"] {
        let refused = ask(&mut client, &two(name), "POST", "/api/v1/push", &one_message("p")).await;
        let refused = refused.expect_error(400, "bad_request");
        assert!(
            refused.body.contains(&format!("{name} must be given once")),
            "{refused:?}"
        );
    }
    assert_eq!(broker.state().await, before);
    // What rests on no log has none.
    let health = ask(&mut client, WANT, "GET", "/health", &Value::Null).await;
    assert_eq!(health.expect(200).header("x-laneway-position"), None);
}
