//! A worker that abandons some jobs, and sends stale and repeated acks with a wrong result.

use std::cell::RefCell;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::ledger::{Delivery, JOIN, Ledger, PAGER, PARTS};
use super::{Run, job, step_jobs};
use crate::harness::client::{Client, Outcome};
use crate::harness::{items, number, wait_for};

const PAGE: u64 = 10;

/// Ends only with an error.
pub(super) async fn work(run: &Run, queue: &str, batch: u32, ledger: &RefCell<Ledger>) -> Result<()> {
    let (mut client, counts) = (run.client(), &run.counts);
    let (receive, options) = (
        format!("{queue}/receive"),
        json!({"maxMessages": batch, "waitTime": 2}),
    );
    let wrong = |receipt: &Value| json!({"receipt": receipt, "result": "wrong"});
    loop {
        let response = client.post(&receive, &options).await?;
        let (mut deliveries, mut stale) = (Vec::new(), Vec::new());
        for message in items(&response["messages"]) {
            let delivery = parse(message).with_context(|| format!("nobody should get {message}"))?;
            stale.extend(ledger.borrow_mut().deliver(&delivery)?.as_ref().map(wrong));
            deliveries.push((delivery, message));
        }
        extend_retries(
            &mut client,
            queue,
            deliveries.iter().map(|(delivery, _)| delivery),
        )
        .await?;
        ack(&mut client, queue, &stale).await?;
        let (mut acks, mut repeats) = (Vec::new(), Vec::new());
        for (delivery, message) in deliveries {
            let Some(value) = handle(run, &mut client, &delivery, message).await? else {
                counts.abandoned.update(|count| count + 1);
                continue;
            };
            ledger.borrow_mut().finish(&delivery);
            acks.push(json!({"receipt": delivery.receipt, "result": delivery.result(value)}));
            if (delivery.flow + delivery.number).is_multiple_of(7) {
                repeats.push(wrong(&delivery.receipt));
            }
        }
        ack(&mut client, queue, &acks).await?;
        ack(&mut client, queue, &repeats).await?;
        counts.acks.update(|count| count + acks.len());
        counts.repeated_acks.update(|count| count + repeats.len());
    }
}

fn parse(message: &Value) -> Result<Delivery> {
    let body: Value = serde_json::from_str(message["body"].as_str().unwrap_or_default())?;
    Ok(Delivery {
        flow: number(&body[0])?,
        number: number(&body[1])?,
        id: message["job"]["id"].as_str().context("it is no job")?.to_owned(),
        attempt: number(&message["receiveCount"])?,
        receipt: message["receipt"].clone(),
    })
}

/// Gives each further attempt a longer lease, so that a job ends however slow the machine is.
async fn extend_retries(
    client: &mut Client,
    queue: &str,
    deliveries: impl Iterator<Item = &Delivery>,
) -> Result<()> {
    let receipts: Vec<_> = deliveries
        .filter(|delivery| delivery.attempt > 2)
        .map(|delivery| json!({"receipt": delivery.receipt, "visibilityTimeout": 3 * delivery.attempt}))
        .collect();
    if !receipts.is_empty() {
        let request = json!({"receipts": receipts});
        client.post(&format!("{queue}/visibility"), &request).await?;
    }
    Ok(())
}

/// Returns the job's value, or `None` if the worker dies before its ack.
async fn handle(run: &Run, client: &mut Client, delivery: &Delivery, message: &Value) -> Result<Option<u64>> {
    let (flow, is_first) = (delivery.flow, delivery.attempt == 1);
    let workflow = message["job"]["workflow"]
        .as_str()
        .context("a job has no workflow")?;
    match delivery.number {
        PAGER => {
            // The first attempt dies after one to five pages.
            let pages = if is_first { flow % 5 + 1 } else { PARTS / PAGE };
            let has_added = add_pages(client, workflow, delivery, pages).await?;
            if is_first {
                run.counts.killed_pagers.update(|count| count + 1);
            }
            Ok((has_added && !is_first).then(|| delivery.value()))
        }
        JOIN if is_first && flow % 5 == 1 => Ok(None),
        JOIN => {
            let mut sum = 0;
            for input in step_jobs(client, workflow, "parts").await? {
                ensure!(input["state"] == "succeeded", "a join has the input {input}");
                sum += number(&input["result"]["value"])?;
            }
            Ok(Some(sum))
        }
        part if is_first && (flow * PARTS + part).is_multiple_of(151) => Ok(None),
        _ => Ok(Some(delivery.value())),
    }
}

/// Returns false if a request failed, which leaves the rest to the next attempt.
async fn add_pages(client: &mut Client, workflow: &str, delivery: &Delivery, pages: u64) -> Result<bool> {
    let path = format!("/v1/workflows/{workflow}/steps/parts/jobs");
    for page in 0..pages {
        let jobs = (page * PAGE..(page + 1) * PAGE).map(|number| {
            let mut job = job("parts", delivery.flow, number);
            job["key"] = number.to_string().into();
            job
        });
        let request = json!({"receipt": delivery.receipt, "jobs": Vec::from_iter(jobs)});
        if !matches!(client.try_post(&path, &request).await?, Outcome::Ok(_)) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Resends the acks until each has succeeded or been rejected for good.
async fn ack(client: &mut Client, queue: &str, receipts: &[Value]) -> Result<()> {
    if receipts.is_empty() {
        return Ok(());
    }
    let (path, request) = (format!("{queue}/ack"), json!({"receipts": receipts}));
    let is_settled = async || {
        let response = client.post(&path, &request).await?;
        let results = items(&response["results"]);
        ensure!(results.len() == receipts.len(), "{path}: {response}");
        Ok(results.iter().all(|result| result["error"]["retryable"] != true))
    };
    wait_for("an ack", is_settled).await
}
