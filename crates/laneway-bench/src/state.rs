//! What pending timers cost, how late timers fire, and whether KV operations slow down with more keys.

use std::cell::RefCell;
use std::collections::HashMap;
use std::ops::Range;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use futures_util::future::try_join_all;
use humantime::parse_rfc3339;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::broker::{Broker, filler};
use crate::cluster::Cluster;
use crate::laneway::{GROUP, Laneway};
use crate::sizing::{self, SETTLE};
use crate::{Args, resources};

const LOADERS: u32 = 8;
const PER_REQUEST: u32 = 250;
const LANES: u32 = 16;
const CONSUMERS: usize = 3;
const IN_FLIGHT: usize = 64;
const DAY_MS: u32 = 86_400_000;
const OVERTIME_MAX: Duration = Duration::from_secs(60);

/// The response to a timer call, or to a pop.
#[derive(Deserialize)]
struct Timers {
    #[serde(alias = "messages")]
    results: Vec<Timer>,
}

#[derive(Deserialize)]
struct Timer {
    #[serde(rename = "txn", alias = "transactionId")]
    key: String,
    #[serde(rename = "deliverAt", alias = "createdAt")]
    time: String,
}

pub(crate) async fn run(args: &Args, timers: u32) -> Result<String> {
    Ok(pending(args, timers).await? + "\n" + &kv(args, [timers / 20, timers / 2]).await?)
}

async fn pending(args: &Args, count: u32) -> Result<String> {
    let (cluster, client) = Cluster::dev(&args.binary, 3, None).await?;
    let idle = async || {
        anyhow::Ok((
            resources::idle_percent(&cluster, args.window()).await?,
            cluster.resident_mib()? / 3.0,
        ))
    };
    client.create("orders").await?;
    sizing::warm_up(&client).await?;
    let (cpu_before, before) = idle().await?;
    load(&client, "/api/v1/timers", 0..count, |number| {
        schedule(number, DAY_MS + rand::random_range(0..DAY_MS))
    })
    .await?;
    sleep(SETTLE).await;
    let (cpu, after) = idle().await?;
    let each = (after - before) * f64::from(1 << 20) / f64::from(count);
    let firing = timeout(
        2 * args.window() + OVERTIME_MAX,
        lateness(&client, count..count + 2_000 * u32::try_from(args.seconds)?),
    );
    let [created, arrived] = firing
        .await
        .context("some timers did not fire")??
        .map(percentiles);
    Ok(format!(
        "| Pending timers | Resident per node | Per timer and node | Idle CPU per node |\n| --- | --- | --- | --- |\n\
         | 0 | {before:.0} MiB | | {cpu_before:.1} % of a core |\n\
         | {count} | {after:.0} MiB | {each:.0} bytes | {cpu:.1} % of a core |\n\n\
         | Lateness at 1,000 timers/s | Median | 99th percentile | Maximum |\n| --- | --- | --- | --- |\n\
         | `createdAt` | {created} |\n| arrival at a consumer | {arrived} |\n"
    ))
}

/// A JSON string of 100 bytes.
fn payload() -> Value {
    filler()[..98].into()
}

fn schedule(number: u32, delay_ms: u32) -> Value {
    let (key, lane) = (
        format!("order-{}", 1_000_000 + number),
        (number % LANES).to_string(),
    );
    let payload = BASE64_STANDARD.encode(payload().to_string());
    json!({"op": "schedule", "queue": "orders", "timerKey": key, "txn": key, "partition": lane, "delayMs": delay_ms, "payload": payload})
}

/// Sends one operation for each number, in batches, and waits for the checkpoints.
async fn load(
    client: &Laneway,
    path: &str,
    numbers: Range<u32>,
    operation: impl Fn(u32) -> Value,
) -> Result<()> {
    let loader = async |loader: u32| {
        for first in
            (numbers.start + loader * PER_REQUEST..numbers.end).step_by((LOADERS * PER_REQUEST) as usize)
        {
            let batch: Value = (first..numbers.end.min(first + PER_REQUEST))
                .map(&operation)
                .collect();
            client
                .call(
                    loader as usize,
                    "POST",
                    path,
                    format!(r#"{{"operations":{batch}}}"#),
                )
                .await?;
        }
        anyhow::Ok(())
    };
    try_join_all((0..LOADERS).map(loader)).await?;
    sleep(SETTLE).await;
    Ok(())
}

/// Has one timer fall due every millisecond. Returns how many ms after its `deliverAt` each was created, and
/// arrived.
async fn lateness(client: &Laneway, numbers: Range<u32>) -> Result<[Vec<f64>; 2]> {
    let (start, received) = (Instant::now(), RefCell::new(HashMap::new()));
    // The calls do not wait for each other, so that a slow one cannot lower the rate.
    let schedule_hundred = async |first: u32| {
        sleep_until(start + Duration::from_millis((first - numbers.start).into())).await;
        let batch: Value = (0..100).map(|at| schedule(first + at, 1_000 + at)).collect();
        let response = client
            .call(
                first as usize,
                "POST",
                "/api/v1/timers",
                format!(r#"{{"operations":{batch}}}"#),
            )
            .await?;
        anyhow::Ok(serde_json::from_slice::<Timers>(&response)?.results)
    };
    let path = format!(
        "/api/v1/pop/queue/orders?consumerGroup={GROUP}&autoAck=true&partitions={LANES}&batch=1000&wait=true&timeout=1000"
    );
    let consume = async |consumer: usize| {
        while received.borrow().len() < numbers.len() {
            let (response, now) = (client.get(consumer, &path).await?, SystemTime::now());
            if !response.is_empty() {
                let messages = serde_json::from_slice::<Timers>(&response)?.results.into_iter();
                received
                    .borrow_mut()
                    .extend(messages.map(|message| (message.key, (message.time, now))));
            }
        }
        anyhow::Ok(())
    };
    let calls = try_join_all(numbers.clone().step_by(100).map(schedule_hundred));
    let (scheduled, _) = tokio::try_join!(calls, try_join_all((0..CONSUMERS).map(consume)))?;
    let (received, mut late) = (received.into_inner(), [Vec::new(), Vec::new()]);
    for timer in scheduled.iter().flatten() {
        let (created, arrived) = received.get(&timer.key).context("a timer did not fire")?;
        let due = parse_rfc3339(&timer.time)?;
        for (late, time) in late.iter_mut().zip([parse_rfc3339(created)?, *arrived]) {
            // `createdAt` has whole milliseconds, so it can read as earlier.
            late.push(time.duration_since(due).unwrap_or_default().as_secs_f64() * 1e3);
        }
    }
    Ok(late)
}

/// The median, 99th percentile and maximum, by nearest rank.
fn percentiles(mut ms: Vec<f64>) -> String {
    ms.sort_by(f64::total_cmp);
    [50, 99, 100]
        .map(|percent| format!("{:.0} ms", ms[(ms.len() * percent).div_ceil(100) - 1]))
        .join(" | ")
}

async fn kv(args: &Args, sizes: [u32; 2]) -> Result<String> {
    let (cluster, client) = Cluster::dev(&args.binary, 3, None).await?;
    let mut table = format!(
        "| Keys | Operation, {IN_FLIGHT} in flight | Throughput | CPU of all nodes |\n| --- | --- | --- | --- |\n"
    );
    for (stored, keys) in [0, sizes[0]].into_iter().zip(sizes) {
        let put = |key| json!({"op": "put", "ns": "bench", "key": format!("order-{key}"), "value": payload(), "forever": true});
        load(&client, "/api/v1/kv", stored..keys, put).await?;
        for (method, success) in [("GET", "found"), ("PUT", "applied")] {
            let (before, start) = (cluster.cpu_seconds()?, Instant::now());
            let requester = async |number: usize| {
                let mut count = 0.0;
                while start.elapsed() < args.window() {
                    let path = format!("/api/v1/kv/bench/order-{}", rand::random_range(0..keys));
                    let body =
                        (method == "PUT").then(|| format!(r#"{{"value":{},"forever":true}}"#, payload()));
                    let result: Value = serde_json::from_slice(
                        &client
                            .call(number, method, &path, body.unwrap_or_default())
                            .await?,
                    )?;
                    ensure!(result[success] == true, "{method} {path}: {result}");
                    count += 1.0;
                }
                Ok(count)
            };
            let count: f64 = try_join_all((0..IN_FLIGHT).map(requester)).await?.iter().sum();
            let (rate, cpu) = (
                count / start.elapsed().as_secs_f64(),
                (cluster.cpu_seconds()? - before) * 1e6 / count,
            );
            table += &format!("| {keys} | {method} | {rate:.0}/s | {cpu:.0} µs |\n");
        }
    }
    Ok(table)
}
