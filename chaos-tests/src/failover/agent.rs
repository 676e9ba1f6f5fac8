//! The processes that send and run jobs. Rust's is here, and the others are in `clients/failover`.
//!
//! An agent takes the arguments of [`AgentOptions`], and the nodes in `LANEWAY_URL`. For each number
//! on its input, a sender starts a send, and then prints `sent N JOB_ID` or `error N TEXT`. A worker prints
//! `start N`, and `failed N TEXT` for a failure that no job record shows.

use std::fs::File;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf, absolute};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result};
use clap::{Args, ValueEnum};
use laneway_client::{Cluster, Message, NewMessage};
use rustix::process::{Pid, Signal, kill_process_group};

use crate::stats::say;

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/clients/failover");

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
#[value(rename_all = "lower")]
pub(super) enum Client {
    Python,
    TypeScript,
    Rust,
    Celery,
    /// Runs only with --haproxy, because it takes one address.
    Boto3,
    #[value(skip)]
    Nats,
}

#[derive(Debug, Args)]
pub(super) struct Libraries {
    /// A Python with `laneway`, `celery`, `boto3` and `nats-py`. Without it, `cargo xtask bench` installs
    /// one.
    #[arg(long, value_name = "PATH", default_value = "python3")]
    python: PathBuf,
    /// The compiled TypeScript package. Without it, `cargo xtask bench` compiles the default.
    #[arg(long, value_name = "DIR", default_value = "crates/clients/typescript")]
    typescript: PathBuf,
}

impl Libraries {
    /// The environment is cleared, so that no variable changes a default.
    pub(super) fn command(&self, client: Client, urls: &str) -> Result<Command> {
        let script = |name| Path::new(SCRIPTS).join(name);
        let python = |name| (self.python.clone(), vec![script(name)]);
        let (program, args) = match client {
            Client::Python => python("python_agent.py"),
            Client::Celery => python("celery_agent.py"),
            Client::Boto3 => python("boto3_agent.py"),
            Client::Nats => python("nats_agent.py"),
            Client::Rust => (std::env::current_exe()?, vec!["agent".into()]),
            Client::TypeScript => (
                "node".into(),
                vec![script("typescript_agent.mjs"), absolute(&self.typescript)?],
            ),
        };
        let inherited = std::env::vars_os().filter(|(name, _)| name == "PATH" || name == "PYTHONPATH");
        let mut command = Command::new(program);
        command
            .args(args)
            .env_clear()
            .envs(inherited)
            .env("LANEWAY_URL", urls);
        Ok(command)
    }
}

/// Dropping it kills its process group, which includes Celery's pool.
pub(super) struct Agent {
    pub(super) child: Child,
    pub(super) log: PathBuf,
}

impl Agent {
    pub(super) fn spawn(command: &mut Command, log: PathBuf) -> Result<Self> {
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let child = command.stderr(File::create(&log)?).process_group(0).spawn();
        let child = child.with_context(|| format!("cannot start {}", command.get_program().display()))?;
        Ok(Self { child, log })
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        let _already_exited = kill_process_group(Pid::from_child(&self.child), Signal::KILL);
        let _status = self.child.wait();
    }
}

/// The arguments of an agent.
#[derive(Debug, Args)]
pub struct AgentOptions {
    #[arg(value_parser = ["send", "work"])]
    role: String,
    #[arg(long)]
    one_attempt: bool,
    #[arg(long, default_value_t = 1)]
    concurrency: usize,
    /// Uses a lane queue with 16 lanes instead of jobs.
    #[arg(long)]
    lanes: bool,
}

/// The Rust library's agent.
pub async fn run_agent(options: &AgentOptions) -> Result<()> {
    if options.lanes {
        return Box::pin(run_lane_agent(options)).await;
    }
    let queue = Cluster::from_env()?.message_queue("rust");
    let job = queue.job::<u64, ()>("mark");
    let job = if options.one_attempt {
        job.max_attempts(1)
    } else {
        job
    };
    if options.role == "work" {
        let worker = queue.worker().concurrency(options.concurrency);
        let worker = worker.job(&job, |_, n| async move {
            say(format_args!("start {n}"));
            Ok(())
        });
        return Ok(Box::pin(worker.work()).await?);
    }
    // This blocks only the main thread, which runs no spawned task.
    for line in std::io::stdin().lines() {
        let n: u64 = line?.parse()?;
        let job = job.clone();
        tokio::spawn(async move {
            match Box::pin(job.send(&n)).await {
                Ok(handle) => say(format_args!("sent {n} {}", handle.id())),
                Err(error) => say(format_args!("error {n} {error:?}")),
            }
        });
    }
    Ok(())
}

async fn run_lane_agent(options: &AgentOptions) -> Result<()> {
    let queue = Cluster::from_env()?.lane_queue("rust-lanes");
    if options.role == "work" {
        let worker = queue.worker().group("marks").concurrency(options.concurrency);
        let working = worker.work(|message: Message| async move {
            let n: u64 = message.data()?;
            say(format_args!("start {n}"));
            Ok(())
        });
        return Ok(Box::pin(working).await?);
    }
    let producer = queue.producer();
    for line in std::io::stdin().lines() {
        let n: u64 = line?.parse()?;
        let lane = (n % 16).to_string();
        let message = NewMessage::json(&n)?.lane(&lane);
        let producer = producer.clone();
        tokio::spawn(async move {
            match Box::pin(producer.send(message)).await {
                Ok(sent) => say(format_args!("sent {n} {}", sent.id)),
                Err(error) => say(format_args!("error {n} {error:?}")),
            }
        });
    }
    Ok(())
}
