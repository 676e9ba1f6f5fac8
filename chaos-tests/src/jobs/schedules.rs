//! A schedule that runs every second sends each run exactly once, and not early.

use std::ops::RangeInclusive;

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use time::OffsetDateTime;
use tokio::time::sleep;

use super::Run;
use crate::harness::queue::{Consumers, Queue};
use crate::harness::sink::{self, Sink};
use crate::harness::{POLL, time, wait_for};
use crate::stats::say;

pub(super) async fn to_message_queue(run: &Run) -> Result<()> {
    let queue = Queue::create(run, "ticks", json!({})).await?;
    let work = async {
        let seconds = schedule(run, "ticks", None).await?;
        queue.await_empty().await.map(|()| seconds)
    };
    let seconds = queue
        .consume_during(Consumers::ONE, &run.counts.queue_runs, work)
        .await?;
    let runs = check(seconds, &queue.first_deliveries(), "attributes")?;
    say(format_args!(
        "PASS schedule: {runs} runs reached a message queue once each"
    ));
    Ok(())
}

pub(super) async fn to_lane_queue(run: &Run) -> Result<()> {
    let sink = Sink::create(run, "lane-ticks").await?;
    let work = async {
        let seconds = schedule(run, "lane-ticks", Some(sink::lane(0))).await?;
        sink::close(run, "lane-ticks").await.map(|()| seconds)
    };
    let (seconds, ()) = tokio::try_join!(work, sink.consume(run, &run.counts.lane_runs))?;
    let messages: Vec<_> = sink.messages.into_inner().into_values().collect();
    let runs = check(seconds, &messages, "headers")?;
    say(format_args!(
        "PASS schedule: {runs} runs reached a lane queue once each"
    ));
    Ok(())
}

/// Keeps a schedule until the faults are over. Returns the seconds whose runs it must have sent.
async fn schedule(run: &Run, queue: &str, lane: Option<String>) -> Result<RangeInclusive<i64>> {
    let (mut client, path) = (run.client(), format!("/v1/schedules/{queue}"));
    let mut spec = json!({"cron": "* * * * * *", "missed": "all", "queue": queue, "lane": lane, "message": {"body": "tick"}});
    let first = time(&client.put(&path, &spec).await?["createdAt"])?.unix_timestamp() + 1;
    while !run.is_ending.get() {
        sleep(POLL).await;
    }
    let last = OffsetDateTime::now_utc().unix_timestamp();
    let has_caught_up = async || {
        let last_run = time(&client.get(&path).await?["lastRunAt"]);
        Ok(last_run.is_ok_and(|at| at.unix_timestamp() >= last))
    };
    wait_for("the schedule to catch up", has_caught_up).await?;
    spec["paused"] = true.into();
    client.put(&path, &spec).await?;
    Ok(first..=last)
}

/// Returns the number of runs. Some may follow `seconds`.
fn check(seconds: RangeInclusive<i64>, messages: &[(Value, OffsetDateTime)], field: &str) -> Result<usize> {
    let mut runs = Vec::new();
    for (message, arrived) in messages {
        let due = time(&message[field]["laneway.scheduledAt"])?;
        ensure!(due <= *arrived, "{message} arrived early, at {arrived}");
        runs.push(due.unix_timestamp());
    }
    runs.sort_unstable();
    let is_dense = runs
        .iter()
        .zip(*seconds.start()..)
        .all(|(run, second)| *run == second);
    ensure!(
        is_dense && runs.last() >= Some(seconds.end()),
        "the runs of the seconds {seconds:?} were {runs:?}"
    );
    Ok(runs.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_violation_is_found() {
        let passes = |runs: &[u8]| {
            let message = |second| {
                let message =
                    json!({"headers": {"laneway.scheduledAt": format!("1970-01-01T00:00:0{second}Z")}});
                (message, OffsetDateTime::from_unix_timestamp(4).unwrap())
            };
            check(1..=3, &runs.iter().map(message).collect::<Vec<_>>(), "headers").is_ok()
        };
        assert!(passes(&[1, 3, 2]) && passes(&[1, 2, 3, 4]));
        assert!(
            !passes(&[]) && !passes(&[2, 3]) && !passes(&[1, 3]) && !passes(&[1, 2]),
            "lost"
        );
        assert!(!passes(&[1, 2, 2, 3]) && !passes(&[1, 2, 3, 3]), "twice");
        assert!(!passes(&[1, 2, 3, 4, 5]), "early");
    }
}
