//! `laneway ctl schedules`: messages that are sent at set times.

use anyhow::{Result, ensure};
use clap::{ArgGroup, Args, Subcommand};
use laneway_client::Client;
use laneway_client::wire::schedules::{Missed, Schedule, ScheduleSpec};

use super::queues::attribute;
use super::table::Table;
use super::{deleted, duration, shown};
use crate::flags;

#[derive(Debug, Subcommand)]
pub(super) enum ScheduleCommand {
    /// Create a schedule, or replace its definition. A paused one stays paused.
    #[command(
        alias = "create",
        after_help = "Examples:
  laneway ctl schedules set nightly reports daily --cron '30 2 * * MON-FRI' --time-zone Europe/Berlin
  laneway ctl schedules set tick orders '{}' --lane clock --every 5m"
    )]
    Set(Box<SetArgs>),
    /// List schedules.
    List {
        /// Only those that send to this queue.
        #[arg(long)]
        queue: Option<String>,
    },
    /// Show a schedule and its next runs.
    Get(Name),
    /// Send the schedule's message once more, now.
    Run(Name),
    /// Skip runs until the schedule is resumed.
    Pause(Name),
    /// Resume a schedule from now on.
    Resume(Name),
    /// Delete a schedule. The messages that it has sent stay.
    Delete(Name),
}

#[derive(Debug, Args)]
pub(super) struct Name {
    /// Schedule name.
    name: String,
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("times").required(true))]
pub(super) struct SetArgs {
    /// Schedule name.
    name: String,
    /// A message queue, or with --lane a lane queue.
    queue: String,
    /// The body of each run's message.
    body: String,
    /// Five fields, or six with seconds first, or a name such as @hourly.
    #[arg(long, value_name = "EXPRESSION", group = "times")]
    cron: Option<String>,
    /// Time between runs, such as 5m.
    #[arg(long, value_name = "DURATION", group = "times", value_parser = flags::seconds)]
    every: Option<u32>,
    /// Time zone of --cron, such as Europe/Berlin [default: UTC].
    #[arg(long, value_name = "ZONE", alias = "timezone")]
    time_zone: Option<String>,
    /// Runs to send after an outage: latest (the default), all or none.
    #[arg(long, value_name = "WHICH")]
    missed: Option<Missed>,
    /// Skip runs until the schedule is resumed.
    #[arg(long)]
    paused: bool,
    /// Leave a paused schedule paused, which is the default. `schedule resume` resumes it.
    #[arg(long, conflicts_with = "paused")]
    keep_paused: bool,
    /// The lane of a lane queue.
    #[arg(long)]
    lane: Option<String>,
    /// An attribute; can be repeated.
    #[arg(long = "attribute", alias = "attr", value_name = "NAME=VALUE", value_parser = attribute)]
    attributes: Vec<(String, String)>,
    /// Message group, required on a FIFO queue.
    #[arg(long, alias = "group-id")]
    group: Option<String>,
    /// Standard queue: 0 (the default) to 9, which is delivered first.
    #[arg(long)]
    priority: Option<u8>,
    /// Time after which a run's message expires.
    #[arg(long, value_name = "DURATION", value_parser = flags::seconds)]
    ttl: Option<u32>,
    /// Standard queue: a run stores nothing while a message with this key is not yet settled.
    #[arg(long, value_name = "KEY")]
    unique_key: Option<String>,
    /// Make each run a job, whose record lasts this long after its end.
    #[arg(long, value_name = "DURATION", value_parser = flags::seconds)]
    keep: Option<u32>,
    /// The job's own limit, in place of the queue's.
    #[arg(long, value_name = "COUNT", requires = "keep")]
    max_attempts: Option<u32>,
}

impl ScheduleCommand {
    pub(super) fn changes(&self) -> bool {
        !matches!(self, Self::List { .. } | Self::Get(_))
    }

    pub(super) fn question(&self) -> Option<String> {
        match self {
            Self::Delete(Name { name }) => Some(format!("Delete the schedule {name:?}?")),
            _ => None,
        }
    }

    pub(super) async fn run(&self, client: &Client, json: bool) -> Result<String> {
        let schedule = match self {
            Self::Set(args) => client.put_schedule(&args.name, &args.spec()).await?,
            Self::List { queue } => {
                let mut all = client.schedules().await?;
                all.retain(|one| queue.as_ref().is_none_or(|queue| *queue == one.spec.queue));
                return shown(json, &all, |all| table(all));
            }
            Self::Get(Name { name }) => client.schedule(name).await?,
            Self::Run(Name { name }) => {
                return shown(json, &client.run_schedule(name).await?, |run| {
                    format!(
                        "{}{}\n",
                        run.message_id,
                        if run.duplicate { " duplicate" } else { "" }
                    )
                });
            }
            Self::Pause(Name { name }) | Self::Resume(Name { name }) => {
                let mut schedule = client.schedule(name).await?;
                ensure!(
                    !schedule.message_hidden,
                    "this replaces the schedule, whose message this key or node cannot read; nothing was changed"
                );
                schedule.spec.paused = Some(matches!(self, Self::Pause(_)));
                client.put_schedule(name, &schedule.spec).await?
            }
            Self::Delete(Name { name }) => {
                client.delete_schedule(name).await?;
                return deleted(json, "name", name);
            }
        };
        shown(json, &schedule, describe)
    }
}

impl SetArgs {
    fn spec(&self) -> ScheduleSpec {
        let mut spec = ScheduleSpec::default();
        (spec.cron, spec.every) = (self.cron.clone(), self.every);
        (spec.time_zone, spec.missed) = (self.time_zone.clone(), self.missed);
        (spec.queue, spec.lane) = (self.queue.clone(), self.lane.clone());
        spec.paused = (self.paused && !self.keep_paused).then_some(true);
        let message = &mut spec.message;
        (message.body, message.group_id) = (self.body.clone(), self.group.clone());
        (message.priority, message.ttl) = (self.priority, self.ttl);
        (message.keep, message.max_attempts) = (self.keep, self.max_attempts);
        message.attributes = self.attributes.iter().cloned().collect();
        message.unique_key.clone_from(&self.unique_key);
        spec
    }
}

fn table(all: &[Schedule]) -> String {
    let mut table = Table::new(["SCHEDULE", "WHEN", "QUEUE", "LAST RUN", "NEXT RUN", "LAST ERROR"]);
    for schedule in all {
        let spec = &schedule.spec;
        let when = match (&spec.cron, spec.every) {
            (Some(cron), _) => format!("{cron} ({})", spec.time_zone.as_deref().unwrap_or("UTC")),
            (None, seconds) => format!("every {}", duration(seconds.unwrap_or(0))),
        };
        let next = schedule.next_runs.first().map_or("", String::as_str);
        table.whole_row([
            schedule.name.clone(),
            when,
            spec.queue.clone(),
            schedule.last_run_at.clone().unwrap_or_default(),
            if spec.paused == Some(true) { "paused" } else { next }.to_owned(),
            schedule.last_error.clone().unwrap_or_default(),
        ]);
    }
    table.to_string()
}

fn describe(schedule: &Schedule) -> String {
    let spec = &schedule.spec;
    let mut rows = Table::new(["missed runs", spec.missed.unwrap_or_default().as_str()]);
    let mut row = |label: &str, value: String| rows.whole_row([label.to_owned(), value]);
    if let Some(at) = &schedule.last_manual_run_at {
        row("last manual run", at.clone());
    }
    if let Some(lane) = &spec.lane {
        row("lane", lane.clone());
    }
    let message = serde_json::to_string(&spec.message)
        .ok()
        .filter(|_| !schedule.message_hidden);
    row("message", message.unwrap_or_else(|| "hidden".to_owned()));
    row("next runs", schedule.next_runs.join(", "));
    format!("{}\n{rows}", table(std::slice::from_ref(schedule)))
}
