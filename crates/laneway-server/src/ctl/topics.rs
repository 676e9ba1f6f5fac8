//! `laneway ctl topics`: topics and their subscriptions.

use anyhow::{Result, ensure};
use clap::builder::BoolishValueParser;
use clap::{Args, Subcommand};
use laneway_client::Client;
use laneway_client::wire::Given;
use laneway_client::wire::topics::{
    Filter, FilterScope, PublishMessage, Topic, TopicDedupScope, TopicRequest, TopicRetryPolicy,
    TopicSubscription, TopicSubscriptionRequest,
};
use serde::de::DeserializeOwned;

use super::queues::{Bodies, attribute};
use super::retry::random_id;
use super::table::Table;
use super::terminal::Exit;
use super::{deleted, shown};
use crate::flags;

#[derive(Debug, Subcommand)]
pub(super) enum TopicCommand {
    /// Create a topic. A name that ends in .fifo makes a FIFO topic.
    Create(Settings),
    /// List topics.
    List,
    /// Show a topic.
    Get(Name),
    /// Change a topic. Settings that are not named stay.
    Update(Settings),
    /// Delete a topic, its subscriptions and their backlogs.
    Delete(Name),
    /// Publish messages.
    #[command(
        after_help = "Example:\n  laneway ctl topics publish orders '{\"id\":7}' --attribute region=eu"
    )]
    Publish {
        /// Topic name.
        topic: String,
        #[command(flatten)]
        bodies: Bodies,
        /// The subject in the envelope.
        #[arg(long)]
        subject: Option<String>,
    },
    /// Manage the queues and URLs that get a topic's messages.
    #[command(subcommand, alias = "subscription")]
    Subscriptions(SubscriptionCommand),
}

#[derive(Debug, Args)]
pub(super) struct Name {
    /// Topic name.
    topic: String,
}

#[derive(Debug, Args)]
pub(super) struct Settings {
    /// Topic name.
    topic: String,
    /// Largest message, such as 256KiB.
    #[arg(long, value_name = "SIZE", value_parser = flags::bytes)]
    max_message_bytes: Option<u32>,
    /// FIFO: deduplicate by a hash of the body.
    #[arg(long, value_name = "BOOL", value_parser = BoolishValueParser::new())]
    content_dedup: Option<bool>,
    /// FIFO: deduplicate per topic or per group.
    #[arg(long, value_name = "SCOPE", value_parser = word::<TopicDedupScope>)]
    dedup_scope: Option<TopicDedupScope>,
    /// A tag; can be repeated. They replace all earlier tags.
    #[arg(long = "tag", value_name = "NAME=VALUE", value_parser = attribute)]
    tags: Vec<(String, String)>,
    /// Remove all tags.
    #[arg(long, conflicts_with = "tags")]
    no_tags: bool,
}

#[derive(Debug, Subcommand)]
pub(super) enum SubscriptionCommand {
    /// Subscribe a message queue, a lane queue or a URL.
    #[command(
        after_help = "Example:\n  laneway ctl topics subscriptions create orders billing --raw true --filter '{\"region\":[\"eu\"]}'"
    )]
    Create {
        /// Topic name.
        topic: String,
        /// The name of a queue, or an http or https URL.
        endpoint: String,
        /// The endpoint is a lane queue. A message's group is its lane.
        #[arg(long)]
        lane_queue: bool,
        #[command(flatten)]
        delivery: Delivery,
    },
    /// List a topic's subscriptions.
    List(Name),
    /// Show a subscription.
    Get(SubscriptionRef),
    /// Change a subscription. Settings that are not named stay.
    Update {
        #[command(flatten)]
        which: SubscriptionRef,
        #[command(flatten)]
        delivery: Delivery,
    },
    /// Delete a subscription and its backlog.
    Delete(SubscriptionRef),
}

#[derive(Debug, Args)]
pub(super) struct SubscriptionRef {
    /// Topic name.
    topic: String,
    /// Subscription id.
    id: String,
}

#[derive(Debug, Args)]
pub(super) struct Delivery {
    /// Deliver the message itself instead of a JSON envelope.
    #[arg(long, value_name = "BOOL", value_parser = BoolishValueParser::new())]
    raw: Option<bool>,
    /// Deliver only messages that match this filter policy.
    #[arg(long, value_name = "JSON", value_parser = filter)]
    filter: Option<Filter>,
    /// Apply the filter to attributes (the default) or to the body.
    #[arg(long, value_name = "SCOPE", value_parser = word::<FilterScope>)]
    filter_scope: Option<FilterScope>,
    /// Deliver every message.
    #[arg(long, conflicts_with = "filter")]
    no_filter: bool,
    /// Name of the queue that gets undeliverable messages.
    #[arg(long, value_name = "QUEUE")]
    dlq: Option<String>,
    /// Remove the --dlq. Undeliverable messages then go to the topic's own queue, TOPIC-dead.
    #[arg(long, conflicts_with = "dlq")]
    no_dlq: bool,
    /// URL: attempts after the first; 3 by default.
    #[arg(long, value_name = "COUNT")]
    retries: Option<u32>,
    /// URL: delay before the first retry; 20s by default.
    #[arg(long, value_name = "DURATION", value_parser = flags::seconds)]
    retry_delay: Option<u32>,
    /// URL: delay before the last retry.
    #[arg(long, value_name = "DURATION", value_parser = flags::seconds)]
    max_retry_delay: Option<u32>,
}

impl TopicCommand {
    pub(super) fn changes(&self) -> bool {
        !matches!(
            self,
            Self::List
                | Self::Get(_)
                | Self::Subscriptions(SubscriptionCommand::List(_) | SubscriptionCommand::Get(_))
        )
    }

    pub(super) fn question(&self) -> Option<String> {
        match self {
            Self::Delete(Name { topic }) => {
                Some(format!("Delete the topic {topic:?} with its subscriptions?"))
            }
            Self::Subscriptions(SubscriptionCommand::Delete(_)) => {
                Some("Delete this subscription with its backlog?".to_owned())
            }
            _ => None,
        }
    }

    pub(super) async fn run(&self, client: &Client, json: bool) -> Result<String> {
        let topic = match self {
            Self::Create(settings) => client.create_topic(&settings.request()).await?,
            Self::List => return shown(json, &client.topics().await?, |all| topics(all)),
            Self::Get(Name { topic }) => client.topic(topic).get().await?,
            Self::Update(settings) => client.topic(&settings.topic).update(&settings.request()).await?,
            Self::Delete(Name { topic }) => {
                client.topic(topic).delete().await?;
                return deleted(json, "name", topic);
            }
            Self::Publish {
                topic,
                bodies,
                subject,
            } => {
                let message = |body: String| {
                    let mut message = PublishMessage::new(body);
                    (message.subject, message.attributes) = (subject.clone(), bodies.attributes());
                    (message.group_id, message.dedup_id) = (bodies.group.clone(), bodies.dedup_id.clone());
                    message
                };
                let publish = async |batch: Vec<String>| {
                    let topic = client.with_request_id(&random_id()).topic(topic);
                    topic.publish(batch.into_iter().map(message).collect()).await
                };
                return bodies.send(json, publish).await;
            }
            Self::Subscriptions(command) => return command.run(client, json).await,
        };
        shown(json, &topic, |one| topics(std::slice::from_ref(one)))
    }
}

impl Settings {
    fn request(&self) -> TopicRequest {
        let mut request = TopicRequest::default();
        (request.name, request.max_message_bytes) = (Some(self.topic.clone()), self.max_message_bytes);
        (request.content_based_deduplication, request.dedup_scope) = (self.content_dedup, self.dedup_scope);
        request.tags = (self.no_tags || !self.tags.is_empty()).then(|| self.tags.iter().cloned().collect());
        request
    }
}

impl SubscriptionCommand {
    async fn run(&self, client: &Client, json: bool) -> Result<String> {
        let subscription = match self {
            Self::Create {
                topic,
                endpoint,
                lane_queue,
                delivery,
            } => {
                let mut request = delivery.request(None);
                if endpoint.contains("://") && !lane_queue {
                    request.url = Some(endpoint.clone());
                } else {
                    ensure!(
                        request.retry.is_absent(),
                        Exit::Usage("the retry options are for URLs")
                    );
                    request.lane_queue = lane_queue.then(|| endpoint.clone());
                    request.queue = (!lane_queue).then(|| endpoint.clone());
                }
                client.topic(topic).subscribe(&request).await?
            }
            Self::List(Name { topic }) => {
                return shown(json, &client.topic(topic).subscriptions().await?, |all| {
                    subscriptions(all)
                });
            }
            Self::Get(which) => client.topic(&which.topic).subscription(&which.id).await?,
            Self::Update { which, delivery } => {
                let topic = client.topic(&which.topic);
                let request = delivery.request(topic.subscription(&which.id).await?.retry);
                topic.update_subscription(&which.id, &request).await?
            }
            Self::Delete(which) => {
                client.topic(&which.topic).unsubscribe(&which.id).await?;
                return deleted(json, "id", &which.id);
            }
        };
        shown(json, &subscription, |one| {
            subscriptions(std::slice::from_ref(one))
        })
    }
}

impl Delivery {
    /// The API replaces a retry policy as a whole, so parts that no flag names come from `current`.
    fn request(&self, current: Option<TopicRetryPolicy>) -> TopicSubscriptionRequest {
        let mut retry = current.unwrap_or_default();
        retry.retries = self.retries.or(retry.retries);
        retry.delay = self.retry_delay.or(retry.delay);
        retry.max_delay = self
            .max_retry_delay
            .or_else(|| Some(retry.max_delay?.max(retry.delay?)));
        let mut request = TopicSubscriptionRequest::default();
        (request.raw, request.filter_scope) = (self.raw, self.filter_scope);
        request.filter = given(self.filter.clone(), self.no_filter);
        request.dead_letter_queue = given(self.dlq.clone(), self.no_dlq);
        request.retry = given((retry != current.unwrap_or_default()).then_some(retry), false);
        request
    }
}

fn given<T>(value: Option<T>, removes: bool) -> Given<T> {
    value.map_or(if removes { Given::Null } else { Given::Absent }, Given::Value)
}

fn word<T: DeserializeOwned>(text: &str) -> serde_json::Result<T> {
    serde_json::from_value(text.to_lowercase().into())
}

fn filter(text: &str) -> serde_json::Result<Filter> {
    serde_json::from_str(text)
}

fn topics(all: &[Topic]) -> String {
    let mut table = Table::new([
        "TOPIC",
        "TYPE",
        "SUBSCRIPTIONS",
        "MAX MESSAGE BYTES",
        "TAGS",
        "FAILED COPIES IN",
    ]);
    for topic in all {
        let tags: Vec<_> = topic
            .tags
            .iter()
            .map(|(name, value)| format!("{name}={value}"))
            .collect();
        table.whole_row([
            topic.name.clone(),
            topic.kind.as_str().to_owned(),
            topic.subscriptions.to_string(),
            topic.max_message_bytes.to_string(),
            tags.join(","),
            topic.failed_copies_queue.clone().unwrap_or_default(),
        ]);
    }
    table.to_string()
}

fn without_password(text: &str) -> String {
    match url::Url::parse(text) {
        Ok(mut url) if url.password().is_some() => url
            .set_password(Some("***"))
            .map_or_else(|()| "***".to_owned(), |()| url.into()),
        _ => text.to_owned(),
    }
}

fn subscriptions(all: &[TopicSubscription]) -> String {
    let mut table = Table::new(["ID", "ENDPOINT", "RAW", "BACKLOG", "DLQ", "FILTER", "LAST ERROR"]);
    for one in all {
        let url = one.url.as_deref().map(without_password);
        let lanes = one.lane_queue.as_ref().map(|name| format!("{name} (lane queue)"));
        let endpoint = one.queue.clone().or(lanes).or(url).unwrap_or_default();
        let scope = if one.filter_scope == FilterScope::Body {
            "body "
        } else {
            ""
        };
        let filter = one.filter.clone().map(serde_json::Value::Object);
        let last_error = one.last_error_at.as_ref().zip(one.last_error.as_ref());
        table.whole_row([
            one.id.clone(),
            format!("{endpoint}{}", if one.pending { " (not confirmed)" } else { "" }),
            one.raw.to_string(),
            one.backlog
                .map_or_else(|| "?".to_owned(), |count| count.to_string()),
            one.dead_letter_queue.clone().unwrap_or_default(),
            filter
                .map(|filter| format!("{scope}{filter}"))
                .unwrap_or_default(),
            last_error
                .map(|(at, error)| format!("{at} {error}"))
                .unwrap_or_default(),
        ]);
    }
    table.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listed_url_loses_only_its_password() {
        assert_eq!(
            without_password("https://me:secret@a.test/x?y"),
            "https://me:***@a.test/x?y"
        );
        assert_eq!(without_password("https://A.test"), "https://A.test");
    }
}
