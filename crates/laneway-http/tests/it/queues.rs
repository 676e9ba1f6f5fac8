//! The `/v1/queues` routes.

mod access;
mod delivery;
mod errors;
mod failures;
mod inspect;
mod jobs;
mod kinds;
mod lookup;
mod one_per_group;
mod order;
mod redrive;
mod workers;
mod workflows;

use laneway_http::{HttpOptions, HttpSettings};
use laneway_node::{Node, NodeSettings};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::broker::{Broker, node_options};
use crate::client::Answer;

/// Returns once the node has settled on its feature level.
async fn start_with(dir: TempDir, settings: NodeSettings) -> (Broker, Node) {
    let level = settings.feature_level_max;
    let (node, _) = Node::start_with(node_options(&dir), settings).await.unwrap();
    assert_eq!(node.finalize_upgrade().await, Ok(level));
    let broker = Broker::serve(dir, node.clone(), HttpOptions::default(), HttpSettings::default()).await;
    (broker, node)
}

/// Sends `line`, such as `POST /q/ack`, below `/v1/queues`.
async fn call_with(broker: &Broker, headers: &str, line: &str, body: Value) -> Answer {
    let (method, path) = line.split_once(' ').unwrap_or((line, ""));
    let mut client = broker.client().await;
    client
        .send_with(method, &format!("/v1/queues{path}"), headers, &body.to_string())
        .await;
    client.answer(method).await
}

async fn call(broker: &Broker, line: &str, body: Value) -> Answer {
    call_with(broker, "", line, body).await
}

async fn get(broker: &Broker, path: &str) -> Value {
    broker.get(&format!("/v1/queues{path}")).await.expect(200).json()
}

async fn create(broker: &Broker, settings: Value) -> Value {
    call(broker, "POST", settings).await.expect(201).json()
}

async fn send(broker: &Broker, queue: &str, messages: Value) -> Value {
    let response = call(
        broker,
        &format!("POST /{queue}/messages"),
        json!({"messages": messages}),
    )
    .await;
    response.expect(201).json()["messages"].take()
}

async fn receive(broker: &Broker, queue: &str) -> Value {
    let body = json!({"maxMessages": 100, "visibilityTimeout": "1h"});
    call(broker, &format!("POST /{queue}/receive"), body)
        .await
        .expect(200)
        .json()["messages"]
        .take()
}

async fn settle(broker: &Broker, path: &str, receipts: Value) -> Value {
    let response = call(broker, &format!("POST /{path}"), json!({"receipts": receipts})).await;
    response.expect(200).json()["results"].take()
}

/// The value at a JSON pointer in each item of a list.
fn column(list: &Value, pointer: &str) -> Value {
    let items = list.as_array().unwrap().iter();
    items
        .map(|item| item.pointer(pointer).cloned().unwrap_or_default())
        .collect()
}

#[track_caller]
fn assert_error(response: &Answer, status: u16, code: &str) {
    let error = &response.json()["error"];
    assert_eq!(
        (response.status, error["code"].as_str()),
        (status, Some(code)),
        "{response:?}"
    );
    assert!(!error["message"].as_str().unwrap().is_empty());
    let retryable = matches!(status, 429 | 503);
    assert_eq!(error["retryable"], retryable);
    assert_eq!(response.header("retry-after").is_some(), retryable);
}
