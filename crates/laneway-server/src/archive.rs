//! `laneway archive`: reads an archive, without a running node.

use std::fmt::Write as _;
use std::io::{self, Write as _};
use std::path::PathBuf;

use anyhow::{Context, Result};
use bytesize::ByteSize;
use clap::{Arg, Args, Subcommand};
use laneway_archive::{Chain, Error, Index, Range, format_time, parse_time};
use laneway_core::time::WallTime;
use serde_json::{Value, json};

use crate::config::Sources;
use crate::config::overrides::Overrides;
use crate::logging::{self, LogFormat};
use crate::{ctl, flags};

#[derive(Debug, Subcommand)]
pub(crate) enum ArchiveCommand {
    /// Show the times that can be restored, and the gaps between them.
    #[command(mut_args = only_archive_settings)]
    List(CommonArgs),
    /// Read every object that a restore needs, and check it. Exits 1 and names the first fault.
    #[command(mut_args = only_archive_settings)]
    Verify {
        /// Check the newest point at or before this time, such as 2026-12-27T09:14:00Z [default: the newest
        /// point].
        #[arg(long, value_name = "TIME", value_parser = parse_time)]
        at: Option<WallTime>,
        #[command(flatten)]
        common: CommonArgs,
    },
}

#[derive(Debug, Args)]
pub(crate) struct CommonArgs {
    /// Print JSON.
    #[arg(long)]
    json: bool,
    /// A node's TOML file. Or give --archive-url and the other settings of the archive as flags or variables.
    #[arg(long, value_name = "FILE", value_parser = flags::path())]
    config: Option<PathBuf>,
    #[command(flatten)]
    overrides: Overrides,
}

/// The other flags of `serve` are accepted, so that its command line can be reused, but have no effect here.
fn only_archive_settings(arg: Arg) -> Arg {
    let is_setting = arg.get_help_heading().is_some();
    let is_other = is_setting && !arg.get_id().as_str().starts_with("archive.");
    arg.hide(is_other).hide_short_help(false)
}

pub(crate) fn run(command: ArchiveCommand) -> Result<()> {
    logging::install(LogFormat::Text)?;
    let (ArchiveCommand::List(common) | ArchiveCommand::Verify { common, .. }) = &command;
    let settings = Sources::new(common.config.clone(), common.overrides.clone())
        .archive()?
        .context(
            "no archive is configured: pass --archive-url, or --config with a file that sets archive.url",
        )?;
    let chain = settings.open()?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let result = runtime.block_on(async {
        match command {
            ArchiveCommand::List(_) => list(&chain, common.json).await,
            ArchiveCommand::Verify { at, .. } => verify(&chain.patient(), at, common.json).await,
        }
    });
    // A hung mount must not keep the command from ending.
    runtime.shutdown_background();
    match result {
        // The store's errors name the place already.
        Err(error) if matches!(error.downcast_ref(), Some(Error::Store(_))) => Err(error),
        result => result.context(settings.url),
    }
}

async fn list(chain: &Chain, as_json: bool) -> Result<()> {
    let index = chain.index().await?;
    let ranges = index.ranges();
    if as_json {
        print(&format!("{:#}", list_json(&index, &ranges)))?;
    } else if !ranges.is_empty() {
        print(&list_table(&ranges))?;
    }
    match index.fault() {
        Some(fault) => Err(fault.clone()).context("the list may be incomplete"),
        // A wrong prefix looks the same, so this must not pass for success.
        None if ranges.is_empty() => Err(Error::Empty.into()),
        None => Ok(()),
    }
}

fn list_json(index: &Index, ranges: &[Range]) -> Value {
    let base = |(at, bytes): &(WallTime, u64)| json!({ "at": format_time(*at), "bytes": bytes });
    let range = |range: &Range| {
        json!({
            "from": format_time(range.from),
            "to": format_time(range.to),
            "clusterId": format!("{:016x}", range.cluster),
            "bases": range.bases.iter().map(base).collect::<Value>(),
        })
    };
    let gaps = ranges.windows(2).filter(|pair| pair[0].to < pair[1].from);
    let gaps = gaps.map(|pair| json!({ "from": format_time(pair[0].to), "to": format_time(pair[1].from) }));
    json!({
        "oldestPointAt": index.oldest().map(format_time),
        "newestPointAt": index.newest().map(format_time),
        "newestBaseAt": index.newest_base().map(format_time),
        "ranges": ranges.iter().map(range).collect::<Value>(),
        "gaps": gaps.collect::<Value>(),
    })
}

fn list_table(ranges: &[Range]) -> String {
    let mut table = format!("{:<12}{:<26}{:<26}{:<18}BASES", "", "FROM", "TO", "CLUSTER");
    let mut previous = None;
    for range in ranges {
        let (from, to) = (format_time(range.from), format_time(range.to));
        if let Some(end) = previous.replace(range.to).filter(|end| *end < range.from) {
            let _ = write!(table, "\n{:<12}{:<26}{from}", "gap", format_time(end));
        }
        let (cluster, bases) = (range.cluster, range.bases.len());
        let _ = write!(
            table,
            "\n{:<12}{from:<26}{to:<26}{cluster:016x}  {bases}",
            "restorable"
        );
    }
    table
}

async fn verify(chain: &Chain, at: Option<WallTime>, as_json: bool) -> Result<()> {
    let checked = async {
        let plan = chain.plan(at).await?;
        let verified = chain.verify(&plan).await.inspect_err(|error| {
            if matches!(error, Error::Incomplete { last_good, .. } if *last_good >= Some(plan.time)) {
                tracing::warn!("a base is damaged, but an older one can restore this point");
            }
        });
        Ok::<_, Error>((verified?, plan))
    };
    let (verified, plan) = match checked.await {
        Ok(checked) => checked,
        Err(error) => {
            if as_json {
                let last_good = match error {
                    Error::Incomplete { last_good, .. } => last_good.map(format_time),
                    _ => None,
                };
                let report = json!({ "ok": false, "error": error.to_string(), "lastGoodPointAt": last_good });
                print(&format!("{report:#}"))?;
            }
            return Err(error.into());
        }
    };
    let (point, base) = (format_time(plan.time), format_time(plan.start.time));
    if as_json {
        let report = json!({
            "ok": true,
            "pointAt": point,
            "baseAt": base,
            "clusterId": format!("{:016x}", plan.cluster),
            "points": verified.points,
            "entries": verified.entries,
            "objects": verified.objects,
            "bytes": verified.bytes,
        });
        return print(&format!("{report:#}"));
    }
    print(&format!(
        "ok: {point} can be restored from the base of {base} (points: {}, log entries: {}, {} uncompressed)",
        verified.points,
        verified.entries,
        ByteSize(verified.bytes)
    ))
}

fn print(text: &str) -> Result<()> {
    ctl::printed(writeln!(io::stdout(), "{text}"))
}
