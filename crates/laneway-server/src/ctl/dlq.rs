//! `laneway ctl dlq`: dead letters.

mod bulk;
mod groups;
mod letters;
mod list;

use anyhow::{Context, Result, bail, ensure};
use clap::{Args, Subcommand};
use laneway_client::wire::controls::{TaskAction, TaskRequest};
use laneway_client::wire::dead_letters::ReplayOptions;
use laneway_client::wire::{DeleteDeadLettersResponse, PurgeDeadLettersResponse, ReplayResponse, Text};
use laneway_client::{Client, DeadLetter};

use self::bulk::{BulkArgs, Target, TaskRef};
use self::groups::GroupsArgs;
use self::list::ListArgs;

use super::queues::{lane_id, reject_message_queue};
use super::shown;
use super::table::masked;
use super::terminal::Exit;

#[derive(Debug, Subcommand)]
pub(super) enum DlqCommand {
    /// List dead letters, newest first: those of lane queues, then those of message queues and realms.
    List(ListArgs),
    /// Group dead letters by error, ignoring ids and numbers, largest group first.
    Groups(GroupsArgs),
    /// Show one dead letter, with its last failures and stack trace.
    Show {
        /// An id from `dlq list` or the console, or the message's id.
        id: String,
        /// The queue that the dead letter is from.
        #[arg(long, value_name = "QUEUE")]
        from: Option<String>,
    },
    /// Move a dead letter to the end of its lane, or to another queue or lane. With --all, replay many.
    #[command(
        alias = "replay",
        after_help = "Examples:
  laneway ctl dlq retry --id ID --payload '{}'
  laneway ctl dlq retry --all --queue orders --error timeout --since 2h --rate 100"
    )]
    Retry(RetryArgs),
    /// Delete the dead letters that match a filter.
    #[command(after_help = "Example:\n  laneway ctl dlq discard --queue orders --until 7d --dry-run")]
    Discard {
        /// Queue name.
        #[arg(long)]
        queue: String,
        /// Only this lane, FIFO group or tenant.
        #[arg(long)]
        lane: Option<String>,
        #[command(flatten)]
        bulk: BulkArgs,
    },
    /// List bulk replays and discards, newest first.
    Tasks {
        /// Only this queue.
        #[arg(long)]
        queue: Option<String>,
    },
    /// Show a task's progress until it ends.
    #[command(after_help = "Example:\n  laneway ctl dlq wait --queue orders")]
    Wait(TaskRef),
    /// Stop a task. What it has done stays done.
    #[command(after_help = "Example:\n  laneway ctl dlq cancel --queue orders")]
    Cancel(TaskRef),
    /// Delete one dead letter, or a message's dead letters in all consumer groups.
    Delete(Which),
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
#[group(id = "which")]
pub(super) struct Which {
    /// Lane id from `dlq list`. With --from, the lane's name.
    #[arg(value_name = "LANE_ID")]
    lane_id: Option<String>,
    /// Transaction id. A retry takes the message's newest dead letter.
    transaction: Option<String>,
    /// An id from `dlq list` or the console, instead of LANE_ID and TRANSACTION. For any kind of queue.
    #[arg(long, conflicts_with = "lane_id")]
    id: Option<String>,
    /// The queue that the dead letter is from. Without it, a retry takes an --id of only digits as one from
    /// `dlq list`.
    #[arg(long, value_name = "QUEUE")]
    from: Option<String>,
}

#[derive(Debug, Args)]
#[command(mut_group("which", |group| group.conflicts_with("bulk")))]
pub(super) struct RetryArgs {
    #[command(flatten)]
    which: Which,
    /// Destination queue. With --all: the queue whose dead letters are replayed.
    #[arg(long)]
    queue: Option<String>,
    /// Destination lane. With --all: only this lane, FIFO group or tenant.
    #[arg(long)]
    lane: Option<String>,
    /// Replacement payload: JSON, or any text for a plain message. A job whose arguments change forgets its
    /// memos.
    #[arg(long, value_name = "JSON")]
    payload: Option<String>,
    /// In a lane queue, deliver to every consumer group, and not only to the one that failed the message.
    #[arg(long)]
    all_groups: bool,
    /// Deliver only to the consumer group that failed the message, which is the default.
    #[arg(long, conflicts_with = "all_groups")]
    only_failed_group: bool,
    /// Replay all matching dead letters of --queue, each to its own lane.
    #[arg(long, requires = "queue", conflicts_with_all = ["which", "payload"])]
    all: bool,
    #[command(flatten, next_help_heading = "With --all")]
    bulk: BulkArgs,
}

impl DlqCommand {
    pub(super) fn changes(&self) -> bool {
        !matches!(
            self,
            Self::List(_) | Self::Groups(_) | Self::Show { .. } | Self::Tasks { .. } | Self::Wait(_)
        )
    }

    pub(super) async fn question(&self, client: &Client) -> Option<String> {
        match self {
            Self::Delete(which) => {
                let id = which.transaction.as_ref().or(which.id.as_ref())?;
                Some(format!("Delete the dead letters of {id:?}?"))
            }
            Self::Purge { queue, group } => {
                let count = TaskRequest {
                    consumer_group: group.clone(),
                    dry_run: Some(true),
                    ..TaskRequest::default()
                };
                // The question is asked even if the count fails.
                let count = client.start_task(queue, TaskAction::Discard, &count).await;
                let count = count.map_or_else(|_| "the".to_owned(), |task| task.total.to_string());
                Some(format!("Delete {count} dead letter(s) of {queue:?}?"))
            }
            _ => None,
        }
    }

    pub(super) async fn run(&self, client: &Client, json: bool, yes: bool) -> Result<String> {
        match self {
            Self::Retry(
                args @ RetryArgs {
                    all: true,
                    queue: Some(queue),
                    ..
                },
            ) => {
                let target = Target {
                    action: TaskAction::Replay,
                    queue,
                    lane: args.lane.as_deref(),
                    only_failed_group: args.named_audience(),
                };
                args.bulk.run(client, target, json, yes).await
            }
            Self::Discard { queue, lane, bulk } => {
                let target = Target {
                    action: TaskAction::Discard,
                    queue,
                    lane: lane.as_deref(),
                    only_failed_group: None,
                };
                bulk.run(client, target, json, yes).await
            }
            Self::Tasks { queue } => shown(
                json,
                &client.bulk_tasks(queue.as_deref(), None).await?,
                bulk::table,
            ),
            Self::Wait(which) => which.wait(client, json).await,
            Self::Cancel(which) => which.cancel(client, json).await,
            Self::List(args) => args.run(client, json).await,
            Self::Groups(args) => args.run(client, json).await,
            Self::Show { id, from } => {
                letters::find(client, from.as_deref(), id)
                    .await?
                    .show(client, json)
                    .await
            }
            Self::Retry(args) => args.replay_one(client, json).await,
            Self::Delete(Which {
                id: Some(id), from, ..
            }) => {
                letters::find(client, from.as_deref(), id)
                    .await?
                    .delete(client, json)
                    .await
            }
            Self::Delete(which) => {
                let (lane, transaction) = which.message(client).await?;
                shown(
                    json,
                    &client.delete_dead_letters(&lane, &transaction).await?,
                    deleted,
                )
            }
            Self::Purge { queue, group } => {
                reject_message_queue(client, queue, "queue purge on its dead-letter queue").await?;
                shown(
                    json,
                    &client.purge_dead_letters(queue, group.as_deref()).await?,
                    purged,
                )
            }
        }
    }
}

impl Which {
    /// The lane's id and the transaction id.
    async fn message(&self, client: &Client) -> Result<(String, String)> {
        let (Some(lane), Some(transaction)) = (&self.lane_id, &self.transaction) else {
            bail!(Exit::Usage(
                "give LANE_ID and TRANSACTION, or --id with an id that `dlq list` or the console shows"
            ));
        };
        let lane = match &self.from {
            Some(queue) => {
                reject_message_queue(client, queue, "dlq with --id").await?;
                lane_id(client, queue, lane).await?
            }
            None => lane.clone(),
        };
        Ok((lane, transaction.clone()))
    }
}

impl RetryArgs {
    async fn replay_one(&self, client: &Client, json: bool) -> Result<String> {
        ensure!(
            self.which.id.is_some() || self.which.lane_id.is_some(),
            Exit::Usage(
                "give LANE_ID and TRANSACTION, or --id with an id that `dlq list` or the console shows, or --all with --queue for all that match"
            )
        );
        let letter = match (&self.which.id, self.which.from.as_deref()) {
            (None, _) => {
                let (lane_id, transaction_id) = self.which.message(client).await?;
                DeadLetter::Message {
                    lane_id,
                    transaction_id,
                }
            }
            (Some(id), None) if id.bytes().all(|byte| byte.is_ascii_digit()) => DeadLetter::Row(id.clone()),
            (Some(id), from) => {
                let found = letters::find(client, from, id).await?;
                let Some(row) = found.row_id() else {
                    ensure!(
                        !self.is_redirect() && self.named_audience().is_none(),
                        Exit::Usage(
                            "--queue, --lane, --all-groups and --only-failed-group are for lane queues"
                        )
                    );
                    return found.replay(client, self.payload.clone(), json).await;
                };
                DeadLetter::Row(row)
            }
        };
        if let Some(destination) = &self.queue {
            reject_message_queue(client, destination, "dlq retry with a lane queue as --queue").await?;
        }
        let payload = self.payload.as_deref().map(serde_json::from_str);
        let mut to = ReplayOptions::default();
        to.queue = self.queue.as_deref().map(Text::from);
        to.partition = self.lane.as_deref().map(Text::from);
        to.payload = payload.transpose().context("--payload is not JSON")?;
        // Without it, Queen's routes replay to every group.
        to.only_failed_group = self
            .named_audience()
            .unwrap_or_else(|| !self.is_redirect())
            .then_some(true);
        shown(json, &client.replay_with(&letter, &to).await?, replayed)
    }

    fn is_redirect(&self) -> bool {
        self.queue.is_some() || self.lane.is_some()
    }

    /// `onlyFailedGroup`, if a flag gives it.
    fn named_audience(&self) -> Option<bool> {
        (self.all_groups || self.only_failed_group).then_some(self.only_failed_group)
    }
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
