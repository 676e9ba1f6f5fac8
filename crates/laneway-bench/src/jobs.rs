//! How much of a rate is reached, how soon an urgent message arrives, and what scheduled messages cost.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::{Context, Result};
use futures_util::future::try_join_all;
use serde_json::{Value, json};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use crate::Args;
use crate::broker::{Broker, Tally, filler, stamp};
use crate::cluster::Cluster;
use crate::laneway::GROUP;
use crate::messages::MessageQueues;
use crate::resources::HEADER;
use crate::sizing::SETTLE;
use crate::table::spread;
use crate::workload::{Workload, median};

const PER_SECOND: u32 = 200;
const CONSUMERS: usize = 6;
const LOADERS: usize = 8;
const BATCH: u32 = 100;
const URGENT: usize = 21;
const DAY_SECONDS: u32 = 86_400;
const OVERTIME_MAX: Duration = Duration::from_secs(60);

/// Long enough to use up a full token bucket, which would otherwise count.
const BURST: Duration = Duration::from_secs(2);

pub(crate) async fn run(args: &Args, messages: u32) -> Result<String> {
    let (cluster, client) = Cluster::dev(&args.binary, 3, None).await?;
    let queues = MessageQueues(client);
    // The backlog of `overtake` fills the caches, which would otherwise count as a cost of scheduled
    // messages.
    Ok(HEADER.to_owned()
        + &rates(&queues, 2 * args.window()).await?
        + &overtake(&queues, messages).await?
        + &scheduled(args, &cluster, &queues, messages).await?)
}

/// Sends messages that have `fields` beside their body.
async fn load(queues: &MessageQueues, queue: &str, count: u32, fields: impl Fn() -> String) -> Result<()> {
    let message = || {
        format!(
            r#"{{"body":"{}{}"{}}}"#,
            stamp(Instant::now()),
            filler(),
            fields()
        )
    };
    let path = format!("/v1/queues/{queue}/messages");
    queues.send_all(&[path], count, BATCH, LOADERS, message).await
}

async fn rates(queues: &MessageQueues, window: Duration) -> Result<String> {
    let rate = json!({"count": PER_SECOND, "per": 1});
    let backlog = PER_SECOND * u32::try_from((window + 2 * BURST).as_secs())?;
    let case = async |name: &str, kind: &str, limits: Value, fields: &str| {
        let settings = json!({"name": name, "type": kind, "limits": limits});
        queues.post("/v1/queues", &settings).await?;
        let unique = || format!(r#"{fields},"dedupId":"{}""#, rand::random::<u64>());
        load(queues, name, backlog, unique).await?;
        percent_of_rate(queues, name, window).await
    };
    let lane = async {
        let (lanes, path) = (
            &queues.0,
            format!("/api/v1/consumer-groups/{GROUP}/queues/lane/rate"),
        );
        lanes.create("lane").await?;
        lanes.call(0, "PUT", &path, rate.to_string()).await?;
        for _ in 0..backlog / BATCH {
            lanes
                .push_to(0, "lane", (0..BATCH).map(|_| 0), Instant::now())
                .await?;
        }
        percent_of_rate(lanes, "lane", window).await
    };
    let (group, loose) = (r#","groupId":"one""#, json!({"maxInFlight": 1_000_000}));
    let (spread, one_key, fifo, per_key, lane) = tokio::try_join!(
        case("spread", "standard", json!({"rate": rate}), ""),
        case(
            "one-key",
            "standard",
            json!({"rate": rate, "perKey": loose}),
            group
        ),
        case("fifo", "fifo", json!({"rate": rate}), group),
        case("per-key", "standard", json!({"perKey": {"rate": rate}}), group),
        lane,
    )?;
    let rows = [
        ("a queue's rate, backlog in all partitions", spread),
        ("a queue's rate, backlog under one `groupId`", one_key),
        ("a queue's rate, backlog in one FIFO group", fifo),
        ("the rate of one key", per_key),
        ("a consumer group's rate, backlog in one lane", lane),
    ];
    Ok(rows
        .map(|(name, percent)| format!("| {name} | {percent:.1} % of {PER_SECOND}/s |\n"))
        .concat())
}

async fn percent_of_rate(broker: &impl Broker, queue: &str, window: Duration) -> Result<f64> {
    let tally = Tally::new(1);
    let consumers =
        broker
            .clone()
            .consume_all((0..CONSUMERS).collect(), queue.to_owned(), Arc::clone(&tally));
    let measure = async {
        sleep(BURST).await;
        let (before, start) = (tally.done.load(Relaxed), Instant::now());
        sleep(window).await;
        (tally.done.load(Relaxed) - before) as f64 / start.elapsed().as_secs_f64()
    };
    tokio::select! {
        rate = measure => Ok(rate * 100.0 / f64::from(PER_SECOND)),
        Err(error) = consumers => Err(error),
    }
}

/// Sends urgent messages one by one, while consumers take ten messages at a time from a backlog.
async fn overtake(queues: &MessageQueues, backlog: u32) -> Result<String> {
    queues.create("backlog").await?;
    load(queues, "backlog", backlog, String::new).await?;
    let (arrived, taken) = (Notify::new(), Cell::new(0));
    let consume = async |client: usize| -> Result<()> {
        loop {
            let options = json!({"maxMessages": 10, "waitTime": 20}).to_string();
            let response = queues
                .0
                .call(client, "POST", "/v1/queues/backlog/receive", options)
                .await?;
            let response: Value = serde_json::from_slice(&response)?;
            let mut receipts = Vec::new();
            for message in response["messages"].as_array().context("no messages")? {
                match message["body"] == "urgent" {
                    true => arrived.notify_one(),
                    false => taken.update(|taken| taken + 1),
                }
                receipts.push(&message["receipt"]);
            }
            if !receipts.is_empty() {
                queues
                    .post("/v1/queues/backlog/ack", &json!({"receipts": receipts}))
                    .await?;
            }
        }
    };
    let send = async {
        let mut ms = Vec::new();
        for client in 0..URGENT {
            let (start, body) = (
                Instant::now(),
                json!({"messages": [{"body": "urgent", "priority": 9}]}),
            );
            queues
                .post_items(client, "/v1/queues/backlog/messages", body.to_string())
                .await?;
            arrived.notified().await;
            ms.push(start.elapsed().as_secs_f64() * 1e3);
        }
        anyhow::Ok(ms)
    };
    let ms = tokio::select! {
        ms = timeout(OVERTIME_MAX, send) => ms.context("an urgent message did not arrive")??,
        Err(error) = try_join_all((0..CONSUMERS).map(consume)) => return Err(error),
    };
    Ok(format!(
        "| from sending an urgent message to receiving it, ahead of at least {} others, in ms | {} |\n",
        backlog.saturating_sub(taken.get()),
        spread(&ms)
    ))
}

async fn scheduled(args: &Args, cluster: &Cluster, queues: &MessageQueues, count: u32) -> Result<String> {
    let names = ["another", "same"].map(|name| [name.to_owned()]);
    for [name] in &names {
        queues.create(name).await?;
    }
    let cycles = async || {
        let (cycle, mut rates) = (
            Workload::Cycle {
                queues: 1,
                rate: None,
            },
            [Vec::new(), Vec::new()],
        );
        for _ in 0..args.rounds {
            for (rates, name) in rates.iter_mut().zip(&names) {
                rates.push(
                    cycle
                        .measure(cluster, queues, name, args.window() / 2)
                        .await?
                        .per_second,
                );
            }
        }
        anyhow::Ok(rates.map(median))
    };
    let settled_mib = async || {
        sleep(SETTLE).await;
        cluster.resident_mib().map(|mib| mib / 3.0)
    };
    // Checkpoints of the earlier backlog would lower the first rates.
    sleep(SETTLE).await;
    let (without, before) = (cycles().await?, settled_mib().await?);
    let delay = || format!(r#","delay":{}"#, rand::random_range(DAY_SECONDS..2 * DAY_SECONDS));
    load(queues, "same", count, delay).await?;
    let (after, with) = (settled_mib().await?, cycles().await?);
    let each = (after - before) * f64::from(1 << 20) / f64::from(count);
    let mut rows = format!(
        "| resident per node with {count} scheduled messages | {after:.0} MiB, up from {before:.0}: {each:.0} bytes each |\n"
    );
    for (name, (with, without)) in ["another", "the same"].iter().zip(with.iter().zip(without)) {
        rows += &format!(
            "| send, receive and ack on {name} queue | {with:.0}/s with them, {without:.0}/s without: ratio {:.2} |\n",
            with / without
        );
    }
    Ok(rows)
}
