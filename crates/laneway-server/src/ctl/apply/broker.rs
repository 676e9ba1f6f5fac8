//! Reads a broker's resources in the shape of a file, and carries out changes.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, anyhow, ensure};
use laneway_client::wire::queues::QueueInfo;
use laneway_client::wire::queues::SubscriptionPatch;
use laneway_client::wire::{ConfigureRequest, QueueOptionsPatch, QueueRow};
use laneway_client::{Client, ClientError};
use laneway_node::FeatureLevel;
use laneway_node::messages::DEFAULT_PROJECT;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::definitions::{CONTROLS, Definitions, Fields, Key, Kind, fields_of, take};
use super::group_limits;
use super::plan::{Action, Change};
use super::secrets::HIDDEN;

/// The fields of responses that are not settings.
#[rustfmt::skip]
const READ_ONLY: [&str; 18] = [
    "id", "createdAt", "updatedAt", "approximate", "jobs", "queueId", "signed", "subscriptions",
    "topic", "backlog", "lastError", "lastErrorAt", "lastRunAt", "lastManualRunAt", "nextRuns",
    "failedJobsQueue", "failedCopiesQueue", "dropsFailedCopies",
];

#[derive(Default)]
pub(super) struct Live {
    pub(super) resources: BTreeMap<Key, Resource>,
    /// Further subscriptions to the same URL, which a file cannot have.
    pub(super) duplicates: Vec<(Key, Resource)>,
    /// Each dead-letter queue that the broker made, after the queue or topic that it serves.
    pub(super) implicit_queues: Vec<(Key, Key)>,
    /// Lane queues and groups that a file cannot name.
    pub(super) left_out: BTreeSet<String>,
    /// The names of message queues by their ids.
    names: BTreeMap<String, String>,
}

pub(super) struct Resource {
    /// Without nulls.
    pub(super) fields: Fields,
    pub(super) id: String,
    pub(super) messages: Option<u64>,
}

/// Reads what applying `definitions` depends on, so that a key needs no other permissions. Without them it
/// reads everything.
pub(super) async fn read(client: &Client, definitions: Option<&Definitions>, prunes: bool) -> Result<Live> {
    let all = || {
        definitions
            .into_iter()
            .flat_map(|definitions| definitions.resources.keys())
    };
    let needs = |kind: Kind| definitions.is_none() || prunes || all().any(|key| key.kind == kind);
    let has = |kind: Kind, name: &str| {
        definitions.is_none_or(|file| file.resources.contains_key(&Key::top_level(kind, name)))
    };
    let mut live = Live::default();
    let queues = client.describe_message_queues().await?;
    live.names = queues
        .iter()
        .map(|queue| (queue.id.clone(), queue.name.clone()))
        .collect();
    let needs_webhooks = needs(Kind::Webhook);
    for queue in &queues {
        let messages = queue
            .approximate
            .as_ref()
            .map(|counts| counts.visible + counts.in_flight + counts.delayed);
        let fields = queue_fields(client, definitions, queue).await?;
        live.add(Kind::Queue, "", fields, messages)?;
        if let Some(dead) = &queue.failed_jobs_queue {
            let pair = [&queue.name, dead].map(|name| Key::top_level(Kind::Queue, name));
            live.implicit_queues.push(pair.into());
        }
        if needs_webhooks && has(Kind::Queue, &queue.name) {
            live.add_webhooks(client, &queue.name).await?;
        }
    }
    let mut in_file = definitions.into_iter().flat_map(|file| &file.resources);
    if needs(Kind::LaneQueue)
        || in_file.any(|(key, one)| key.kind == Kind::Schedule || one.fields.contains_key("laneQueue"))
    {
        let queues = lane_queues(client, all().any(|key| key.kind == Kind::LaneQueue)).await?;
        live.add_lane_queues(
            client,
            queues,
            |name| has(Kind::LaneQueue, name),
            needs(Kind::GroupRate),
        )
        .await?;
    }
    if needs(Kind::Topic) {
        live.add_topics(client, |name| has(Kind::Topic, name)).await?;
    }
    if needs(Kind::Schedule) {
        for schedule in client.schedules().await? {
            let name = &schedule.name;
            ensure!(
                !schedule.message_hidden || !has(Kind::Schedule, name),
                "this key or node cannot read the message of the schedule {name:?}"
            );
            live.add(Kind::Schedule, "", fields_of(&schedule), None)?;
        }
    }
    Ok(live)
}

/// A list of queues lacks their tags, SQS attributes and group limits, so a queue may be read again.
async fn queue_fields(
    client: &Client,
    definitions: Option<&Definitions>,
    listed: &QueueInfo,
) -> Result<Fields> {
    let name = &listed.name;
    let needs_all = definitions.is_none_or(|file| {
        let given = file.resources.get(&Key::top_level(Kind::Queue, name));
        given.is_some_and(|given| {
            ["tags", "sqsAttributes", group_limits::FIELD]
                .iter()
                .any(|name| given.fields.contains_key(*name))
        })
    });
    if !needs_all {
        return Ok(fields_of(listed));
    }
    let details = unless_deleted(client.message_queue(&by_name(name)).describe().await)?;
    Ok(details.map_or_else(|| fields_of(listed), |details| fields_of(&details)))
}

/// A resource may be deleted, or expire, after the list was read.
fn unless_deleted<T>(read: Result<T, ClientError>) -> Result<Option<T>, ClientError> {
    match read {
        Err(ClientError::Refused(refusal)) if refusal.status == 404 => Ok(None),
        read => read.map(Some),
    }
}

async fn lane_queues(client: &Client, are_in_file: bool) -> Result<Vec<QueueRow<'static>>> {
    match client.queues().await {
        Err(ClientError::Refused(refusal))
            if refusal.status == 403 && client.me().await?.project != DEFAULT_PROJECT =>
        {
            ensure!(
                !are_in_file,
                "the file has laneQueues, which only the default project can have"
            );
            Ok(Vec::new())
        }
        list => Ok(list?.queues),
    }
}

impl Live {
    /// The API also names a dead-letter queue by its id, or as `name:NAME`.
    pub(super) fn name_dead_letter_queue(&self, fields: &mut Fields) {
        let target = fields
            .get_mut("redrive")
            .and_then(|policy| policy.get_mut("deadLetterQueue"));
        if let Some(Value::String(target)) = target {
            let name = self.names.get(target).map(String::as_str);
            *target = name
                .unwrap_or_else(|| target.trim_start_matches("name:"))
                .to_owned();
        }
    }

    fn add(&mut self, kind: Kind, parent: &str, mut fields: Fields, messages: Option<u64>) -> Result<()> {
        let id = take(&mut fields, &READ_ONLY).remove("id").unwrap_or_default();
        let id = id.as_str().unwrap_or_default().to_owned();
        fields.retain(|name, value| !value.is_null() && (name != "pending" || *value == true));
        // The pause that a retry has asked for ends by itself, so it is no setting.
        if fields.remove("pauseReason").is_some() {
            fields.remove("pausedUntil");
            fields.insert("paused".to_owned(), false.into());
        }
        // SNS accepts a delivery policy for a queue, where it has no effect and `retry` is refused.
        if kind == Kind::Subscription && !fields.contains_key("url") {
            fields.remove("retry");
        }
        self.name_dead_letter_queue(&mut fields);
        ensure!(
            !fields
                .get("url")
                .and_then(Value::as_str)
                .is_some_and(|url| url.ends_with(HIDDEN)),
            "this key may not manage subscriptions, so it cannot read the URLs of {parent:?}"
        );
        let resource = Resource { fields, id, messages };
        match self
            .resources
            .entry(Key::of(kind, parent, &resource.fields).map_err(|problem| anyhow!(problem))?)
        {
            Entry::Occupied(first) => self.duplicates.push((first.key().clone(), resource)),
            Entry::Vacant(entry) => drop(entry.insert(resource)),
        }
        Ok(())
    }

    /// Reads the subscriptions only of the topics that are `wanted`.
    async fn add_topics(&mut self, client: &Client, wanted: impl Fn(&str) -> bool) -> Result<()> {
        for topic in client.topics().await? {
            self.add(Kind::Topic, "", fields_of(&topic), None)?;
            if let Some(dead) = &topic.failed_copies_queue {
                let source = Key::top_level(Kind::Topic, &topic.name);
                self.implicit_queues
                    .push((source, Key::top_level(Kind::Queue, dead)));
            }
            if topic.subscriptions > 0 && wanted(&topic.name) {
                let subscriptions = unless_deleted(client.topic(&topic.name).subscriptions().await)?;
                for one in subscriptions.unwrap_or_default() {
                    self.add(Kind::Subscription, &topic.name, fields_of(&one), one.backlog)?;
                }
            }
        }
        Ok(())
    }

    async fn add_webhooks(&mut self, client: &Client, queue: &str) -> Result<()> {
        let webhooks = client
            .message_queue(&by_name(queue))
            .list_subscription_details()
            .await;
        for one in unless_deleted(webhooks)?.unwrap_or_default() {
            let mut fields = fields_of(&one.subscription);
            if one.subscription.signed {
                fields.insert("secret".to_owned(), HIDDEN.into());
            }
            if !one.header_names.is_empty() {
                let headers = one.header_names.into_iter().map(|name| (name, HIDDEN));
                fields.insert("headers".to_owned(), headers.collect());
            }
            self.add(Kind::Webhook, queue, fields, None)?;
        }
        Ok(())
    }

    /// A push can create a lane queue or group whose name is empty, `.` or `..`, which a file cannot have.
    fn admits(&mut self, name: &str) -> bool {
        let fits = !matches!(name, "" | "." | "..");
        if !fits {
            self.left_out.insert(name.to_owned());
        }
        fits
    }

    async fn add_lane_queues(
        &mut self,
        client: &Client,
        queues: Vec<QueueRow<'_>>,
        is_wanted: impl Fn(&str) -> bool,
        needs_rates: bool,
    ) -> Result<()> {
        let needs_rates = needs_rates && !queues.is_empty();
        for queue in queues {
            if !self.admits(&queue.name) {
                continue;
            }
            let mut fields = fields_of(&queue.options);
            if is_wanted(&queue.name)
                && let Some(controls) = unless_deleted(client.lane_controls(&queue.name).await)?
            {
                fields.extend(take(&mut fields_of(&controls), &CONTROLS));
            }
            fields.insert("name".to_owned(), queue.name.into());
            self.add(Kind::LaneQueue, "", fields, Some(queue.messages.total))?;
        }
        if needs_rates {
            for one in client.group_rates().await?.rates {
                if is_wanted(&one.queue) && self.admits(&one.queue) && self.admits(&one.consumer_group) {
                    let fields =
                        fields_of(&serde_json::json!({"name": one.consumer_group, "rate": one.rate}));
                    self.add(Kind::GroupRate, &one.queue, fields, None)?;
                }
            }
        }
        Ok(())
    }
}

pub(super) async fn write(client: &Client, change: &Change) -> Result<()> {
    let (Key { kind, parent, name }, id) = (&change.key, &change.id);
    let mut fields = change.request.clone();
    let target = fields
        .get_mut("redrive")
        .and_then(|policy| policy.get_mut("deadLetterQueue"));
    if let Some(Value::String(target)) = target {
        *target = by_name(target);
    }
    match (kind, change.action) {
        // An empty implicit dead-letter queue has gone with its source.
        (Kind::Queue, Action::Delete) => drop(unless_deleted(client.message_queue(id).delete().await)?),
        (Kind::Queue, _) => write_queue(client, change, fields).await?,
        (Kind::LaneQueue, Action::Delete) => drop(client.delete_queue(name).await?),
        (Kind::LaneQueue, _) => {
            let (controls, options) = (take(&mut fields, &CONTROLS), Value::Object(fields));
            let configure = ConfigureRequest {
                queue: name.as_str().into(),
                options: QueueOptionsPatch::deserialize(&options)?,
                mode: Some("merge".into()),
                ..ConfigureRequest::default()
            };
            client.configure(&configure).await?;
            if !controls.is_empty() {
                client.set_lane_controls(name, &request(controls)?).await?;
            }
        }
        (Kind::Topic, Action::Create) => drop(client.create_topic(&request(fields)?).await?),
        (Kind::Topic, Action::Delete) => client.topic(name).delete().await?,
        (Kind::Topic, _) => drop(client.topic(name).update(&request(fields)?).await?),
        (Kind::Webhook, action) => {
            let (queue, paused) = (client.message_queue(&by_name(parent)), fields.remove("paused"));
            let paused = paused == Some(true.into());
            if action == Action::Update {
                let patch = SubscriptionPatch { paused: Some(paused) };
                queue.update_subscription(id, &patch).await?;
            } else if action != Action::Delete {
                // The old webhook stays if the broker rejects the new one.
                create_webhook(client, parent, fields, paused).await?;
            }
            if matches!(action, Action::Replace | Action::Delete) {
                queue.unsubscribe(id).await?;
            }
        }
        (Kind::GroupRate, _) => {
            let rate = serde_json::from_value(fields.remove("rate").unwrap_or_default())?;
            client.set_group_rate(name, parent, rate).await?;
        }
        (Kind::Subscription, Action::Create) => {
            drop(client.topic(parent).subscribe(&request(fields)?).await?)
        }
        (Kind::Subscription, Action::Delete) => client.topic(parent).unsubscribe(id).await?,
        (Kind::Subscription, _) => drop(
            client
                .topic(parent)
                .update_subscription(id, &request(fields)?)
                .await?,
        ),
        (Kind::Schedule, Action::Delete) => client.delete_schedule(name).await?,
        (Kind::Schedule, _) => {
            fields.remove("name");
            client.put_schedule(name, &request(fields)?).await?;
        }
    }
    Ok(())
}

async fn create_webhook(client: &Client, queue: &str, mut fields: Fields, paused: bool) -> Result<()> {
    // Below this level a webhook delivers from its creation until it is paused.
    let level = FeatureLevel::RELEASE_0_10.0;
    if paused
        && !client
            .features()
            .await
            .is_ok_and(|features| features.level < level)
    {
        fields.insert("paused".to_owned(), true.into());
    }
    let queue = client.message_queue(&by_name(queue));
    let created = queue.subscribe_with(&request(fields)?).await?.subscription;
    if paused && !created.paused {
        let patch = SubscriptionPatch { paused: Some(true) };
        queue.update_subscription(&created.id, &patch).await?;
    }
    Ok(())
}

async fn write_queue(client: &Client, change: &Change, mut fields: Fields) -> Result<()> {
    let limits = fields.remove(group_limits::FIELD);
    let mut id = change.id.clone();
    if change.action == Action::Create {
        id = client.declare_message_queue(&request(fields)?).await?.id;
    } else if !fields.is_empty() {
        client.message_queue(&id).configure(&request(fields)?).await?;
    }
    group_limits::write(&client.message_queue(&id), limits).await
}

/// Keeps a name that looks like an id from being taken for one.
fn by_name(queue: &str) -> String {
    format!("name:{queue}")
}

fn request<T: DeserializeOwned>(fields: Fields) -> serde_json::Result<T> {
    serde_json::from_value(Value::Object(fields))
}
