//! Topics, which copy each message to the queues and URLs that subscribe to them.

use laneway_wire::queues::SendResponse;
use laneway_wire::topics::{
    PublishMessage, PublishRequest, Topic, TopicPage, TopicRequest, TopicSubscription, TopicSubscriptionPage,
    TopicSubscriptionRequest,
};

use crate::handle::{Kind, Queue};
use crate::path::push_segment;
use crate::{Client, ClientError};

const TOPICS: &str = "/v1/topics";

/// A handle to one topic. The client's request id, if it has one, is sent as the idempotency key.
#[derive(Clone, Debug)]
pub struct TopicHandle {
    client: Client,
    name: String,
}

impl Client {
    /// Creates a topic, or returns the existing one if it has the given settings.
    pub async fn create_topic(&self, topic: &TopicRequest) -> Result<Topic, ClientError> {
        self.post(TOPICS, topic).await
    }

    /// Lists all topics, by name.
    pub async fn topics(&self) -> Result<Vec<Topic>, ClientError> {
        let split = |page: TopicPage| (page.topics, page.next_cursor);
        self.all_pages(TOPICS, split).await
    }

    /// A handle to the topic with this name. It sends no request.
    pub fn topic(&self, name: &str) -> TopicHandle {
        TopicHandle {
            client: self.clone(),
            name: name.to_owned(),
        }
    }
}

impl TopicHandle {
    /// Reads the topic's settings.
    pub async fn get(&self) -> Result<Topic, ClientError> {
        self.client.get(&self.path(&[])).await
    }

    /// Changes the settings that `changes` names.
    pub async fn update(&self, changes: &TopicRequest) -> Result<Topic, ClientError> {
        self.client.patch(&self.path(&[]), changes).await
    }

    /// Deletes the topic, its subscriptions and their backlogs.
    pub async fn delete(&self) -> Result<(), ClientError> {
        self.client.delete(&self.path(&[])).await
    }

    /// Publishes 1 to 100 messages. Each can fail alone, so check every result.
    pub async fn publish(&self, messages: Vec<PublishMessage>) -> Result<SendResponse, ClientError> {
        let mut request = PublishRequest::default();
        request.messages = messages;
        self.client.post(&self.path(&["messages"]), &request).await
    }

    /// Subscribes a queue or a URL, or returns its subscription if that has the given settings.
    pub async fn subscribe(
        &self,
        request: &TopicSubscriptionRequest,
    ) -> Result<TopicSubscription, ClientError> {
        self.client.post(&self.path(&["subscriptions"]), request).await
    }

    /// Like [`Self::subscribe`], for a queue of either kind, which must exist. In a lane queue, a message's
    /// group is its lane.
    pub async fn subscribe_queue(
        &self,
        queue: &Queue,
        settings: &TopicSubscriptionRequest,
    ) -> Result<TopicSubscription, ClientError> {
        let mut request = settings.clone();
        match queue.kind {
            Kind::Lane => request.lane_queue = Some(queue.name.to_string()),
            Kind::Message => request.queue = Some(queue.name.to_string()),
        }
        self.subscribe(&request).await
    }

    /// Lists subscriptions, oldest first.
    pub async fn subscriptions(&self) -> Result<Vec<TopicSubscription>, ClientError> {
        let split = |page: TopicSubscriptionPage| (page.subscriptions, page.next_cursor);
        self.client.all_pages(&self.path(&["subscriptions"]), split).await
    }

    /// Reads one subscription.
    pub async fn subscription(&self, id: &str) -> Result<TopicSubscription, ClientError> {
        self.client.get(&self.path(&["subscriptions", id])).await
    }

    /// Changes the settings that `changes` names.
    pub async fn update_subscription(
        &self,
        id: &str,
        changes: &TopicSubscriptionRequest,
    ) -> Result<TopicSubscription, ClientError> {
        self.client
            .patch(&self.path(&["subscriptions", id]), changes)
            .await
    }

    /// Deletes a subscription and its backlog.
    pub async fn unsubscribe(&self, id: &str) -> Result<(), ClientError> {
        self.client.delete(&self.path(&["subscriptions", id])).await
    }

    fn path(&self, segments: &[&str]) -> String {
        let mut path = TOPICS.to_owned();
        push_segment(&mut path, &self.name);
        for segment in segments {
            push_segment(&mut path, segment);
        }
        path
    }
}
