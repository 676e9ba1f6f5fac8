//! `/v1/overview`, `/v1/dead-letters` and the console that reads them.

use serde_json::{Value, json};

use super::{assert_error, call, column, create, receive, send, settle};
use crate::broker::Broker;

const DEAD: &str = "kind=message&queue=dead";
const FUTURE: &str = "2100-01-01T00:00:00Z";

/// Fails the messages "0" to "4" of a FIFO group with the errors "even" and "odd".
async fn with_dead_letters() -> Broker {
    let broker = Broker::start().await;
    create(&broker, json!({"name": "dead", "type": "fifo"})).await;
    create(&broker, json!({"name": "jobs", "type": "fifo", "redrive": {"deadLetterQueue": "name:dead", "maxReceiveCount": 1}})).await;
    for n in 0..5 {
        send(
            &broker,
            "jobs",
            json!([{"body": n.to_string(), "groupId": "g", "dedupId": n}]),
        )
        .await;
        let (received, error) = (receive(&broker, "jobs").await, ["even", "odd"][n % 2]);
        settle(
            &broker,
            "jobs/nack",
            json!([{"receipt": received[0]["receipt"], "error": error}]),
        )
        .await;
        broker
            .until("/v1/dead-letters", |found| found["deadLetters"] == n + 1)
            .await;
    }
    broker
}

async fn read(broker: &Broker, path: &str) -> Value {
    broker.get(&format!("/v1/{path}")).await.expect(200).json()
}

/// The numbers done and skipped.
async fn resolve(broker: &Broker, verb: &str, queue: &str, body: Value) -> Value {
    let result = broker
        .post(&format!("/v1/dead-letters/{verb}?{queue}"), &body)
        .await
        .expect(200)
        .json();
    json!([result["done"], result["skipped"]])
}

#[tokio::test(start_paused = true)]
async fn replaying_an_error_group_keeps_order_and_ids() {
    let broker = with_dead_letters().await;
    let groups = read(&broker, "dead-letters").await["groups"].take();
    assert_eq!(column(&groups, "/error"), json!(["even", "odd"]));
    assert_eq!(column(&groups, "/count"), json!([3, 2]));
    let first = read(&broker, &format!("dead-letters/messages?{DEAD}&limit=3")).await;
    let cursor = first["nextCursor"].as_str().unwrap();
    let second = read(
        &broker,
        &format!("dead-letters/messages?{DEAD}&limit=2&cursor={cursor}"),
    )
    .await;
    assert_eq!(column(&first["messages"], "/preview"), json!(["4", "3", "2"]));
    assert_eq!(column(&second["messages"], "/preview"), json!(["1", "0"]));
    assert_eq!(second["nextCursor"], Value::Null);

    let odd = json!({"group": groups[1]["id"], "until": groups[1]["lastFailedAt"]});
    assert_eq!(resolve(&broker, "replay", DEAD, odd.clone()).await, json!([2, 0]));
    assert_eq!(resolve(&broker, "replay", DEAD, odd).await, json!([0, 0]));
    let replayed = receive(&broker, "jobs").await;
    assert_eq!(column(&replayed, "/body"), json!(["1", "3"]));
    assert_eq!(replayed[0]["messageId"], second["messages"][0]["messageId"]);
    assert_eq!(
        column(&receive(&broker, "dead").await, "/body"),
        json!(["0", "2", "4"])
    );
    assert_eq!(
        resolve(&broker, "discard", DEAD, json!({"until": FUTURE})).await,
        json!([0, 3])
    );
}

#[tokio::test(start_paused = true)]
async fn only_the_selected_dead_letters_are_removed() {
    let broker = with_dead_letters().await;
    for body in [
        json!({}),
        json!({"ids": ["x"]}),
        json!({"until": "soon"}),
        json!({"until": FUTURE, "group": ""}),
        json!({"until": FUTURE, "error": "odd"}),
    ] {
        assert_error(
            &broker
                .post(&format!("/v1/dead-letters/discard?{DEAD}"), &body)
                .await,
            400,
            "invalid_request",
        );
    }
    let ids = column(
        &read(&broker, &format!("dead-letters/messages?{DEAD}")).await["messages"],
        "/id",
    );
    for (queue, body) in [
        ("kind=message&queue=jobs", json!({"ids": ids})),
        (DEAD, json!({"ids": []})),
        (DEAD, json!({"until": "2020-01-01T00:00:00Z"})),
    ] {
        assert_eq!(resolve(&broker, "discard", queue, body).await, json!([0, 0]));
    }
    call(&broker, "DELETE /jobs", json!({})).await.expect(204);
    assert_eq!(
        resolve(&broker, "replay", DEAD, json!({"ids": ids})).await,
        json!([0, 5])
    );
    assert_eq!(
        resolve(&broker, "discard", DEAD, json!({"until": FUTURE, "search": "EV"})).await,
        json!([3, 0])
    );
    assert_eq!(read(&broker, "dead-letters").await["deadLetters"], 2);
    assert_eq!(
        read(&broker, "audit?action=purge").await["events"][0]["target"],
        "dead"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn overview_and_console_cover_both_kinds_of_queue() {
    let broker = with_dead_letters().await;
    broker.push_numbers("<orders>", "a", 0..7).await;
    let overview = read(&broker, "overview").await;
    assert_eq!(
        [
            &overview["queues"],
            &overview["backlog"],
            &overview["deadLetters"]
        ],
        [3, 7, 5]
    );
    assert_eq!(overview["attention"]["queues"][0]["name"], "jobs");
    for (query, names) in [
        ("sort=deadLetters&limit=1", ["jobs"]),
        ("search=ORD", ["<orders>"]),
        ("kind=Message&offset=1", ["jobs"]),
    ] {
        assert_eq!(
            column(
                &read(&broker, &format!("overview/queues?{query}")).await["queues"],
                "/name"
            ),
            json!(names)
        );
    }
    let page = broker.get("/console/").await;
    assert!(
        page.header("content-security-policy")
            .unwrap()
            .starts_with("default-src 'none'")
    );
    for view in ["overview", "queues"] {
        let view = broker.get(&format!("/console/views/{view}")).await;
        assert!(
            view.body.contains("&lt;orders&gt;") && !view.body.contains("<orders>"),
            "{view:?}"
        );
    }
    broker.get("/console/templates/layout.html").await.expect(404);
}
