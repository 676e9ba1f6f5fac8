//! Topics.

mod dead_letters;
mod delivery;
mod lanes;
mod management;
mod numbers;

use std::time::Instant;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::broker::{Broker, StartNode, WAIT_MAX, start_with_api_keys, temp_dir, until};
use crate::http::{Http, total};

struct Cluster {
    brokers: Vec<Broker>,
    /// One for each node.
    admins: Vec<Http>,
    dir: TempDir,
}

impl Cluster {
    /// Starts nodes in the test's process.
    async fn start(nodes: u16, topic: &str, queues: &[&str]) -> Self {
        Self::start_as(Broker::node_in_process, nodes, topic, queues).await
    }

    /// Starts processes, which the test can kill.
    async fn spawn(nodes: u16, topic: &str, queues: &[&str]) -> Self {
        Self::start_as(Broker::node, nodes, topic, queues).await
    }

    /// Starts nodes with API keys and an encryption key, and creates the topic and the queues.
    async fn start_as(start: StartNode, nodes: u16, topic: &str, queues: &[&str]) -> Self {
        let dir = temp_dir();
        std::fs::write(dir.path().join("data.key"), "09".repeat(32)).unwrap();
        let settings = "webhooks.allow = '127.0.0.1'\nencryption_key_file = 'data.key'";
        let (brokers, token) = start_with_api_keys(dir.path(), nodes, ["", settings], start);
        let admins = Vec::from_iter(brokers.iter().map(|broker| Http::new(&broker.url, &token)));
        for admin in &admins {
            admin.until(200, "", "GET /readyz").await;
        }
        let topic = json!({"name": topic});
        admins[0]
            .until(201, "", &format!("POST /v1/topics {topic}"))
            .await;
        for name in queues {
            let kind = if name.ends_with(".fifo") {
                "fifo"
            } else {
                "standard"
            };
            let queue = json!({"name": name, "type": kind});
            admins[0]
                .until(201, "", &format!("POST /v1/queues {queue}"))
                .await;
        }
        Self { brokers, admins, dir }
    }

    /// Returns the subscription's path.
    async fn subscribe(&self, topic: &str, spec: Value) -> String {
        let path = format!("/v1/topics/{topic}/subscriptions");
        let created = self.admins[0]
            .until(201, "", &format!("POST {path} {spec}"))
            .await;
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
        let (admin, deadline, mut all) = (&self.admins[0], Instant::now() + WAIT_MAX, Vec::new());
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
