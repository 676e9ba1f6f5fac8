//! The `/v1` requests of a load run. Anything but complete success ends the run.

use std::time::Duration;

use anyhow::{Context, ensure};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::json;
use serde_json::value::RawValue;

use crate::http::Call;
use crate::peer::Peer;

const DEADLINE: Duration = Duration::from_secs(60);

#[derive(Deserialize)]
pub(super) struct Received {
    /// The JSON string, with its quotes.
    pub(super) body: Box<RawValue>,
    receipt: String,
}

#[derive(Deserialize)]
struct Batch<T> {
    #[serde(alias = "results")]
    messages: Vec<T>,
}

#[derive(Deserialize)]
struct ItemResult {
    error: Option<serde_json::Value>,
}

pub(super) async fn create(peer: &mut Peer, queue: &str) -> anyhow::Result<()> {
    let _: IgnoredAny = post(peer, "/v1/queues", json!({"name": queue}).to_string()).await?;
    Ok(())
}

/// Each body is a JSON string.
pub(super) async fn send(peer: &mut Peer, queue: &str, bodies: &[String]) -> anyhow::Result<()> {
    let body = format!(r#"{{"messages":[{{"body":{}}}]}}"#, bodies.join(r#"},{"body":"#));
    let path = format!("/v1/queues/name:{queue}/messages");
    all_succeeded(&post(peer, &path, body).await?, bodies.len()).context("send")
}

pub(super) async fn receive(peer: &mut Peer, queue: &str, batch: u32) -> anyhow::Result<Vec<Received>> {
    let body = json!({"maxMessages": batch, "waitTime": 1}).to_string();
    let batch: Batch<Received> = post(peer, &format!("/v1/queues/name:{queue}/receive"), body).await?;
    Ok(batch.messages)
}

pub(super) async fn ack(peer: &mut Peer, queue: &str, messages: &[Received]) -> anyhow::Result<()> {
    let receipts: Vec<&str> = messages.iter().map(|message| &*message.receipt).collect();
    let body = json!({"receipts": receipts}).to_string();
    let path = format!("/v1/queues/name:{queue}/ack");
    all_succeeded(&post(peer, &path, body).await?, messages.len()).context("ack")
}

fn all_succeeded(batch: &Batch<ItemResult>, count: usize) -> anyhow::Result<()> {
    let error = batch.messages.iter().find_map(|item| item.error.as_ref());
    ensure!(error.is_none(), "an item failed: {error:?}");
    ensure!(batch.messages.len() == count, "expected {count} results");
    Ok(())
}

async fn post<T: DeserializeOwned>(peer: &mut Peer, path: &str, body: String) -> anyhow::Result<T> {
    let response = peer.call(Call::post(path, body, DEADLINE)).await?;
    ensure!(
        matches!(response.status, 200 | 201),
        "{path}: {}",
        response.brief()
    );
    serde_json::from_slice(&response.body).with_context(|| format!("{path}: {}", response.brief()))
}
