//! Webhook subscriptions.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use clap::{Args, Subcommand};
use laneway_client::Client;
use laneway_client::wire::queues::{SubscriptionDetails, SubscriptionPatch, SubscriptionSpec};

use crate::ctl::table::Table;
use crate::ctl::{deleted, shown};
use crate::flags;

#[derive(Debug, Subcommand)]
pub(crate) enum SubscriptionCommand {
    /// POST each message of a queue to a URL.
    Create {
        /// Queue name or id.
        queue: String,
        /// The receiver's http or https URL.
        endpoint: String,
        /// Most messages in flight; 10 by default.
        #[arg(long, value_name = "COUNT")]
        max_in_flight: Option<u32>,
        /// How long the receiver may take; 30s by default.
        #[arg(long, value_name = "DURATION", value_parser = flags::seconds)]
        delivery_timeout: Option<u32>,
        /// Signs deliveries with this secret.
        #[arg(long, env = "LANEWAY_WEBHOOK_SECRET", hide_env_values = true)]
        secret: Option<String>,
        /// Sends this secret header with each delivery. Repeat the flag, or give one header per line.
        #[arg(
            long = "header",
            value_name = "NAME: VALUE",
            env = "LANEWAY_WEBHOOK_HEADERS",
            hide_env_values = true
        )]
        headers: Vec<String>,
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
    /// End a failing subscription's pause and the backoff of its messages.
    Retry(SubscriptionRef),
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
    pub(super) fn queue(&self) -> &str {
        match self {
            Self::Create { queue, .. } | Self::List { queue } => queue,
            Self::Get(which)
            | Self::Pause(which)
            | Self::Resume(which)
            | Self::Retry(which)
            | Self::Delete(which) => &which.queue,
        }
    }

    pub(super) async fn run(&self, client: &Client, json: bool) -> Result<String> {
        let subscription = match self {
            Self::Create {
                queue,
                endpoint,
                max_in_flight,
                delivery_timeout,
                secret,
                headers,
            } => {
                let mut spec = SubscriptionSpec::new(endpoint);
                spec.max_in_flight = *max_in_flight;
                spec.timeout = *delivery_timeout;
                spec.secret.clone_from(secret);
                spec.headers = Some(parse_headers(headers)?).filter(|headers| !headers.is_empty());
                client.message_queue(queue).subscribe_with(&spec).await?
            }
            Self::List { queue } => {
                return shown(
                    json,
                    &client.message_queue(queue).list_subscription_details().await?,
                    |all| table(all),
                );
            }
            Self::Get(which) => {
                client
                    .message_queue(&which.queue)
                    .subscription_details(&which.id)
                    .await?
            }
            Self::Pause(which) | Self::Resume(which) => {
                let paused = Some(matches!(self, Self::Pause(_)));
                client
                    .message_queue(&which.queue)
                    .update_subscription(&which.id, &SubscriptionPatch { paused })
                    .await?
            }
            Self::Retry(SubscriptionRef { queue, id }) => {
                let retried = client.message_queue(queue).retry_subscription(id).await?;
                return shown(json, &retried, |retried| {
                    format!(
                        "retrying now; ended the backoff of {} message(s)\n",
                        retried.messages
                    )
                });
            }
            Self::Delete(SubscriptionRef { queue, id }) => {
                client.message_queue(queue).unsubscribe(id).await?;
                return deleted(json, "id", id);
            }
        };
        shown(json, &subscription, |one| table(std::slice::from_ref(one)))
    }
}

/// Clap would quote a bad value in its error, so this parses them afterwards.
fn parse_headers(flags: &[String]) -> Result<BTreeMap<String, String>> {
    let mut headers = BTreeMap::new();
    for line in flags
        .iter()
        .flat_map(|flag| flag.lines())
        .filter(|line| !line.trim().is_empty())
    {
        let (name, value) = line.split_once(':').context("write a header as 'Name: value'")?;
        ensure!(
            headers.insert(name.to_owned(), value.to_owned()).is_none(),
            "a header is given twice"
        );
    }
    Ok(headers)
}

fn table(all: &[SubscriptionDetails]) -> String {
    let mut table = Table::new([
        "ID",
        "STATE",
        "MAX IN FLIGHT",
        "TIMEOUT (S)",
        "SIGNED",
        "URL",
        "HEADERS",
        "FAILURES",
        "LAST ERROR",
    ]);
    for details in all {
        let subscription = &details.subscription;
        let last_error = details.last_error_at.as_ref().zip(details.last_error.as_ref());
        table.whole_row([
            subscription.id.clone(),
            if subscription.paused {
                "paused"
            } else {
                details.state.as_str()
            }
            .to_owned(),
            subscription.max_in_flight.to_string(),
            subscription.timeout.to_string(),
            subscription.signed.to_string(),
            subscription.url.clone(),
            details.header_names.join(","),
            details.consecutive_failures.to_string(),
            last_error
                .map(|(at, error)| format!("{at} {error}"))
                .unwrap_or_default(),
        ]);
    }
    table.to_string()
}
