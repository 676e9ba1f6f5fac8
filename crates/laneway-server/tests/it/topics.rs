//! Topics.

mod dead_letters;
mod delivery;
mod lanes;
mod management;
mod numbers;

use serde_json::{Value, json};
use tokio::time::Instant;

use crate::broker::{WAIT_MAX, until};
use crate::cluster::Cluster;
use crate::http::total;

impl Cluster {
    /// Creates a topic, and queues that could subscribe to it.
    async fn create_topic(&self, topic: &str, queues: &[&str]) {
        let topic = json!({"name": topic});
        self.admin
            .until(201, "", &format!("POST /v1/topics {topic}"))
            .await;
        for name in queues {
            let kind = if name.ends_with(".fifo") {
                "fifo"
            } else {
                "standard"
            };
            let queue = json!({"name": name, "type": kind});
            self.admin
                .until(201, "", &format!("POST /v1/queues {queue}"))
                .await;
        }
    }

    /// Returns the subscription's path.
    async fn subscribe(&self, topic: &str, spec: Value) -> String {
        let path = format!("/v1/topics/{topic}/subscriptions");
        let created = self.admin.until(201, "", &format!("POST {path} {spec}")).await;
        format!("{path}/{}", created["id"].as_str().unwrap())
    }

    /// Publishes through the last node, and returns the results.
    async fn publish(&self, topic: &str, messages: Value) -> Value {
        let line = format!(
            "POST /v1/topics/{topic}/messages {}",
            json!({"messages": messages})
        );
        self.admins.last().unwrap().until(201, "", &line).await["messages"].take()
    }

    /// Receives and acknowledges at least `count` messages.
    async fn receive(&self, queue: &str, count: usize) -> Vec<Value> {
        let (admin, deadline, mut all) = (&self.admin, Instant::now() + WAIT_MAX, Vec::new());
        while all.len() < count {
            assert!(Instant::now() < deadline, "{queue} has only {all:?}");
            let line = format!(r#"POST /v1/queues/{queue}/receive {{"maxMessages":100,"waitTime":1}}"#);
            let received = admin.until(200, "", &line).await;
            let messages = received["messages"].as_array().unwrap();
            if !messages.is_empty() {
                let receipts = json!({"receipts": column(messages, "receipt")});
                admin
                    .until(200, "", &format!("POST /v1/queues/{queue}/ack {receipts}"))
                    .await;
            }
            all.extend_from_slice(messages);
        }
        all
    }

    async fn metrics(&self, node: usize, page: &str) -> String {
        self.admins[node].page(&format!("/metrics/{page}")).await
    }

    /// Waits until the samples of `series` on all nodes add up to `expected`.
    async fn await_total(&self, series: &str, expected: u64) {
        until(async || total(&self.admins, "prometheus", &format!("{series} ")).await == expected).await;
    }
}

fn column<'a>(rows: &'a [Value], field: &str) -> Vec<&'a str> {
    rows.iter().map(|row| row[field].as_str().unwrap()).collect()
}
