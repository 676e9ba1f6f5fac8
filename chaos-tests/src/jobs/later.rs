//! Each message that is sent for later is delivered, is stored once, and is never early.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use tokio::time::sleep;

use super::Run;
use crate::harness::queue::{Consumers, Queue};
use crate::harness::{POLL, time};
use crate::stats::say;

const BATCH: usize = 10;
const DELAY_SECONDS_MAX: u64 = 5;

pub(super) async fn run(run: &Run, kind: &str, count: &Cell<usize>) -> Result<()> {
    let queue = Queue::create(run, &format!("later-{kind}"), json!({"type": kind})).await?;
    let work = async {
        let (mut client, mut due_times) = (run.client(), BTreeMap::new());
        while !run.is_ending.get() {
            let mut messages = Vec::new();
            for at in 0..BATCH {
                let (id, delay) = (
                    due_times.len().to_string(),
                    rand::random_range(1..=DELAY_SECONDS_MAX),
                );
                let due = OffsetDateTime::now_utc().truncate_to_millisecond() + Duration::from_secs(delay);
                let group = (kind == "fifo").then(|| at.to_string());
                let mut message = json!({"body": id, "dedupId": id, "groupId": group});
                match at % 2 {
                    0 => message["delay"] = delay.into(),
                    _ => message["deliverAt"] = due.format(&Rfc3339)?.into(),
                }
                messages.push(message);
                due_times.insert(id, due);
            }
            client.store(&queue.path, &messages).await?;
            sleep(4 * POLL).await;
        }
        queue.await_empty().await.map(|()| due_times)
    };
    let mut due_times = queue.consume_during(Consumers::ONE, count, work).await?;
    let sent = due_times.len();
    for (message, arrived) in queue.first_deliveries() {
        let due = due_times
            .remove(message["body"].as_str().unwrap_or_default())
            .with_context(|| format!("{message} was stored twice"))?;
        let is_early = arrived.min(time(&message["firstReceivedAt"])?) < due;
        ensure!(!is_early, "{message} arrived at {arrived} and was due at {due}");
    }
    ensure!(
        due_times.is_empty(),
        "a {kind} queue never delivered {due_times:?}"
    );
    say(format_args!(
        "PASS send later: {sent} messages of a {kind} queue came once, and not early"
    ));
    Ok(())
}
