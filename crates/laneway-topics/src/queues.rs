//! The message queues behind topics. Each project has a standard and a FIFO inbox, and a subscription gets a
//! backlog when it first needs one. They are in a project that no key can name.

use std::sync::{Arc, Weak};

use laneway_node::FeatureLevel;
use laneway_node::inspect::{BacklogOwner, TopicBacklogs};
use laneway_node::messages::{
    Controls, Error, Messages, NewMessage, NewQueue, Queue, QueueKey, QueuePatch, QueueRef, QueueType,
    ResourceId, SentMessage, TopicSource,
};

use crate::directory::topic_key;
use crate::topics::{Shared, Topics};
use crate::types::{Endpoint, Subscription, TopicRef};
use crate::validate::MESSAGE_BYTES_MAX;

const PROJECT_PREFIX: &str = Messages::TOPICS_PROJECT_PREFIX;
const QUEUE_BACKLOG_PREFIX: &str = "to-queue-";
const URL_BACKLOG_PREFIX: &str = "to-url-";

/// What one of these queues holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Holder {
    /// Published messages, each with all its subscribers.
    Inbox,
    /// The copies that a subscribed queue did not take at once.
    QueueBacklog(ResourceId),
    /// All copies for a URL.
    UrlBacklog(ResourceId),
}

impl Holder {
    pub(crate) fn backlog(subscription: &Subscription) -> Self {
        match subscription.endpoint {
            Endpoint::Queue(_) | Endpoint::LaneQueue(_) => Self::QueueBacklog(subscription.id),
            Endpoint::Url(_) => Self::UrlBacklog(subscription.id),
        }
    }

    /// The project whose topics the queue serves, and its role. `None` for a user's queue.
    pub(crate) fn of(queue: &Queue) -> Option<(&str, Self)> {
        let project = queue.project.strip_prefix(PROJECT_PREFIX)?;
        let id = |prefix| queue.name.strip_prefix(prefix)?.parse().ok();
        let backlog = id(QUEUE_BACKLOG_PREFIX)
            .map(Self::QueueBacklog)
            .or_else(|| id(URL_BACKLOG_PREFIX).map(Self::UrlBacklog));
        Some((project, backlog.unwrap_or(Self::Inbox)))
    }

    pub(crate) fn subscription(self) -> Option<ResourceId> {
        match self {
            Self::Inbox => None,
            Self::QueueBacklog(id) | Self::UrlBacklog(id) => Some(id),
        }
    }

    fn name(self, topic: &TopicRef) -> String {
        match self {
            Self::Inbox if topic.is_fifo() => "inbox.fifo".to_owned(),
            Self::Inbox => "inbox".to_owned(),
            Self::QueueBacklog(id) => format!("{QUEUE_BACKLOG_PREFIX}{id}"),
            Self::UrlBacklog(id) => format!("{URL_BACKLOG_PREFIX}{id}"),
        }
    }
}

/// Names backlogs in the node's warnings. It is weak because the topics own the node.
#[derive(Debug)]
pub(crate) struct Owners(pub(crate) Weak<Shared>);

impl TopicBacklogs for Owners {
    fn owner(&self, queue: &Queue) -> Option<BacklogOwner> {
        let (project, holder) = Holder::of(queue)?;
        let topics = Topics(self.0.upgrade()?);
        let directory = topics.directory();
        let subscription = &directory.subscription(project, holder.subscription()?)?.value;
        let has_implicit_queue = !subscription.settings.drops_failed_copies()
            && topics.0.node.feature_level() >= FeatureLevel::RELEASE_0_10;
        Some(BacklogOwner {
            project: project.to_owned(),
            topic: subscription.topic.name.clone(),
            has_dead_letter_queue: has_implicit_queue || subscription.settings.dead_letter_queue.is_some(),
        })
    }
}

fn holding_project(project: &str) -> String {
    format!("{PROJECT_PREFIX}{project}")
}

fn queue_type(topic: &TopicRef) -> QueueType {
    if topic.is_fifo() {
        QueueType::Fifo
    } else {
        QueueType::Standard
    }
}

pub(crate) fn as_source(topic: &TopicRef) -> TopicSource {
    TopicSource {
        project: topic.project.clone(),
        name: topic.name.clone(),
        key: topic_key(topic),
        queue_type: queue_type(topic),
    }
}

/// Unlike [`QueueRef::new`], this never takes the name for an id.
pub(crate) fn named(project: &str, name: &str) -> QueueRef {
    QueueRef {
        project: project.to_owned(),
        key: QueueKey::Name(name.to_owned()),
    }
}

impl Topics {
    /// The name of the queue that the broker has created for the topic's undeliverable copies.
    pub fn failed_copies_queue(&self, topic: &TopicRef) -> Option<String> {
        let queue = self.messages().failed_copies_queue(&as_source(topic))?;
        Some(queue.name.clone())
    }

    /// The inboxes and backlogs of all projects that this node knows.
    pub(crate) fn holding_queues(&self) -> Vec<Arc<Queue>> {
        self.messages()
            .local_queues(|queue| queue.project.starts_with(PROJECT_PREFIX))
    }

    /// The queue, if this node knows it.
    pub(crate) fn existing(&self, topic: &TopicRef, holder: Holder) -> Option<Arc<Queue>> {
        let queue = named(&holding_project(&topic.project), &holder.name(topic));
        self.messages().local_queue(&queue)
    }

    /// The queue, which is created if needed.
    pub(crate) async fn open(&self, topic: &TopicRef, holder: Holder) -> Result<Arc<Queue>, Error> {
        if let Some(queue) = self.existing(topic, holder) {
            return Ok(queue);
        }
        let new = NewQueue {
            project: holding_project(&topic.project),
            name: holder.name(topic),
            queue_type: queue_type(topic),
            settings: QueuePatch {
                // Retention would drop messages unseen. The backlog's worker gives up on them instead.
                retention_seconds: Some(u32::MAX),
                // Leaves room for the list of subscribers.
                message_bytes_max: Some(2 * MESSAGE_BYTES_MAX),
                ..QueuePatch::default()
            },
            ..NewQueue::default()
        };
        match Box::pin(self.messages().create_internal_queue(new, None)).await {
            Ok((queue, _)) => Ok(queue),
            // While a partition is down the outcome is unknown, although the others have the queue.
            Err(error) => self.existing(topic, holder).ok_or(error),
        }
    }

    pub(crate) async fn store(
        &self,
        queue: &Queue,
        messages: Vec<(NewMessage, Controls)>,
        key: Option<&str>,
    ) -> Result<Vec<Result<SentMessage, Error>>, Error> {
        self.messages().send(&QueueRef::from(queue), messages, key).await
    }
}
