//! `laneway ctl queue groups` and `laneway ctl queue group`

use anyhow::{Result, ensure};
use clap::{Args, Subcommand, value_parser};
use laneway_client::Client;
use laneway_client::wire::queues::{GroupSettings, KeyLimits, QueueGroupPage, Rate, WaitingFor};

use super::limits::{Limit, count_or_off, note_dropped_burst, rate_or_off, rate_text};
use crate::ctl::table::Table;
use crate::ctl::terminal::Exit;
use crate::ctl::{duration, shown};
use crate::flags;

#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// Queue name or id.
    pub(super) queue: String,
    /// Only this group.
    #[arg(long, conflicts_with = "cursor")]
    group: Option<String>,
    /// List at most this many groups.
    #[arg(long, default_value_t = 20, value_parser = value_parser!(u32).range(1..=100))]
    limit: u32,
    /// Continue where the previous page ended.
    #[arg(long)]
    cursor: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct Which {
    /// Queue name or id.
    queue: String,
    /// The group that its messages were sent with.
    group: String,
}

#[derive(Debug, Subcommand)]
pub(crate) enum GroupCommand {
    /// Stop one group's deliveries. Producers can continue.
    #[command(after_help = "Example:\n  laneway ctl queue group pause jobs acme --for 1h")]
    Pause {
        #[command(flatten)]
        which: Which,
        /// Resume by itself after this time.
        #[arg(long = "for", value_name = "DURATION", value_parser = flags::seconds)]
        seconds: Option<u32>,
    },
    /// Resume one group's deliveries.
    Resume(Which),
    /// Give one group a limit in place of the queue's limits per key. It replaces the group's earlier one.
    #[command(
        after_help = "Example:\n  laneway ctl queue group limit jobs acme --max-in-flight 2 --rate 10/s"
    )]
    Limit {
        #[command(flatten)]
        which: Which,
        /// Attempts in a time, such as 100/s, 5/10m or 100/s,burst=5.
        #[arg(long, value_name = "COUNT/DURATION", value_parser = rate_or_off)]
        rate: Option<Limit<Rate>>,
        /// Most messages in flight.
        #[arg(long, value_name = "COUNT", value_parser = count_or_off)]
        max_in_flight: Option<Limit<u32>>,
        /// Remove the group's own limit, so that the queue's limits per key apply again.
        #[arg(long, conflicts_with_all = ["rate", "max_in_flight"])]
        no_limits: bool,
    },
    /// Delete one group's ready messages. Those that are in flight or delayed stay.
    Purge(Which),
}

impl ListArgs {
    pub(super) async fn run(&self, client: &Client, json: bool) -> Result<String> {
        let queue = client.message_queue(&self.queue);
        let Some(group) = &self.group else {
            let page = queue.list_groups(self.limit, self.cursor.as_deref()).await?;
            return shown(json, &page, describe_page);
        };
        let mut page = QueueGroupPage::default();
        page.groups.push(queue.describe_group(group).await?);
        shown(json, &page, describe_page)
    }
}

impl GroupCommand {
    fn which(&self) -> &Which {
        match self {
            Self::Pause { which, .. }
            | Self::Resume(which)
            | Self::Limit { which, .. }
            | Self::Purge(which) => which,
        }
    }

    pub(super) fn queue(&self) -> &str {
        &self.which().queue
    }

    pub(super) async fn question(&self, client: &Client) -> Result<Option<String>> {
        let Self::Purge(Which { queue, group }) = self else {
            return Ok(None);
        };
        let count = client.message_queue(queue).describe_group(group).await?.waiting;
        Ok(Some(format!(
            "Delete {count} ready message(s) of the group {group:?} in {queue:?}?"
        )))
    }

    pub(super) async fn run(&self, client: &Client, json: bool) -> Result<String> {
        let (queue, group) = (client.message_queue(self.queue()), &self.which().group);
        let settings = match self {
            Self::Pause { seconds, .. } => queue.pause_group(group, *seconds).await?,
            Self::Resume(_) => queue.resume_group(group).await?,
            Self::Limit {
                rate,
                max_in_flight,
                no_limits,
                ..
            } => {
                ensure!(
                    *no_limits || rate.is_some() || max_in_flight.is_some(),
                    Exit::Usage("give --rate, --max-in-flight or --no-limits")
                );
                let mut limit = KeyLimits::default();
                limit.rate = rate.flatten();
                limit.max_in_flight = max_in_flight.flatten();
                // The key may lack the permission to read it.
                let old = queue.describe_group(group).await.ok();
                let settings = queue.limit_group(group, limit).await?;
                note_dropped_burst(old.and_then(|old| old.settings.limit?.rate), limit.rate);
                settings
            }
            Self::Purge(_) => {
                let response = queue.purge_group(group).await?;
                return shown(json, &response, |it| {
                    format!("deleted {} message(s)\n", it.purged)
                });
            }
        };
        shown(json, &settings, |settings| {
            let mut table = Table::new(["GROUP", "PAUSED", "OWN LIMIT"]);
            table.whole_row([
                settings.group_id.clone(),
                pause_text(settings),
                limit_text(settings),
            ]);
            table.to_string()
        })
    }
}

fn describe_page(page: &QueueGroupPage) -> String {
    let mut table = Table::new([
        "GROUP",
        "READY",
        "IN FLIGHT",
        "DELAYED",
        "OLDEST",
        "HELD BY",
        "PAUSED",
        "OWN LIMIT",
    ]);
    for group in &page.groups {
        let held_by = match group.waiting_for {
            Some(WaitingFor::Paused) if group.settings.paused => "its pause",
            Some(WaitingFor::Paused) => "the queue's pause",
            Some(limit) => limit.as_str(),
            None => "-",
        };
        let age_seconds = u32::try_from(group.oldest_age_ms / 1000).unwrap_or(u32::MAX);
        table.whole_row([
            group.settings.group_id.clone(),
            group.waiting.to_string(),
            group.in_flight.to_string(),
            group.delayed.to_string(),
            duration(age_seconds),
            held_by.to_owned(),
            pause_text(&group.settings),
            limit_text(&group.settings),
        ]);
    }
    match &page.next_cursor {
        Some(cursor) => format!("{table}more: --cursor {cursor}\n"),
        None if page.groups.is_empty() => "no groups\n".to_owned(),
        None => table.to_string(),
    }
}

fn pause_text(settings: &GroupSettings) -> String {
    match &settings.paused_until {
        Some(time) => format!("until {time}"),
        None if settings.paused => "until resumed".to_owned(),
        None => "no".to_owned(),
    }
}

fn limit_text(settings: &GroupSettings) -> String {
    let Some(limit) = settings.limit else {
        return "-".to_owned();
    };
    let in_flight = limit.max_in_flight.map(|max| format!("{max} in flight"));
    let parts: Vec<_> = in_flight.into_iter().chain(limit.rate.map(rate_text)).collect();
    parts.join(", ")
}
