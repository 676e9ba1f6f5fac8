//! Webhook subscriptions.

use anyhow::Result;
use clap::{Args, Subcommand};
use laneway_client::Client;
use laneway_client::wire::queues::{Subscription, SubscriptionRequest};

use crate::ctl::shown;
use crate::ctl::table::Table;
use crate::flags;

#[derive(Debug, Subcommand)]
pub(crate) enum SubscriptionCommand {
    /// POST each message of a queue to a URL.
    Create {
        /// Queue name or id.
        queue: String,
        /// The receiver's http or https URL.
        endpoint: String,
        /// Concurrent deliveries; 10 by default.
        #[arg(long, value_name = "COUNT")]
        max_in_flight: Option<u32>,
        /// How long the receiver may take; 30s by default.
        #[arg(long, value_name = "DURATION", value_parser = flags::seconds)]
        delivery_timeout: Option<u32>,
        /// Signs deliveries with this secret.
        #[arg(long, env = "LANEWAY_WEBHOOK_SECRET", hide_env_values = true)]
        secret: Option<String>,
    },
    /// List a queue's subscriptions.
    List {
        /// Queue name or id.
        queue: String,
    },
    /// Show a subscription.
    Get(SubscriptionRef),
    /// Stop deliveries.
    Pause(SubscriptionRef),
    /// Resume deliveries.
    Resume(SubscriptionRef),
    /// Delete a subscription. The queue keeps its messages.
    Delete(SubscriptionRef),
}

#[derive(Debug, Args)]
pub(crate) struct SubscriptionRef {
    /// Queue name or id.
    queue: String,
    /// Subscription id.
    id: String,
}

impl SubscriptionCommand {
    pub(super) async fn run(&self, client: &Client, json: bool) -> Result<String> {
        let subscription = match self {
            Self::Create {
                queue,
                endpoint,
                max_in_flight,
                delivery_timeout,
                secret,
            } => {
                let request = SubscriptionRequest {
                    url: endpoint.clone(),
                    max_in_flight: *max_in_flight,
                    timeout: *delivery_timeout,
                    secret: secret.clone(),
                };
                client.message_queue(queue).subscribe(&request).await?
            }
            Self::List { queue } => {
                return shown(json, &client.message_queue(queue).subscriptions().await?, |all| {
                    table(all)
                });
            }
            Self::Get(which) => client.message_queue(&which.queue).subscription(&which.id).await?,
            Self::Pause(which) | Self::Resume(which) => {
                let paused = matches!(self, Self::Pause(_));
                client
                    .message_queue(&which.queue)
                    .pause_subscription(&which.id, paused)
                    .await?
            }
            Self::Delete(SubscriptionRef { queue, id }) => {
                client.message_queue(queue).unsubscribe(id).await?;
                let deleted = serde_json::json!({ "id": id, "deleted": true });
                return shown(json, &deleted, |_| format!("{id} is deleted\n"));
            }
        };
        shown(json, &subscription, |one| table(std::slice::from_ref(one)))
    }
}

fn table(subscriptions: &[Subscription]) -> String {
    let mut table = Table::new(["ID", "STATE", "MAX IN FLIGHT", "TIMEOUT (S)", "SIGNED", "URL"]);
    for subscription in subscriptions {
        table.whole_row([
            subscription.id.clone(),
            if subscription.paused { "paused" } else { "active" }.to_owned(),
            subscription.max_in_flight.to_string(),
            subscription.timeout.to_string(),
            subscription.signed.to_string(),
            subscription.url.clone(),
        ]);
    }
    table.to_string()
}
