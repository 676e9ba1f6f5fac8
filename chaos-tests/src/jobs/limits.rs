//! `maxInFlight`, a queue's rate and a consumer group's rate are reached and never exceeded.

use std::cell::Cell;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use serde_json::{Value, json};
use time::OffsetDateTime;
use tokio::time::sleep;

use super::Run;
use crate::harness::queue::{Consumers, Queue, Receive};
use crate::harness::sink::{self, Sink};
use crate::harness::{POLL, items, time, wait_for};
use crate::stats::say;

const IN_FLIGHT_MAX: usize = 5;
const PER_SECOND: usize = 200;
const BACKLOG: usize = 1_000;
const BATCH: usize = 50;

/// Messages, and the two times between which they were delivered or in flight.
type Interval = (usize, OffsetDateTime, OffsetDateTime);

pub(super) async fn max_in_flight(run: &Run) -> Result<()> {
    let consumers = Consumers {
        count: 50,
        batch: 2,
        hold_ms_max: 300,
    };
    let count = &run.counts.under_max_in_flight;
    let mut held = Vec::new();
    for receive in saturate(run, "maxInFlight", IN_FLIGHT_MAX.into(), consumers, count).await? {
        for message in &receive.messages {
            held.push((
                1,
                receive.arrived,
                receive.acked.min(time(&message["visibleAt"])?),
            ));
        }
    }
    let (peak, at) = peak(&held).context("nothing was in flight")?;
    ensure!(
        peak == IN_FLIGHT_MAX,
        "the peak was {peak} messages in flight, at {at}"
    );
    say(format_args!(
        "PASS maxInFlight: {} deliveries, at most {peak} at a time",
        held.len()
    ));
    Ok(())
}

pub(super) async fn rate(run: &Run) -> Result<()> {
    let consumers = Consumers {
        count: 6,
        ..Consumers::ONE
    };
    let (rate, mut deliveries) = (json!({"count": PER_SECOND, "per": 1}), Vec::new());
    for receive in saturate(run, "rate", rate, consumers, &run.counts.under_rate).await? {
        for message in &receive.messages {
            // This is the broker's time of the delivery plus a constant, cut to milliseconds.
            let at = time(&message["visibleAt"])?;
            deliveries.push((1, at, at + Duration::from_millis(1)));
        }
    }
    report_rate("rate", deliveries)
}

pub(super) async fn group_rate(run: &Run) -> Result<()> {
    const QUEUE: &str = "group-rate";
    Sink::create(run, QUEUE).await?;
    let path = format!("/api/v1/consumer-groups/__QUEUE_MODE__/queues/{QUEUE}/rate");
    let (mut client, count) = (run.client(), &run.counts.under_group_rate);
    client.put(&path, &json!({"count": PER_SECOND, "per": 1})).await?;
    let consume = async || {
        let (mut client, mut deliveries) = (run.client(), Vec::new());
        while !run.is_ending.get() {
            // A pop's response has no time, so only its request and its arrival bound the delivery.
            let sent = OffsetDateTime::now_utc();
            let popped = sink::pop(&mut client, QUEUE, BATCH).await?;
            let acks: Vec<_> = items(&popped).iter().map(sink::ack).collect();
            if !acks.is_empty() {
                deliveries.push((acks.len(), sent, OffsetDateTime::now_utc()));
                count.update(|count| count + acks.len());
                client
                    .try_post("/api/v1/ack/batch", &json!({"acknowledgments": acks}))
                    .await?;
            }
        }
        anyhow::Ok(deliveries)
    };
    let item = |at| json!({"queue": QUEUE, "partition": sink::lane(at), "payload": at});
    let push = json!({"items": Value::from_iter((0..BATCH).map(item))});
    let (deliveries, (), ()) = tokio::try_join!(
        try_join_all((0..4).map(|_| consume())),
        keep_backlog(run, count, "/api/v1/push", &push),
        wait_for("a throttled group", async || Ok(
            client.get(&path).await?["throttled"] == true
        )),
    )?;
    report_rate("group rate", deliveries.concat())
}

/// Consumes a backlog from a queue with one limit, which must be seen to hold messages back.
async fn saturate(
    run: &Run,
    limit: &str,
    value: Value,
    consumers: Consumers,
    count: &Cell<usize>,
) -> Result<Vec<Receive>> {
    let queue = Queue::create(run, limit, json!({"limits": {limit: value}})).await?;
    let (path, mut client) = (format!("{}/messages", queue.path), run.client());
    let send = json!({"messages": vec![json!({"body": "job"}); BATCH]});
    let is_throttled = async || Ok(client.get(&queue.path).await?["jobs"]["throttledBy"] == json!([limit]));
    let work = async {
        tokio::try_join!(
            keep_backlog(run, count, &path, &send),
            wait_for("a throttled queue", is_throttled)
        )
    };
    queue.consume_during(consumers, count, work).await?;
    Ok(queue.receives.into_inner())
}

async fn keep_backlog(run: &Run, delivered: &Cell<usize>, path: &str, batch: &Value) -> Result<()> {
    let (mut client, mut sent) = (run.client(), 0);
    while !run.is_ending.get() {
        if sent < delivered.get() + BACKLOG {
            client.post(path, batch).await?;
            sent += BATCH;
        }
        sleep(POLL).await;
    }
    Ok(())
}

/// The most messages that were in flight at once, and when.
fn peak(held: &[Interval]) -> Option<(usize, OffsetDateTime)> {
    let at = |now| {
        let open = held
            .iter()
            .filter(|(_, start, end)| (*start..*end).contains(&now));
        (open.map(|(count, ..)| count).sum(), now)
    };
    held.iter().map(|(_, start, _)| at(*start)).max()
}

fn report_rate(name: &str, deliveries: Vec<Interval>) -> Result<()> {
    let total: usize = deliveries.iter().map(|(count, ..)| count).sum();
    let burst = check_rate(deliveries).with_context(|| name.to_owned())?;
    say(format_args!(
        "PASS {name}: {total} deliveries, in any span at most {burst:.0} over {PER_SECOND} a second"
    ));
    Ok(())
}

/// No span may surely contain more than the rate plus one count. Returns the largest excess over the rate.
fn check_rate(mut deliveries: Vec<Interval>) -> Result<f64> {
    deliveries.sort_by_key(|(_, _, latest)| *latest);
    let mut starts: Vec<_> = deliveries.iter().map(|(_, earliest, _)| *earliest).collect();
    starts.dedup();
    let mut burst = 0.0_f64;
    for start in starts {
        let mut sum = 0;
        for (count, _, end) in deliveries.iter().filter(|(_, earliest, _)| *earliest >= start) {
            sum += count;
            burst = burst.max(sum as f64 - (*end - start).as_seconds_f64() * PER_SECOND as f64);
            ensure!(
                burst <= PER_SECOND as f64,
                "{sum} deliveries from {start} to {end}"
            );
        }
    }
    Ok(burst)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn intervals(ms: &[(usize, u64, u64)]) -> Vec<Interval> {
        let at = |ms| OffsetDateTime::UNIX_EPOCH + Duration::from_millis(ms);
        ms.iter()
            .map(|&(count, start, end)| (count, at(start), at(end)))
            .collect()
    }

    #[test]
    fn peak_counts_overlaps_but_no_response_that_came_after_its_timeout() {
        let held = intervals(&[(1, 0, 5), (1, 1, 3), (1, 3, 4), (1, 2, 1)]);
        assert_eq!(peak(&held).unwrap().0, 2);
    }

    #[test]
    fn rate_fails_only_if_it_was_surely_exceeded() {
        let passes = |ms: &[_]| check_rate(intervals(ms)).is_ok();
        assert!(passes(&[(200, 0, 0), (100, 500, 500), (200, 9000, 9000)]));
        assert!(
            !passes(&[(1, 0, 0), (200, 9000, 9000), (101, 9500, 9500)]),
            "saved up"
        );
        assert!(passes(&[(200, 0, 1000), (200, 1000, 1000)]), "a slow response");
        assert!(
            !passes(&[(150, 0, 0), (150, 500, 500), (150, 1000, 1000)]),
            "too fast"
        );
    }
}
