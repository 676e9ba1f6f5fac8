//! A node from start to stop: port, data, HTTP, signals.

mod deliveries;
mod files;

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use laneway_archive::{ArchiveSettings, Archiver, Chain};
use laneway_http::{Listener, serve_gateway};
use laneway_node::access::MasterKey;
use laneway_node::dev::Link;
use laneway_node::{Node, NodeConfig, Seams, StartError, runtime};
use tokio::net::TcpListener;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::oneshot;
use tracing::{info, warn};

use self::deliveries::Deliveries;
use self::files::Sockets;
use crate::config::{DevKey, ENCRYPTION_KEY_FILE, MASTER_KEY_FILE, Setup};
use crate::otlp::Exporter;
use crate::platform;
use crate::reload::Reloader;
use crate::tyo::TyoListener;

/// File descriptors wanted: one per client connection, and the node's files.
pub(crate) const OPEN_FILES_WANTED: u64 = 65_536;

/// How often the node is asked whether its log still works.
const FAILURE_LOOK_EVERY: Duration = Duration::from_millis(200);

/// Runs a node until SIGTERM or SIGINT, or, with `or_input_ends`, until standard input ends.
///
/// Calls `listening` with the HTTP address, inside the node's runtime.
pub(crate) fn run_and_notify(
    setup: Setup,
    or_input_ends: bool,
    listening: &dyn Fn(SocketAddr),
) -> Result<()> {
    run_until(setup, Until::Signal { or_input_ends }, listening)
}

/// For tests: runs the node that `file` describes until the sender of `stop` is dropped. SIGINT still ends
/// the process.
pub fn run_in_process(file: &Path, stop: oneshot::Receiver<()>) -> Result<()> {
    run_until(Setup::load(file)?, Until::Dropped(stop), &|_| ())
}

/// What stops a node.
enum Until {
    Signal { or_input_ends: bool },
    Dropped(oneshot::Receiver<()>),
}

fn run_until(mut setup: Setup, until: Until, listening: &dyn Fn(SocketAddr)) -> Result<()> {
    let webhook_requests = fit_sockets(&mut setup);
    crate::memory::fit_defaults(&mut setup);
    if laneway_node::process::anonymous_bytes() == 0 {
        warn!("cannot measure the memory of this process, so a burst may exceed its limit: mount /proc");
    }
    let runtime = runtime::build().context("cannot start the runtime")?;
    let serving = serve_with_tracing(setup, webhook_requests, until, listening);
    runtime.block_on(serving)
}

/// Raises the open file limit, and lowers the connection limits if it stays too low. Returns the limit of
/// webhook requests.
fn fit_sockets(setup: &mut Setup) -> usize {
    let tyo_connections = setup.tyo.as_ref().map_or(0, |tyo| tyo.options.connections_max);
    let wanted = Sockets::wanted(setup.http.connections_max, tyo_connections);
    let files = raise_open_files((wanted.files() as u64).max(OPEN_FILES_WANTED));
    let files = files.and_then(|files| usize::try_from(files).ok());
    setup.http.overflow_connections_max = wanted.overflow(files.unwrap_or(usize::MAX));
    let Some(files) = files.filter(|files| *files < wanted.files()) else {
        return wanted.webhook_requests;
    };
    let sockets = wanted.fit(files);
    warn!(
        files,
        files_needed = wanted.files(),
        connections_max = sockets.http + sockets.tyo,
        webhook_requests_max = sockets.webhook_requests,
        hint = platform::OPEN_FILES_HINT,
        "the open file limit is too low for connections_max: raise it with ulimit -n or LimitNOFILE"
    );
    setup.http.connections_max = sockets.http;
    if let Some(tyo) = &mut setup.tyo {
        tyo.options.connections_max = sockets.tyo;
    }
    sockets.webhook_requests
}

async fn serve_with_tracing(
    mut setup: Setup,
    webhook_requests: usize,
    until: Until,
    listening: &dyn Fn(SocketAddr),
) -> Result<()> {
    let start = |options| Exporter::start(options, setup.node.node);
    let exporter = setup.tracing.as_ref().map(start).transpose()?;
    setup.node.settings.spans = exporter.clone().map(|exporter| exporter as _);
    let served = Box::pin(serve(setup, webhook_requests, until, listening)).await;
    if let Some(exporter) = exporter {
        exporter.shutdown().await;
    }
    served
}

fn watch_for(until: Until) -> Result<Signals> {
    Ok(match until {
        Until::Signal { or_input_ends } => Signals::watch(or_input_ends)?,
        Until::Dropped(stop) => Signals {
            input_end: Some(stop),
            ..Signals::default()
        },
    })
}

async fn serve(
    mut setup: Setup,
    webhook_requests: usize,
    until: Until,
    listening: &dyn Fn(SocketAddr),
) -> Result<()> {
    let data_dir = absolute(&setup.node.data_dir);
    // Before anything can refuse to start, so that a report of a refusal has the version.
    info!(version = env!("CARGO_PKG_VERSION"), data_dir = %data_dir.display(), "starting");
    let owns_process = matches!(until, Until::Signal { .. });
    // Before anybody may send one: until then it would end the process without a word.
    let mut signals = watch_for(until)?;
    let mut hangups = watch_hangups()?;
    // The port comes first: when it is taken nothing on disk is touched.
    let listener = bind(setup.listen).await?;
    let address = listener.local_addr().context("the listener has no address")?;
    if !crate::standby::follow(&mut setup, &listener, &mut signals, &mut hangups).await? {
        return Ok(());
    }
    let tyo = TyoListener::bind(setup.tyo.clone()).await?;
    let chain = setup.archive.as_ref().map(ArchiveSettings::open).transpose()?;
    let dev_keys = prepare_dev(&mut setup, &data_dir)?;
    let dev = connect_dev(&mut setup).await?;
    let config = NodeConfig {
        data_dir,
        ..setup.node.clone()
    };
    let (node, recovered) = tokio::select! {
        started = Node::open(config, Seams::machine()) => started.map_err(|refusal| told(&refusal))?,
        signal = signals.next() => {
            // Nobody was served yet; what the start was doing is as safe as at a crash.
            info!(signal, "stopped while starting");
            return Ok(());
        }
    };
    info!(found = %recovered, "recovered");
    if let Err(error) = dev_keys.iter().try_for_each(DevKey::save) {
        node.shutdown().await;
        return Err(error.into());
    }
    if let Some(link) = dev {
        node.attach_dev(link).await;
        finalize_dev(&node, setup.node.peers.is_none()).await;
    }
    // Before any client is served or webhook is called, because a standby may have been promoted meanwhile.
    let archiver = start_archiver(chain, &setup, &node).await;
    if owns_process {
        crate::memory::watch(&node);
    }
    let mut reloader = Reloader::start(setup.clone(), node.clone());
    let deliveries = Deliveries::start(&mut setup, &node, address, webhook_requests);
    let stop_tyo = tyo.start(node.clone(), setup.http.shutdown_timeout);
    setup.http.security_warnings = crate::exposure::report(&setup);
    let authentication = setup.authentication();
    let (stop, stopped) = oneshot::channel::<()>();
    let stopped = async move { stopped.await.unwrap_or_default() };
    let gateway = serve_gateway(Listener::Tcp(listener), node.clone(), setup.http, stopped);
    let serving = tokio::spawn(gateway);
    info!(%address, authentication, tls = %setup.tls, "listening");
    listening(address);
    let failure = until_stopped(&node, &mut signals, &mut hangups, &mut reloader).await;
    let _ = stop.send(());
    // A failed node could not store the results of its deliveries.
    let deliveries = failure.is_none().then_some(deliveries);
    let stop_deliveries = async move {
        if let Some(deliveries) = deliveries {
            deliveries.shutdown().await;
        }
    };
    let (served, (), ()) = tokio::join!(serving, stop_tyo, stop_deliveries);
    drop(archiver);
    node.shutdown().await;
    served.context("the gateway panicked")?;
    if let Some(failure) = failure {
        bail!("{failure}");
    }
    info!("stopped");
    Ok(())
}

async fn start_archiver(chain: Option<Chain>, setup: &Setup, node: &Node) -> Option<Archiver> {
    let is_authenticated = setup.http.requires_credentials();
    let chain = chain?.with_memory_limit(setup.node.settings.memory_bytes_max);
    Some(Archiver::start(node.clone(), chain, setup.archive.as_ref()?, is_authenticated).await)
}

/// Reloads at each SIGHUP. Returns after a signal to stop, or with the reason for which the node has failed.
async fn until_stopped(
    node: &Node,
    signals: &mut Signals,
    hangups: &mut Signal,
    reloader: &mut Reloader,
) -> Option<String> {
    loop {
        tokio::select! {
            _ = hangups.recv() => reloader.reload().await,
            signal = signals.next() => {
                info!(signal, "stopping");
                // While requests are still taken: they go to the new leaders.
                node.hand_over().await;
                return None;
            }
            failure = wait_for_failure(node) => {
                node.sever();
                return Some(failure);
            }
        }
    }
}

/// A development broker is often off for weeks. A clock in the wrong year is still ignored.
const DEV_CLOCK_JUMP_MS_MAX: u64 = 90 * 86_400_000;

/// Between attempts to finalize, which fail until all nodes of `laneway dev` run.
const DEV_FINALIZE_PAUSE: Duration = Duration::from_millis(100);

/// Development data needs no rollback, so it gets this release's features at once. A single node has them
/// before it serves.
async fn finalize_dev(node: &Node, is_alone: bool) {
    let is_done = async |node: &Node| {
        node.feature_level() >= node.feature_level_max() || node.finalize_upgrade().await.is_ok()
    };
    if is_alone && is_done(node).await {
        return;
    }
    let node = node.clone();
    tokio::spawn(async move {
        while !is_done(&node).await {
            tokio::time::sleep(DEV_FINALIZE_PAUSE).await;
        }
    });
}

/// Under `laneway dev`, connects to the controller and takes the clock's offset from it.
async fn connect_dev(setup: &mut Setup) -> Result<Option<Arc<Link>>> {
    let Some(socket) = setup.dev.take() else {
        return Ok(None);
    };
    let link = Link::connect(socket.try_clone()?).await;
    let link = link.context("cannot reach the parent process of `laneway dev`")?;
    setup.node.settings.clock_offset_us = Arc::clone(&link.clock_offset_us);
    let network = crate::dev_transport::Network::start(Arc::clone(&link), setup.node.node);
    setup
        .node
        .settings
        .peer_transport
        .get_or_insert_with(|| Arc::new(network));
    // In a virtual machine, a laptop's sleep looks like a jump of the clock.
    setup.node.settings.follows_clock_jumps = true;
    setup.node.settings.clock_jump_ms_max = DEV_CLOCK_JUMP_MS_MAX;
    Ok(Some(link))
}

/// Gives `laneway dev` its keys and local webhooks. The caller saves the keys once the node has started.
fn prepare_dev(setup: &mut Setup, data_dir: &Path) -> Result<Vec<DevKey>> {
    if !setup.own_key {
        return Ok(Vec::new());
    }
    for range in dev_webhook_ranges(setup.listen) {
        setup.http.webhook_addresses.allow(range)?;
    }
    let encryption = DevKey::load_or_generate(data_dir, ENCRYPTION_KEY_FILE)?;
    let master = DevKey::load_or_generate(data_dir, MASTER_KEY_FILE)?;
    setup.node.encryption_keys.clone_from(&encryption.keys);
    setup.node.settings.master_key = Some(MasterKey::new(master.keys[0].0));
    setup.node.settings.old_master_keys = master.keys[1..].iter().map(|key| MasterKey::new(key.0)).collect();
    Ok(vec![encryption, master])
}

/// A development broker may call local webhooks, unless other machines can reach it and would gain that
/// access.
pub(crate) fn dev_webhook_ranges(listen: SocketAddr) -> &'static [&'static str] {
    if listen.ip().is_loopback() {
        &["127.0.0.0/8", "::1"]
    } else {
        &[]
    }
}

/// The refusal as one line.
fn told(refusal: &StartError) -> anyhow::Error {
    match refusal {
        StartError::Io { .. } if refusal.too_new().is_none() => {
            anyhow!("{refusal}: the data path must be a readable, writable directory")
        }
        _ => anyhow!("{refusal}"),
    }
}

/// Where a path leads, from the root and without detours. What is not there yet keeps the name that it was
/// given.
pub(crate) fn absolute(path: &Path) -> PathBuf {
    let Ok(full) = std::path::absolute(path) else {
        return path.to_path_buf();
    };
    let real = |ancestor: &Path| {
        let rest = full.strip_prefix(ancestor).ok()?;
        // Joining an empty rest would add a slash.
        let real = ancestor.canonicalize().ok()?;
        Some(if rest.as_os_str().is_empty() {
            real
        } else {
            real.join(rest)
        })
    };
    full.ancestors().find_map(real).unwrap_or_else(|| full.clone())
}

pub(crate) async fn bind(listen: SocketAddr) -> Result<TcpListener> {
    TcpListener::bind(listen)
        .await
        .map_err(|error| match error.kind() {
            io::ErrorKind::AddrInUse => in_use(listen),
            _ => anyhow!("cannot listen on {listen}: {error}: choose an address of this machine"),
        })
}

/// The refusal of an address that somebody has.
fn in_use(address: SocketAddr) -> anyhow::Error {
    anyhow!("{address} is in use: stop the process using it or choose another address")
}

/// Catches SIGHUP, which would otherwise end the process.
pub(crate) fn watch_hangups() -> Result<Signal> {
    signal(SignalKind::hangup()).context("cannot watch SIGHUP")
}

/// What asks for a stop.
#[derive(Default)]
pub(crate) struct Signals {
    terminate: Option<Signal>,
    interrupt: Option<Signal>,
    input_end: Option<oneshot::Receiver<()>>,
}

impl Signals {
    /// From now on they are kept for [`Signals::next`] instead of ending the process.
    pub(crate) fn watch(until_input_ends: bool) -> Result<Self> {
        Ok(Self {
            terminate: Some(signal(SignalKind::terminate()).context("cannot watch SIGTERM")?),
            interrupt: Some(signal(SignalKind::interrupt()).context("cannot watch SIGINT")?),
            input_end: until_input_ends.then(watch_input),
        })
    }

    /// The next one. Cancel safe.
    pub(crate) async fn next(&mut self) -> &'static str {
        tokio::select! {
            Some(()) = async { self.terminate.as_mut()?.recv().await } => "SIGTERM",
            Some(()) = async { self.interrupt.as_mut()?.recv().await } => "SIGINT",
            () = ended(&mut self.input_end) => "end of standard input",
        }
    }
}

/// Reads standard input to its end, on a thread of its own: a read of it can neither be cancelled nor waited
/// for at a stop.
fn watch_input() -> oneshot::Receiver<()> {
    let (end, ended) = oneshot::channel();
    std::thread::spawn(move || {
        // A read that fails is an end, too. The node may have stopped by then.
        drop(io::copy(&mut io::stdin().lock(), &mut io::sink()));
        drop(end);
    });
    ended
}

/// Resolves once, when the input has ended.
async fn ended(input_end: &mut Option<oneshot::Receiver<()>>) {
    if let Some(end) = input_end {
        // The sender is only ever dropped.
        let _ = end.await;
        *input_end = None;
    } else {
        std::future::pending().await
    }
}

/// Resolves when the node's log has failed, with the reason: nothing works from then on.
async fn wait_for_failure(node: &Node) -> String {
    loop {
        if let Some(failure) = node.failure() {
            return failure;
        }
        node.background().tick(FAILURE_LOOK_EVERY).await;
    }
}

/// Takes up to `wanted` file descriptors, as many as the system gives. Returns how many there may be; `None`
/// is no limit.
pub(crate) fn raise_open_files(wanted: u64) -> Option<u64> {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let cap = platform::open_files_max();
    let current = current.into_iter().chain(cap).min();
    let wanted = maximum.into_iter().chain(cap).fold(wanted, u64::min);
    if current.is_none_or(|current| current >= wanted) {
        return current;
    }
    if let Err(error) = setrlimit(
        Resource::Nofile,
        Rlimit {
            current: Some(wanted),
            maximum,
        },
    ) {
        warn!(%error, wanted, "cannot raise the open file limit");
        return current;
    }
    Some(wanted)
}
