//! Jobs that are running when a node runs out of room can still store what they need in order to end.

use serde_json::{Value, json};

use super::node::Node;
use super::table::Table;
use crate::broker::eventually;

const JOBS: usize = 100;

/// Returns the receipts of new running jobs.
pub(super) fn start_jobs(node: &Node) -> Vec<Value> {
    node.expect("POST /v1/queues", r#"{"name":"running"}"#);
    let jobs = json!({"messages": vec![json!({"body": "{}", "keep": "1h"}); JOBS]});
    node.expect("POST /v1/queues/running/messages", &jobs.to_string());
    let mut receipts = Vec::new();
    eventually(|| {
        let wanted = r#"{"maxMessages":100,"visibilityTimeout":3600}"#;
        let received = node.expect("POST /v1/queues/running/receive", wanted).json();
        let messages = received["messages"].as_array().unwrap();
        receipts.extend(messages.iter().map(|message| message["receipt"].clone()));
        (receipts.len() == JOBS).then_some(())
    });
    receipts
}

/// Each job stores a memo, output, progress, a log and a result.
pub(super) fn finish_jobs(node: &Node, receipts: &[Value]) {
    for (verb, item) in [
        ("append", json!({"at": 0, "memos": [{"key": "k", "value": 1}]})),
        ("append", json!({"at": 0, "output": [{"value": 1}]})),
        ("visibility", json!({"visibilityTimeout": 3600, "progress": 50})),
        (
            "ack",
            json!({"result": "done", "log": {"lines": [{"atMs": 1, "text": "line"}]}}),
        ),
    ] {
        let with_receipt = |receipt: &Value| {
            let mut item = item.clone();
            item["receipt"] = receipt.clone();
            item
        };
        let body = json!({"receipts": Value::from_iter(receipts.iter().map(with_receipt))});
        let request = node.text(&format!("POST /v1/queues/running/{verb}"), "", &body.to_string());
        let response = node.exchange_when_free(&request);
        assert!(
            response.status == 200 && !response.body.contains("error"),
            "{verb}: {response}"
        );
    }
}

#[test]
fn running_jobs_finish_while_a_low_disk_refuses_new_ones() {
    let mut node = Node::with_fixtures(&Table::read(), "setup");
    let receipts = start_jobs(&node);
    node = node.restart_with(&format!("limits.disk_free_bytes_min = {}", i64::MAX));
    let refused = node.call(
        "POST /v1/queues/running/messages",
        r#"{"messages":[{"body":"m"}]}"#,
    );
    assert_eq!(refused.status, 507, "{refused}");
    finish_jobs(&node, &receipts);
}
