//! `laneway dev --nodes N`: a cluster of processes of this binary on this machine, looked after by their
//! parent.
//!
//! **Invariants.** Nothing is started, and no file made, while a port is taken. A node that ends is started
//! again after [`RESTART_PAUSE`], unless a test keeps it down; the parent ends when all nodes have. A node
//! whose parent is gone stops by itself: it reads the pipe that is its standard input, and the pipe ends with
//! the parent, however that died.
//!
//! What the parent has to say goes to standard output, the nodes' log lines to standard error, each with its
//! node.

use std::io::Write;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use laneway_node::dev::Fault;
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};
use tokio::sync::{broadcast, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

use crate::config::tyo::TyoSetup;
use crate::logging::{FILTER_VARIABLE, LogFormat, output};
use crate::run::{OPEN_FILES_WANTED, Signals, raise_open_files, watch_hangups};
pub(crate) use apply::Apply;
pub(crate) use clock::{describe as describe_offset, refuse_moved_clock};
use controller::{Controller, Order};
use lines::{Prefix, forward};
pub(crate) use plan::refuse_data_of_several;
use plan::{Plan, PlannedNode};
pub(crate) use terminal::{BRIEF_FILTER, is_read_by_person, stop_with_terminal};

mod apply;
mod clock;
mod controller;
mod demo;
mod expected;
mod faults;
mod lines;
mod plan;
mod terminal;

/// Most nodes of a development cluster.
pub const DEV_NODES_MAX: u16 = 9;

/// Between the end of a node and its next start.
const RESTART_PAUSE: Duration = Duration::from_secs(2);

/// Longest time that a node gets to stop, more than it takes with default settings.
const STOP_WAIT: Duration = Duration::from_secs(30);

/// Time in which a second signal is the first one again: `timeout` and some shells signal a process and then
/// its whole group.
const SAME_SIGNAL: Duration = Duration::from_millis(500);

/// What `laneway dev --nodes` is started with.
#[derive(Debug)]
pub struct DevNodes {
    /// Folder of all nodes' folders.
    pub data: PathBuf,
    /// Number of nodes, from 1 to [`DEV_NODES_MAX`].
    pub nodes: u16,
    /// HTTP address of the first one; the others have the ports after it.
    pub listen: SocketAddr,
    /// Number of partitions of new data.
    pub partitions: Option<u16>,
    /// Form of the nodes' log lines.
    pub log_format: LogFormat,
}

/// What `laneway dev` does with its nodes once they listen.
#[derive(Default)]
pub(crate) struct Startup {
    pub(crate) apply: Option<Arc<Apply>>,
    pub(crate) demo: bool,
    pub(crate) faults: Option<String>,
    pub(crate) seed: Option<u32>,
    /// The data directory, if a summary takes the place of the whole log.
    pub(crate) brief: Option<PathBuf>,
}

impl Startup {
    /// `dirs` are the data directories of the nodes.
    pub(crate) fn controller(&self, dirs: Vec<PathBuf>) -> Result<Controller> {
        Controller::new(self.faults.as_deref(), self.seed, dirs)
    }

    /// The file whose existence keeps the nodes from being ready.
    pub(crate) fn not_ready_while(&self) -> Option<PathBuf> {
        self.apply.as_ref().map(|apply| apply.marker())
    }
}

/// What the nodes' keepers are to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Run,
    /// Ask nicely, wait for [`STOP_WAIT`].
    Stop,
    /// At once.
    Kill,
}

/// Counts the signals.
#[derive(Debug, Default)]
struct Stopping {
    since: Option<Instant>,
}

impl Stopping {
    /// What a signal asks for; `None` when it was asked for already.
    fn signalled(&mut self, now: Instant) -> Option<Phase> {
        match self.since {
            None => {
                self.since = Some(now);
                Some(Phase::Stop)
            }
            Some(since) => (now.duration_since(since) >= SAME_SIGNAL).then_some(Phase::Kill),
        }
    }
}

/// Runs the nodes until SIGTERM or SIGINT.
///
/// Errors: one line that says why nothing was started and what to do.
pub(crate) fn run_with(
    options: &DevNodes,
    replicas: Option<u16>,
    tyo: Option<&TyoSetup>,
    startup: &Startup,
) -> Result<()> {
    raise_open_files(OPEN_FILES_WANTED);
    anyhow::ensure!(
        replicas <= Some(options.nodes),
        "--replicas must not exceed --nodes"
    );
    let mut plan = Plan::new(options)?;
    plan.replicas = replicas;
    if let Some(tyo) = tyo {
        plan.add_tyo(tyo)?;
    }
    let controller = startup.controller(plan.dirs())?;
    let (_lock, notes) = plan.prepare()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.context("cannot start the runtime")?.block_on(supervise(
        plan,
        options.log_format,
        notes,
        startup,
        controller,
    ))
}

/// Prints the console's link, and starts what was asked for on the current runtime.
pub(crate) fn welcome(mut nodes: Vec<SocketAddr>, startup: &Startup) {
    for node in nodes.iter_mut().filter(|node| node.ip().is_unspecified()) {
        node.set_ip(if node.is_ipv4() {
            Ipv4Addr::LOCALHOST.into()
        } else {
            Ipv6Addr::LOCALHOST.into()
        });
    }
    if let Some(first) = nodes.first() {
        match &startup.brief {
            Some(data) => say(terminal::summary(*first, data, startup.demo)),
            None => say(format_args!("console: http://{first}/console/")),
        }
        if let Some(apply) = &startup.apply {
            tokio::spawn(Arc::clone(apply).run(*first));
        }
    }
    if startup.demo {
        tokio::spawn(demo::run(nodes));
    }
}

async fn supervise(
    plan: Plan,
    log_format: LogFormat,
    notes: Vec<String>,
    startup: &Startup,
    controller: Controller,
) -> Result<()> {
    let addresses = plan.nodes.iter().map(|node| node.http).collect();
    // Before there is anything to stop.
    let mut signals = Signals::watch(false)?;
    let program = std::env::current_exe().context("cannot find this program's path")?;
    let (phase, phases) = watch::channel(Phase::Run);
    let mut keepers = JoinSet::new();
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let workers = cores.div_ceil(plan.nodes.len());
    for node in plan.nodes {
        let keeper = Keeper {
            program: program.clone(),
            workers,
            node,
            log_format,
            is_brief: startup.brief.is_some(),
            not_ready_while: startup.not_ready_while(),
            phases: phases.clone(),
            hangups: watch_hangups()?,
            orders: controller.orders(),
            is_held: false,
            controller: controller.clone(),
        };
        // The first one here, so that a program that cannot be started is told at once and in order.
        let running = keeper.start(keepers.is_empty())?;
        say(format_args!("{}", running.started()));
        keepers.spawn(keeper.keep(running));
    }
    for note in notes {
        say(note);
    }
    controller.announce();
    welcome(addresses, startup);
    let count = keepers.len();
    say(format_args!("{count} node(s) started; Ctrl-C stops them"));
    let mut stopping = Stopping::default();
    loop {
        tokio::select! {
            signal = signals.next() => {
                let Some(next) = stopping.signalled(Instant::now()) else {
                    continue;
                };
                match next {
                    Phase::Stop => say(format_args!("{signal}: stopping all nodes; a second signal kills them")),
                    _ => say(format_args!("{signal}: killing all nodes")),
                }
                phase.send_replace(next);
                // A node that is cut off would wait for its peers before it stops.
                controller.end_outage();
            }
            ended = keepers.join_next() => match ended {
                Some(ended) => ended.context("a node supervisor panicked")?,
                None => break,
            },
        }
    }
    say("stopped");
    Ok(())
}

/// Looks after one node.
struct Keeper {
    program: PathBuf,
    /// The node's share of the cores. More threads would only wake each other.
    workers: usize,
    node: PlannedNode,
    log_format: LogFormat,
    is_brief: bool,
    not_ready_while: Option<PathBuf>,
    phases: watch::Receiver<Phase>,
    /// The parent's SIGHUPs, which are forwarded to the node.
    hangups: tokio::signal::unix::Signal,
    controller: Controller,
    orders: broadcast::Receiver<(u16, Order)>,
    /// A test has killed the node, and not yet healed it.
    is_held: bool,
}

/// A started process.
struct Running {
    child: Child,
    pid: u32,
    number: u16,
    url: String,
    /// Never written to: it ends when this process does, and the node with it.
    _pipe: Option<tokio::process::ChildStdin>,
}

impl Running {
    fn started(&self) -> String {
        format!("node {}: {}, pid {}", self.number, self.url, self.pid)
    }
}

impl Keeper {
    /// Only the cluster's first process may say that the build is unoptimized.
    fn start(&self, is_first_process: bool) -> Result<Running> {
        let number = self.node.number;
        let log_format = match self.log_format {
            LogFormat::Text => "text",
            LogFormat::Json => "json",
        };
        let mut command = Command::new(&self.program);
        command
            .args([
                "dev-node",
                "--until-input-ends",
                "--log-format",
                log_format,
                "--config",
            ])
            .arg(&self.node.file)
            .stdin(std::process::Stdio::piped())
            .stdout(OwnedFd::from(self.controller.connect(number)?))
            .stderr(std::process::Stdio::piped())
            // Ctrl-C is for the parent, which then stops each.
            .process_group(0)
            .kill_on_drop(true);
        if !is_first_process {
            command.arg("--no-build-notice");
        }
        if let Some(marker) = &self.not_ready_while {
            command.arg("--not-ready-while").arg(marker);
        }
        if std::env::var_os("TOKIO_WORKER_THREADS").is_none() {
            command.env("TOKIO_WORKER_THREADS", self.workers.to_string());
        }
        // They would override the generated files.
        for variable in crate::config::overrides::variables() {
            command.env_remove(variable);
        }
        if self.is_brief {
            command.env(FILTER_VARIABLE, BRIEF_FILTER);
        }
        let started = command.spawn();
        let mut child =
            started.with_context(|| format!("node {number}: cannot start {}", self.program.display()))?;
        let pid = child.id().context("a process without an id")?;
        if let Some(stderr) = child.stderr.take() {
            tokio::spawn(forward(stderr, Prefix::new(number, self.log_format)));
        }
        Ok(Running {
            pid,
            number,
            url: format!("http://{}", self.node.http),
            _pipe: child.stdin.take(),
            child,
        })
    }

    /// Starts it again whenever it ends, until told to stop.
    async fn keep(mut self, mut running: Running) {
        let mut thaw = None;
        loop {
            let ended = tokio::select! {
                Ok((node, order)) = self.orders.recv() => {
                    if node == self.node.number {
                        thaw = self.obey(order, running.pid);
                    }
                    continue;
                }
                () = sleep_until(thaw.unwrap_or_else(Instant::now)), if thaw.is_some() => {
                    thaw = None;
                    send_signal(running.pid, Signal::CONT);
                    continue;
                }
                status = running.child.wait() => said(status),
                _ = self.hangups.recv() => {
                    send_signal(running.pid, Signal::HUP);
                    continue;
                }
                phase = told(&mut self.phases) => {
                    // It may be frozen.
                    send_signal(running.pid, Signal::CONT);
                    return self.stop(running, phase).await;
                }
            };
            let before = format!("pid {} ended with {ended}", running.pid);
            self.controller.confirm(Fault::Kill, self.node.number);
            let Some(restarted) = self.restart(&before).await else {
                return;
            };
            running = restarted;
            say(format_args!("{} (restarted: {before})", running.started()));
        }
    }

    /// Returns when to thaw the process.
    fn obey(&mut self, order: Order, pid: u32) -> Option<Instant> {
        self.is_held = matches!(order, Order::Kill { is_held: true });
        match order {
            Order::Kill { .. } => send_signal(pid, Signal::KILL),
            Order::Resume => send_signal(pid, Signal::CONT),
            Order::Freeze { until } => {
                send_signal(pid, Signal::STOP);
                self.controller.confirm(Fault::Freeze, self.node.number);
                return until.map(Instant::from_std);
            }
        }
        None
    }

    /// Returns `None` if it is told to stop first.
    async fn restart(&mut self, ended: &str) -> Option<Running> {
        let (number, seconds) = (self.node.number, RESTART_PAUSE.as_secs());
        if self.is_held {
            say(format_args!(
                "node {number}: {ended}; restarting when it is healed"
            ));
        } else {
            say(format_args!("node {number}: {ended}; restarting in {seconds} s"));
        }
        loop {
            tokio::select! {
                () = tokio::time::sleep(RESTART_PAUSE), if !self.is_held => {}
                Ok((node, order)) = self.orders.recv(), if self.is_held => {
                    self.is_held = node != number || !matches!(order, Order::Resume);
                    if self.is_held {
                        continue;
                    }
                }
                // The next start reads the files anyway.
                _ = self.hangups.recv() => continue,
                _ = told(&mut self.phases) => return None,
            }
            match self.start(false) {
                Ok(running) => return Some(running),
                Err(error) => say(format_args!("{error:#}; retrying in {seconds} s")),
            }
        }
    }

    async fn stop(mut self, mut running: Running, phase: Phase) {
        let (number, pid) = (running.number, running.pid);
        if phase == Phase::Stop {
            send_signal(pid, Signal::TERM);
            let killed = self.phases.wait_for(|phase| *phase == Phase::Kill);
            let stopped = tokio::select! {
                status = timeout(STOP_WAIT, running.child.wait()) => status.ok(),
                _ = killed => None,
            };
            match stopped {
                Some(status) => {
                    let status = said(status);
                    return say(format_args!("node {number}: stopped, {status}"));
                }
                None if *self.phases.borrow() == Phase::Kill => {}
                None => say(format_args!(
                    "node {number}: pid {pid} did not stop within {} s",
                    STOP_WAIT.as_secs()
                )),
            }
        }
        // An error means that it has ended by itself.
        let _ = running.child.start_kill();
        let status = said(running.child.wait().await);
        say(format_args!("node {number}: pid {pid} was killed, {status}"));
    }
}

/// Resolves when the nodes are to end; a parent that is gone says so, too.
async fn told(phases: &mut watch::Receiver<Phase>) -> Phase {
    match phases.wait_for(|phase| *phase != Phase::Run).await {
        Ok(phase) => *phase,
        Err(_) => Phase::Kill,
    }
}

fn send_signal(pid: u32, signal: Signal) {
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw);
    if let Some(pid) = pid {
        // It is not waited for yet, so the id is still its own; an error means that it has ended by itself.
        let _ = kill_process(pid, signal);
    }
}

fn said(status: std::io::Result<ExitStatus>) -> String {
    match status {
        Ok(status) => status.to_string(),
        Err(error) => format!("an unknown status ({error})"),
    }
}

/// One line of standard output.
fn say(line: impl std::fmt::Display) {
    // Nobody need listen: a closed standard output stops no node.
    let _ = output::stdout().write_all(format!("{line}\n").as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signal_that_comes_twice_at_once_kills_nobody() {
        let start = Instant::now();
        let after = |ms| start + Duration::from_millis(ms);
        let mut stopping = Stopping::default();
        assert_eq!(stopping.signalled(start), Some(Phase::Stop));
        assert_eq!(stopping.signalled(after(1)), None);
        assert_eq!(stopping.signalled(after(499)), None);
        assert_eq!(stopping.signalled(after(500)), Some(Phase::Kill));
    }
}
