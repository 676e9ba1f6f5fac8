//! `laneway ctl debug`: for finding faults.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use clap::{Args, Subcommand};
use laneway_client::Client;
use laneway_client::wire::DigestResponse;
use laneway_core::journal::Summary;

use super::shown;
use super::table::Table;

/// Most of a dump's first line that is kept to tell what came; a longer one is not understood.
const SUMMARY_BYTES_MAX: usize = 64 * 1024;

#[derive(Debug, Subcommand)]
pub(super) enum DebugCommand {
    /// Show each partition's state digest at its applied index.
    Digest {
        /// Only this partition: a number or `catalog`.
        #[arg(long, value_name = "PARTITION")]
        partition: Option<String>,
    },
    /// Dump a partition's debug journal as JSON lines. Requires storage.debug_journal_bytes_max.
    Journal(JournalArgs),
}

#[derive(Debug, Args)]
pub(super) struct JournalArgs {
    /// The partition's number.
    #[arg(long, value_name = "PARTITION", value_parser = numbered)]
    partition: u16,
    /// First log index.
    #[arg(long, value_name = "INDEX", default_value_t = 0)]
    from: u64,
    /// Write to this file and print a summary.
    #[arg(long, value_name = "FILE", value_parser = crate::flags::path())]
    output: Option<PathBuf>,
}

fn numbered(text: &str) -> Result<u16, String> {
    let wanted = "expected a partition number, such as 0: laneway ctl status shows them";
    text.parse().map_err(|_| match text {
        "catalog" => format!("the catalog keeps no journal; {wanted}"),
        _ => wanted.to_owned(),
    })
}

pub(super) async fn answer(client: &Client, command: &DebugCommand, json: bool) -> Result<String> {
    match command {
        DebugCommand::Digest { partition } => {
            let mut response = client.digest().await?;
            if let Some(partition) = partition {
                response.groups.retain(|group| group.partition == *partition);
                if response.groups.is_empty() {
                    bail!("there is no partition {partition}: laneway ctl status shows them");
                }
            }
            shown(json, &response, digests)
        }
        DebugCommand::Journal(args) => journal(client, args, json).await,
    }
}

fn digests(response: &DigestResponse) -> String {
    let mut table = Table::new(["PARTITION", "APPLIED", "DIGEST"]);
    for group in &response.groups {
        table.row([
            group.partition.clone(),
            group.applied_index.to_string(),
            group.digest.clone(),
        ]);
    }
    table.to_string()
}

/// Whoever read the output reads no further.
fn is_broken_pipe(error: &anyhow::Error) -> bool {
    let cause = error.downcast_ref::<io::Error>();
    cause.is_some_and(|cause| cause.kind() == io::ErrorKind::BrokenPipe)
}

async fn journal(client: &Client, args: &JournalArgs, json: bool) -> Result<String> {
    let Some(path) = &args.output else {
        let copied = copy(client, args, &mut io::stdout().lock(), "cannot print").await;
        return match copied {
            Err(error) if is_broken_pipe(&error) => Ok(String::new()),
            copied => copied.map(|_| String::new()),
        };
    };
    let cannot = format!("{}: cannot write it", path.display());
    // Asked first: a refusal must not leave an empty file in the place of an older dump.
    let part = part_of(path);
    let file = File::create(&part).with_context(|| cannot.clone())?;
    let mut file = BufWriter::new(file);
    let copied = copy(client, args, &mut file, &cannot).await;
    let copied = copied.and_then(|summary| {
        file.flush().with_context(|| cannot.clone())?;
        std::fs::rename(&part, path).with_context(|| cannot.clone())?;
        Ok(summary)
    });
    match copied {
        Ok(summary) => shown(json, &summary, |summary| told(summary, path)),
        Err(error) => {
            // What is half there is of no use; the error counts.
            drop(std::fs::remove_file(&part));
            Err(error)
        }
    }
}

/// Copies the dump as it comes, and gives its first line.
async fn copy(client: &Client, args: &JournalArgs, to: &mut impl Write, cannot: &str) -> Result<Summary> {
    let mut dump = client.journal(args.partition, args.from).await?;
    let mut head = Vec::new();
    while let Some(chunk) = dump.chunk().await? {
        if head.len() < SUMMARY_BYTES_MAX && !head.contains(&b'\n') {
            head.extend_from_slice(&chunk);
        }
        to.write_all(&chunk).with_context(|| cannot.to_owned())?;
    }
    to.flush().with_context(|| cannot.to_owned())?;
    let line = head.split(|byte| *byte == b'\n').next().unwrap_or_default();
    serde_json::from_slice(line).context("the first line of the dump is not a journal summary")
}

fn part_of(path: &Path) -> PathBuf {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(".part");
    path.with_file_name(name)
}

fn told(summary: &Summary, path: &Path) -> String {
    let Summary {
        partition,
        node,
        records,
        opened,
        torn,
        ..
    } = summary;
    let range = match (summary.first_index, summary.last_index) {
        (Some(first), Some(last)) => format!("indexes {first} to {last}"),
        _ => "no index".to_owned(),
    };
    let whole = match (summary.complete, summary.stopped) {
        (true, false) => "complete".to_owned(),
        (true, true) => "complete until it reached its size limit".to_owned(),
        (false, stopped) => {
            let gaps = summary.gaps.len();
            let stopped = if stopped { ", and it is stopped" } else { "" };
            format!("not complete: {gaps} gap(s), {torn} torn end(s){stopped}")
        }
    };
    format!(
        "{}: journal of partition {partition} on node {node}, {records} record(s) of {opened} opening(s), {range}, {whole}\n",
        path.display()
    )
}
