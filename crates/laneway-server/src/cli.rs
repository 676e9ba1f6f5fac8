//! The command line. Exit codes: 0 done, 1 refused or failed, 2 wrong usage, 3 no messages.

mod hints;

use std::fmt::Write as _;
use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Result;
use clap::{Args, CommandFactory, Parser, Subcommand};
use laneway_node::PeerNetOptions;

pub use self::hints::add_hint;
use crate::archive::{self, ArchiveCommand};
use crate::config::overrides::Overrides;
use crate::config::tyo::TyoSetup;
use crate::config::{DATA_DIR_DEFAULT, LISTEN_DEFAULT, Setup, Sources};
use crate::ctl::{self, CtlArgs};
use crate::dev::{self, Apply, DEV_NODES_MAX, DevNodes, Startup};
use crate::flags;
use crate::init::{self, CertArgs, InitArgs};
use crate::logging::{self, LogFormat};
use crate::outbox::{self, OutboxArgs};
use crate::restore::{self, RecoverArgs, RestoreArgs};
use crate::run::{self, absolute};
use crate::standby::{self, StandbyMode};

/// A replicated message broker for background jobs, workflows and ordered events.
#[derive(Debug, Parser)]
#[command(name = "laneway", version)]
#[command(after_help = "Examples:
  laneway dev                      start a broker on this machine
  python -m laneway work MODULE    run a module's jobs; Node.js has laneway-worker
  laneway ctl job list             see what became of them")]
pub struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a node or a local cluster with default settings.
    Dev(DevArgs),
    /// One process of `laneway dev --nodes`. Its standard output is the link to its parent.
    #[command(hide = true)]
    DevNode(ServeArgs),
    /// Write the configuration, certificates and first admin key of a secure cluster.
    Init(InitArgs),
    /// Issue or renew a node's certificate with the CA from `laneway init`.
    Cert(CertArgs),
    /// Run a node configured by flags, LANEWAY_* variables or a file. SIGHUP reloads keys and the log level.
    Serve(ServeArgs),
    /// Follow another cluster's archive, with the settings of `serve`, and serve after `ctl standby promote`.
    Standby {
        #[command(flatten)]
        mode: StandbyMode,
        #[command(flatten)]
        args: ServeArgs,
    },
    /// Validate a configuration and show where each value comes from.
    CheckConfig {
        /// The node's TOML file.
        #[arg(value_parser = flags::path())]
        file: Option<PathBuf>,
        #[command(flatten)]
        overrides: Overrides,
    },
    /// Unpack a backup, or one moment of an archive, into the empty data directory of one node of a new
    /// cluster.
    Restore(RestoreArgs),
    /// List and verify the times that an archive can restore. It needs no running node.
    #[command(subcommand)]
    Archive(ArchiveCommand),
    /// Make the stopped survivor of a lost quorum a new cluster. This can lose data.
    Recover(RecoverArgs),
    /// Inspect and manage a running cluster: its status, jobs, queues and dead letters.
    Ctl(Box<CtlArgs>),
    /// Send messages that an application writes to a PostgreSQL table in its own transactions.
    Outbox(OutboxArgs),
    /// Print a shell completion script.
    #[command(after_help = "Example:\n  source <(laneway completions bash)")]
    Completions {
        #[arg(ignore_case = true)]
        shell: clap_complete::Shell,
    },
}

#[derive(Debug, Args)]
struct DevArgs {
    /// Run a local cluster of N processes.
    ///
    /// Nodes use consecutive HTTP ports from --listen, peer ports 1000 higher, and the directories node-1,
    /// node-2, ... under --data. A node that exits is restarted after 2 s.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=i64::from(DEV_NODES_MAX)))]
    nodes: Option<u16>,
    /// Replicas of each partition, unless the cluster has a replication factor already [default: one on every
    /// node].
    #[arg(long, value_name = "R", requires = "nodes", value_parser = clap::value_parser!(u16).range(1..=9))]
    replicas: Option<u16>,
    /// Data directory, created if missing.
    #[arg(long, value_name = "DIR", default_value = DATA_DIR_DEFAULT, value_parser = flags::path())]
    data: PathBuf,
    /// Number of partitions [default: 4, or that of the existing data].
    #[arg(long, value_name = "P", value_parser = clap::value_parser!(u16).range(1..=1024))]
    partitions: Option<u16>,
    /// HTTP address. Port 0 picks a free port and logs it.
    #[arg(long, value_name = "ADDRESS", default_value = LISTEN_DEFAULT, value_parser = flags::listen_address)]
    listen: SocketAddr,
    /// Serve tyo-mq clients on this address. Further nodes use the next ports.
    #[arg(long, value_name = "ADDRESS", value_parser = flags::listen_address)]
    tyo_listen: Option<SocketAddr>,
    /// ACK timeout of tyo-mq subscriptions that set none.
    #[arg(long, value_name = "DURATION", default_value = "30s", requires = "tyo_listen", value_parser = flags::ack_timeout_ms)]
    tyo_ack_timeout: u64,
    /// Run sample producers and workers, some of which fail, on queues, a topic and a schedule named demo-*.
    #[arg(long)]
    demo: bool,
    /// Apply a file of definitions, as `ctl apply` does, before /readyz is 200.
    #[arg(long, value_name = "FILE", value_parser = flags::path())]
    apply: Option<PathBuf>,
    /// Inject faults into data requests: all, or a list such as repeat=1,slow=0.05.
    ///
    /// The faults are repeat, lost-response, slow, overload, reorder, and with three or more nodes kill and
    /// freeze. A further one, lost-delivery, uses attempts and must be named. The number is the share of
    /// requests that get the fault, by default 0.1.
    #[arg(long, value_name = "FAULTS")]
    faults: Option<String>,
    /// Decides which requests get a fault [default: a random one, which is printed].
    #[arg(long, value_name = "N")]
    seed: Option<u32>,
    /// Show the whole log on a terminal too, and not only its warnings.
    #[arg(long, short = 'v')]
    verbose: bool,
    #[command(flatten)]
    log: LogArgs,
}

#[derive(Debug, Args)]
struct ServeArgs {
    /// The node's TOML file.
    #[arg(long, value_name = "FILE", value_parser = flags::path())]
    config: Option<PathBuf>,
    #[command(flatten)]
    overrides: Overrides,
    /// Stops when standard input ends, so that the node does not outlive the process at the other end.
    #[arg(long, hide = true)]
    until_input_ends: bool,
    /// /readyz fails while this file exists. `laneway dev --nodes --apply` passes it to its nodes.
    #[arg(long, hide = true)]
    not_ready_while: Option<PathBuf>,
    /// Does not say that the build is unoptimized. `laneway dev --nodes` passes it so that its cluster says
    /// that once.
    #[arg(long, hide = true)]
    no_build_notice: bool,
    #[command(flatten)]
    log: LogArgs,
}

#[derive(Debug, Args)]
struct LogArgs {
    /// Format of the log on standard error. Set the level with LANEWAY_LOG.
    #[arg(long, value_enum, ignore_case = true, default_value_t = LogFormat::Text)]
    log_format: LogFormat,
}

/// Carries out one command line.
///
/// Errors: one line each, for a person.
pub fn run(cli: Cli) -> Result<()> {
    #[cfg(feature = "failpoints")]
    crate::failpoint::arm_from_environment()?;
    let _flush = logging::output::FlushOnDrop;
    match cli.command {
        Command::Dev(args) => {
            let startup = Startup {
                apply: args.apply.as_deref().map(Apply::load).transpose()?,
                demo: args.demo,
                faults: args.faults.clone(),
                seed: args.seed,
                brief: (!args.verbose && dev::is_read_by_person(args.log.log_format))
                    .then(|| absolute(&args.data)),
            };
            dev(args, &startup)?;
            startup.apply.map_or(Ok(()), |apply| apply.outcome())
        }
        Command::Init(args) => init::init(&args),
        Command::Cert(args) => init::cert(&args),
        Command::DevNode(args) => {
            let link = io::stdout().as_fd().try_clone_to_owned()?;
            serve(args, None, Some(link.into()))
        }
        Command::Serve(args) => serve(args, None, None),
        Command::Standby { mode, args } => serve(args, Some(mode), None),
        Command::CheckConfig { file, overrides } => {
            // It may have something to warn of.
            logging::install(LogFormat::Text)?;
            let sources = Sources::new(file, overrides);
            let mut setup = Setup::from_sources(&sources)?;
            let file = sources.node_file();
            write!(io::stdout(), "{}: {}", file.display(), summary(&setup))?;
            writeln!(io::stdout(), "  authentication: {}", setup.authentication())?;
            writeln!(io::stdout(), "  TLS: {}", setup.tls)?;
            crate::memory::fit_defaults(&mut setup);
            let plan = crate::memory::describe(&setup.node.settings.memory_plan());
            ctl::printed(write!(io::stdout(), "\n{}\n{plan}", sources.describe()?))
        }
        Command::Restore(args) => restore::restore(args),
        Command::Archive(command) => archive::run(command),
        Command::Recover(args) => restore::recover(args),
        Command::Ctl(args) => ctl::run(*args),
        Command::Outbox(args) => outbox::run(args),
        Command::Completions { shell } => {
            // The generator panics if it cannot write.
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "laneway", &mut script);
            ctl::printed(io::stdout().write_all(&script))
        }
    }
}

fn serve(args: ServeArgs, standby: Option<StandbyMode>, dev: Option<UnixStream>) -> Result<()> {
    logging::install(args.log.log_format)?;
    let mut setup = Setup::from_sources(&Sources::new(args.config, args.overrides))?;
    setup.http.not_ready_while = args.not_ready_while;
    setup.standby = standby;
    setup.dev = dev.map(Arc::new);
    if setup.dev.is_none() {
        dev::refuse_moved_clock(&setup.node.data_dir)?;
    }
    logging::set_level(&setup.log_level)?;
    if standby.is_none() {
        standby::refuse_standby_dir(&setup.node.data_dir)?;
    }
    run::run_and_notify(setup, args.until_input_ends, &|_| {
        if !args.no_build_notice {
            log_build_notice();
        }
    })
}

/// Keeps anybody from judging the broker's speed by a debug build. It is no warning, because tests run such
/// builds on purpose.
fn log_build_notice() {
    if cfg!(debug_assertions) {
        tracing::info!(
            "this broker is unoptimized: for the fast one, use `cargo run --release -- dev` or a package that `cargo xtask dist` builds"
        );
    }
}

fn dev(args: DevArgs, startup: &Startup) -> Result<()> {
    let DevArgs {
        nodes,
        replicas,
        data,
        partitions,
        listen,
        tyo_listen,
        tyo_ack_timeout,
        log: LogArgs { log_format },
        ..
    } = args;
    let tyo = TyoSetup::dev(tyo_listen, tyo_ack_timeout)?;
    dev::stop_with_terminal()?;
    if let Some(nodes) = nodes {
        let options = DevNodes {
            data,
            nodes,
            listen,
            partitions,
            log_format,
        };
        return dev::run_with(&options, replicas, tyo.as_ref(), startup);
    }
    dev::refuse_data_of_several(&data)?;
    let controller = startup.controller(vec![data.clone()])?;
    logging::install(log_format)?;
    if startup.brief.is_some() {
        logging::set_level(dev::BRIEF_FILTER)?;
    }
    let mut setup = Setup::dev(data, partitions.unwrap_or(0), listen);
    setup.dev = Some(Arc::new(controller.connect(1)?));
    setup.http.not_ready_while = startup.not_ready_while();
    run::run_and_notify(Setup { tyo, ..setup }, false, &|address| {
        log_build_notice();
        controller.announce();
        dev::welcome(vec![address], startup);
    })
}

/// What a checked configuration means, for people: one line, and more about the other nodes.
fn summary(setup: &Setup) -> String {
    let (node, listen) = (&setup.node, setup.listen);
    let mut text = format!(
        "ok: cluster {}, node {}, listens on {listen}, data in {}\n",
        node.cluster,
        node.node,
        absolute(&node.data_dir).display()
    );
    if let Some(peers) = &node.peers {
        let PeerNetOptions {
            listen, fingerprint, ..
        } = peers;
        let _ = writeln!(
            text,
            "  listens for other nodes on {listen}, cluster file {fingerprint:016x}"
        );
        for (number, address) in peers.addresses.iter().filter(|(number, _)| **number != node.node) {
            let _ = writeln!(text, "  node {number} at {address}");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_line_is_consistent() {
        Cli::command().debug_assert();
    }
}
