//! The instructions that nodes spend on a request, counted by callgrind. The counts vary far less than times
//! on a busy machine. The kernel's share is not counted.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use laneway_rig::ClusterOptions;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::Args;
use crate::broker::Broker;
use crate::cluster::{Cluster, SETTLE};
use crate::laneway::Laneway;
use crate::messages::MessageQueues;

/// What `--check` compares with. It is not compiled in, so new counts need no new profile-guided binary.
const RECORDED: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../docs/benchmarks/instructions.json"
);

const ROWS: [&str; 8] = [
    "an idle second",
    "an empty request",
    "a lane push",
    "a message send",
    "a receive and its ack",
    "a job, from its send until its result is read",
    "a message of one partition's backlog, drained in batches of 100",
    "a lane push on three nodes, with 64 senders",
];

const GROWTH_MAX: f64 = 1.1;
const IDLE: Duration = Duration::from_secs(10);
const BATCH: usize = 100;
const SENDERS: usize = 64;
const QUEUE: &str = "/v1/queues/messages";

/// callgrind slows the nodes about fiftyfold, so the usual timeouts would cause elections.
const SLOW_CLUSTER: &str = "raft = { heartbeat_ms = 1000, election_ms_min = 4000, election_ms_max = 6000 }";

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Fail if a count exceeds the recorded one by a tenth.
    #[arg(long)]
    check: bool,
    /// Record these counts for later checks.
    #[arg(long, conflicts_with = "check")]
    record: bool,
    /// Keep the profiles in this folder, for `callgrind_annotate`.
    #[arg(long)]
    profiles: Option<PathBuf>,
    /// Skip the row of three nodes.
    #[arg(long)]
    one_node: bool,
    /// The requests that each row counts. Fewer are quicker, and vary more.
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u16).range(10..=1_000))]
    requests: u16,
}

pub(crate) async fn run(args: &Args, options: &Options) -> Result<String> {
    let text = fs::read_to_string(RECORDED).with_context(|| format!("cannot read {RECORDED}"))?;
    let mut recorded: BTreeMap<&str, f64> = serde_json::from_str(&text)?;
    let mut counts = one_node(args, options).await?;
    counts.push(drain(args, options).await?);
    if !options.one_node {
        counts.push(three_nodes(args, options).await?);
    }
    let mut table = String::from("| Work | Instructions | Recorded |\n| --- | --- | --- |\n");
    let mut has_grown = false;
    for (work, count) in ROWS.into_iter().zip(counts) {
        let before = recorded.insert(work, count.round()).unwrap_or_default();
        table += &format!("| {work} | {count:.0} | {before} |\n");
        has_grown |= count > before * GROWTH_MAX;
    }
    if options.record {
        fs::write(RECORDED, serde_json::to_string_pretty(&recorded)? + "\n")?;
    }
    ensure!(
        !(options.check && has_grown),
        "a count has grown by a tenth:\n{table}"
    );
    Ok(table)
}

async fn one_node(args: &Args, options: &Options) -> Result<Vec<f64>> {
    let (mut counter, client) = Counter::start(args, options, "one-node", 1, "").await?;
    let queues = MessageQueues(client.clone());
    queues.post("/v1/queues", &json!({"name": "messages"})).await?;
    let body = "x".repeat(256);
    let (message, job) = (json!({"body": body}), json!({"body": body, "keep": "1h"}));
    let probe = async || client.get(0, "/livez").await.map(drop);
    let push = async || client.push_to(0, "lanes", [0].into_iter(), Instant::now()).await;
    let send_message = async || send(&client, &message).await.map(drop);
    let receive = async || receive_and_ack(&queues, 1, None).await;
    let run_job = async || {
        let sent = send(&client, &job).await?;
        receive_and_ack(&queues, 1, Some(json!({"ok": true}))).await?;
        let id = sent["jobId"].as_str().context("the job has no id")?;
        client.get(0, &format!("/v1/jobs/{id}")).await.map(drop)
    };
    push().await?;
    let requests = usize::from(options.requests);
    Ok(vec![
        counter.count_idle().await?,
        counter.count_each(requests, probe).await?,
        counter.count_each(requests, push).await?,
        counter.count_each(requests, send_message).await?,
        counter.count_each(requests, receive).await?,
        counter.count_each(requests, run_job).await?,
    ])
}

/// Sends a backlog, with the tenth that warms up, and counts only its receives and acks.
///
/// With several partitions, the gateway compares the ages of their messages on a timer. That would add more
/// instructions to each batch on a slower machine.
async fn drain(args: &Args, options: &Options) -> Result<f64> {
    let (mut counter, client) = Counter::start(args, options, "drain", 1, "partitions = 1").await?;
    let queues = MessageQueues(client);
    queues.post("/v1/queues", &json!({"name": "messages"})).await?;
    counter.count_idle().await?;
    let batches = usize::from(options.requests) / 2;
    for _ in 0..batches + batches / 10 {
        queues.push(0, "messages", BATCH as u64, Instant::now()).await?;
    }
    let batch = async || receive_and_ack(&queues, BATCH, None).await;
    Ok(counter.count_each(batches, batch).await? / BATCH as f64)
}

/// The senders start together, so that as many pushes share an entry in every run.
async fn three_nodes(args: &Args, options: &Options) -> Result<f64> {
    let (mut counter, client) = Counter::start(args, options, "three-nodes", 3, SLOW_CLUSTER).await?;
    let push = |sender: usize| client.push_to(sender, "lanes", [sender / 4].into_iter(), Instant::now());
    let push_all = async || try_join_all((0..SENDERS).map(push)).await.map(drop);
    push_all().await?;
    counter.count_idle().await?;
    Ok(counter
        .count_each(usize::from(options.requests) / 5, push_all)
        .await?
        / SENDERS as f64)
}

async fn send(client: &Laneway, message: &Value) -> Result<Value> {
    let body = json!({"messages": [message]}).to_string();
    let sent = client.call(0, "POST", &format!("{QUEUE}/messages"), body).await?;
    let sent = serde_json::from_slice::<Value>(&sent)?["messages"][0].take();
    ensure!(sent["messageId"].is_string(), "a send failed: {sent}");
    Ok(sent)
}

async fn receive_and_ack(queues: &MessageQueues, count: usize, result: Option<Value>) -> Result<()> {
    let path = format!("{QUEUE}/receive");
    let options = json!({"maxMessages": count, "waitTime": 20}).to_string();
    let received: Value = serde_json::from_slice(&queues.0.call(0, "POST", &path, options).await?)?;
    let messages = received["messages"].as_array().into_iter().flatten();
    let mut acks = Vec::from_iter(messages.map(|it| json!({"receipt": it["receipt"]})));
    ensure!(acks.len() == count, "a receive got {} of {count}", acks.len());
    if let Some(result) = result {
        acks[0]["result"] = result;
    }
    let acks = json!({"receipts": acks}).to_string();
    queues
        .post_items(0, &format!("{QUEUE}/ack"), acks)
        .await
        .map(drop)
}

/// Nodes that run under callgrind.
struct Counter {
    cluster: Cluster,
    /// Each node's profiles have this path, and then their number.
    profiles: Vec<PathBuf>,
    dumps: u32,
    idle_per_second: f64,
}

impl Counter {
    async fn start(
        args: &Args,
        options: &Options,
        name: &str,
        nodes: u16,
        cluster_settings: &str,
    ) -> Result<(Self, Laneway)> {
        let mut cluster = Cluster::new()?;
        let folder = options
            .profiles
            .clone()
            .unwrap_or_else(|| cluster.path("profiles"));
        fs::create_dir_all(&folder)?;
        let numbers = Vec::from_iter(1..=nodes);
        let rig = cluster.configure(ClusterOptions {
            nodes: &numbers,
            standalone: nodes == 1,
            cluster_settings,
            ..ClusterOptions::default()
        })?;
        let mut profiles = Vec::new();
        for node in numbers {
            let profile = folder.join(format!("{name}-{node}"));
            let mut command = Command::new("valgrind");
            command
                .args(["--tool=callgrind", "--fair-sched=yes", "--instr-atstart=no"])
                .arg(format!("--callgrind-out-file={}", profile.display()))
                .arg(&args.binary)
                .arg("serve");
            let process = rig.start(node, &mut command);
            cluster.add(process.context("this benchmark needs valgrind")?);
            profiles.push(profile);
        }
        let client = Laneway::new(rig.addresses());
        for node in 0..usize::from(nodes) {
            cluster
                .wait_for(async || client.get(node, "/readyz").await)
                .await?;
        }
        let counter = Self {
            cluster,
            profiles,
            dumps: 0,
            idle_per_second: 0.0,
        };
        counter.control("--instr=on")?;
        Ok((counter, client))
    }

    fn control(&self, option: &str) -> Result<()> {
        let pids = self.cluster.pids().map(|pid| pid.to_string());
        let output = Command::new("callgrind_control")
            .arg(option)
            .args(pids)
            .output()?;
        ensure!(output.status.success(), "callgrind_control {option} failed");
        Ok(())
    }

    /// The instructions of all nodes during `work`, and its seconds.
    async fn count(&mut self, work: impl Future<Output = Result<()>>) -> Result<(f64, f64)> {
        self.control("--zero")?;
        let started = Instant::now();
        work.await?;
        let seconds = started.elapsed().as_secs_f64();
        self.control("--dump")?;
        self.dumps += 1;
        let mut sum = 0.0;
        for profile in &self.profiles {
            let text = fs::read_to_string(profile.with_extension(self.dumps.to_string()))?;
            let summary = text.lines().find_map(|line| line.strip_prefix("summary: "));
            sum += summary.context("a profile has no summary")?.parse::<f64>()?;
        }
        Ok((sum, seconds))
    }

    /// Waits for the work that follows a start, and counts an idle second.
    async fn count_idle(&mut self) -> Result<f64> {
        sleep(SETTLE).await;
        let idle = async {
            sleep(IDLE).await;
            Ok(())
        };
        let (spent, seconds) = self.count(idle).await?;
        self.idle_per_second = spent / seconds;
        Ok(self.idle_per_second)
    }

    /// The instructions of one `request`, without what idle nodes spend in the same time.
    async fn count_each(&mut self, times: usize, request: impl AsyncFn() -> Result<()>) -> Result<f64> {
        let repeat = async |times| {
            for _ in 0..times {
                request().await?;
            }
            Ok(())
        };
        repeat(times / 10).await?;
        let (spent, seconds) = self.count(repeat(times)).await?;
        Ok((spent - self.idle_per_second * seconds) / times as f64)
    }
}
