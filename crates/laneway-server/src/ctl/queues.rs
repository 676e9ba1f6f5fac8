//! `laneway ctl queues`: one noun for lane queues and message queues.

mod diagnose;
mod groups;
mod lane_options;
mod lanes;
mod limits;
mod lookup;
mod messages;
mod redrive;
mod send;
mod settings;
mod subscriptions;
mod workers;

use anyhow::{Context, Result, ensure};
use clap::Subcommand;
use laneway_client::wire::controls::PurgeLanesRequest;
use laneway_client::wire::queues::QueueType;
use laneway_client::{Client, ClientError};

use self::groups::GroupCommand;
pub(super) use self::limits::{Limit, note_dropped_burst, rate_or_off, rate_text};
use self::lookup::{AnyQueue, Kind, reject_lane_queue};
pub(super) use self::lookup::{lane_id, only_message_queue, reject_message_queue, require_lanes};
use self::messages::MessageCommand;
use self::redrive::RedriveCommand;
pub(super) use self::send::{Bodies, Due, attribute};
use self::settings::Settings;
use self::subscriptions::SubscriptionCommand;
use super::shown;
use super::terminal::{Exit, note};

#[derive(Debug, Subcommand)]
pub(super) enum QueueCommand {
    /// List lane queues and message queues.
    List {
        /// Those of every project. Needs an admin of the default project.
        #[arg(long, short = 'A')]
        all_projects: bool,
    },
    /// Show a queue of either kind.
    Get {
        #[command(flatten)]
        which: AnyQueue,
        #[command(flatten)]
        page: lanes::PageArgs,
    },
    /// Delete a queue of either kind, with its messages.
    Delete(AnyQueue),
    /// Create a queue of either kind.
    #[command(after_help = "Examples:
  laneway ctl queue create images --for-jobs
  laneway ctl queue create jobs --dlq jobs-dead --max-receives 5
  laneway ctl queue create orders --kind lane --lease-time 30s --retry-delay 1s --lease-expiry-limit 3")]
    Create {
        /// Queue name.
        name: String,
        /// `lane` for push and pop, or `message` for send and receive [default: message, unless an option is
        /// only for lane queues].
        #[arg(long, ignore_case = true)]
        kind: Option<Kind>,
        /// Message queue: standard (the default) or fifo.
        #[arg(long = "type", value_name = "TYPE")]
        queue_type: Option<QueueType>,
        /// Message queue: use the defaults for jobs, which are ten attempts with a backoff, 14 days of
        /// retention, and the dead-letter queue NAME-dead.
        #[arg(long)]
        for_jobs: bool,
        #[command(flatten)]
        settings: Box<Settings>,
    },
    /// Change a queue of either kind. Settings that are not named stay.
    #[command(after_help = "Example:\n  laneway ctl queue update orders --retry-delay 2s")]
    Update {
        #[command(flatten)]
        which: AnyQueue,
        #[command(flatten)]
        settings: Box<Settings>,
    },
    /// Stop deliveries. Producers can continue.
    #[command(after_help = "Example:\n  laneway ctl queue pause orders")]
    Pause(AnyQueue),
    /// Resume deliveries.
    Resume(AnyQueue),
    /// List a lane queue's lanes, and explain those that are stuck.
    Lanes(diagnose::LanesArgs),
    /// List the live workers of a queue of either kind.
    #[command(after_help = "Example:\n  laneway ctl queue workers jobs")]
    Workers(AnyQueue),
    /// List the groups, or tenants, of a standard queue, those with the most ready messages first.
    #[command(after_help = "Example:\n  laneway ctl queue groups jobs")]
    Groups(groups::ListArgs),
    /// Pause, resume, limit or purge one group, or tenant, of a standard queue.
    #[command(subcommand)]
    Group(GroupCommand),
    /// Delete the messages of a queue of either kind.
    #[command(after_help = "Example:\n  laneway ctl queue purge orders --lane acme")]
    Purge {
        #[command(flatten)]
        which: AnyQueue,
        /// Only this lane of a lane queue.
        #[arg(long)]
        lane: Option<String>,
        /// Message queue: spare the messages that are in flight or delayed.
        #[arg(long = "only-ready", visible_alias = "only-waiting", conflicts_with = "lane")]
        only_waiting: bool,
        /// With --only-ready, also delete the delayed messages and sleeping jobs.
        #[arg(long, requires = "only_waiting")]
        include_delayed: bool,
    },
    /// Send messages to a message queue.
    #[command(
        after_help = "Examples:\n  laneway ctl queues send jobs hello\n  laneway ctl queues send jobs < lines.txt\n  laneway ctl queues send jobs reminder --delay 3d --priority 5 --unique-key user-7"
    )]
    Send(send::SendArgs),
    #[command(flatten)]
    Message(MessageCommand),
    /// Move messages out of a dead-letter queue.
    #[command(subcommand, alias = "redrives")]
    Redrive(RedriveCommand),
    /// Manage webhooks.
    #[command(subcommand, alias = "subscription")]
    Subscriptions(SubscriptionCommand),
}

impl QueueCommand {
    pub(super) fn changes(&self) -> bool {
        !matches!(
            self,
            Self::List { .. }
                | Self::Get { .. }
                | Self::Lanes(_)
                | Self::Workers(_)
                | Self::Groups(_)
                | Self::Message(MessageCommand::Peek { .. })
                | Self::Redrive(RedriveCommand::Get { .. } | RedriveCommand::List { .. })
                | Self::Subscriptions(SubscriptionCommand::Get(_) | SubscriptionCommand::List { .. })
        )
    }

    /// Fails with the right command if this one is only for the other kind of queue.
    pub(super) async fn check_kind(&self, client: &Client) -> Result<()> {
        let (queue, advice) = match self {
            Self::Lanes(args) => {
                return reject_message_queue(client, &args.queue, "lane list, or queue peek").await;
            }
            Self::Send(args) => (args.queue.as_str(), "use laneway ctl push"),
            Self::Groups(args) => (args.queue.as_str(), "use laneway ctl queue lanes"),
            Self::Group(command) => (
                command.queue(),
                "only a standard queue has these actions for one group",
            ),
            Self::Message(command) => command.for_lane_queue(),
            Self::Redrive(command) => command.for_lane_queue(),
            Self::Subscriptions(command) => (command.queue(), "only message queues have webhooks"),
            _ => return Ok(()),
        };
        reject_lane_queue(client, queue, advice).await
    }

    pub(super) async fn question(&self, client: &Client) -> Result<Option<String>> {
        Ok(match self {
            Self::Purge {
                which,
                lane,
                only_waiting,
                include_delayed,
            } => {
                let scope = PurgeScope::of(*only_waiting, *include_delayed);
                let count = purge(client, which, lane.clone(), scope, true).await?;
                Some(format!("Delete {count} message(s) of {:?}?", which.name))
            }
            Self::Delete(which) => {
                let count = purge(client, which, None, PurgeScope::All, true)
                    .await
                    .map_or_else(|_| "all its".to_owned(), |count| count.to_string());
                Some(format!(
                    "Delete the queue {:?} with {count} message(s)?",
                    which.name
                ))
            }
            Self::Group(command) => command.question(client).await?,
            Self::Message(MessageCommand::Cancel(_)) => Some("Delete this message?".to_owned()),
            Self::Subscriptions(SubscriptionCommand::Delete(_)) => {
                Some("Delete this subscription?".to_owned())
            }
            _ => None,
        })
    }

    pub(super) async fn run(&self, client: &Client, json: bool) -> Result<String> {
        match self {
            Self::List { all_projects: false } => lookup::list(client, json).await,
            Self::List { all_projects: true } => lookup::list_projects(client, json).await,
            Self::Get { which, page } => get(client, which, page, json).await,
            Self::Workers(which) => workers::list(client, which, json).await,
            Self::Groups(args) => args.run(client, json).await,
            Self::Group(command) => command.run(client, json).await,
            Self::Delete(which) => match which.message_queue(client).await? {
                Some(queue) => {
                    client.message_queue(&queue.id).delete().await?;
                    shown(json, &queue, |queue| format!("{} is deleted\n", queue.name))
                }
                None => lanes::delete(client, &which.name, json).await,
            },
            Self::Create {
                name,
                kind,
                queue_type,
                for_jobs,
                settings,
            } => {
                if kind.map_or_else(|| settings.implies_lanes(), |kind| matches!(kind, Kind::Lane)) {
                    ensure!(queue_type.is_none(), Exit::Usage("--type is for message queues"));
                    ensure!(!for_jobs, Exit::Usage("--for-jobs is for message queues"));
                    return lanes::configure(client, name, settings, json).await;
                }
                let mut request = settings.spec(None)?;
                request.name = Some(name.clone());
                request.kind = *queue_type;
                request.for_jobs = for_jobs.then_some(true);
                let queue = client.declare_message_queue(&request).await?;
                if kind.is_none() && queue_type.is_none() && !for_jobs {
                    note(&format!(
                        "{} is a message queue, for queue send and queue receive; push and pop need one created with --kind lane",
                        queue.name
                    ));
                }
                settings::show(client, &queue, json).await
            }
            Self::Update { which, settings } => update(client, which, settings, json).await,
            Self::Pause(which) => update(client, which, &Settings::paused(true), json).await,
            Self::Resume(which) => update(client, which, &Settings::paused(false), json).await,
            Self::Lanes(args) => args.run(client, json).await,
            Self::Purge {
                which,
                lane,
                only_waiting,
                include_delayed,
            } => {
                let scope = PurgeScope::of(*only_waiting, *include_delayed);
                let purged = purge(client, which, lane.clone(), scope, false).await?;
                shown(json, &serde_json::json!({"purged": purged}), |_| {
                    format!("deleted {purged} message(s)\n")
                })
            }
            Self::Send(args) => args.run(client, json).await,
            Self::Message(command) => command.run(client, json).await,
            Self::Redrive(command) => command.run(client, json).await,
            Self::Subscriptions(command) => command.run(client, json).await,
        }
    }
}

async fn get(client: &Client, which: &AnyQueue, page: &lanes::PageArgs, json: bool) -> Result<String> {
    let Some(queue) = which.message_queue(client).await? else {
        workers::note_unattended(client, "lane", &which.name, json).await;
        return lanes::get(client, &which.name, page, json).await;
    };
    ensure!(
        !page.is_given(),
        Exit::Usage("--limit and --cursor are for lane queues")
    );
    workers::note_unattended(client, "message", &queue.name, json).await;
    settings::show(client, &client.message_queue(&queue.id).describe().await?, json).await
}

async fn update(client: &Client, which: &AnyQueue, settings: &Settings, json: bool) -> Result<String> {
    let Some(queue) = which.message_queue(client).await? else {
        // Fails on a mistyped name, which configuring would create.
        match client.lane_controls(&which.name).await {
            Err(ClientError::Refused(mut refusal)) if refusal.status == 404 && which.kind.is_none() => {
                refusal.message = format!("there is no queue {:?}: see laneway ctl queue list", which.name);
                return Err(ClientError::Refused(refusal).into());
            }
            found => found?,
        };
        return lanes::configure(client, &which.name, settings, json).await;
    };
    let queue = client.message_queue(&queue.id);
    let old = queue.describe().await?;
    let updated = queue.configure(&settings.spec(Some(&old))?).await?;
    limits::note_dropped_bursts(old.limits.unwrap_or_default(), updated.limits.unwrap_or_default());
    settings::show(client, &updated, json).await
}

/// Which messages a purge deletes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PurgeScope {
    All,
    Waiting,
    WaitingAndDelayed,
}

impl PurgeScope {
    fn of(only_waiting: bool, include_delayed: bool) -> Self {
        match (only_waiting, include_delayed) {
            (false, _) => Self::All,
            (true, false) => Self::Waiting,
            (true, true) => Self::WaitingAndDelayed,
        }
    }
}

/// Returns the number of messages.
async fn purge(
    client: &Client,
    which: &AnyQueue,
    lane: Option<String>,
    scope: PurgeScope,
    dry_run: bool,
) -> Result<u64> {
    let Some(queue) = which.message_queue(client).await? else {
        ensure!(
            scope == PurgeScope::All,
            Exit::Usage("--only-ready is for message queues")
        );
        let request = PurgeLanesRequest {
            partition: lane,
            dry_run: Some(dry_run),
        };
        return Ok(client.purge(&which.name, &request).await?.messages);
    };
    ensure!(lane.is_none(), Exit::Usage("--lane is for lane queues"));
    if dry_run {
        let counts = queue
            .approximate
            .context("cannot count the queue's messages: retry, or pass --yes")?;
        return Ok(match scope {
            PurgeScope::All => counts.visible + counts.delayed + counts.in_flight,
            PurgeScope::WaitingAndDelayed => counts.visible + counts.delayed,
            PurgeScope::Waiting => counts.visible,
        });
    }
    let queue = client.message_queue(&queue.id);
    Ok(match scope {
        PurgeScope::All => queue.purge().await?.purged,
        PurgeScope::WaitingAndDelayed => queue.purge_waiting(true).await?.purged,
        PurgeScope::Waiting => queue.purge_waiting(false).await?.purged,
    })
}
