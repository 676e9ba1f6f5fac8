use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::broker::{Broker, payloads};

#[tokio::test(start_paused = true)]
async fn dead_letter_keeps_payload_reason_and_names() {
    let broker = Broker::start().await;
    broker
        .push_items(
            &json!([{"queue": "orders", "partition": "eu", "payload": {"n": 1}, "transactionId": "order-1"}]),
        )
        .await;
    let message = broker
        .make_dead_letter("orders", "consumerGroup=billing&subscriptionMode=all")
        .await;
    let list = broker
        .get("/api/v1/dlq?queue=orders&consumerGroup=billing")
        .await
        .expect(200)
        .json();
    assert_eq!(
        (&list["total"], &list["pagination"]),
        (&json!(1), &json!({"limit": 100, "offset": 0}))
    );
    let row = &list["messages"][0];
    for (key, value) in [
        ("queue", json!("orders")),
        ("partition", json!("eu")),
        ("partitionId", message["partitionId"].clone()),
        ("consumerGroup", json!("billing")),
        ("offset", json!(0)),
        ("messageId", message["id"].clone()),
        ("transactionId", json!("order-1")),
        ("data", json!({"n": 1})),
        ("payload", json!({"n": 1})),
        ("errorMessage", json!("card declined")),
        ("retryCount", json!(0)),
        ("producerSub", Value::Null),
    ] {
        assert_eq!(row.get(key), Some(&value), "{key}");
    }
    assert_eq!(row["createdAt"], row["failedAt"]);
    let detail = broker
        .get(&format!(
            "/api/v1/messages/{}/order-1",
            row["partitionId"].as_str().unwrap()
        ))
        .await
        .json();
    assert_eq!(
        (&detail["status"], &detail["errorMessage"]),
        (&json!("dead_letter"), &json!("card declined"))
    );
}

#[tokio::test(start_paused = true)]
async fn listing_filters_and_pages_newest_first() {
    let broker = Broker::start().await;
    for (queue, count) in [("a", 3), ("b", 1)] {
        broker.push_numbers(queue, "p", 0..count).await;
        for _ in 0..count {
            broker.make_dead_letter(queue, "batch=1").await;
        }
    }
    let list = async |query: &str| {
        broker
            .get(&format!("/api/v1/dlq?{query}"))
            .await
            .expect(200)
            .json()
    };
    assert_eq!(list("").await["total"], 4);
    let a = list("queue=a").await;
    let payloads_of = |list: &Value| {
        list["messages"]
            .as_array()
            .unwrap()
            .iter()
            .map(|row| row["data"].clone())
            .collect::<Vec<_>>()
    };
    assert_eq!(payloads_of(&a), [2, 1, 0]);
    assert_eq!(a["messages"][0]["consumerGroup"], "__QUEUE_MODE__");
    let page = list("queue=a&limit=1&offset=1").await;
    assert_eq!((payloads_of(&page), &page["total"]), (vec![json!(1)], &json!(1)));
    assert_eq!(list("queue=none").await["total"], 0);
    assert_eq!(list("consumerGroup=none").await["total"], 0);
    assert_eq!(list("queue=a&consumerGroup=__QUEUE_MODE__").await["total"], 3);
}

#[tokio::test(start_paused = true)]
async fn retry_moves_a_dead_letter_to_the_tail_of_its_lane() {
    let broker = Broker::start().await;
    broker.push_numbers("q", "p", 0..2).await;
    let message = broker.make_dead_letter("q", "batch=1").await;
    let path = format!(
        "/api/v1/messages/{}/t0/retry",
        message["partitionId"].as_str().unwrap()
    );
    let answer = broker.request("POST", &path, "").await.expect(200).json();
    let row = answer["dlqId"].as_str().unwrap();
    for (key, value) in [
        ("success", json!(true)),
        ("replayed", json!(true)),
        ("result", json!("moved")),
        ("queue", json!("q")),
        ("partition", json!("p")),
        ("consumerGroup", json!("__QUEUE_MODE__")),
        ("originalTransactionId", json!("t0")),
        ("dlqRowRemoved", json!(true)),
    ] {
        assert_eq!(answer.get(key), Some(&value), "{key}");
    }
    let moved = &answer["replayedAs"];
    assert_eq!(
        (&moved["offset"], &moved["status"], &moved["queueName"]),
        (&json!(2), &json!("queued"), &json!("q"))
    );
    assert_eq!(moved["transaction_id"], format!("dlq:{row}"));
    assert_eq!(broker.get("/api/v1/dlq").await.json()["total"], 0);
    assert_eq!(payloads(&broker.pop("q", "").await), [1, 0]);
    let again = broker
        .request("POST", &path, "{}")
        .await
        .expect_error(404, "not_found");
    assert_eq!(again.json()["success"], false);
}

#[tokio::test(start_paused = true)]
async fn replay_by_row_does_the_same() {
    let broker = Broker::start().await;
    broker.push_numbers("q", "p", 0..1).await;
    broker.make_dead_letter("q", "").await;
    let row = broker.get("/api/v1/dlq").await.json()["messages"][0]["id"]
        .as_str()
        .unwrap()
        .to_owned();
    let answer = broker
        .request("POST", &format!("/api/v1/dlq/{row}/replay"), "")
        .await
        .expect(200)
        .json();
    assert_eq!(
        (&answer["dlqId"], &answer["replayedAs"]["offset"]),
        (&json!(row), &json!(1))
    );
    for (missing, wanted) in [
        (
            row.as_str(),
            format!("none has the id {row}, see laneway ctl dlq list"),
        ),
        (
            "nonsense",
            "\"nonsense\" is not a dead letter id, see laneway ctl dlq list".to_owned(),
        ),
        (
            "18446744073709551615",
            "none has the id 18446744073709551615".to_owned(),
        ),
        ("99999999999999999999999", "is not a dead letter id".to_owned()),
    ] {
        let answer = broker
            .request("POST", &format!("/api/v1/dlq/{missing}/replay"), "")
            .await
            .expect_error(404, "not_found");
        let error = answer.json()["error"].as_str().unwrap().to_owned();
        assert!(
            error.starts_with("Dead letter not found: ") && error.contains(&wanted),
            "{error}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn purge_deletes_the_dead_letters_of_one_queue_or_of_a_group_on_it() {
    let broker = Broker::start().await;
    for queue in ["a", "b"] {
        broker.push_numbers(queue, "p", 0..2).await;
        for group in ["g", "h"] {
            let pop = format!("consumerGroup={group}&subscriptionMode=all");
            broker.make_dead_letter(queue, &pop).await;
        }
    }
    let left = async || broker.get("/api/v1/dlq").await.expect(200).json()["total"].clone();
    let purge = async |query: &str| {
        broker
            .request("DELETE", &format!("/api/v1/dlq?{query}"), "")
            .await
    };
    let before = left().await.as_u64().unwrap();
    assert!(before >= 4, "{before}");
    purge("").await.expect_error(400, "bad_request");
    purge("consumerGroup=g").await.expect_error(400, "bad_request");
    purge("queue=none").await.expect_error(404, "not_found");
    assert_eq!(left().await, before);

    let of_group = purge("queue=a&consumerGroup=g").await.expect(200).json();
    let deleted = of_group["deleted"].as_u64().unwrap();
    let expected = json!({"success": true, "queue": "a", "consumerGroup": "g", "deleted": deleted});
    assert_eq!(of_group, expected);
    assert!(deleted > 0);
    let rest = purge("queue=a").await.expect(200).json();
    assert_eq!(rest["consumerGroup"], Value::Null);
    let deleted = deleted + rest["deleted"].as_u64().unwrap();
    assert_eq!(left().await, before - deleted);
    assert_eq!(broker.get("/api/v1/dlq?queue=a").await.json()["total"], 0);
    assert_eq!(purge("queue=a").await.expect(200).json()["deleted"], 0);
}

#[tokio::test(start_paused = true)]
async fn delete_removes_dead_letters_only() {
    let broker = Broker::start().await;
    broker.push_numbers("q", "p", 0..2).await;
    let message = broker.make_dead_letter("q", "batch=1").await;
    let path = |id: &str| {
        format!(
            "/api/v1/messages/{}/{id}",
            message["partitionId"].as_str().unwrap()
        )
    };
    let live = broker
        .request("DELETE", &path("t1"), "")
        .await
        .expect_error(404, "not_found");
    assert_eq!(live.json()["success"], false);
    broker
        .request("POST", &format!("{}/retry", path("t1")), "")
        .await
        .expect_error(404, "not_found");
    let deleted = broker.request("DELETE", &path("t0"), "").await.expect(200).json();
    let expected =
        json!({"success": true, "partitionId": message["partitionId"], "transactionId": "t0", "deleted": 1});
    assert_eq!(deleted, expected);
    let again = broker
        .request("DELETE", &path("t0"), "")
        .await
        .expect_error(404, "not_found");
    let error = again.json()["error"].as_str().unwrap().to_owned();
    assert!(
        error.contains("has no dead letter with the transaction id \"t0\""),
        "{error}"
    );
    assert_eq!(payloads(&broker.pop("q", "").await), [1]);
}

/// Whether the queue encrypts or not.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_letter_is_mended_as_it_is_replayed() {
    let broker = Broker::start().await;
    broker.push_numbers("q", "p", 0..2).await;
    broker.make_dead_letter("q", "batch=1").await;
    let row = broker.get("/api/v1/dlq").await.json()["messages"][0].clone();
    let path = format!("/api/v1/dlq/{}/replay", row["id"].as_str().unwrap());
    let answer = broker.post(&path, &json!({"payload": {"total": 1}})).await;
    let answer = answer.expect(200).json();
    assert_eq!(
        (&answer["partition"], &answer["dlqRowRemoved"]),
        (&json!("p"), &json!(true))
    );
    assert_eq!(
        payloads(&broker.pop("q", "batch=10").await),
        [json!(1), json!({"total": 1})]
    );
    assert_eq!(broker.get("/api/v1/dlq").await.json()["total"], 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_letter_is_mended_or_deleted_never_both() {
    let broker = Broker::start().await;
    for number in 0..20 {
        broker.push_numbers("q", "p", number..number + 1).await;
        broker.make_dead_letter("q", "batch=1").await;
        let row = broker.get("/api/v1/dlq").await.json()["messages"][0].clone();
        let path = format!("/api/v1/dlq/{}/replay", row["id"].as_str().unwrap());
        let mended = json!({"payload": "mended"});
        let (replayed, purged) = tokio::join!(
            broker.post(&path, &mended),
            broker.request("DELETE", "/api/v1/dlq?queue=q", "")
        );
        let deleted = purged.expect(200).json()["deleted"].clone();
        assert_eq!(
            (replayed.status, deleted),
            if replayed.status == 200 {
                (200, json!(0))
            } else {
                (404, json!(1))
            }
        );
        let left = broker.pop("q", "autoAck=true").await;
        assert_eq!(left == Value::Null, replayed.status == 404, "{left}");
    }
}

/// The node died after it had stored the mended message, before it deleted the dead letter.
#[tokio::test(start_paused = true)]
async fn dead_letter_that_was_half_mended_is_not_stored_twice() {
    let broker = Broker::start().await;
    broker.push_numbers("q", "p", 0..1).await;
    broker.make_dead_letter("q", "batch=1").await;
    let row = broker.get("/api/v1/dlq").await.json()["messages"][0].clone();
    let id = row["id"].as_str().unwrap();
    let path = format!("/api/v1/dlq/{id}/replay");
    let mended = json!({"total": 1});
    let half =
        json!({"queue": "q", "partition": "p", "transactionId": format!("dlq:{id}"), "payload": mended});
    broker
        .post("/api/v1/push", &json!({"items": [half]}))
        .await
        .expect(201);
    broker.post(&path, &json!({})).await.expect_error(409, "conflict");
    assert_eq!(broker.get("/api/v1/dlq").await.json()["total"], 1);
    let answer = broker.post(&path, &json!({"payload": mended})).await;
    assert_eq!(answer.expect(200).json()["dlqRowRemoved"], true);
    assert_eq!(payloads(&broker.pop("q", "batch=10").await), [mended]);
}

#[tokio::test(start_paused = true)]
async fn replay_to_another_lane_moves_the_message_there() {
    let broker = Broker::start().await;
    broker.push_numbers("q", "p", 0..2).await;
    for (destination, queue, lane) in [
        (json!({"queue": "mended"}), "mended", "p"),
        (json!({"partition": "later"}), "q", "later"),
    ] {
        broker.make_dead_letter("q", "batch=1").await;
        let row = broker.get("/api/v1/dlq").await.json()["messages"][0].clone();
        let path = format!("/api/v1/dlq/{}/replay", row["id"].as_str().unwrap());
        let answer = broker.post(&path, &destination).await.expect(200).json();
        let moved = broker
            .get(&format!("/api/v1/pop/queue/{queue}/partition/{lane}"))
            .await
            .json();
        assert_eq!(payloads(&moved), [row["data"].clone()]);
        for (key, value) in [
            ("result", json!("moved")),
            ("queue", json!(queue)),
            ("partition", json!(lane)),
            ("partitionId", moved["partitionId"].clone()),
            ("dlqRowRemoved", json!(true)),
        ] {
            assert_eq!(answer[key], value, "{key} in {answer}");
        }
        assert_eq!(answer["replayedAs"]["message_id"], moved["messages"][0]["id"]);
        assert_eq!(broker.get("/api/v1/dlq").await.json()["total"], 0);
        broker
            .post(&path, &destination)
            .await
            .expect_error(404, "not_found");
    }
}

/// A client that goes away withdraws nothing, and leaves nothing half done.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_letter_whose_client_goes_away_is_moved_whole_or_not_at_all() {
    let broker = Broker::start().await;
    broker.push_numbers("q", "p", 0..20).await;
    for _ in 0..20 {
        broker.make_dead_letter("q", "batch=1").await;
    }
    let rows = broker.get("/api/v1/dlq").await.json();
    for (place, row) in rows["messages"].as_array().unwrap().iter().enumerate() {
        let path = format!("/api/v1/dlq/{}/replay", row["id"].as_str().unwrap());
        let mut client = broker.client().await;
        client
            .send_with("POST", &path, "", r#"{"payload":"mended"}"#)
            .await;
        sleep(Duration::from_millis(place as u64 % 10)).await;
    }
    let both = async || {
        let left = broker.get("/api/v1/dlq").await.json();
        let stored = broker.get("/api/v1/messages?queue=q").await.json();
        let mended = stored["messages"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|message| message["data"] == "mended");
        let mended: Vec<_> = mended
            .map(|message| message["transactionId"].as_str().unwrap())
            .collect();
        let left = left["messages"].as_array().unwrap().iter();
        left.filter(|row| mended.contains(&&*format!("dlq:{}", row["id"].as_str().unwrap())))
            .count()
    };
    let deadline = Instant::now() + Duration::from_secs(10);
    while both().await > 0 {
        assert!(Instant::now() < deadline, "{} are in both places", both().await);
        sleep(Duration::from_millis(20)).await;
    }
}
