//! Checks a standard and a FIFO topic with ten queues each on three nodes, while leaders are killed and every
//! partition is split.

use std::cell::{Cell, OnceCell};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::harness::queue::{Consumers, Queue};
use crate::harness::{self, Goal, POLL, Scenario, more, number, share, wait_for};
use crate::server::Settings;
use crate::stats::say;

/// Of each topic. Publishing goes on until the faults are over, so that each of them hits a fan-out.
const PUBLISHES_MIN: usize = 10_000;
const PUBLISHERS: u64 = 4;
const BATCH: usize = 25;
const PAUSE_MS_MAX: u64 = 500;

/// Publishers wait while so many copies are outstanding, so that a slow machine can drain them in time.
const BACKLOG_MAX: usize = 10_000;

/// A multiple of the publishers, so that each group has one of them and thus a known order.
const GROUPS: u64 = 3 * PUBLISHERS;
const COLORS: [&str; 5] = ["red", "green", "grey", "blue", "black"];

/// The settings of a subscription, and which message numbers it matches.
type Subscription = (&'static str, fn(u64) -> bool);

#[rustfmt::skip]
const SUBSCRIPTIONS: [Subscription; 10] = [
    (r#"{"raw": true}"#, |_| true),
    (r#"{"raw": false}"#, |_| true),
    (r#"{"raw": true, "filter": {"color": [{"exists": true}]}}"#, |_| true),
    (r#"{"raw": true, "filter": {"color": ["red"]}}"#, |n| n % 5 == 0),
    (r#"{"raw": false, "filter": {"color": ["red", "blue"]}}"#, |n| matches!(n % 5, 0 | 3)),
    (r#"{"raw": true, "filter": {"color": [{"prefix": "gre"}]}}"#, |n| matches!(n % 5, 1 | 2)),
    (r#"{"raw": true, "filter": {"color": [{"anything-but": "black"}]}}"#, |n| n % 5 != 4),
    (r#"{"raw": true, "filter": {"color": ["white"]}}"#, |_| false),
    (r#"{"raw": true, "filterScope": "body", "filter": {"weekday": [6]}}"#, |n| n % 7 == 6),
    (r#"{"raw": true, "filterScope": "body", "filter": {"weekday": [{"numeric": ["<", 2]}]}}"#, |n| n % 7 < 2),
];

type Run = harness::Run<Topics>;

#[derive(Debug, Default)]
struct Topics {
    standard: Counts,
    fifo: Counts,
}

#[derive(Debug, Default)]
struct Counts {
    published: Cell<usize>,
    copies: Cell<usize>,
    delivered: Cell<usize>,
}

impl Scenario for Topics {
    async fn work(run: &Run) -> Result<()> {
        let Self { standard, fifo } = &run.counts;
        tokio::try_join!(fan_out(run, false, standard), fan_out(run, true, fifo)).map(drop)
    }

    fn goals(&self, kills: u32) -> Vec<Goal<'_>> {
        let publishes = share(PUBLISHES_MIN, kills + 1);
        vec![
            ("standard publishes", &self.standard.published, publishes),
            ("FIFO publishes", &self.fifo.published, publishes),
            more("standard copies", &self.standard.delivered, 2_000),
            more("FIFO copies", &self.fifo.delivered, 2_000),
        ]
    }
}

/// Runs in the empty folder `dir`. Any violation is an error. The seed chooses the faults.
pub async fn run(
    binary: &Path,
    older: Option<&Path>,
    settings: Settings,
    seed: u64,
    dir: &Path,
) -> Result<()> {
    harness::run::<Topics>(binary, older, settings, seed, dir).await
}

async fn fan_out(run: &Run, is_fifo: bool, counts: &Counts) -> Result<()> {
    let (kind, name) = if is_fifo {
        ("fifo", "orders.fifo")
    } else {
        ("standard", "orders")
    };
    let (mut client, topic, mut queues) = (run.client(), format!("/v1/topics/{name}"), Vec::new());
    client.post("/v1/topics", &json!({"name": name})).await?;
    for (at, (settings, matches)) in SUBSCRIPTIONS.into_iter().enumerate() {
        let (mut settings, queue): (Value, _) = (serde_json::from_str(settings)?, format!("{kind}-{at}"));
        queues.push((Queue::create(run, &queue, json!({"type": kind})).await?, matches));
        settings["queue"] = queue.into();
        client.post(&format!("{topic}/subscriptions"), &settings).await?;
    }
    let published = OnceCell::new();
    let publishers = async {
        let all = (0..PUBLISHERS).map(|first| publish(run, &topic, first, is_fifo, counts));
        let numbers = try_join_all(all).await?.concat();
        Ok(published.get_or_init(|| numbers).len())
    };
    let subscribers = queues
        .iter()
        .map(|(queue, matches)| subscribe(queue, *matches, &published, is_fifo, &counts.delivered));
    let (publishes, stored) = tokio::try_join!(publishers, try_join_all(subscribers))?;
    let (expected, stored) = (counts.copies.get(), stored.iter().sum::<usize>());
    say(format_args!(
        "PASS {kind} topic: all {expected} copies of {publishes} publishes arrived, with {} repeats",
        stored - expected
    ));
    Ok(())
}

/// Returns the numbers that it published. Each batch is confirmed before the next is sent.
async fn publish(run: &Run, topic: &str, first: u64, is_fifo: bool, counts: &Counts) -> Result<Vec<u64>> {
    let message = |n: &u64| {
        let (body, color) = (json!({"n": n, "weekday": n % 7}), COLORS[(n % 5) as usize]);
        let [group, dedup] = [n % GROUPS, *n].map(|id| is_fifo.then(|| id.to_string()));
        json!({"body": body.to_string(), "attributes": {"color": color}, "groupId": group, "dedupId": dedup})
    };
    let (mut client, mut published) = (run.client(), Vec::new());
    let mut numbers = (0..).map(|at| first + at * PUBLISHERS);
    while !run.is_ending.get() {
        sleep(Duration::from_millis(rand::random_range(0..PAUSE_MS_MAX))).await;
        if counts.copies.get() > counts.delivered.get() + BACKLOG_MAX {
            continue;
        }
        let batch: Vec<_> = numbers.by_ref().take(BATCH).collect();
        client
            .store(topic, &Vec::from_iter(batch.iter().map(message)))
            .await?;
        for (_, matches) in SUBSCRIPTIONS {
            let copies = batch.iter().filter(|n| matches(**n)).count();
            counts.copies.update(|count| count + copies);
        }
        counts.published.update(|count| count + BATCH);
        published.extend(batch);
    }
    Ok(published)
}

/// Consumes and checks one queue. Returns how many copies it got.
async fn subscribe(
    queue: &Queue<'_, Topics>,
    matches: fn(u64) -> bool,
    published: &OnceCell<Vec<u64>>,
    is_fifo: bool,
    count: &Cell<usize>,
) -> Result<usize> {
    let work = async {
        let expected: BTreeSet<_> = loop {
            match published.get() {
                Some(numbers) => break numbers.iter().copied().filter(|n| matches(*n)).collect(),
                None => sleep(POLL).await,
            }
        };
        let (mut missing, mut read) = (expected.clone(), 0);
        let has_all = async || {
            let receives = queue.receives.borrow();
            for message in receives[read..].iter().flat_map(|receive| &receive.messages) {
                missing.remove(&number_of(message)?);
            }
            read = receives.len();
            Ok(missing.is_empty())
        };
        let waited = wait_for("the last copies", has_all).await;
        waited.with_context(|| {
            format!(
                "{} copies are missing, first {:?}",
                missing.len(),
                missing.first()
            )
        })?;
        queue.await_empty().await?;
        let messages = queue.first_deliveries();
        let numbers: Result<Vec<_>> = messages.iter().map(|(message, _)| number_of(message)).collect();
        check(&expected, &numbers?, is_fifo)?;
        Ok(messages.len())
    };
    queue.consume_during(Consumers::ONE, count, work).await
}

fn number_of(message: &Value) -> Result<u64> {
    let parse = |text: &Value| serde_json::from_str::<Value>(text.as_str().unwrap_or_default());
    let body = parse(&message["body"])?;
    match body.get("Message") {
        Some(inner) => number(&parse(inner)?["n"]),
        None => number(&body["n"]),
    }
}

/// `numbers` are the queue's stored messages, in the order of their first deliveries.
fn check(expected: &BTreeSet<u64>, numbers: &[u64], is_fifo: bool) -> Result<()> {
    let distinct: BTreeSet<_> = numbers.iter().copied().collect();
    let wrong = distinct.symmetric_difference(expected).next();
    ensure!(wrong.is_none(), "message {wrong:?} is missing or does not match");
    let mut last = BTreeMap::new();
    for n in numbers.iter().filter(|_| is_fifo) {
        let before = last.insert(n % GROUPS, n);
        ensure!(before < Some(n), "message {n} came after {before:?} of its group");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_violation_is_found() {
        let expected = BTreeSet::from([0, 1, GROUPS]);
        let passes =
            |numbers: &[u64]| [false, true].map(|is_fifo| check(&expected, numbers, is_fifo).is_ok());
        assert_eq!(passes(&[1, 0, GROUPS]), [true, true]);
        assert_eq!(passes(&[0, GROUPS]), [false, false], "lost");
        assert_eq!(passes(&[0, 1, 2, GROUPS]), [false, false], "not filtered");
        assert_eq!(passes(&[0, 1, 1, GROUPS]), [true, false], "twice");
        assert_eq!(passes(&[GROUPS, 0, 1]), [true, false], "out of order");
    }
}
