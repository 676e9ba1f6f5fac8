//! `laneway ctl timer`

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::{Args, Subcommand};
use laneway_client::{Client, NewTimer, Timer};
use serde_json::value::RawValue;

use super::{DryRun, JsonArg, Paging, fields, show_page};
use crate::ctl::queues::reject_message_queue;
use crate::ctl::shown;
use crate::flags;

#[derive(Debug, Subcommand)]
pub(crate) enum TimerCommand {
    /// List the queues that have pending timers.
    Queues(Paging),
    /// List the pending timers of a queue by key, with their failed attempts to fire.
    List {
        queue: String,
        #[command(flatten)]
        paging: Paging,
    },
    /// Show a pending timer with its payload.
    Get(TimerArgs),
    /// Push a message to a lane queue later. It replaces a pending timer with the same key.
    #[command(
        after_help = "Example:\n  laneway ctl timer schedule reminders order-7 '{\"id\":7}' --delay 2h"
    )]
    Schedule {
        #[command(flatten)]
        timer: TimerArgs,
        #[command(flatten)]
        payload: JsonArg,
        /// Time until it fires, up to 90 days.
        #[arg(long, value_name = "DURATION", value_parser = flags::ack_timeout_ms)]
        delay: u64,
        /// Lane of the message.
        #[arg(long, alias = "partition")]
        lane: Option<String>,
        /// Dedup id of the message [default: a random one].
        #[arg(long, alias = "transaction-id")]
        id: Option<String>,
    },
    /// Cancel a pending timer.
    Cancel {
        #[command(flatten)]
        timer: TimerArgs,
        #[command(flatten)]
        dry_run: DryRun,
    },
}

#[derive(Debug, Args)]
pub(crate) struct TimerArgs {
    queue: String,
    /// Names the timer within its queue.
    key: String,
}

impl TimerCommand {
    pub(crate) fn changes(&self) -> bool {
        matches!(self, Self::Schedule { .. } | Self::Cancel { .. })
    }

    pub(crate) async fn run(&self, client: &Client, json: bool, yes: bool) -> Result<String> {
        match self {
            Self::Queues(Paging { after, limit }) => {
                let page = client.timer_queues(after.as_deref(), *limit).await?;
                show_page(json, &page, ["QUEUE", "TIMERS"], |row| {
                    [row.name.clone(), row.count.to_string()]
                })
            }
            Self::List { queue, paging } => {
                let page = client
                    .list_timers(queue, paging.after.as_deref(), paging.limit)
                    .await?;
                show_page(
                    json,
                    &page,
                    ["KEY", "LANE", "DUE", "ATTEMPTS", "LAST ERROR"],
                    |row| {
                        let error = row.last_error.as_deref().unwrap_or_default();
                        [
                            &*row.key,
                            &row.lane,
                            &row.deliver_at,
                            &row.attempts.to_string(),
                            error,
                        ]
                        .map(str::to_owned)
                    },
                )
            }
            Self::Get(timer) => {
                let found = timer.peek(client).await?;
                let payload: Box<RawValue> = found.data()?;
                shown(json, &found, |found| format!("{}\n{payload}\n", describe(found)))
            }
            Self::Schedule {
                timer,
                payload,
                delay,
                lane,
                id,
            } => {
                let new = NewTimer::new(&timer.key, Duration::from_millis(*delay), &payload.parse()?)?;
                let new = lane.as_deref().into_iter().fold(new, NewTimer::lane);
                let new = id.as_deref().into_iter().fold(new, NewTimer::transaction_id);
                reject_message_queue(client, &timer.queue, "queue send --delay").await?;
                shown(
                    json,
                    &client.schedule_timer(&timer.queue, &new).await?,
                    |result| {
                        format!(
                            "{} for {}\n",
                            result.status,
                            result.deliver_at.as_deref().unwrap_or_default()
                        )
                    },
                )
            }
            Self::Cancel { timer, dry_run } => {
                let action = format!("cancel {timer}, due at {}", timer.peek(client).await?.deliver_at);
                if let Some(output) = dry_run.stops(&action, json, yes)? {
                    return Ok(output);
                }
                let result = client.cancel_timer(&timer.queue, &timer.key).await?;
                ensure!(result.ok, timer.missing());
                shown(json, &result, |_| format!("cancelled {timer}\n"))
            }
        }
    }
}

impl TimerArgs {
    async fn peek(&self, client: &Client) -> Result<Timer> {
        client
            .peek_timer(&self.queue, &self.key)
            .await?
            .with_context(|| self.missing())
    }

    fn missing(&self) -> String {
        format!("{self} is not pending; it may have fired")
    }
}

impl std::fmt::Display for TimerArgs {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "timer {:?} of queue {:?}", self.key, self.queue)
    }
}

fn describe(timer: &Timer) -> String {
    fields([
        ("lane", &timer.lane),
        ("due", &timer.deliver_at),
        ("message", &timer.message_id),
        ("transaction", &timer.transaction_id),
        ("attempts", &timer.attempts.to_string()),
        ("last error", timer.last_error.as_deref().unwrap_or("none")),
    ])
}
