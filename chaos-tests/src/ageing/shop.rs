//! The shop's work. Every order brings a new lane, and some also new keys, timers, jobs and FIFO groups.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Instant;

use anyhow::{Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use laneway_rig::WAIT_MAX;
use serde_json::{Value, json};

use crate::harness::client::Client;
use crate::harness::{items, number};

const DAY_SECONDS: u32 = 86_400;
const KEEP_SECONDS: u32 = 14 * DAY_SECONDS;
const LEASE_SECONDS: u32 = 5;

/// Of each step's orders, this many also get a cart, a reminder, a job and an event.
const SPECIAL_ORDERS: usize = 50;
const WORKFLOWS: usize = 5;

pub(super) async fn open(client: &mut Client) -> Result<()> {
    let options = json!({"retentionEnabled": true, "completedRetentionSeconds": KEEP_SECONDS, "leaseTime": LEASE_SECONDS});
    for queue in ["orders", "reminders"] {
        client
            .post("/api/v1/configure", &json!({"queue": queue, "options": options}))
            .await?;
    }
    for name in [
        "checkouts",
        "invoices",
        "mail",
        "stock",
        "picks",
        "parcels",
        "reports",
    ] {
        let kind = if name == "invoices" { "fifo" } else { "standard" };
        let queue = json!({"name": name, "type": kind, "visibilityTimeout": LEASE_SECONDS});
        client.post("/v1/queues", &queue).await?;
    }
    client.post("/v1/topics", &json!({"name": "sales"})).await?;
    for queue in ["mail", "stock"] {
        client
            .post(
                "/v1/topics/sales/subscriptions",
                &json!({"queue": queue, "raw": true}),
            )
            .await?;
    }
    // Nobody reads the reports, so they expire.
    let schedule =
        json!({"cron": "0 7 * * *", "missed": "all", "queue": "reports", "message": {"body": "report"}});
    client.put("/v1/schedules/reports", &schedule).await.map(drop)
}

pub(super) async fn sell(client: &mut Client, orders: Range<u32>) -> Result<()> {
    let note = "x".repeat(200);
    let order = |n: &u32| json!({"queue": "orders", "partition": format!("order-{n}"), "transactionId": n.to_string(), "payload": [n, note]});
    for batch in Vec::from_iter(orders.clone()).chunks(1_000) {
        client
            .post(
                "/api/v1/push",
                &json!({"items": Value::from_iter(batch.iter().map(order))}),
            )
            .await?;
    }
    let each = |item: fn(String) -> Value| -> Vec<Value> {
        orders
            .clone()
            .take(SPECIAL_ORDERS)
            .map(|n| item(n.to_string()))
            .collect()
    };
    let carts =
        each(|n| json!({"op": "put", "ns": "carts", "key": n, "value": n, "ttlSeconds": KEEP_SECONDS}));
    client.post("/api/v1/kv", &json!(carts)).await?;
    let reminders = each(|n| {
        let payload = BASE64_STANDARD.encode(format!("[{n}]"));
        json!({"op": "schedule", "queue": "reminders", "partition": n, "timerKey": n, "txn": n, "delayMs": 3_600_000, "payload": payload})
    });
    client.post("/api/v1/timers", &json!(reminders)).await?;
    let jobs =
        each(|n| json!({"body": n, "attributes": {"job": "checkout"}, "uniqueKey": n, "keep": KEEP_SECONDS}));
    client.store("/v1/queues/checkouts", &jobs).await?;
    client
        .store(
            "/v1/queues/invoices",
            &each(|n| json!({"body": n, "groupId": n, "dedupId": n})),
        )
        .await?;
    client
        .store("/v1/topics/sales", &each(|n| json!({"body": n})))
        .await?;
    for n in orders.take(WORKFLOWS).map(|n| n.to_string()) {
        let workflow = json!({"key": n, "keep": KEEP_SECONDS, "steps": [
            {"name": "pick", "jobs": [{"queue": "picks", "body": n}]},
            {"name": "ship", "after": ["pick"], "jobs": [{"queue": "parcels", "body": n}]},
        ]});
        client.post("/v1/workflows", &workflow).await?;
    }
    Ok(())
}

/// Consumes all that [`sell`] sent, but for the reminders.
pub(super) async fn fulfil(client: &mut Client, orders: Range<u32>) -> Result<()> {
    for group in ["billing", "shipping"] {
        drain("orders", orders.clone(), async || {
            pop(client, "orders", group).await
        })
        .await?;
    }
    let special = ["checkouts", "invoices", "mail", "stock"].map(|queue| (queue, SPECIAL_ORDERS));
    for (queue, count) in special
        .into_iter()
        .chain([("picks", WORKFLOWS), ("parcels", WORKFLOWS)])
    {
        drain(queue, orders.clone().take(count), async || {
            receive(client, queue).await
        })
        .await?;
    }
    Ok(())
}

/// Consumes the reminders, which are due once the clock has moved.
pub(super) async fn follow_up(client: &mut Client, orders: Range<u32>) -> Result<()> {
    drain("reminders", orders.take(SPECIAL_ORDERS), async || {
        pop(client, "reminders", "mail").await
    })
    .await
}

/// Fails unless each of the orders arrives. After a kill, some may arrive twice.
async fn drain(
    queue: &str,
    orders: impl Iterator<Item = u32>,
    mut consume: impl AsyncFnMut() -> Result<Vec<u64>>,
) -> Result<()> {
    let mut missing: BTreeSet<_> = orders.map(u64::from).collect();
    let mut progressed = Instant::now();
    while let Some(first) = missing.first() {
        ensure!(
            progressed.elapsed() < WAIT_MAX,
            "{queue} lacks {} orders, such as {first}",
            missing.len()
        );
        for order in consume().await? {
            if missing.remove(&order) {
                progressed = Instant::now();
            }
        }
    }
    Ok(())
}

async fn pop(client: &mut Client, queue: &str, group: &str) -> Result<Vec<u64>> {
    let options = "subscriptionMode=all&partitions=64&wait=true&timeout=1000";
    let popped = client
        .get(&format!(
            "/api/v1/pop/queue/{queue}?consumerGroup={group}&{options}"
        ))
        .await?;
    let messages = items(&popped["messages"]);
    if !messages.is_empty() {
        let ack = |it: &Value| json!({"transactionId": it["transactionId"], "partitionId": it["partitionId"], "leaseId": it["leaseId"]});
        let acks =
            json!({"consumerGroup": group, "acknowledgments": Value::from_iter(messages.iter().map(ack))});
        client.post("/api/v1/ack/batch", &acks).await?;
    }
    messages
        .iter()
        .map(|message| number(&message["data"][0]))
        .collect()
}

async fn receive(client: &mut Client, queue: &str) -> Result<Vec<u64>> {
    let options = json!({"maxMessages": SPECIAL_ORDERS, "waitTime": 1});
    let received = client
        .post(&format!("/v1/queues/{queue}/receive"), &options)
        .await?;
    let messages = items(&received["messages"]);
    if !messages.is_empty() {
        let receipts: Vec<_> = messages.iter().map(|message| &message["receipt"]).collect();
        client
            .post(&format!("/v1/queues/{queue}/ack"), &json!({"receipts": receipts}))
            .await?;
    }
    messages
        .iter()
        .map(|message| Ok(message["body"].as_str().unwrap_or_default().parse()?))
        .collect()
}
