//! `laneway ctl lane`: stuck lanes of lane queues and blocked groups of FIFO queues.

mod list;

use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::{Args, Subcommand};
use laneway_client::wire::stuck::{HeadResult, LaneHead, StuckLane};
use laneway_client::{Client, HeadAction, LaneTarget};

use self::list::{Filter, Paging};
use super::table::{Table, masked};
use super::{shown, terminal};
use crate::flags;

#[derive(Debug, Subcommand)]
pub(super) enum LaneCommand {
    /// List stuck lanes with their head messages, of one queue or of all.
    List {
        #[command(flatten)]
        filter: Filter,
        /// parked, backoff, leased (in flight), ready, delayed, paused or exhausted.
        #[arg(long)]
        state: Option<String>,
        #[command(flatten)]
        paging: Paging,
    },
    /// Group parked lanes by error.
    Parked {
        #[command(flatten)]
        filter: Filter,
        /// Also group errors that differ only in their numbers and ids.
        #[arg(long)]
        by_pattern: bool,
        #[command(flatten)]
        paging: Paging,
    },
    /// Show the head of a lane with its payload.
    Show(LaneArgs),
    /// End the head's backoff.
    Retry(ActionArgs),
    /// End the lease on the head, without counting a failure.
    Release(ActionArgs),
    /// Dead-letter the head and go on.
    DeadLetter(ActionArgs),
    /// Skip the head and go on. A FIFO queue deletes it.
    #[command(after_help = "Example:\n  laneway ctl lane skip orders acme --group billing --offset 17")]
    Skip(ActionArgs),
    /// Resume a parked lane, or with --all every one that matches.
    #[command(after_help = "Examples:
  laneway ctl lane resume orders acme --payload '{\"total\": 12}'
  laneway ctl lane resume orders --all --search timeout")]
    Resume(ResumeArgs),
}

#[derive(Debug, Args)]
pub(super) struct LaneArgs {
    /// Queue name.
    queue: String,
    /// Lane or FIFO group.
    lane: String,
    #[command(flatten)]
    kind: KindArg,
    #[command(flatten)]
    head: HeadArgs,
}

#[derive(Debug, Args)]
pub(super) struct KindArg {
    /// Needed only if queues of both kinds have this name.
    #[arg(long, ignore_case = true, value_parser = ["lane", "message"])]
    pub(super) kind: Option<String>,
}

#[derive(Debug, Args)]
struct HeadArgs {
    /// Consumer group. Needed if a lane queue has several.
    #[arg(long)]
    group: Option<String>,
    /// Fail unless the head has this offset. This makes the command safe to repeat.
    #[arg(long)]
    offset: Option<u64>,
}

#[derive(Debug, Args)]
pub(super) struct ActionArgs {
    #[command(flatten)]
    lane: LaneArgs,
    /// Only show the head.
    #[arg(long)]
    dry_run: bool,
}

#[derive(Debug, Args)]
pub(super) struct ResumeArgs {
    #[command(flatten)]
    filter: Filter,
    /// Lane or FIFO group.
    #[arg(required_unless_present = "all", conflicts_with_all = ["search", "error_group"])]
    lane: Option<String>,
    /// Resume every parked lane that matches, of the queue or of all queues.
    #[arg(long, conflicts_with_all = ["lane", "group", "offset", "payload", "payload_file"])]
    all: bool,
    #[command(flatten)]
    head: HeadArgs,
    /// Deliver this in place of the head's payload.
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    payload: Option<String>,
    /// Read the corrected payload from a file.
    #[arg(long, value_name = "FILE", value_parser = flags::path(), conflicts_with = "payload")]
    payload_file: Option<PathBuf>,
    /// Only show what would be resumed.
    #[arg(long)]
    dry_run: bool,
}

impl LaneCommand {
    pub(super) fn changes(&self) -> bool {
        !matches!(self, Self::List { .. } | Self::Parked { .. } | Self::Show(_))
    }

    pub(super) async fn run(&self, client: &Client, json: bool, yes: bool) -> Result<String> {
        if let Self::List { filter, .. }
        | Self::Parked { filter, .. }
        | Self::Resume(ResumeArgs { filter, .. }) = self
            && let Some(queue) = &filter.queue
        {
            super::queues::require_lanes(client, queue).await?;
        }
        let (args, action) = match self {
            Self::List {
                filter,
                state,
                paging,
            } => return list::stuck(client, filter, state.clone(), paging, json).await,
            Self::Parked {
                filter,
                by_pattern,
                paging,
            } => return list::parked(client, filter, *by_pattern, paging, json).await,
            Self::Show(args) => return shown(json, &client.lane_head(&args.target()).await?, describe),
            Self::Resume(args) => return args.run(client, json, yes).await,
            Self::Retry(args) => (args, HeadAction::Retry),
            Self::Release(args) => (args, HeadAction::Release),
            Self::DeadLetter(args) => (args, HeadAction::DeadLetter),
            Self::Skip(args) => (args, HeadAction::Skip),
        };
        let mut target = args.lane.target();
        target.dry_run = args.dry_run;
        act(client, target, &action, json, yes).await
    }
}

impl LaneArgs {
    fn target(&self) -> LaneTarget {
        self.head.target(&self.queue, &self.lane, &self.kind)
    }
}

impl HeadArgs {
    fn target(&self, queue: &str, lane: &str, kind: &KindArg) -> LaneTarget {
        let mut target = LaneTarget::lane(queue, lane);
        target.kind.clone_from(&kind.kind);
        (target.consumer_group, target.offset) = (self.group.clone(), self.offset);
        target
    }
}

impl ResumeArgs {
    async fn run(&self, client: &Client, json: bool, yes: bool) -> Result<String> {
        let (Some(queue), Some(lane)) = (&self.filter.queue, &self.lane) else {
            return list::resume_all(client, &self.filter, self.dry_run, json, yes).await;
        };
        let mut target = self.head.target(queue, lane, &self.filter.kind);
        target.dry_run = self.dry_run;
        let payload = match &self.payload_file {
            Some(file) => {
                let text = std::fs::read_to_string(file);
                let text = text.with_context(|| format!("cannot read {} as UTF-8 text", file.display()))?;
                Some(text.trim_start_matches('\u{feff}').to_owned())
            }
            None => self.payload.clone(),
        };
        let action = payload.map_or(HeadAction::Resume, HeadAction::ResumeCorrected);
        act(client, target, &action, json, yes).await
    }
}

/// Looks at the head first, and then names it. So the command never reaches another message than the one it
/// asked about.
pub(super) async fn act(
    client: &Client,
    mut target: LaneTarget,
    action: &HeadAction,
    json: bool,
    yes: bool,
) -> Result<String> {
    let verb = match action {
        HeadAction::Skip => Some("Skip"),
        HeadAction::DeadLetter => Some("Dead-letter"),
        HeadAction::ResumeCorrected(_) => Some("Replace the payload of"),
        _ => None,
    };
    if let Some(verb) = verb {
        let mut preview = target.clone();
        preview.dry_run = true;
        // A dry run of a correction would have to name the head already.
        let look = match action {
            HeadAction::ResumeCorrected(_) => &HeadAction::Resume,
            other => other,
        };
        let head = client.act_on_head(&preview, look).await?.head;
        target.offset = Some(head.offset);
        if !yes && !target.dry_run && terminal::is_interactive() {
            terminal::confirm(&format!("{verb} {}?", name(&head)))?;
        }
    }
    shown(json, &client.act_on_head(&target, action).await?, |result| {
        outcome(result, action)
    })
}

fn outcome(result: &HeadResult, action: &HeadAction) -> String {
    let (done, unneeded) = match action {
        HeadAction::Retry => ("ended the backoff of", "there is no backoff on"),
        HeadAction::Release => ("released", "there is no lease on"),
        HeadAction::DeadLetter => ("dead-lettered", ""),
        HeadAction::Skip => ("skipped", ""),
        _ => ("resumed at", "the lane is not parked at"),
    };
    let head = name(&result.head);
    match (result.dry_run, result.done) {
        (true, _) => format!(
            "dry run: this would act on {head}, which is {}\n",
            result.head.state
        ),
        (false, true) => format!("{done} {head}\n"),
        (false, false) => format!("nothing to do: {unneeded} {head}\n"),
    }
}

fn name(head: &StuckLane) -> String {
    let mut text = format!(
        "message {} (offset {})",
        head.message_id.as_deref().unwrap_or("?"),
        head.offset
    );
    for (label, value) in [("of lane", &head.lane), ("for group", &head.consumer_group)] {
        text.extend(value.iter().map(|value| format!(" {label} {value:?}")));
    }
    masked(&text)
}

fn describe(LaneHead { head, payload, .. }: &LaneHead) -> String {
    let mut table = Table::new(["state", &head.state]);
    for (label, value) in [
        ("group", head.consumer_group.clone()),
        ("offset", Some(head.offset.to_string())),
        ("message", head.message_id.clone()),
        ("sent", head.sent_at.clone()),
        ("backlog", Some(head.backlog.to_string())),
        ("attempts", Some(head.attempts.to_string())),
        ("error", head.error.clone()),
        ("failed", head.failed_at.clone()),
        ("available", head.available_at.clone()),
        ("lease ends", head.lease_expires_at.clone()),
        ("corrected", head.corrected.then(|| "yes".to_owned())),
    ] {
        if let Some(value) = value {
            table.whole_row([label.to_owned(), value]);
        }
    }
    format!(
        "{table}\n{}\n",
        payload.as_deref().unwrap_or("the payload is too large to show")
    )
}
