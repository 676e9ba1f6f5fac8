//! The Rust side of the scenarios that `cargo xtask libraries` runs against every client library.
//!
//! It takes one JSON argument, and prints one JSON event per line.
#![allow(clippy::print_stdout, reason = "it is a program")]

use std::collections::HashSet;
use std::process::ExitCode;
use std::sync::{LazyLock, Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::try_join_all;
use laneway_client::wire::controls::LaneControlsPatch;
use laneway_client::wire::queues::{OnExhausted, QueueLimits, QueueSettings, Rate};
use laneway_client::wire::schedules::ScheduleSpec;
use laneway_client::wire::{Given, Int};
use laneway_client::{
    Client, ClientError, Cluster, Failure, JobError, LanewayError, Message, NewMessage, Producer, Push, Step,
};
use serde::{Deserialize, Serialize};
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

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Payload {
    lane: String,
    n: u64,
    sleep_ms: Option<u64>,
    #[serde(rename = "do")]
    action: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct Number {
    n: u64,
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
    if task.role == "lock" {
        let lock = cluster.lock(&task.queue);
        return lock.hold(Duration::from_secs(900), |_| hold_lock()).await;
    }
    if matches!(&*task.role, "workJobs" | "callJobs") {
        return Box::pin(run_jobs(&task, &cluster)).await;
    }
    if task.role != "work" {
        return cluster.request(|client| set_up(&task, client)).await;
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
        .work(move |message| handle(cluster.clone(), message))
        .await
}

async fn run_jobs(task: &Task, cluster: &Cluster) -> Result<(), LanewayError> {
    let queue = cluster.message_queue(&task.queue);
    let (double, total) = (queue.job::<Number, u64>("double"), queue.job::<(), u64>("total"));
    let (plan, hang) = (queue.job::<(), ()>("plan"), queue.job::<(), ()>("hang"));
    if task.role == "workJobs" {
        let worker = queue
            .worker()
            .job(&double, |_, Number { n }| async move { Ok(2 * n) })
            .job(&total, |job, ()| async move {
                Ok(job.results::<u64>("double").await?.iter().sum())
            })
            .job(&hang, |job, ()| async move {
                let _sleeping = Sleeping(&Payload::default());
                for tick in 0..u64::MAX {
                    job.progress(&tick)?;
                    sleep(Duration::from_millis(100)).await;
                }
                Ok(())
            })
            .job(&plan, move |job, ()| {
                let calls = Vec::from_iter((0..10).map(|n| (n, double.call(&Number { n }))));
                async move { Ok(job.add("double", calls).await.map(drop)?) }
            });
        return worker.work().await;
    }
    let doubled = double.send(&Number { n: 21 }).await?;
    println!("{}", json!({"event": "sent"}));
    match doubled.result().await {
        Err(JobError::Request(error)) => return Err(error),
        result => println!("{}", json!({"event": "done", "n": result.unwrap_or_default()})),
    }
    let flow = cluster
        .workflow()
        .step(Step::new("plan", [plan.call(&())]))
        .step(Step::new("double", []).after("plan"))
        .step(Step::new("total", [total.call(&())]).after("double"));
    let flow = flow.start().await?;
    flow.wait().await?;
    for n in flow.results::<u64>("total").await? {
        println!("{}", json!({"event": "done", "n": n}));
    }
    let hanging = hang.send(&()).await?;
    while hanging.status().await?.progress.is_none() {
        sleep(Duration::from_millis(100)).await;
    }
    hanging.cancel().await.map(drop)
}

async fn hold_lock() {
    println!("{}", json!({"event": "start"}));
    sleep(Duration::from_secs(1)).await;
    println!("{}", json!({"event": "done"}));
}

async fn set_up(task: &Task, client: Client) -> Result<(), ClientError> {
    let (queue, rate) = (&task.queue, Some(Rate::new(10, 86_400).with_burst(Some(0))));
    match (task.role.as_str(), &task.group) {
        ("schedule", _) => {
            let spec = ScheduleSpec::cron("@daily", queue, "1");
            client.put_schedule(queue, &spec).await.map(drop)
        }
        ("park", _) => {
            let mut controls = LaneControlsPatch::default();
            controls.lease_expiry_limit = Some(Int(1));
            controls.on_exhausted = Some(OnExhausted::Park);
            client.set_lane_controls(queue, &controls).await.map(drop)
        }
        (_, Some(group)) if task.kind == "lane" => client.set_group_rate(group, queue, rate).await.map(drop),
        _ => {
            let (mut settings, mut limits) = (QueueSettings::default(), QueueLimits::default());
            limits.rate = rate;
            settings.limits = Given::Value(limits);
            client.message_queue(queue).configure(&settings).await.map(drop)
        }
    }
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

async fn forward(cluster: &Cluster, message: &Message, n: u64) -> Result<(), Failure> {
    let output = format!("{}-out", message.queue());
    let delayed = NewMessage::json(&n)?.delay(Duration::from_secs(3600));
    let transaction = message.transaction().push(Push::new(&output, &n)?);
    Ok(transaction
        .send(&cluster.message_queue(&output), delayed)
        .commit()
        .await?)
}

async fn handle(cluster: Cluster, message: Message) -> Result<(), Failure> {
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
    if payload.action.as_deref() == Some("forward") {
        forward(&cluster, &message, *n).await?;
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
