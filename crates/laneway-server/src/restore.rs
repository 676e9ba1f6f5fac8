//! `laneway restore` and `laneway recover`: both prepare a stopped node as the first of a new cluster.

use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result, bail, ensure};
use bytesize::ByteSize;
use clap::Args;
use laneway_archive::ArchiveSettings;
use laneway_core::time::WallTime;
use laneway_node::backup::{BackupSummary, OfflineError, Recovery, restore_on};
use laneway_node::follower::Target;
use laneway_node::{NodeConfig, Seams};

use crate::config::overrides::Overrides;
use crate::config::{Setup, Sources};
use crate::flags;
use crate::logging::{self, LogFormat};

const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The start of the year 10000, which RFC 3339 cannot express.
const TIMESTAMP_END_US: u64 = 253_402_300_800_000_000;

const DROPS_AUTHENTICATION: &str = "the backup's cluster used authentication, and this node would serve its data to anyone: \
pass --config with the node's file, or otherwise set master_key_file and http.api_keys, or JWT keys, or pass --without-authentication";

const REPEATS: &str = "\
Messages that were settled after this point are delivered again, schedules and webhooks repeat,
and the offsets of lost messages are used again.";

const NEW_PREFIX: &str = "\
This is a new cluster, so it archives nothing under the old cluster's archive.url.
Give every node a new prefix there, and check it with `laneway ctl archive status`.";

const RISKS: &str = "\
What may be lost:
  * Writes after these times, even acknowledged ones. Messages settled since are delivered again.
  * Changes to queues and API keys after the catalog's time, including revocations.
  * Part of a transaction or redrive that was running at these times.
A write that was never acknowledged may take effect.";

#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// The file from `ctl backup create`, or - for standard input.
    #[arg(value_parser = flags::path(), required_unless_present_any = ["archive", "at"], conflicts_with_all = ["archive", "at"])]
    backup: Option<PathBuf>,
    /// Restore from the archive that the settings name. This only reads it.
    #[arg(long)]
    archive: bool,
    /// Take the newest point at or before this time, such as 2026-12-27T09:14:00Z [default: the newest of
    /// all].
    #[arg(long, value_name = "TIME", requires = "archive", value_parser = laneway_archive::parse_time)]
    at: Option<WallTime>,
    /// Restore although the backup's cluster required credentials and this node is configured without them.
    #[arg(long)]
    without_authentication: bool,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Debug, Args)]
pub(crate) struct RecoverArgs {
    /// Carry out the recovery. Without this, only report what may be lost, and the id to give here.
    #[arg(long, value_name = "CLUSTER_ID")]
    accept_data_loss: Option<String>,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Debug, Args)]
struct NodeArgs {
    /// The node's TOML file. Give the same file, flags and variables as to `laneway serve`.
    #[arg(long, value_name = "FILE", value_parser = flags::path())]
    config: Option<PathBuf>,
    #[command(flatten)]
    overrides: Overrides,
}

impl NodeArgs {
    fn load(self) -> Result<Setup> {
        logging::install(LogFormat::Text)?;
        let mut setup = Setup::from_sources(&Sources::new(self.config, self.overrides))?;
        setup.node.data_dir = crate::run::absolute(&setup.node.data_dir);
        Ok(setup)
    }
}

pub(crate) fn restore(args: RestoreArgs) -> Result<()> {
    let setup = args.node.load()?;
    let Some(file) = args.backup else {
        return restore_archive(setup, args.at, args.without_authentication);
    };
    let Target {
        config,
        seams,
        if_authenticated,
    } = target_of(&setup, args.without_authentication);
    let keep_authentication = || {
        if_authenticated
            .clone()
            .map(OfflineError::Rejected)
            .map_or(Ok(()), Err)
    };
    let dir = config.data_dir.display();
    let summary = restore_on(seams.vfs, open_backup(&file)?, &config, keep_authentication)
        .with_context(|| format!("cannot restore {} to {dir}", file.display()))?;
    writeln!(io::stdout(), "Restored to {dir}: {}", describe(&summary))?;
    print_next_steps(&config)
}

fn restore_archive(mut setup: Setup, at: Option<WallTime>, without_authentication: bool) -> Result<()> {
    // Each replica would log its start.
    let is_default = setup.log_level.is_empty() && std::env::var_os("LANEWAY_LOG").is_none();
    logging::set_level(if is_default { "warn" } else { &setup.log_level })?;
    // The replicas run here, with their caches and files.
    crate::memory::fit_defaults(&mut setup);
    crate::run::raise_open_files(crate::run::OPEN_FILES_WANTED);
    let runtime = tokio::runtime::Runtime::new().context("cannot start the runtime")?;
    let dir = setup.node.data_dir.display();
    let restored = runtime.block_on(async {
        let (chain, target) = (
            archive_of(&setup)?
                .open()?
                .with_memory_limit(setup.node.settings.memory_bytes_max),
            target_of(&setup, without_authentication),
        );
        let restored = laneway_archive::restore::restore(&chain, target, at).await;
        restored.with_context(|| format!("cannot restore the archive to {dir}"))
    })?;
    writeln!(
        io::stdout(),
        "Restored to {dir}: cluster {} at {}, {} partitions\n{REPEATS}",
        restored.cluster.escape_debug(),
        timestamp(restored.at),
        restored.partitions
    )?;
    restored.key_problem.map_or(Ok(()), |problem| {
        writeln!(io::stdout(), "Before you start: {problem}.")
    })?;
    print_next_steps(&setup.node)
}

pub(crate) fn archive_of(setup: &Setup) -> Result<&ArchiveSettings> {
    let missing = "no archive is configured: set archive.url, or pass --archive-url";
    setup.archive.as_ref().context(missing)
}

/// The node that restored data is for.
pub(crate) fn target_of(setup: &Setup, without_authentication: bool) -> Target {
    let mut target = Target::new(setup.node.clone());
    target.config.data_dir = crate::run::absolute(&target.config.data_dir);
    if !setup.http.requires_credentials() && !without_authentication {
        target.if_authenticated = Some(DROPS_AUTHENTICATION.to_owned());
    }
    target
}

pub(crate) fn recover(args: RecoverArgs) -> Result<()> {
    let config = args.node.load()?.node;
    let failed = || format!("cannot recover {}", config.data_dir.display());
    let recovery = Recovery::inspect_on(Seams::machine().vfs, &config).with_context(failed)?;
    print_report(&recovery)?;
    let id = format!("{:016x}", recovery.cluster_id());
    let Some(given) = args.accept_data_loss else {
        bail!(
            "nothing was changed: if the other nodes are lost for good, copy this data directory, then add --accept-data-loss {id}"
        );
    };
    ensure!(
        given.trim().eq_ignore_ascii_case(&id),
        "nothing was changed: this cluster's id is {id}, not {given:?}"
    );
    for (node, address) in other_nodes(&config) {
        let mut resolved = address.to_socket_addrs().into_iter().flatten();
        ensure!(
            !resolved.any(|address| TcpStream::connect_timeout(&address, PROBE_TIMEOUT).is_ok()),
            "nothing was changed: node {node} is still running at {address}; stop all other nodes first"
        );
    }
    recovery.commit().with_context(failed)?;
    writeln!(
        io::stdout(),
        "Recovered. The cluster has a new id, and rejects the other nodes' old data."
    )?;
    print_next_steps(&config)
}

fn print_report(recovery: &Recovery) -> io::Result<()> {
    let mut out = io::stdout().lock();
    writeln!(out, "PARTITION  LAST WRITE ON THIS NODE   OPEN TRANSACTIONS")?;
    for state in &recovery.partitions {
        writeln!(
            out,
            "{:<11}{:<26}{}",
            state.partition.0,
            timestamp(state.last_write),
            state.open_transactions
        )?;
    }
    writeln!(
        out,
        "catalog    {}\n\n{RISKS}",
        timestamp(recovery.catalog_last_write)
    )?;
    if recovery.catalog_changes_lost > 0 {
        writeln!(
            out,
            "At least {} changes to queues and groups are lost. Queues that they created will be deleted. Repeat the other changes.",
            recovery.catalog_changes_lost
        )?;
    }
    Ok(())
}

fn other_nodes(config: &NodeConfig) -> impl Iterator<Item = (&u16, &String)> {
    config
        .peers
        .iter()
        .flat_map(|net| &net.addresses)
        .filter(|(node, _)| **node != config.node)
}

fn print_next_steps(config: &NodeConfig) -> Result<()> {
    let mut out = io::stdout().lock();
    writeln!(
        out,
        "Start this node with `laneway serve`, using the old cluster's encryption keys and master key."
    )?;
    for (node, address) in other_nodes(config) {
        writeln!(
            out,
            "Start node {node} at {address} with an empty data directory; it joins by itself."
        )?;
    }
    if config.settings.archive_hold_bytes_max.is_some() {
        writeln!(out, "{NEW_PREFIX}")?;
    }
    Ok(())
}

pub(crate) fn is_standard_stream(file: &Path) -> bool {
    file.as_os_str() == "-"
}

pub(crate) fn open_backup(file: &Path) -> Result<Box<dyn Read>> {
    if is_standard_stream(file) {
        return Ok(Box::new(io::stdin().lock()));
    }
    let opened = File::open(file).with_context(|| format!("cannot read {}", file.display()))?;
    Ok(Box::new(BufReader::new(opened)))
}

pub(crate) fn describe(
    BackupSummary {
        header,
        bytes,
        checksum,
        ..
    }: &BackupSummary,
) -> String {
    format!(
        "cluster {} at {}, {} partitions, {}, checksum {checksum:016x}",
        header.cluster.escape_debug(),
        timestamp(header.created),
        header.partitions,
        ByteSize(*bytes)
    )
}

pub(crate) fn timestamp(WallTime(micros): WallTime) -> String {
    match micros {
        1..TIMESTAMP_END_US => {
            humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_micros(micros)).to_string()
        }
        _ => "none".to_owned(),
    }
}
