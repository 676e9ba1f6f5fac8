//! What an application sees of a node's fault, through each client library with its defaults.

mod agent;
pub mod exactly_once;
mod haproxy;
mod ledger;
mod load;
mod nats;
pub mod round_trips;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::{Args, ValueEnum, value_parser};
use tokio::task::block_in_place;
use tokio::time::sleep;

pub use self::agent::{AgentOptions, run_agent};
use self::agent::{Client, Libraries};
use self::haproxy::Haproxy;
use self::ledger::Target;
use self::load::Load;
use self::nats::NatsServer;
use crate::cluster::READY_MAX;
use crate::cluster::nodes::{Nodes, Site};
use crate::harness::wait_for;
use crate::host::Hosts;
use crate::host::disk::Frozen;
use crate::host::wire::Way;
use crate::server::Settings;
use crate::stats::say;

/// Sends from this long before a fault count for it, because it may catch them in flight.
const LEAD_IN: Duration = Duration::from_millis(500);

/// Longer than a worker keeps several polls after a job.
const IDLE: Duration = Duration::from_secs(12);

/// Below the default of `disk_free_bytes_min`.
const LOW_DISK_BYTES: u64 = 200 << 20;

/// What to measure.
#[derive(Debug, Args)]
pub struct Options {
    /// The faults. The cuts and those of the disk need root.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Fault::value_variants().to_vec())]
    fault: Vec<Fault>,
    /// The nodes that get each fault in turn.
    #[arg(long, value_delimiter = ',', default_value = "1,2,3", value_parser = value_parser!(u16).range(1..=3))]
    node: Vec<u16>,
    /// The clients, which all run at once.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Client::value_variants().to_vec())]
    client: Vec<Client>,
    /// How long each fault lasts.
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u64).range(1..=3600))]
    seconds: u64,
    /// Jobs a second through each client.
    #[arg(long, default_value_t = 20, value_parser = value_parser!(u32).range(1..=1000))]
    rate: u32,
    /// The handlers of each worker of our libraries. With more than one, a worker polls several nodes.
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u32).range(1..=1000))]
    concurrency: u32,
    /// Also run NATS JetStream through the kill and the freeze, with this binary.
    #[arg(long, value_name = "PATH")]
    nats_server: Option<PathBuf>,
    /// Give the clients one address, behind this HAProxy binary with the Helm chart's readiness probe.
    #[arg(long, value_name = "PATH")]
    haproxy: Option<PathBuf>,
    /// Make HAProxy balance HTTP requests, and hold back each response until it is complete.
    #[arg(long, requires = "haproxy")]
    buffering: bool,
    /// Send nothing for 12 seconds before each fault, so that it meets workers which only wait.
    #[arg(long)]
    idle: bool,
    /// Set no bound on the times, as on a busy machine. Every send and every job must still succeed.
    /// A node that leads nothing passes its turn to a leader.
    #[arg(long)]
    pub untimed: bool,
    #[command(flatten)]
    libraries: Libraries,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
enum Fault {
    /// SIGKILL.
    Kill,
    /// SIGSTOP.
    Freeze,
    /// The node hears no peer. Clients still reach it.
    CutIn,
    /// No peer hears the node. Clients still reach it.
    CutOut,
    /// The next node does not hear this one.
    CutLink,
    /// Relays withhold all bytes to the node, while its own arrive.
    Deaf,
    /// The disk has less free space than the broker reserves.
    DiskLow,
    /// The disk has no free space.
    DiskFull,
    /// Every write to the disk hangs.
    DiskHang,
    /// SIGTERM, and a start as soon as the node has exited.
    Restart,
}

impl Fault {
    fn includes_nats(self) -> bool {
        matches!(self, Self::Kill | Self::Freeze)
    }

    fn inject(self, nodes: &mut Nodes, node: u16, duration: Duration) -> Result<Option<Frozen>> {
        match self {
            Self::Kill => nodes.kill(&[node]),
            Self::Freeze => nodes.freeze(node).map(drop),
            Self::CutIn => nodes.wire(node)?.cut(Way::In, &nodes.wires_besides(&[node])?),
            Self::CutOut => nodes.wire(node)?.cut(Way::Out, &nodes.wires_besides(&[node])?),
            Self::CutLink => nodes.wire(node % 3 + 1)?.cut(Way::In, &[nodes.wire(node)?]),
            Self::DiskLow => nodes.disk(node)?.fill(LOW_DISK_BYTES),
            Self::DiskFull => nodes.disk(node)?.fill(0),
            Self::Restart => nodes.stop(node),
            Self::Deaf => nodes.relays().map(|relays| relays.deafen(node, duration)),
            Self::DiskHang => return nodes.disk(node)?.freeze().map(Some),
        }?;
        Ok(None)
    }

    fn heal(self, nodes: &mut Nodes, node: u16) -> Result<()> {
        match self {
            Self::Kill | Self::Restart => nodes.start(node),
            Self::Freeze => nodes.thaw(node),
            Self::Deaf | Self::DiskHang => Ok(()),
            Self::CutIn | Self::CutOut | Self::CutLink => nodes.heal_wires(),
            Self::DiskLow | Self::DiskFull => {
                nodes.disk(node)?.free()?;
                if let Some(status) = nodes.ended(node, Duration::ZERO)? {
                    say(format_args!("node {node} had ended by itself with {status}"));
                }
                nodes.start_all()
            }
        }
    }
}

/// Runs in the empty folder `dir`, and fails if a target is missed.
pub async fn run(options: &Options, binary: &Path, dir: &Path) -> Result<()> {
    ensure!(
        options.haproxy.is_some() || options.client != [Client::Boto3],
        "boto3 needs --haproxy"
    );
    // Relays would hide a closed port and bypass the cuts, so their fault gets a cluster of its own.
    let (relayed, direct): (Vec<_>, Vec<_>) = options
        .fault
        .iter()
        .copied()
        .partition(|fault| *fault == Fault::Deaf);
    let mut outcome = Ok(());
    for (faults, dir) in [(direct, dir.to_owned()), (relayed, dir.join("relayed"))] {
        if !faults.is_empty() {
            std::fs::create_dir_all(&dir)?;
            outcome = outcome.and(Box::pin(run_cluster(options, &faults, binary, &dir)).await);
        }
    }
    outcome
}

async fn run_cluster(options: &Options, faults: &[Fault], binary: &Path, dir: &Path) -> Result<()> {
    let relayed = faults.contains(&Fault::Deaf);
    let is_signal = |fault: &Fault| matches!(fault, Fault::Kill | Fault::Freeze | Fault::Restart);
    let hosts = if relayed || faults.iter().all(is_signal) {
        Hosts::Loopback
    } else {
        Hosts::Own
    };
    let mut nodes = start_nodes(binary, hosts, relayed, dir).await?;
    let haproxy = options
        .haproxy
        .as_ref()
        .map(|binary| Haproxy::start(binary, &nodes, options.buffering, dir))
        .transpose()?;
    let (urls, target) = match &haproxy {
        Some(haproxy) => (haproxy.url.clone(), Target::OneAddress),
        None => (urls(&nodes), Target::Latency),
    };
    let mut clients = BTreeSet::from_iter(options.client.iter().map(|client| (*client, urls.clone())));
    clients.retain(|(client, _)| *client != Client::Boto3 || haproxy.is_some());
    let mut nats = Vec::new();
    if let Some(binary) = &options.nats_server
        && !relayed
    {
        nats = NatsServer::start_cluster(binary, dir)?;
        let urls = Vec::from_iter(nats.iter().map(|server| server.url.as_str()));
        clients.insert((Client::Nats, urls.join(",")));
    }
    let mut load = Load::default();
    for (client, urls) in clients {
        load.add(client, options.rate, dir, |role| {
            let mut command = options.libraries.command(client, &urls)?;
            command.arg(role);
            if matches!(client, Client::Python | Client::TypeScript | Client::Rust) {
                command.args(["--concurrency", &options.concurrency.to_string()]);
            }
            Ok(command)
        })?;
    }
    let outcome = inject_faults(options, faults, &mut nodes, &mut nats, &mut load).await;
    let target = if options.untimed { Target::Untimed } else { target };
    conclude(outcome, &nodes, &load, target, dir)
}

async fn inject_faults(
    options: &Options,
    faults: &[Fault],
    nodes: &mut Nodes,
    nats: &mut [NatsServer],
    load: &mut Load,
) -> Result<()> {
    load.warm_up().await?;
    load.ledger.lock().jobs_max = usize::MAX;
    settle(options, nodes, load).await?;
    let duration = Duration::from_secs(options.seconds);
    for &fault in faults {
        for &node in &options.node {
            if options.idle {
                load.ledger.lock().jobs_max = 0;
                sleep(IDLE).await;
            }
            let node = if options.untimed && nodes.led_by(node).await.is_empty() {
                nodes.leader_of("0", READY_MAX).await?
            } else {
                node
            };
            let mut nats = nats
                .get_mut(usize::from(node - 1))
                .filter(|_| fault.includes_nats());
            let led = nodes.led_by(node).await;
            load.ledger.lock().is_before_fault = true;
            load.ledger.lock().fault = Some(fault);
            sleep(LEAD_IN).await;
            load.ledger
                .lock()
                .note(format!("{fault:?}: node {node}, which leads {led:?}"));
            load.ledger.lock().is_before_fault = false;
            let frozen = block_in_place(|| fault.inject(nodes, node, duration))?;
            load.ledger.lock().jobs_max = usize::MAX;
            if let Some(server) = &mut nats {
                server.inject(fault)?;
            }
            if fault != Fault::Restart {
                sleep(duration).await;
            }
            block_in_place(|| drop(frozen));
            block_in_place(|| fault.heal(nodes, node))?;
            load.ledger.lock().note(format!("healed node {node}"));
            if let Some(server) = nats {
                server.heal(fault).await?;
            }
            settle(options, nodes, load).await?;
        }
    }
    load.drain(nodes).await
}

/// Waits until every node leads a partition. So each fault hits a leader, and its figures include the
/// leadership's return.
async fn settle(options: &Options, nodes: &mut Nodes, load: &mut Load) -> Result<()> {
    nodes.ready_all(READY_MAX).await?;
    // On a busy machine a node's syncs may stay slow, and it then leads nothing.
    for node in nodes.all().into_iter().filter(|_| !options.untimed) {
        let leads = async || Ok(!nodes.led_by(node).await.is_empty());
        wait_for(&format!("node {node} to lead"), leads).await?;
    }
    load.catch_up().await
}

async fn start_nodes(binary: &Path, hosts: Hosts, relayed: bool, dir: &Path) -> Result<Nodes> {
    let site = Site {
        dir,
        binary,
        nodes: 3,
        settings: Settings::Default,
        hosts,
        relayed,
    };
    let mut nodes = Nodes::on(site).await?;
    nodes.start_all()?;
    nodes.ready_all(READY_MAX).await?;
    Ok(nodes)
}

fn urls(nodes: &Nodes) -> String {
    let addresses = nodes.addresses();
    Vec::from_iter(addresses.iter().map(|node| format!("http://{}", node.authority))).join(",")
}

/// Also reports a run that ended early, whose timeline shows why.
fn conclude(outcome: Result<()>, nodes: &Nodes, load: &Load, target: Target, dir: &Path) -> Result<()> {
    let passed = load.ledger.lock().report(target, dir)?;
    outcome?;
    ensure!(nodes.panics() == 0, "a node panicked");
    ensure!(passed, "targets are missed: timeline.log lists the jobs");
    say(format_args!("PASS Laneway's clients met every target"));
    Ok(())
}
