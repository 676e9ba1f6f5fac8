//! What fan-out costs against sending the copies directly, and what subscriptions cost that do not match.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::Args;
use crate::broker::{Broker, filler};
use crate::cluster::Cluster;
use crate::messages::MessageQueues;
use crate::table::spread;
use crate::workload::median;

const QUEUES: u32 = 10;
const IN_FLIGHT: usize = 64;
const SUBSCRIPTIONS: u32 = 1_000;
const OVERTIME_MAX: Duration = Duration::from_secs(120);

pub(crate) async fn run(args: &Args, publishes: u32) -> Result<String> {
    let (cluster, client) = Cluster::dev(&args.binary, 3, None).await?;
    let queues = MessageQueues(client);
    let mut table = format!(
        "| Messages per request, {IN_FLIGHT} in flight | Copies through a topic | Sent directly | Ratio |\n| --- | --- | --- | --- |\n"
    );
    for (batch, count) in [(1, publishes / 5), (10, publishes), (100, publishes * 2)] {
        let mut rounds = Vec::new();
        for _ in 0..args.rounds {
            let topic = copies_per_second(&queues, true, count, batch).await?;
            let direct = copies_per_second(&queues, false, count, batch).await?;
            rounds.push([topic, direct, topic / direct]);
        }
        let [topic, direct, ratio] = [0, 1, 2].map(|at| Vec::from_iter(rounds.iter().map(|round| round[at])));
        let (topic, direct, ratio) = (median(topic), median(direct), spread(&ratio));
        table += &format!("| {batch} | {topic:.0}/s | {direct:.0}/s | {ratio} |\n");
    }
    Ok(table + "\n" + &filters(args, &cluster, &queues, publishes / 2).await?)
}

fn message() -> String {
    format!(
        r#"{{"body":"{}","attributes":{{"customer":"nobody"}}}}"#,
        filler()
    )
}

/// Counts from the first request until every copy is in its queue.
async fn copies_per_second(queues: &MessageQueues, has_topic: bool, count: u32, batch: u32) -> Result<f64> {
    let topic = format!("fan-{}", rand::random::<u32>());
    let names: Vec<_> = (0..QUEUES).map(|at| format!("{topic}-{at}")).collect();
    queues.post("/v1/topics", &json!({"name": topic})).await?;
    for name in &names {
        queues.create(name).await?;
        subscribe(queues, &topic, name, Value::Null).await?;
    }
    let paths = match has_topic {
        true => vec![format!("/v1/topics/{topic}/messages")],
        false => Vec::from_iter(names.iter().map(|name| format!("/v1/queues/{name}/messages"))),
    };
    let start = Instant::now();
    queues.send_all(&paths, count, batch, IN_FLIGHT, message).await?;
    for name in &names {
        await_copies(queues, name, count).await?;
    }
    let rate = f64::from(count * QUEUES) / start.elapsed().as_secs_f64();
    for name in &names {
        queues.delete(name).await?;
    }
    Ok(rate)
}

/// The CPU of all nodes per single publish, first with no subscription that matches, and then with one.
async fn filters(args: &Args, cluster: &Cluster, queues: &MessageQueues, count: u32) -> Result<String> {
    let topics = ["none", "values", "prefixes"];
    for topic in topics {
        queues.post("/v1/topics", &json!({"name": topic})).await?;
        queues.create(topic).await?;
    }
    for at in 0..SUBSCRIPTIONS {
        let name = format!("customer-{at}");
        queues.create(&name).await?;
        tokio::try_join!(
            subscribe(queues, "values", &name, json!({"customer": [name]})),
            subscribe(queues, "prefixes", &name, json!({"customer": [{"prefix": name}]})),
        )?;
    }
    let mut table = format!(
        "| CPU per publish | No other subscription | {SUBSCRIPTIONS} on other values | {SUBSCRIPTIONS} on other prefixes |\n| --- | --- | --- | --- |\n"
    );
    for matching in 0..=1 {
        let mut cpu_us = topics.map(|_| Vec::new());
        for round in 1..=args.rounds {
            for (cpu_us, topic) in cpu_us.iter_mut().zip(topics) {
                if (matching, round) == (1, 1) {
                    subscribe(queues, topic, topic, Value::Null).await?;
                }
                let (before, path) = (cluster.cpu_seconds()?, format!("/v1/topics/{topic}/messages"));
                queues.send_all(&[path], count, 1, IN_FLIGHT, message).await?;
                await_copies(queues, topic, matching * round * count).await?;
                cpu_us.push((cluster.cpu_seconds()? - before) * 1e6 / f64::from(count));
            }
        }
        let [none, values, prefixes] = cpu_us.map(median);
        let [values, prefixes] = [values, prefixes].map(|us| format!("{us:.0} µs: ratio {:.2}", us / none));
        table += &format!("| with {matching} matching | {none:.0} µs | {values} | {prefixes} |\n");
    }
    Ok(table)
}

async fn subscribe(queues: &MessageQueues, topic: &str, queue: &str, filter: Value) -> Result<()> {
    let settings = json!({"queue": queue, "raw": true, "filter": filter});
    queues
        .post(&format!("/v1/topics/{topic}/subscriptions"), &settings)
        .await
}

async fn await_copies(queues: &MessageQueues, queue: &str, count: u32) -> Result<()> {
    let (start, path) = (Instant::now(), format!("/v1/queues/{queue}"));
    loop {
        let details: Value = serde_json::from_slice(&queues.0.get(0, &path).await?)?;
        let visible = details["approximate"]["visible"]
            .as_u64()
            .context("a partition is down")?;
        if visible >= count.into() {
            return Ok(());
        }
        ensure!(
            start.elapsed() < OVERTIME_MAX,
            "{queue} got {visible} of {count} copies"
        );
        sleep(Duration::from_millis(20)).await;
    }
}
