//! `laneway ctl message`: actions on one message, named by its id.

mod show;

use anyhow::Result;
use clap::{Args, Subcommand};
use laneway_client::wire::stuck::DeletedMessages;
use laneway_client::{Client, HeadAction, LaneTarget};

use super::lane::{KindArg, act};
use super::{shown, terminal};

#[derive(Debug, Subcommand)]
pub(super) enum MessageCommand {
    /// Find a message by its id, and show its body, state, attempts and errors.
    #[command(
        aliases = ["get", "find"],
        after_help = "Example:\n  laneway ctl message show 019b5a3c-7d10-7c55-9e0a-3f1b6c2d8e47"
    )]
    Show(show::ShowArgs),
    /// Delete one message of a queue of either kind, for all consumers.
    #[command(after_help = "Examples:
  laneway ctl message delete jobs 019b5a3c-7d10-7c55-9e0a-3f1b6c2d8e47
  laneway ctl message delete orders order-17 --lane acme")]
    Delete {
        #[command(flatten)]
        message: MessageArgs,
        /// Lane queue: also delete the earlier messages that the lane still stores.
        #[arg(long)]
        with_earlier: bool,
    },
    /// End a message's backoff.
    Retry(MessageArgs),
    /// End the lease on a message, without counting a failure.
    Release(MessageArgs),
    /// Dead-letter a message.
    DeadLetter(MessageArgs),
}

#[derive(Debug, Args)]
pub(super) struct MessageArgs {
    /// Queue name.
    queue: String,
    /// Message id. In a lane queue, the transaction id.
    #[arg(required_unless_present = "offset")]
    id: Option<String>,
    /// The lane, which a lane queue needs, or the FIFO group.
    #[arg(long)]
    lane: Option<String>,
    /// The message's offset in the lane.
    #[arg(long, requires = "lane")]
    offset: Option<u64>,
    #[command(flatten)]
    kind: KindArg,
    /// Only show what would be done.
    #[arg(long)]
    dry_run: bool,
}

impl MessageCommand {
    pub(super) fn changes(&self) -> bool {
        !matches!(self, Self::Show(_))
    }

    pub(super) async fn run(&self, client: &Client, json: bool, yes: bool) -> Result<String> {
        let (message, action) = match self {
            Self::Show(args) => return args.run(client, json).await,
            Self::Delete {
                message,
                with_earlier,
            } => return delete(client, message.target(), *with_earlier, json, yes).await,
            Self::Retry(message) => (message, HeadAction::Retry),
            Self::Release(message) => (message, HeadAction::Release),
            Self::DeadLetter(message) => (message, HeadAction::DeadLetter),
        };
        act(client, message.target(), &action, json, yes).await
    }
}

impl MessageArgs {
    fn target(&self) -> LaneTarget {
        let mut target = LaneTarget::default();
        (target.queue, target.kind) = (self.queue.clone(), self.kind.kind.clone());
        (target.lane, target.offset) = (self.lane.clone(), self.offset);
        (target.message_id, target.dry_run) = (self.id.clone(), self.dry_run);
        target
    }
}

async fn delete(
    client: &Client,
    target: LaneTarget,
    with_earlier: bool,
    json: bool,
    yes: bool,
) -> Result<String> {
    if !yes && !target.dry_run && terminal::is_interactive() {
        let mut preview = target.clone();
        preview.dry_run = true;
        let counted = client.delete_message(&preview, with_earlier).await?;
        // Otherwise the broker rejects the request, and says why.
        if counted.deleted == 1 || with_earlier {
            terminal::confirm(&format!("Delete {} of {:?}?", count(&counted), target.queue))?;
        }
    }
    shown(
        json,
        &client.delete_message(&target, with_earlier).await?,
        |deleted| {
            let verb = if deleted.dry_run {
                "would delete"
            } else {
                "deleted"
            };
            format!("{verb} {}\n", count(deleted))
        },
    )
}

fn count(deleted: &DeletedMessages) -> String {
    match deleted.deleted {
        ..=1 => "1 message".to_owned(),
        all => format!(
            "1 message and {} earlier one(s), {} of them unsettled",
            all - 1,
            deleted.pending
        ),
    }
}
