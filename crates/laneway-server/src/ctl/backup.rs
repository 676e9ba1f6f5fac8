//! `laneway ctl backup`.

use std::convert::Infallible;
use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, bail, ensure};
use clap::Subcommand;
use laneway_client::{Client, ClientError};
use laneway_node::backup::{self, BackupSummary};
use laneway_node::cluster::OperationId;
use serde_json::{Map, json};
use tokio::signal::unix::{SignalKind, signal};

use super::terminal::note;
use crate::restore::{describe, is_standard_stream, open_backup, timestamp};

const ATTEMPTS_MAX: u32 = 5;
const RETRY_PAUSE: Duration = Duration::from_secs(1);

const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// The first byte comes only when every partition has made its snapshot.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30 * 60);

#[derive(Debug, Subcommand)]
pub(super) enum BackupCommand {
    /// Copy the whole cluster into one file while it serves.
    Create {
        /// A new file, or - for standard output. In an existing directory, each backup gets a new file that
        /// is named after the time.
        #[arg(value_parser = crate::flags::path())]
        file: PathBuf,
    },
    /// Check that a backup is complete and intact. Needs no running node.
    Verify {
        /// The backup, or - for standard input.
        #[arg(value_parser = crate::flags::path())]
        file: PathBuf,
    },
}

impl BackupCommand {
    pub(super) async fn run(&self, client: &Client, json: bool) -> Result<String> {
        let (file, summary) = match self {
            Self::Create { file } if is_standard_stream(file) => {
                ensure!(
                    !io::stdout().is_terminal(),
                    "a backup is binary: redirect it, or give a file name"
                );
                download(client, new_id(), &mut io::stdout()).await?;
                return Ok(String::new());
            }
            Self::Create { file } => {
                let file = target(file, SystemTime::now())?;
                // Returning removes the partial file, which dying of the signal would not.
                let mut terminate = signal(SignalKind::terminate())?;
                let summary = tokio::select! {
                    summary = create(client, &file) => summary?,
                    _ = tokio::signal::ctrl_c() => bail!("interrupted"),
                    _ = terminate.recv() => bail!("interrupted"),
                };
                (file, summary)
            }
            Self::Verify { file } => (file.clone(), verify(file)?),
        };
        let header = &summary.header;
        if let Some(reason) = backup::too_new(header) {
            note(&reason);
        }
        let (level, settings): (Vec<_>, Vec<_>) = header
            .settings
            .iter()
            .partition(|(key, _)| key == backup::FEATURE_LEVEL);
        let report = json!({
            "file": file.display().to_string(),
            "cluster": header.cluster,
            "clusterId": format!("{:016x}", header.cluster_id),
            "createdAt": timestamp(header.created),
            "partitions": header.partitions,
            "bytes": summary.bytes,
            "checksum": format!("{:016x}", summary.checksum),
            "featureLevel": level.first().map(|(_, level)| level),
            "settings": settings.iter().map(|(key, value)| (key.clone(), json!(value))).collect::<Map<_, _>>(),
            "lastIndexes": summary.last_indexes.iter().map(|(id, index)| (id.to_string(), json!(index))).collect::<Map<_, _>>(),
        });
        super::shown(json, &report, |_| {
            format!("{}: ok: {}\n", file.display(), describe(&summary))
        })
    }
}

fn verify(file: &Path) -> Result<BackupSummary> {
    backup::verify(open_backup(file)?).with_context(|| file.display().to_string())
}

/// The file to create. Names in a directory sort by time, and have no colon, which `scp` and `tar` misread.
fn target(given: &Path, now: SystemTime) -> Result<PathBuf> {
    if given.is_dir() {
        let time = humantime::format_rfc3339_millis(now).to_string();
        return Ok(given.join(format!("laneway-{}.backup", time.replace(['-', ':'], ""))));
    }
    let shown = given.display().to_string();
    ensure!(!shown.ends_with('/'), "{shown} is no directory: create it first");
    ensure!(
        !given.exists(),
        "{shown} exists: give the name of a new file, or a directory to get a new file each time"
    );
    Ok(given.to_owned())
}

/// The file gets its name only when it is durable and verified. Only its owner can read it.
async fn create(client: &Client, file: &Path) -> Result<BackupSummary> {
    let cannot_write = || format!("cannot write {}", file.display());
    let absolute = std::path::absolute(file)?;
    let dir = absolute.parent().with_context(cannot_write)?;
    // With the same id, the broker rejects the retries of a cancelled backup.
    let (id, mut attempt) = (new_id(), 1);
    let partial = loop {
        let mut partial =
            tempfile::NamedTempFile::with_prefix_in("laneway-partial-", dir).with_context(cannot_write)?;
        match download(client, id, &mut partial).await {
            Ok(()) => break partial,
            Err(error) if attempt < ATTEMPTS_MAX && is_transient(&error) => {
                writeln!(
                    io::stderr(),
                    "attempt {attempt} of {ATTEMPTS_MAX} failed: {error}"
                )?;
                tokio::time::sleep(RETRY_PAUSE * attempt).await;
                attempt += 1;
            }
            Err(error) => return Err(error),
        }
    };
    partial.as_file().sync_all().with_context(cannot_write)?;
    let summary = verify(partial.path())?;
    partial.persist_noclobber(file).with_context(cannot_write)?;
    File::open(dir)?.sync_all().with_context(cannot_write)?;
    Ok(summary)
}

fn is_transient(error: &anyhow::Error) -> bool {
    match error.downcast_ref() {
        Some(ClientError::Refused(refusal)) => refusal.status == 503,
        Some(ClientError::NoAnswer { .. }) => true,
        _ => false,
    }
}

fn new_id() -> u32 {
    u32::try_from(RandomState::new().hash_one(()) >> 32).expect("32 bits are left")
}

async fn download(client: &Client, id: u32, to: &mut impl Write) -> Result<()> {
    let copy = async {
        let patient = client.clone().with_answer_wait(RESPONSE_TIMEOUT);
        let mut download = patient.backup_with_id(id).await?;
        while let Some(chunk) = download.chunk().await? {
            to.write_all(&chunk).context("cannot write the backup")?;
        }
        to.flush().context("cannot write the backup")
    };
    tokio::select! {
        copied = copy => copied,
        never = show_progress(client, id) => match never {},
    }
}

async fn show_progress(client: &Client, id: u32) -> Infallible {
    let (id, mut printed) = (OperationId::Backup(id).to_string(), String::new());
    loop {
        tokio::time::sleep(PROGRESS_INTERVAL).await;
        let running = client.cluster_operations().await.unwrap_or_default().operations;
        if let Some(backup) = running
            .into_iter()
            .find(|one| one.id == id && one.waiting_for != printed)
        {
            printed = backup.waiting_for;
            note(&format!("{id} is waiting for {printed}"));
        }
    }
}
