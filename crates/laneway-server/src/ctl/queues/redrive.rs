//! Starting, following and cancelling redrives.

use anyhow::{Context, Result, anyhow};
use clap::{Args, Subcommand};
use laneway_client::wire::dead_letters::RedriveDetails;
use laneway_client::wire::queues::{OnExpired, Redrive, RedriveOptions, RedriveStatus};
use laneway_client::{Client, MessageQueue};

use crate::ctl::retry::{POLL_INTERVAL, retrying};
use crate::ctl::table::{Table, masked};
use crate::ctl::terminal::{note, progress};
use crate::ctl::{fail_after_printing, shown};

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
            return Ok(queue.redrive_details(id).await?.redrive);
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
                (start(&client.message_queue(queue), options).await?, !no_wait)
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

/// Says how many messages the default policy leaves behind, and how to move them.
async fn start(queue: &MessageQueue, mut options: RedriveOptions) -> Result<Redrive> {
    if options.on_expired.is_none() {
        let mut prediction = options.clone();
        (prediction.dry_run, prediction.on_expired) = (Some(true), Some(OnExpired::Drop));
        let Redrive { expired, .. } = queue.start_redrive_with(&prediction).await?;
        if expired > 0 {
            note(&format!(
                "{expired} message(s) are older than their destination's retention and stay in the queue: pass --on-expired renew to move them too, or drop to delete them"
            ));
        }
        options.on_expired = Some(OnExpired::Skip);
    }
    Ok(queue.start_redrive_with(&options).await?)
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
