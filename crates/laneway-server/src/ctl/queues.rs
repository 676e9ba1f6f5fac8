//! `laneway ctl queues`: one noun for lane queues and message queues.

mod lanes;
mod lookup;
mod messages;
mod redrive;
mod send;
mod settings;
mod subscriptions;

use anyhow::Result;
use clap::Subcommand;
use laneway_client::Client;
use laneway_client::wire::queues::{QueueRequest, QueueType};

use self::lookup::AnyQueue;
use self::messages::MessageCommand;
use self::redrive::RedriveCommand;
use self::settings::Settings;
use self::subscriptions::SubscriptionCommand;
use super::shown;

#[derive(Debug, Subcommand)]
pub(super) enum QueueCommand {
    /// List lane queues and message queues.
    List,
    /// Show a queue of either kind.
    Get(AnyQueue),
    /// Delete a queue of either kind, with its messages.
    Delete(AnyQueue),
    /// Create a message queue. A lane queue is created by its first push.
    #[command(after_help = "Example:\n  laneway ctl queues create jobs --dlq jobs-dead --max-receives 5")]
    Create {
        /// Queue name.
        name: String,
        /// standard (the default) or fifo.
        #[arg(long = "type", value_name = "TYPE")]
        kind: Option<QueueType>,
        #[command(flatten)]
        settings: Settings,
    },
    /// Change a message queue. Settings that are not named stay.
    Update {
        /// Queue name or id.
        queue: String,
        #[command(flatten)]
        settings: Settings,
    },
    /// Delete all messages of a message queue.
    Purge {
        /// Queue name or id.
        queue: String,
    },
    /// Send messages to a message queue.
    #[command(
        after_help = "Examples:\n  laneway ctl queues send jobs hello\n  laneway ctl queues send jobs < lines.txt"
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
            Self::List
                | Self::Get(_)
                | Self::Message(MessageCommand::Peek { .. })
                | Self::Redrive(RedriveCommand::Get { .. } | RedriveCommand::List { .. })
                | Self::Subscriptions(SubscriptionCommand::Get(_) | SubscriptionCommand::List { .. })
        )
    }

    pub(super) async fn run(&self, client: &Client, json: bool) -> Result<String> {
        match self {
            Self::List => lookup::list(client, json).await,
            Self::Get(which) => match which.message_queue(client).await? {
                Some(queue) => settings::show(client, &queue, json).await,
                None => lanes::get(client, &which.name, json).await,
            },
            Self::Delete(which) => match which.message_queue(client).await? {
                Some(queue) => {
                    client.message_queue(&queue.id).delete().await?;
                    shown(json, &queue, |queue| format!("{} is deleted\n", queue.name))
                }
                None => lanes::delete(client, &which.name, json).await,
            },
            Self::Create { name, kind, settings } => {
                let request = QueueRequest {
                    name: Some(name.clone()),
                    kind: *kind,
                    ..settings.request(None)?
                };
                settings::show(client, &client.create_message_queue(&request).await?, json).await
            }
            Self::Update { queue, settings } => {
                let queue = client.message_queue(queue);
                let request = settings.request(Some(&queue.get().await?))?;
                settings::show(client, &queue.update(&request).await?, json).await
            }
            Self::Purge { queue } => shown(json, &client.message_queue(queue).purge().await?, |response| {
                format!("deleted {} message(s)\n", response.purged)
            }),
            Self::Send(args) => args.run(client, json).await,
            Self::Message(command) => command.run(client, json).await,
            Self::Redrive(command) => command.run(client, json).await,
            Self::Subscriptions(command) => command.run(client, json).await,
        }
    }
}
