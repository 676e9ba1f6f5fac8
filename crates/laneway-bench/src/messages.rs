//! Standard message queues over `/v1`.

use std::cell::RefCell;
use std::sync::Arc;

use anyhow::{Result, ensure};
use futures_util::future::try_join_all;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::Args;
use crate::broker::{Broker, PREFETCH, Tally, filler, stamp};
use crate::cluster::Cluster;
use crate::laneway::Laneway;
use crate::table::{self, measure};

pub(crate) async fn run(args: &Args) -> Result<String> {
    let mut results = table::Results::new(&["Message queue", "Lane queue"]);
    for _ in 0..args.rounds {
        let (cluster, client) = Cluster::dev(&args.binary, 3, None).await?;
        results.add_round(vec![
            measure(args, (cluster, MessageQueues(client))).await?,
            measure(args, Cluster::dev(&args.binary, 3, None).await?).await?,
        ]);
    }
    Ok(results.tables(&[[0, 1]]))
}

#[derive(Clone, Debug)]
pub(crate) struct MessageQueues(pub(crate) Laneway);

#[derive(Deserialize)]
struct Received<'a> {
    #[serde(borrow)]
    messages: Vec<Message<'a>>,
}

/// Deserializes from a received message, and serializes as its ack.
#[derive(Deserialize, Serialize)]
struct Message<'a> {
    receipt: &'a str,
    #[serde(skip_serializing)]
    body: &'a str,
}

#[derive(Deserialize)]
struct Results {
    #[serde(alias = "messages")]
    results: Vec<ItemResult>,
}

#[derive(Deserialize)]
struct ItemResult {
    error: Option<Value>,
}

impl MessageQueues {
    pub(crate) async fn post(&self, path: &str, body: &Value) -> Result<()> {
        self.0.call(0, "POST", path, body.to_string()).await.map(drop)
    }

    /// Posts `count` messages in batches to each of `paths`, with `in_flight` requests at a time.
    pub(crate) async fn send_all(
        &self,
        paths: &[String],
        count: u32,
        batch: u32,
        in_flight: usize,
        message: impl Fn() -> String,
    ) -> Result<()> {
        let sizes = (0..count)
            .step_by(batch as usize)
            .map(|first| batch.min(count - first));
        let requests = RefCell::new(sizes.flat_map(|size| paths.iter().map(move |path| (path, size))));
        let next = || requests.borrow_mut().next();
        let sender = async |client: usize| {
            while let Some((path, size)) = next() {
                let messages: Vec<_> = (0..size).map(|_| message()).collect();
                let body = format!(r#"{{"messages":[{}]}}"#, messages.join(","));
                self.post_items(client, path, body).await?;
            }
            anyhow::Ok(())
        };
        try_join_all((0..in_flight).map(sender)).await.map(drop)
    }

    /// Returns the number of items, all of which succeeded.
    pub(crate) async fn post_items(&self, client: usize, path: &str, body: String) -> Result<usize> {
        let Results { results } = serde_json::from_slice(&self.0.call(client, "POST", path, body).await?)?;
        let error = results.iter().find_map(|result| result.error.as_ref());
        ensure!(error.is_none(), "{path}: {error:?}");
        Ok(results.len())
    }

    async fn ack(self, client: usize, path: String, receipts: String, tally: Arc<Tally>) -> Result<()> {
        let body = format!(r#"{{"receipts":{receipts}}}"#);
        tally.acked(self.post_items(client, &path, body).await?);
        Ok(())
    }
}

impl Broker for MessageQueues {
    async fn create(&self, queue: &str) -> Result<()> {
        self.post("/v1/queues", &json!({"name": queue})).await
    }

    async fn delete(&self, queue: &str) -> Result<()> {
        let path = format!("/v1/queues/{queue}");
        self.0.call(0, "DELETE", &path, String::new()).await.map(drop)
    }

    async fn push(&self, client: usize, queue: &str, count: u64, due: Instant) -> Result<()> {
        let head = format!(r#"{{"body":"{}"#, stamp(due));
        let mut body = String::from(r#"{"messages":["#);
        for left in (0..count).rev() {
            body.extend([head.as_str(), filler(), "\"}", if left == 0 { "]}" } else { "," }]);
        }
        let path = format!("/v1/queues/{queue}/messages");
        self.post_items(client, &path, body).await.map(drop)
    }

    async fn consume(self, client: usize, queue: String, tally: Arc<Tally>) -> Result<()> {
        let [receive, ack] = ["receive", "ack"].map(|verb| format!("/v1/queues/{queue}/{verb}"));
        let options = json!({"maxMessages": PREFETCH, "waitTime": 20}).to_string();
        let mut acks = JoinSet::<Result<()>>::new();
        loop {
            while let Some(acked) = acks.try_join_next() {
                acked??;
            }
            let response = self.0.call(client, "POST", &receive, options.clone()).await?;
            let Received { messages } = serde_json::from_slice(&response)?;
            for message in &messages {
                tally.received(message.body.as_bytes())?;
            }
            if !messages.is_empty() {
                let receipts = serde_json::to_string(&messages)?;
                acks.spawn(
                    self.clone()
                        .ack(client, ack.clone(), receipts, Arc::clone(&tally)),
                );
            }
        }
    }
}
