//! The processes that send and run jobs. Rust's is here, and the others are in `clients/failover`.
//!
//! An agent takes `send` or `work`, perhaps `--one-attempt`, and the nodes in `LANEWAY_URL`. For each number
//! on its input, a sender starts a send, and then prints `sent N JOB_ID` or `error N TEXT`. A worker prints
//! `start N`, and `failed N TEXT` for a failure that no job record shows.

use std::fs::File;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf, absolute};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result};
use clap::{Args, ValueEnum};
use laneway_client::Cluster;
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

/// The Rust library's agent.
pub async fn run_agent(role: &str, one_attempt: bool) -> Result<()> {
    let queue = Cluster::from_env()?.message_queue("rust");
    let job = queue.job::<u64, ()>("mark");
    let job = if one_attempt { job.max_attempts(1) } else { job };
    if role == "work" {
        let worker = queue.worker().job(&job, |_, n| async move {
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
