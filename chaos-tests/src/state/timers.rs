//! Each timer fires exactly once, never early, and with its promised id.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};
use time::OffsetDateTime;
use tokio::time::sleep;

use super::Run;
use crate::harness::client::Outcome;
use crate::harness::sink::{self, Sink};
use crate::harness::{POLL, items, number, share, time, wait_for};
use crate::stats::say;

const QUEUE: &str = "fired";
pub(super) const TIMERS: usize = 10_000;
const BATCH: usize = 125;
const DELAY_MS_MAX: u64 = 5_000;

/// The id and due time of a timer, or `None` if the outcome of its call is unknown.
type Promise = Option<(Value, OffsetDateTime)>;

pub(super) async fn run(run: &Run) -> Result<()> {
    let sink = Sink::create(run, QUEUE).await?;
    let work = async {
        let promises = schedule(run).await?;
        let has_all_fired = async || {
            let page = run
                .client()
                .get(&format!("/api/v1/timers/{QUEUE}?limit=1"))
                .await?;
            Ok(page["rows"] == json!([]) && check(&promises, sink.messages.borrow().values()).is_ok())
        };
        // After a timeout, the last check says more than this error.
        let waited = wait_for("the last timers", has_all_fired).await;
        sink::close(run, QUEUE).await.map(|()| (promises, waited))
    };
    let ((promises, waited), ()) = tokio::try_join!(work, sink.consume(run, &run.counts.timers_fired))?;
    check(&promises, sink.messages.borrow().values()).and(waited)?;
    let unknown = promises.len() - TIMERS;
    say(format_args!(
        "PASS timers: {TIMERS} fired once, and {unknown} with an unknown outcome at most once"
    ));
    Ok(())
}

/// Never resends a timer that may exist, because it may have fired and would rightly fire again.
async fn schedule(run: &Run) -> Result<BTreeMap<u64, Promise>> {
    let (mut client, mut promises, mut confirmed, mut next) = (run.client(), BTreeMap::new(), 0, 0);
    while confirmed < TIMERS {
        sleep(4 * POLL).await;
        if confirmed >= share(TIMERS, run.kills.get() + 1) {
            continue;
        }
        let timers: Vec<_> = (next..)
            .take(BATCH)
            .map(|key: u64| (key, rand::random_range(0..DELAY_MS_MAX)))
            .collect();
        next += BATCH as u64;
        let operation = |(at, (key, delay_ms)): (usize, &(u64, u64))| {
            let key = key.to_string();
            json!({"op": "schedule", "queue": QUEUE, "timerKey": key, "txn": key, "partition": sink::lane(at), "delayMs": delay_ms, "payload": BASE64_STANDARD.encode(&key)})
        };
        let body = json!({"operations": Value::from_iter(timers.iter().enumerate().map(operation))});
        let sent = OffsetDateTime::now_utc();
        match client.try_post("/api/v1/timers", &body).await? {
            Outcome::Ok(response) => {
                ensure!(items(&response["results"]).len() == BATCH, "{response}");
                for ((key, delay_ms), result) in timers.into_iter().zip(items(&response["results"])) {
                    let due = time(&result["deliverAt"])?;
                    // The broker's clock has whole microseconds.
                    let earliest = sent.truncate_to_microsecond() + Duration::from_millis(delay_ms);
                    ensure!(
                        result["status"] == "scheduled" && due >= earliest,
                        "{result} is due before {earliest}"
                    );
                    promises.insert(key, Some((result["messageId"].clone(), due)));
                }
                confirmed += BATCH;
            }
            Outcome::Unknown(_) => promises.extend(timers.into_iter().map(|(key, _)| (key, None))),
            Outcome::Rejected(_) => {}
        }
    }
    Ok(promises)
}

fn check<'a>(
    promises: &BTreeMap<u64, Promise>,
    messages: impl IntoIterator<Item = &'a (Value, OffsetDateTime)>,
) -> Result<()> {
    let mut fired = BTreeSet::new();
    for (message, arrived) in messages {
        let key = number(&message["data"])?;
        ensure!(fired.insert(key), "timer {key} fired twice: {message}");
        if let Some((id, due)) = promises
            .get(&key)
            .with_context(|| format!("no timer explains {message}"))?
        {
            ensure!(message["id"] == *id, "{message} lacks the promised id {id}");
            let is_early = time(&message["createdAt"])? < due.truncate_to_millisecond() || arrived < due;
            ensure!(!is_early, "{message} arrived at {arrived} and was due at {due}");
        }
    }
    let lost = promises
        .iter()
        .find(|(key, promise)| promise.is_some() && !fired.contains(*key));
    ensure!(lost.is_none(), "a timer never fired: {lost:?}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_violation_is_found() {
        let at = |second: u8| json!(format!("2026-01-01T00:00:0{second}Z"));
        let promises = BTreeMap::from([(1, Some((json!("a"), time(&at(5)).unwrap()))), (2, None)]);
        let passes = |fired: &[(u64, &str, u8, u8)]| {
            let message = |&(key, id, created, arrived): &(u64, &str, u8, u8)| {
                (
                    json!({"data": key, "id": id, "createdAt": at(created)}),
                    time(&at(arrived)).unwrap(),
                )
            };
            check(&promises, &fired.iter().map(message).collect::<Vec<_>>()).is_ok()
        };
        let (good, maybe) = ((1, "a", 5, 6), (2, "b", 0, 0));
        assert!(passes(&[good]) && passes(&[good, maybe]));
        assert!(!passes(&[maybe]), "lost");
        assert!(!passes(&[good, good]) && !passes(&[good, maybe, maybe]), "twice");
        assert!(!passes(&[(1, "a", 4, 6)]) && !passes(&[(1, "a", 5, 4)]), "early");
        assert!(!passes(&[(1, "b", 5, 6)]), "another id");
        assert!(!passes(&[good, (3, "c", 5, 6)]), "never scheduled");
    }
}
