//! `laneway ctl`: asks a running node and prints for people, or with `--json` what the node answered.

use std::fmt::Write as _;
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use clap::{Args, Subcommand};
use laneway_client::wire::{
    DeadLetterList, DeleteDeadLettersResponse, PurgeDeadLettersResponse, ReplayDestination, ReplayResponse,
    Text,
};
use laneway_client::{Client, ClientError, DeadLetter, DeadLetterQuery};
use serde::Serialize;

use cluster::ClusterCommand;
use debug::DebugCommand;
use table::{Table, masked};

mod access;
mod cluster;
mod debug;
mod grow;
mod queues;
mod status;
mod table;
mod trust;
mod tyo;
mod upgrade;

/// Node asked unless told otherwise.
const URL_DEFAULT: &str = "http://127.0.0.1:6632";

/// Where the node to ask can be named, too.
const URL_VARIABLE: &str = "LANEWAY_URL";

/// Longest wait for an answer unless told otherwise. A node that has no leader to ask says so well before.
const TIMEOUT_SECONDS_DEFAULT: u64 = 10;

/// What the client says when nothing came in time.
const TIMED_OUT: &str = "timed out";

/// Most dead letters skipped by a listing; the broker's limit.
const DEAD_LETTERS_SKIPPED_MAX: u32 = 1_000_000_000;

/// Arguments of `laneway ctl`.
#[derive(Debug, Args)]
pub struct CtlArgs {
    /// Address of a node, as host:port or an http:// or https:// URL.
    #[arg(long, global = true, env = URL_VARIABLE, default_value = URL_DEFAULT)]
    url: String,
    /// PEM file of the CAs to trust instead of the system's.
    #[arg(long, global = true, env = "LANEWAY_CA_FILE", value_name = "FILE", value_parser = crate::flags::path())]
    ca_file: Option<PathBuf>,
    /// API key or JWT, if authentication is on.
    #[arg(long, global = true, env = "LANEWAY_TOKEN", hide_env_values = true)]
    token: Option<String>,
    /// Authenticate as admin with the cluster's master key, instead of --token.
    #[arg(long, global = true, value_name = "FILE", value_parser = crate::flags::path())]
    master_key_file: Option<PathBuf>,
    /// Response timeout, in seconds or with a unit (30s, 2m). Membership changes may take longer.
    #[arg(long, global = true, value_name = "DURATION", default_value_t = TIMEOUT_SECONDS_DEFAULT, value_parser = crate::flags::timeout_seconds)]
    timeout: u64,
    /// Print the response as JSON.
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    command: CtlCommand,
}

#[derive(Debug, Subcommand)]
enum CtlCommand {
    /// Show the node, its partitions and storage. Exits 1 if the node is not ready or has no quorum.
    Status,
    /// Manage queues, and send and receive messages.
    #[command(subcommand, visible_alias = "queue")]
    Queues(queues::QueueCommand),
    /// Manage the dead letters of lane queues.
    #[command(subcommand)]
    Dlq(DlqCommand),
    /// Manage nodes and replicas.
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Manage API keys.
    #[command(subcommand, alias = "key")]
    Keys(access::KeysCommand),
    /// List peeks, redrives, purges, deletions and key changes, newest first.
    Audit(access::AuditArgs),
    /// Inspect tyo-mq realms and manage their dead letters.
    Tyo(tyo::TyoArgs),
    /// Debugging tools.
    #[command(subcommand)]
    Debug(DebugCommand),
}

impl CtlCommand {
    fn changes(&self) -> bool {
        match self {
            Self::Queues(command) => command.changes(),
            Self::Status | Self::Debug(_) | Self::Dlq(DlqCommand::List(_)) => false,
            Self::Dlq(DlqCommand::Retry(_) | DlqCommand::Delete { .. } | DlqCommand::Purge { .. }) => true,
            Self::Keys(command) => !matches!(command, access::KeysCommand::List),
            Self::Audit(_) => false,
            Self::Tyo(command) => command.changes(),
            Self::Cluster(command) => !matches!(command, ClusterCommand::Status | ClusterCommand::Features),
        }
    }
}

#[derive(Debug, Subcommand)]
enum DlqCommand {
    /// List dead letters, newest first.
    List(ListArgs),
    /// Move a dead letter to the end of its lane, or to another queue or lane.
    Retry(RetryArgs),
    /// Delete a message's dead letters in all consumer groups.
    Delete {
        /// Lane id from `dlq list`.
        #[arg(value_name = "LANE_ID")]
        lane: String,
        /// Transaction id.
        transaction: String,
    },
    /// Delete a queue's dead letters.
    Purge {
        /// Queue name.
        #[arg(long)]
        queue: String,
        /// Only this consumer group.
        #[arg(long)]
        group: Option<String>,
    },
}

#[derive(Debug, Args)]
struct ListArgs {
    /// Only this queue.
    #[arg(long)]
    queue: Option<String>,
    /// Only this consumer group.
    #[arg(long)]
    group: Option<String>,
    /// Maximum number of rows.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=1000))]
    limit: u32,
    /// Rows to skip.
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u32).range(..=i64::from(DEAD_LETTERS_SKIPPED_MAX)))]
    offset: u32,
}

#[derive(Debug, Args)]
struct RetryArgs {
    /// Lane id from `dlq list`.
    #[arg(value_name = "LANE_ID")]
    lane_id: Option<String>,
    /// Transaction id. Selects the message's newest dead letter.
    transaction: Option<String>,
    /// Dead letter id, instead of LANE_ID and TRANSACTION.
    #[arg(long, conflicts_with = "lane_id")]
    id: Option<String>,
    /// Destination queue.
    #[arg(long)]
    queue: Option<String>,
    /// Destination lane.
    #[arg(long)]
    lane: Option<String>,
    /// Replacement payload.
    #[arg(long, value_name = "JSON")]
    payload: Option<String>,
}

/// Carries out one command.
///
/// Errors: one line that says what the node refused or why it could not be asked.
pub fn run(args: CtlArgs) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let text = runtime
        .context("cannot start the runtime")?
        .block_on(answer(&args))
        .map_err(|error| advised(error, &args))?;
    printed(io::stdout().write_all(text.as_bytes()))
}

/// Prints a status report and fails, so that scripts see the problem in the exit code.
fn fail_after_printing(report: &str, problem: &str) -> Result<String> {
    printed(io::stdout().write_all(report.as_bytes()))?;
    bail!("{}", masked(problem))
}

/// Whoever reads no further, such as `head`, has what it wanted.
fn printed(written: io::Result<()>) -> Result<()> {
    match written {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        written => written.context("cannot print"),
    }
}

/// The error with what to do about it.
fn advised(error: anyhow::Error, args: &CtlArgs) -> anyhow::Error {
    let perhaps = if args.command.changes() {
        "; the change may have been applied: check before retrying"
    } else {
        ""
    };
    match error.downcast_ref::<ClientError>() {
        Some(ClientError::Connect { reason, .. }) if reason.contains("certificate") => {
            anyhow!("{error}; give the cluster's CA with --ca-file, and use a name in the certificate")
        }
        Some(ClientError::Connect { reason, .. }) if reason.contains("corrupt message") => {
            anyhow!("{error}; this port does not serve TLS: use http:// and no --ca-file")
        }
        Some(ClientError::Connect { .. }) => {
            anyhow!("{error}; start the node, or choose another with --url or {URL_VARIABLE}")
        }
        Some(ClientError::BadUrl { .. }) => {
            anyhow!("{error}: --url and {URL_VARIABLE} take host:port or an http:// or https:// URL")
        }
        // A node that stops, or something that speaks no HTTP.
        Some(ClientError::NoAnswer { reason, .. }) if !reason.contains(TIMED_OUT) => anyhow!(
            "{error}; the node stopped, or this is not its HTTP port: use its listen address, not peer_listen{perhaps}"
        ),
        Some(ClientError::NoAnswer { .. }) => anyhow!(
            "{error}; the node may be hung or overloaded: check its log, try another node with --url, or wait longer than {} s with --timeout{perhaps}",
            args.timeout
        ),
        Some(ClientError::Refused(refusal)) if refusal.status == 401 => {
            anyhow!("{error}; pass a token with --token or LANEWAY_TOKEN, or use --master-key-file")
        }
        _ => error,
    }
}

async fn answer(args: &CtlArgs) -> Result<String> {
    let (ca_file, timeout) = (args.ca_file.as_deref(), Duration::from_secs(args.timeout));
    // The default address takes the scheme that --ca-file implies.
    let url = if args.url == URL_DEFAULT {
        crate::config::LISTEN_DEFAULT
    } else {
        &args.url
    };
    let mut client = trust::client(url, ca_file)?.with_answer_wait(timeout);
    if let Some(file) = &args.master_key_file {
        client = client.with_token(&access::bootstrap_token(file)?);
    } else if let Some(token) = &args.token {
        client = client.with_token(crate::flags::token(token));
    }
    let json = args.json;
    match &args.command {
        CtlCommand::Status => status::run(&client, json).await,
        CtlCommand::Queues(command) => command.run(&client, json).await,
        CtlCommand::Dlq(DlqCommand::List(which)) => list_dead_letters(&client, which, json).await,
        CtlCommand::Dlq(DlqCommand::Retry(which)) => {
            let payload = which.payload.as_deref().map(serde_json::from_str);
            let to = ReplayDestination {
                queue: which.queue.as_deref().map(Text::from),
                partition: which.lane.as_deref().map(Text::from),
                payload: payload.transpose().context("--payload is not JSON")?,
            };
            shown(json, &client.replay(&which.dead_letter()?, &to).await?, replayed)
        }
        CtlCommand::Dlq(DlqCommand::Delete { lane, transaction }) => shown(
            json,
            &client.delete_dead_letters(lane, transaction).await?,
            deleted,
        ),
        CtlCommand::Dlq(DlqCommand::Purge { queue, group }) => shown(
            json,
            &client.purge_dead_letters(queue, group.as_deref()).await?,
            purged,
        ),
        CtlCommand::Cluster(command) => cluster::answer(&client, command, json).await,
        CtlCommand::Keys(command) => access::keys(&client, command, json).await,
        CtlCommand::Audit(filter) => access::audit(&client, filter, json).await,
        CtlCommand::Tyo(command) => command.run(ca_file, timeout, json).await,
        CtlCommand::Debug(command) => debug::answer(&client, command, json).await,
    }
}

async fn list_dead_letters(client: &Client, which: &ListArgs, json: bool) -> Result<String> {
    let ListArgs { limit, offset, .. } = *which;
    let query = |limit, skip| DeadLetterQuery {
        queue: which.queue.clone(),
        group: which.group.clone(),
        limit: Some(limit),
        skip,
    };
    let list = client.dead_letters(&query(limit, offset)).await?;
    if let Some(queue) = &which.queue
        && list.messages.is_empty()
        && !json
        // A listing of no such queue is empty as well.
        && let Err(ClientError::Refused(refusal)) = client.queue(queue).await
        && refusal.status == 404
    {
        bail!("there is no queue {queue:?}: see laneway ctl queue list");
    }
    let mut text = shown(json, &list, dead_letters)?;
    let next = offset.saturating_add(limit);
    let full = u32::try_from(list.messages.len()).is_ok_and(|rows| rows >= limit);
    if !json && full && next <= DEAD_LETTERS_SKIPPED_MAX {
        let more = client.dead_letters(&query(1, next)).await?;
        if !more.messages.is_empty() {
            let _ = writeln!(text, "there are more: --offset {next}");
        }
    }
    Ok(text)
}

impl RetryArgs {
    fn dead_letter(&self) -> Result<DeadLetter> {
        match (&self.id, &self.lane_id, &self.transaction) {
            (Some(id), _, _) => Ok(DeadLetter::Row(id.clone())),
            (None, Some(lane), Some(transaction)) => Ok(DeadLetter::Message {
                lane_id: lane.clone(),
                transaction_id: transaction.clone(),
            }),
            _ => bail!("give LANE_ID and TRANSACTION, or --id with the row id that `dlq list` shows"),
        }
    }
}

/// The answer as JSON, or as `text` makes it.
fn shown<T: Serialize>(json: bool, answer: &T, text: impl Fn(&T) -> String) -> Result<String> {
    if json {
        Ok(serde_json::to_string_pretty(answer)? + "\n")
    } else {
        Ok(text(answer))
    }
}

/// A cluster's id for people: it has one once it is founded.
fn known_id(cluster_id: &str) -> &str {
    if cluster_id.bytes().all(|digit| digit == b'0') {
        "no id yet: not bootstrapped, or this node has not joined"
    } else {
        cluster_id
    }
}

fn dead_letters(list: &DeadLetterList<'_>) -> String {
    let mut table = Table::new([
        "ID",
        "QUEUE",
        "LANE",
        "LANE ID",
        "GROUP",
        "TRANSACTION",
        "RETRIES",
        "FAILED AT",
        "REASON",
    ]);
    for row in &list.messages {
        table.row([
            row.id.clone(),
            row.queue.to_string(),
            row.partition.to_string(),
            row.partition_id.clone(),
            row.consumer_group.to_string(),
            row.transaction_id.to_string(),
            row.retry_count.to_string(),
            row.failed_at.clone(),
            row.error_message.to_string(),
        ]);
    }
    table.to_string()
}

fn replayed(replayed: &ReplayResponse<'_>) -> String {
    let ReplayResponse {
        queue,
        partition,
        original_transaction_id,
        replayed_as,
        ..
    } = replayed;
    let original = masked(original_transaction_id);
    let (transaction, offset) = (masked(&replayed_as.transaction_id), replayed_as.offset);
    let rest = if replayed.dlq_row_removed {
        ""
    } else {
        "; its dead letter could not be deleted: retry the command"
    };
    format!("{original} is now in {queue}/{partition} as {transaction} at offset {offset}{rest}\n")
}

fn deleted(deleted: &DeleteDeadLettersResponse<'_>) -> String {
    format!(
        "deleted {} dead letter(s) of {}\n",
        deleted.deleted,
        masked(&deleted.transaction_id)
    )
}

fn purged(purged: &PurgeDeadLettersResponse<'_>) -> String {
    format!(
        "deleted {} dead letter(s) of queue {}\n",
        purged.deleted,
        masked(&purged.queue)
    )
}
