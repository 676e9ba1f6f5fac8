//! A client that sends each request to a random node.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use hyper::Method;
use laneway_sim::workload::is_definite_code;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{POLL, WAIT_MAX, items};
use crate::http::{Call, CallError, Connection};

const DEADLINE: Duration = Duration::from_secs(10);

pub(crate) enum Outcome {
    Ok(Value),
    /// The request had no effect.
    Rejected(String),
    /// The request may take effect at any later time.
    Unknown(String),
}

pub(crate) struct Client(Vec<Connection>);

impl Client {
    pub(crate) fn new(nodes: &[Arc<str>]) -> Self {
        Self(nodes.iter().cloned().map(Connection::new).collect())
    }

    /// Sends the request once.
    pub(crate) async fn try_post(&mut self, path: &str, body: &Value) -> Result<Outcome> {
        self.send(Call::post(path, body.to_string(), DEADLINE)).await
    }

    /// Resends the request until it gets a result.
    pub(crate) async fn post(&mut self, path: &str, body: &Value) -> Result<Value> {
        self.retry(Call::post(path, body.to_string(), DEADLINE)).await
    }

    /// Like [`Self::post`], with one idempotency key for all tries.
    pub(crate) async fn post_keyed(&mut self, path: &str, body: &Value) -> Result<Value> {
        let key = rand::random::<u128>().to_string();
        let mut call = Call::post(path, body.to_string(), DEADLINE);
        call.request_id = Some(&key);
        self.retry(call).await
    }

    pub(crate) async fn get(&mut self, path: &str) -> Result<Value> {
        self.retry(Call::get(path, DEADLINE)).await
    }

    pub(crate) async fn put(&mut self, path: &str, body: &Value) -> Result<Value> {
        let mut call = Call::post(path, body.to_string(), DEADLINE);
        call.method = Method::PUT;
        self.retry(call).await
    }

    /// Resends the messages to the queue or topic at `path` until it has taken them all. Returns their
    /// results.
    pub(crate) async fn store(&mut self, path: &str, messages: &[Value]) -> Result<Vec<Value>> {
        let (path, body) = (format!("{path}/messages"), json!({"messages": messages}));
        let started = Instant::now();
        loop {
            let response = self.post(&path, &body).await?;
            let results = items(&response["messages"]);
            ensure!(results.len() == messages.len(), "{path}: {response}");
            let Some(error) = results.iter().find_map(|result| result.get("error")) else {
                return Ok(results.to_vec());
            };
            ensure!(
                error["retryable"] == true && started.elapsed() < WAIT_MAX,
                "{path}: {error}"
            );
            sleep(POLL).await;
        }
    }

    async fn retry(&mut self, call: Call<'_>) -> Result<Value> {
        let started = Instant::now();
        loop {
            match self.send(call.clone()).await? {
                Outcome::Ok(body) => return Ok(body),
                Outcome::Rejected(why) | Outcome::Unknown(why) => {
                    ensure!(started.elapsed() < WAIT_MAX, "{} keeps failing: {why}", call.path);
                }
            }
            sleep(POLL).await;
        }
    }

    /// A status that no fault explains is an error.
    async fn send(&mut self, call: Call<'_>) -> Result<Outcome> {
        let (path, node) = (call.path, rand::random_range(0..self.0.len()));
        let response = match self.0[node].call(call).await {
            Ok(response) => response,
            Err(CallError::NotSent(why)) => return Ok(Outcome::Rejected(why)),
            Err(error) => return Ok(Outcome::Unknown(error.to_string())),
        };
        let body: Value = serde_json::from_slice(&response.body).unwrap_or_default();
        let code = body["code"].as_str().or_else(|| body["error"]["code"].as_str());
        Ok(match response.status {
            200..300 => Outcome::Ok(body),
            429 | 503 if code.is_some_and(is_definite_code) => Outcome::Rejected(response.brief()),
            // A receive gets this if a limited queue's dispatcher is slow to follow a split or a failover.
            429 if code == Some("rate_limited") => Outcome::Rejected(response.brief()),
            409 if code == Some("receipt_expired") => Outcome::Rejected(response.brief()),
            503 => Outcome::Unknown(response.brief()),
            _ => bail!("{path}: {}", response.brief()),
        })
    }
}
