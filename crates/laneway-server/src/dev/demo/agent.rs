//! The demo's agent, a job that stores memos and emits its answer. It calls the routes as a worker without a
//! library does. Some first attempts fail halfway, and the second then skips the stored steps.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Result, ensure};
use laneway_client::Client;
use laneway_client::wire::limits::WORKER_HEADER;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::CUSTOMERS;

pub(super) const AGENTS: &str = "demo-agents";

const LEASE_SECONDS: u32 = 30;
const STEPS: [&str; 3] = ["find the order", "track the parcel", "read the refund policy"];

struct Queue {
    http: reqwest::Client,
    url: String,
}

/// One attempt of a job.
struct Run<'a> {
    queue: &'a Queue,
    receipt: &'a Value,
    /// The places of the next output and the next memo.
    outputs: u64,
    memos: u64,
    log: Vec<Value>,
}

/// Runs one attempt, or sends a job if none is ready.
pub(super) async fn work(client: &Client, round: usize) -> Result<()> {
    let http = reqwest::Client::builder().no_proxy();
    let queue = Queue {
        http: http.timeout(Duration::from_secs(10)).build()?,
        url: format!("{}/v1/queues/{AGENTS}", client.base()),
    };
    let received = queue.post("receive", json!({"visibilityTimeout": LEASE_SECONDS}));
    let message = received.await?["messages"][0].clone();
    if message.is_null() {
        let customer = CUSTOMERS[round % CUSTOMERS.len()];
        let arguments = json!({"order": 17 + round, "customer": customer, "question": "Where is my parcel?"});
        let job = json!({"name": "answer", "arguments": arguments, "keep": "1h"});
        return queue.post("jobs", job).await.map(drop);
    }
    let mut run = Run {
        queue: &queue,
        receipt: &message["receipt"],
        outputs: message["job"]["outputs"].as_u64().unwrap_or(0),
        memos: message["job"]["memos"].as_u64().unwrap_or(0),
        log: Vec::new(),
    };
    let arguments: Value =
        serde_json::from_str(message["body"].as_str().unwrap_or_default()).unwrap_or_default();
    run.answer(
        arguments["order"].as_u64().unwrap_or(0),
        message["receiveCount"] == 1,
    )
    .await
}

impl Queue {
    async fn post(&self, route: &str, body: Value) -> Result<Value> {
        let request = self.http.post(format!("{}/{route}", self.url)).json(&body);
        let request = request.header(WORKER_HEADER, "id=demo-agent&host=demo");
        Ok(request.send().await?.error_for_status()?.json().await?)
    }
}

impl Run<'_> {
    async fn answer(&mut self, order: u64, is_first: bool) -> Result<()> {
        let stored = self.queue.post("memos", json!({"receipt": self.receipt})).await?;
        for step in STEPS {
            let mut memos = stored["memos"].as_array().into_iter().flatten();
            if memos.any(|memo| memo["key"] == step) {
                self.report(&format!("skipping the stored step: {step}")).await?;
                continue;
            }
            self.report(step).await?;
            sleep(Duration::from_secs(1)).await;
            let memo = json!({"key": step, "value": {"order": order, "source": step}});
            self.send("append", json!({"at": self.memos, "memos": [memo]}))
                .await?;
            self.memos += 1;
        }
        self.report("writing the answer").await?;
        let text = format!(
            "Order {order} left our warehouse on Monday, and reached the carrier's depot the same evening. A storm closed the depot for a day, so the parcel is late.\n\nIt is now on a van, and should arrive before 6 pm. Because we missed the date that we promised, we have refunded the cost of shipping."
        );
        for (at, word) in text.split_inclusive(' ').enumerate() {
            if at == 20 && is_first && order % 2 == 1 {
                let failure = json!({"delay": 0, "error": "the model is overloaded"});
                return self.send("nack", failure).await;
            }
            self.send("append", json!({"at": self.outputs, "output": [{"value": word}]}))
                .await?;
            self.outputs += 1;
            sleep(Duration::from_millis(200)).await;
        }
        self.send("ack", json!({"result": {"refunded": true}})).await
    }

    /// Sets the progress and logs it, which also renews the lease.
    async fn report(&mut self, text: &str) -> Result<()> {
        let now_ms = u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis())?;
        self.log.push(json!({"atMs": now_ms, "text": text}));
        let change =
            json!({"visibilityTimeout": LEASE_SECONDS, "progress": text, "log": {"lines": self.log}});
        self.send("visibility", change).await
    }

    async fn send(&self, route: &str, mut item: Value) -> Result<()> {
        item["receipt"] = self.receipt.clone();
        let response = self.queue.post(route, json!({"receipts": [item]})).await?;
        ensure!(response["results"][0]["ok"] == true, "{route} failed: {response}");
        Ok(())
    }
}
