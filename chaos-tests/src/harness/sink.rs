//! A lane queue that shows what a workload did. It has no deduplication, which could hide a repeat.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use time::OffsetDateTime;

use super::client::Client;
use super::{Run, Scenario, items, number};

const LANES: usize = 8;

pub(crate) struct Sink {
    queue: &'static str,
    /// Each message with the time of its first delivery, by lane and offset.
    pub(crate) messages: RefCell<BTreeMap<(String, u64), (Value, OffsetDateTime)>>,
}

impl Sink {
    pub(crate) async fn create(run: &Run<impl Scenario>, queue: &'static str) -> Result<Self> {
        let body = json!({"queue": queue, "options": {"dedupWindowSeconds": 0}});
        let configured = run.client().post("/api/v1/configure", &body).await?;
        ensure!(configured["options"]["dedupWindowSeconds"] == 0, "{configured}");
        let messages = RefCell::default();
        Ok(Self { queue, messages })
    }

    /// Consumes and counts messages until each lane has delivered the marker of [`close`].
    pub(crate) async fn consume(&self, run: &Run<impl Scenario>, count: &Cell<usize>) -> Result<()> {
        let (mut client, mut closed) = (run.client(), BTreeSet::new());
        while closed.len() < LANES {
            let popped = pop(&mut client, self.queue, 1000).await?;
            for message in items(&popped) {
                let lane = message["partition"].to_string();
                if message["data"].is_null() {
                    closed.insert(lane);
                    continue;
                }
                let mut messages = self.messages.borrow_mut();
                let entry = messages.entry((lane, number(&message["offset"])?));
                entry.or_insert_with(|| (message.clone(), OffsetDateTime::now_utc()));
                count.set(messages.len());
            }
            let acks: Vec<_> = items(&popped).iter().map(ack).collect();
            if !acks.is_empty() {
                client
                    .try_post("/api/v1/ack/batch", &json!({"acknowledgments": acks}))
                    .await?;
            }
        }
        Ok(())
    }

    pub(crate) fn into_messages(self) -> Vec<Value> {
        self.messages
            .into_inner()
            .into_values()
            .map(|(message, _)| message)
            .collect()
    }
}

pub(crate) fn lane(number: usize) -> String {
    format!("lane-{}", number % LANES)
}

/// Pushes a null to every lane, which marks its end.
pub(crate) async fn close(run: &Run<impl Scenario>, queue: &str) -> Result<()> {
    for number in 0..LANES {
        push(&mut run.client(), queue, number, Value::Null).await?;
    }
    Ok(())
}

/// Retries under the same transaction id until the message is stored.
pub(crate) async fn push(client: &mut Client, queue: &str, number: usize, payload: Value) -> Result<()> {
    let item = json!({"queue": queue, "partition": lane(number), "transactionId": payload.to_string(), "payload": payload});
    let body = json!({"items": [item]});
    while client.post("/api/v1/push", &body).await?[0]["offset"].is_null() {}
    Ok(())
}

pub(crate) async fn pop(client: &mut Client, queue: &str, batch: usize) -> Result<Value> {
    let path = format!(
        "/api/v1/pop/queue/{queue}?batch={batch}&partitions={LANES}&leaseSeconds=3&wait=true&timeout=500"
    );
    Ok(client
        .get(&path)
        .await?
        .get("messages")
        .cloned()
        .unwrap_or_default())
}

pub(crate) fn ack(message: &Value) -> Value {
    let [id, lane, lease] = ["transactionId", "partitionId", "leaseId"].map(|field| &message[field]);
    json!({"type": "ack", "status": "completed", "transactionId": id, "partitionId": lane, "leaseId": lease})
}
