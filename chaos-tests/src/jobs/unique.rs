//! Concurrent sends of one `uniqueKey` through all nodes store one message.

use std::cell::Cell;

use anyhow::{Result, ensure};
use futures_util::future::try_join_all;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::Run;
use crate::harness::POLL;
use crate::harness::queue::{Consumers, Queue};
use crate::stats::say;

const SENDERS: usize = 100;

/// Nothing is received until the end, because a send with an unknown outcome could rightly take a key that an
/// ack has freed.
pub(super) async fn run(run: &Run) -> Result<()> {
    let queue = Queue::create(run, "unique", json!({})).await?;
    let message = |key: usize| [json!({"body": key.to_string(), "uniqueKey": key.to_string()})];
    let (mut clients, mut ids) = (Vec::from_iter((0..SENDERS).map(|_| run.client())), Vec::new());
    while !run.is_ending.get() {
        let message = message(ids.len());
        let sends = clients
            .iter_mut()
            .map(|client| client.store(&queue.path, &message));
        let results = try_join_all(sends).await?.concat();
        let id = &results[0]["messageId"];
        let stored = results
            .iter()
            .filter(|result| result["duplicate"] != true)
            .count();
        ensure!(
            stored <= 1 && results.iter().all(|result| result["messageId"] == *id),
            "the sends of one key disagree: {}",
            Value::from(results)
        );
        ids.push(id.clone());
        run.counts.unique_keys.set(ids.len());
        sleep(4 * POLL).await;
    }
    // The early keys have been through every fault by now.
    let path = &queue.path;
    for (key, id) in ids.iter().enumerate() {
        let result = &clients[0].store(path, &message(key)).await?[0];
        ensure!(
            result["messageId"] == *id,
            "key {key} had {id}, and now has {result}"
        );
    }
    queue
        .consume_during(Consumers::ONE, &Cell::default(), queue.await_empty())
        .await?;
    let messages = queue.first_deliveries();
    let is_delivered = |id: &Value| messages.iter().any(|(message, _)| message["messageId"] == *id);
    ensure!(
        messages.len() == ids.len() && ids.iter().all(is_delivered),
        "the keys have the ids {ids:?}, but the queue had {messages:?}"
    );
    say(format_args!(
        "PASS uniqueKey: {SENDERS} concurrent sends gave one message, for each of {} keys",
        ids.len()
    ));
    Ok(())
}
