//! Starting, following and cancelling redrives.

use anyhow::{Context, Result, anyhow, bail};
use clap::{Args, Subcommand};
use laneway_client::wire::dead_letters::RedriveDetails;
use laneway_client::wire::queues::{OnExpired, Redrive, RedriveOptions, RedriveStatus};
use laneway_client::{Client, ClientError, MessageQueue};
use laneway_node::messages::REDRIVE_RATE_DEFAULT;

use crate::ctl::retry::{POLL_INTERVAL, retrying};
use crate::ctl::table::{Table, masked};
use crate::ctl::terminal::{Exit, note, progress};
use crate::ctl::{fail_after_printing, shown};

/// Allows for a slow redrive and for this machine's clock.
const EXPIRY_MARGIN_SECONDS: u64 = 600;

#[derive(Debug, Subcommand)]
pub(crate) enum RedriveCommand {
    /// Move messages back to their source queues and show progress. Ctrl-C leaves the redrive running.
    #[command(after_help = "Example:\n  laneway ctl queues redrive start jobs-dead --rate 100")]
    Start {
        /// Name or id of the dead-letter queue.
        queue: String,
        /// Move all messages to this queue instead.
        #[arg(long, value_name = "QUEUE")]
        to: Option<String>,
        /// Messages per second; 500 by default.
        #[arg(long)]
        rate: Option<u32>,
        /// For messages older than their destination's retention: renew, skip or drop; skip by default.
        #[arg(long, value_name = "POLICY")]
        on_expired: Option<OnExpired>,
        /// Only count the messages.
        #[arg(long)]
        dry_run: bool,
        /// Return as soon as it has started.
        #[arg(long)]
        no_wait: bool,
    },
    /// Show a redrive.
    Get {
        #[command(flatten)]
        which: RedriveRef,
        /// Show progress until it ends.
        #[arg(long)]
        wait: bool,
    },
    /// List redrives, newest first.
    List {
        /// Name or id of the dead-letter queue.
        queue: String,
    },
    /// Stop a redrive. Moved messages stay moved.
    Cancel(RedriveRef),
}

#[derive(Debug, Args)]
pub(crate) struct RedriveRef {
    /// Name or id of the dead-letter queue.
    queue: String,
    /// Redrive id; by default the newest that is not a dry run.
    id: Option<String>,
}

impl RedriveRef {
    async fn find(&self, client: &Client) -> Result<Redrive> {
        let queue = client.message_queue(&self.queue);
        if let Some(id) = &self.id {
            return Ok(queue.redrive(id).await?);
        }
        let newest = queue
            .redrives()
            .await?
            .into_iter()
            .find(|redrive| !redrive.dry_run);
        newest.with_context(|| format!("{:?} has no redrive", self.queue))
    }
}

impl RedriveCommand {
    /// The queue, and what to do if that is a lane queue.
    pub(super) fn for_lane_queue(&self) -> (&str, &'static str) {
        match self {
            Self::Start { queue, .. } => (queue, "use laneway ctl dlq retry --all"),
            Self::Get { which, .. } => (&which.queue, "use laneway ctl dlq wait"),
            Self::List { queue } => (queue, "use laneway ctl dlq tasks"),
            Self::Cancel(which) => (&which.queue, "use laneway ctl dlq cancel"),
        }
    }

    pub(super) async fn run(&self, client: &Client, json: bool) -> Result<String> {
        let (mut redrive, wait) = match self {
            Self::List { queue } => {
                return shown(json, &client.message_queue(queue).redrives().await?, |all| {
                    table(all)
                });
            }
            Self::Start {
                queue,
                to,
                rate,
                on_expired,
                dry_run,
                no_wait,
            } => {
                let mut options = RedriveOptions::default();
                options.destination_queue_id = to.clone();
                options.max_messages_per_second = *rate;
                options.dry_run = Some(*dry_run);
                options.on_expired = *on_expired;
                (
                    start(client, &client.message_queue(queue), options).await?,
                    !no_wait,
                )
            }
            Self::Get { which, wait } => (which.find(client).await?, *wait),
            Self::Cancel(which) => {
                let id = which.find(client).await?.id;
                (
                    client.message_queue(&which.queue).cancel_redrive(&id).await?,
                    true,
                )
            }
        };
        if wait {
            redrive = follow(&client.message_queue(&redrive.queue_id), redrive).await?;
        }
        let details = match redrive.finished_at {
            None if matches!(self, Self::Get { .. }) => {
                client
                    .message_queue(&redrive.queue_id)
                    .redrive_details(&redrive.id)
                    .await?
            }
            _ => RedriveDetails::new(redrive, None),
        };
        let (redrive, waiting) = (&details.redrive, details.waiting_for.iter());
        let waiting: String = waiting
            .map(|what| format!("waiting for {}\n", masked(what)))
            .collect();
        let report = shown(json, &details, |_| summary(redrive) + &waiting)?;
        match &redrive.failure {
            Some(reason) => fail_after_printing(&report, &format!("the redrive failed: {reason}")),
            None => Ok(report),
        }
    }
}

/// Starts a redrive that drops nothing unless the user chose that.
async fn start(client: &Client, queue: &MessageQueue, mut options: RedriveOptions) -> Result<Redrive> {
    let has_chosen = options.on_expired.is_some();
    // Release 0.2 always drops, and rejects the field.
    options.on_expired.take_if(|policy| *policy == OnExpired::Drop);
    if options.dry_run == Some(true) {
        return dry_run(queue, options).await;
    }
    if has_chosen {
        return Ok(queue.start_redrive_with(&options).await?);
    }
    let mut dry_run = options.clone();
    dry_run.dry_run = Some(true);
    let Redrive {
        expired, remaining, ..
    } = queue.start_redrive_with(&dry_run).await?;
    if expired > 0 {
        note(&format!(
            "{expired} message(s) are older than their destination's retention and stay in the queue: pass --on-expired renew to move them too, or drop to delete them"
        ));
    }
    options.on_expired = Some(OnExpired::Skip);
    match queue.start_redrive_with(&options).await {
        Err(refusal) if rejects_policy(&refusal) => {
            if may_expire(client, queue, &options, remaining).await? {
                note(&refusal.to_string());
                bail!(Exit::Usage(
                    "this cluster drops messages older than their destination's retention: finish its upgrade, or pass --on-expired drop"
                ));
            }
            options.on_expired = None;
            Ok(queue.start_redrive_with(&options).await?)
        }
        started => Ok(started?),
    }
}

/// Warns if the cluster cannot predict expiry.
async fn dry_run(queue: &MessageQueue, mut options: RedriveOptions) -> Result<Redrive> {
    let predicted = queue.start_redrive_with(&options).await?;
    if options.on_expired.is_none() && predicted.expired == 0 && predicted.remaining > 0 {
        options.on_expired = Some(OnExpired::Skip);
        if queue
            .start_redrive_with(&options)
            .await
            .is_err_and(|error| rejects_policy(&error))
        {
            note(
                "until its upgrade is finalized, this cluster cannot predict which messages are older than their destination's retention; a redrive would drop them",
            );
        }
    }
    Ok(predicted)
}

/// For a request that was accepted without `onExpired`: whether the cluster is too old for that field.
fn rejects_policy(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused(refusal) if refusal.status == 400 || refusal.code == "conflict")
}

/// For a cluster whose dry run does not predict expiry: whether the oldest message could outlive a
/// destination's retention before `count` messages have moved.
async fn may_expire(
    client: &Client,
    queue: &MessageQueue,
    options: &RedriveOptions,
    count: u64,
) -> Result<bool> {
    let Some(oldest) = queue.peek(None, 1, None).await?.messages.pop() else {
        return Ok(false);
    };
    let destinations = match &options.destination_queue_id {
        Some(destination) => vec![client.message_queue(destination).get().await?],
        None => {
            let (id, mut sources) = (queue.get().await?.id, client.message_queues().await?);
            sources.retain(|source| {
                source
                    .redrive
                    .as_ref()
                    .is_some_and(|policy| policy.dead_letter_queue == id)
            });
            // The key may not see every source, and a source may have chosen another dead-letter queue since.
            let counts = sources.iter().filter_map(|source| source.approximate.as_ref());
            if counts.map(|counts| counts.dead_lettered).sum::<u64>() < count {
                return Ok(true);
            }
            sources
        }
    };
    let retention = destinations
        .iter()
        .map(|queue| queue.retention)
        .min()
        .unwrap_or(0);
    let age = humantime::parse_rfc3339(&oldest.sent_at)?
        .elapsed()
        .unwrap_or_default();
    let rate = options.max_messages_per_second.unwrap_or(REDRIVE_RATE_DEFAULT);
    Ok(age.as_secs() + count / u64::from(rate) + EXPIRY_MARGIN_SECONDS >= retention.into())
}

/// Polls until the redrive ends. The bar is drawn only if standard error is a terminal.
async fn follow(queue: &MessageQueue, mut redrive: Redrive) -> Result<Redrive> {
    let bar = progress(Some(redrive.remaining));
    while matches!(redrive.status, RedriveStatus::Running | RedriveStatus::Cancelling) {
        let done = redrive.moved + redrive.skipped + redrive.expired;
        bar.set_length(done + redrive.remaining);
        bar.set_position(done);
        tokio::time::sleep(POLL_INTERVAL).await;
        let id = &redrive.id;
        let polled = retrying(|| queue.redrive_details(id)).await;
        let details = polled
            .map_err(|error| anyhow!("cannot follow redrive {id}, which may still be running: {error}"))?;
        bar.set_message(
            details
                .waiting_for
                .map_or_else(String::new, |what| format!("waiting for {}", masked(&what))),
        );
        redrive = details.redrive;
    }
    Ok(redrive)
}

fn summary(redrive: &Redrive) -> String {
    let Redrive {
        id,
        moved,
        skipped,
        expired,
        remaining,
        ..
    } = redrive;
    if redrive.dry_run {
        let expiring = match expired {
            0 => String::new(),
            _ => format!("; {expired} would expire"),
        };
        return format!("dry run: would move {remaining} message(s) and skip {skipped}{expiring}\n");
    }
    let status = redrive.status.as_str();
    format!(
        "redrive {id} {status}: {moved} moved, {skipped} skipped, {expired} expired, {remaining} remaining\n"
    )
}

fn table(redrives: &[Redrive]) -> String {
    let mut table = Table::new([
        "ID",
        "STARTED AT",
        "STATUS",
        "MOVED",
        "SKIPPED",
        "EXPIRED",
        "REMAINING",
    ]);
    for redrive in redrives {
        let status = if redrive.dry_run {
            "dry run"
        } else {
            redrive.status.as_str()
        };
        table.row([
            redrive.id.clone(),
            redrive.started_at.clone(),
            status.to_owned(),
            redrive.moved.to_string(),
            redrive.skipped.to_string(),
            redrive.expired.to_string(),
            redrive.remaining.to_string(),
        ]);
    }
    table.to_string()
}
