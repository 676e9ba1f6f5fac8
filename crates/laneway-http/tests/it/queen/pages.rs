//! Pages of listings are full, however large their rows are.

use laneway_node::dead_letters::DeadLetterScope;
use laneway_node::{DeadLetterFilter, DeadLetterRef, Node, TraceFilter};
use serde_json::{Value, json};

use super::start;
use crate::broker::{Broker, Setup};
use crate::metrics::page_with;

const ROW_BYTES: usize = 100_000;

/// Three rows exceed `pop_bytes_max`, and a whole page exceeds the response budget.
async fn start_small() -> (Broker, Node) {
    let set = |it: &mut Setup| {
        it.node.limits.pop_bytes_max = 250_000;
        it.http.responses_bytes_max = 1024 * 1024;
    };
    Broker::custom(set).await.with_node()
}

fn payload(number: u64) -> Value {
    json!({"n": number, "text": "x".repeat(ROW_BYTES)})
}

async fn add_dead_letters(broker: &Broker, count: u64) {
    for number in 0..count {
        let item = json!({"queue": "q", "partition": format!("p{}", number % 2), "payload": payload(number)});
        broker.push_items(&json!([item])).await;
        broker.make_dead_letter("q", "").await;
    }
}

async fn add_trace(broker: &Broker, lane: &Value, number: u64) {
    let trace =
        json!({"transactionId": "t0", "partitionId": lane, "traceNames": ["n"], "data": payload(number)});
    broker.post("/api/v1/traces", &trace).await.expect(201);
}

fn numbers(rows: &Value) -> Vec<u64> {
    rows.as_array()
        .unwrap()
        .iter()
        .map(|row| row["data"]["n"].as_u64().unwrap())
        .collect()
}

fn descending(range: std::ops::Range<u64>) -> Vec<u64> {
    range.rev().collect()
}

#[tokio::test(start_paused = true)]
async fn pages_of_large_dead_letters_and_messages_are_full() {
    let (broker, _) = start_small().await;
    add_dead_letters(&broker, 20).await;
    for route in ["dlq", "messages"] {
        for (query, expected) in [("", 0..20), ("limit=12", 8..20), ("limit=12&offset=12", 0..8)] {
            let response = broker.get(&format!("/api/v1/{route}?{query}")).await.expect(200);
            assert_eq!(response.header("transfer-encoding"), Some("chunked"));
            let page = response.json();
            assert_eq!(page["total"], expected.end - expected.start);
            assert_eq!(numbers(&page["messages"]), descending(expected));
        }
    }
    assert_eq!(
        broker.get("/api/v1/messages").await.json()["mode"]["type"],
        "queue"
    );
    page_with(&broker, &["laneway_http_response_bytes 0"]).await;
}

#[tokio::test(start_paused = true)]
async fn rows_that_are_deleted_between_parts_are_replaced() {
    let (broker, node) = start_small().await;
    add_dead_letters(&broker, 8).await;
    let listed = broker.get("/api/v1/dlq").await.json();
    let filter = DeadLetterFilter {
        queue: None,
        group: None,
        limit: 6,
        skip: 0,
    };
    let mut page = node
        .dead_letter_page(filter, DeadLetterScope::default())
        .await
        .unwrap();
    let deleted = listed["messages"][4]["id"].as_str().unwrap().parse().unwrap();
    node.delete_dead_letters(None, DeadLetterRef::Row(deleted))
        .await
        .unwrap();
    let mut read = Vec::new();
    while !page.is_complete() {
        let part = page.read().await.unwrap();
        assert!(part.len() <= 3, "a part stops at pop_bytes_max");
        read.extend(part.iter().map(|info| info.row.id.to_string()));
    }
    assert_eq!(
        read,
        [0, 1, 2, 3, 5, 6].map(|at| listed["messages"][at]["id"].as_str().unwrap())
    );
}

#[tokio::test(start_paused = true)]
async fn pages_of_large_traces_are_full_and_stable() {
    let (broker, node) = start_small().await;
    broker.push_numbers("q", "p", 0..1).await;
    let lane = broker.pop("q", "").await["partitionId"].take();
    for number in 0..10 {
        add_trace(&broker, &lane, number).await;
    }
    for route in ["by-name/n".to_owned(), format!("{}/t0", lane.as_str().unwrap())] {
        let page = broker
            .get(&format!("/api/v1/traces/{route}?limit=8&offset=1"))
            .await
            .expect(200)
            .json();
        assert_eq!(
            (numbers(&page["traces"]), &page["total"]),
            (descending(1..9), &json!(10))
        );
        assert!(page["events"] == page["traces"]);
    }

    let mut reader = node
        .trace_reader(TraceFilter::Name("n".into()), 1, 8)
        .await
        .unwrap();
    for _pass in 0..2 {
        let (mut offsets, mut reads) = (Vec::new(), 0);
        while !reader.is_complete() {
            offsets.extend(
                reader
                    .read()
                    .await
                    .unwrap()
                    .traces
                    .iter()
                    .map(|trace| trace.offset.0),
            );
            add_trace(&broker, &lane, 99).await;
            reads += 1;
            assert!(reads < 20, "new traces must not keep the page from ending");
        }
        assert_eq!(offsets, descending(1..9));
        reader.rewind();
    }
}

#[tokio::test(start_paused = true)]
async fn dead_letters_are_filtered_by_lane_and_time() {
    let (broker, _) = start().await;
    add_dead_letters(&broker, 6).await;
    let all = broker.get("/api/v1/dlq").await.json();
    let failed_at = |number: usize| all["messages"][5 - number]["failedAt"].as_str().unwrap();
    for (query, expected) in [
        ("partition=p1".to_owned(), vec![5, 3, 1]),
        ("queue=q&lane=p0&offset=1&limit=1".to_owned(), vec![2]),
        (
            format!("from={}&to={}", failed_at(2), failed_at(4)),
            vec![4, 3, 2],
        ),
    ] {
        let page = broker
            .get(&format!("/api/v1/dlq?{query}"))
            .await
            .expect(200)
            .json();
        assert_eq!(numbers(&page["messages"]), expected, "{query}");
    }
    broker
        .get("/api/v1/dlq?from=soon")
        .await
        .expect_error(400, "bad_request");
}
