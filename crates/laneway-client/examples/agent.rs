//! The Rust side of the scenarios that `cargo xtask libraries` runs against every client library.
//!
//! It takes one JSON argument, and prints one JSON event per line.
#![allow(clippy::print_stdout, reason = "it is a program")]

use std::collections::HashSet;
use std::process::ExitCode;
use std::sync::{LazyLock, Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::try_join_all;
use laneway_client::{Cluster, Failure, LanewayError, Message, NewMessage, Producer};
use serde::Deserialize;
use serde_json::json;
use tokio::time::sleep;

const BURST_MAX: usize = 4;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Task {
    role: String,
    kind: String,
    queue: String,
    timeout_ms: Option<u64>,
    lanes: u64,
    count: u64,
    pause_ms: u64,
    group: Option<String>,
    concurrency: Option<usize>,
    prefetch: Option<usize>,
    handler_seconds: Option<u64>,
    lease_seconds: Option<u64>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Payload {
    lane: String,
    n: u64,
    sleep_ms: Option<u64>,
    #[serde(rename = "do")]
    action: Option<String>,
}

#[tokio::main]
async fn main() -> ExitCode {
    let Err(error) = run().await else {
        return ExitCode::SUCCESS;
    };
    eprintln!("{error}");
    println!(
        "{}",
        json!({"event": "error", "code": error.code(), "retryable": error.is_retryable()})
    );
    ExitCode::FAILURE
}

async fn run() -> Result<(), LanewayError> {
    let task: Task = serde_json::from_str(&std::env::args().nth(1).unwrap_or_default())?;
    let timeout = Duration::from_millis(task.timeout_ms.unwrap_or(10_000));
    let cluster = Cluster::from_env()?.with_request_timeout(timeout);
    let queue = match task.kind.as_str() {
        "lane" => cluster.lane_queue(&task.queue),
        _ => cluster.message_queue(&task.queue),
    };
    if task.role == "produce" {
        let producer = queue.producer();
        let lanes = (0..task.lanes).map(|lane| produce(&task, &producer, format!("l{lane}")));
        return try_join_all(lanes).await.map(drop);
    }
    let mut worker = queue.worker().concurrency(task.concurrency.unwrap_or(1));
    if let Some(group) = task.group.as_deref().filter(|_| task.kind == "lane") {
        worker = worker.group(group);
    }
    if let Some(messages) = task.prefetch {
        worker = worker.prefetch(messages);
    }
    if let Some(seconds) = task.handler_seconds {
        worker = worker.timeout(Duration::from_secs(seconds));
    }
    worker
        .lease(Duration::from_secs(task.lease_seconds.unwrap_or(30)))
        .work(handle)
        .await
}

async fn produce(task: &Task, producer: &Producer, lane: String) -> Result<(), LanewayError> {
    for burst in Vec::from_iter(0..task.count).chunks(BURST_MAX) {
        let mut pending = Vec::new();
        for n in burst {
            let mut message = NewMessage::json(&json!({"lane": lane, "n": n}))?;
            if task.kind != "standard" {
                message = message.lane(&lane);
            }
            pending.push((n, producer.enqueue(message).await?));
        }
        for (n, sent) in pending {
            sent.await?;
            println!("{}", json!({"event": "sent", "lane": lane, "n": n}));
        }
        sleep(Duration::from_millis(task.pause_ms)).await;
    }
    Ok(())
}

/// Reports a cancellation if it is dropped.
struct Sleeping<'a>(&'a Payload);

impl Drop for Sleeping<'_> {
    fn drop(&mut self) {
        println!(
            "{}",
            json!({"event": "cancelled", "lane": self.0.lane, "n": self.0.n})
        );
    }
}

async fn handle(message: Message) -> Result<(), Failure> {
    static RETRIED: LazyLock<Mutex<HashSet<String>>> = LazyLock::new(Mutex::default);
    let is_first = || {
        RETRIED
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .insert(message.id().to_owned())
    };

    let payload: Payload = message.data()?;
    let Payload { lane, n, .. } = &payload;
    println!(
        "{}",
        json!({"event": "start", "lane": lane, "n": n, "attempt": message.attempt()})
    );
    if let Some(ms) = payload.sleep_ms {
        let sleeping = Sleeping(&payload);
        sleep(Duration::from_millis(ms)).await;
        std::mem::forget(sleeping);
    }
    match payload.action.as_deref() {
        Some("crash") => std::process::exit(3),
        Some("fail") => Err("poison".into()),
        Some("deadLetter") => Err(Failure::DeadLetter("rejected".to_owned())),
        Some("retryOnce") if is_first() => Err(Failure::RetryAfter(Duration::from_secs(1))),
        Some("postponeOnce") if is_first() => Err(Failure::Postpone(Duration::from_secs(1))),
        _ => {
            println!("{}", json!({"event": "done", "lane": lane, "n": n}));
            Ok(())
        }
    }
}
