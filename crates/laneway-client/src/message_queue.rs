//! Message queues (`/v1`).

mod groups;
mod messages;
mod redrives;
mod subscriptions;

use laneway_wire::queues::{PAGE_MAX, PurgeResponse, QueueInfo, QueueInfoPage, QueueSettings};
use laneway_wire::workflows::Job;
use serde::de::DeserializeOwned;

use crate::path::{push_given, push_query, push_segment};
use crate::worker::Recall;
use crate::{Client, ClientError};

const QUEUES: &str = "/v1/queues";

/// A handle to one message queue. The client's request id, if it has one, is sent as the idempotency key.
#[derive(Clone, Debug)]
pub struct MessageQueue {
    pub(crate) client: Client,
    pub(crate) path: String,
}

impl Client {
    /// Creates a message queue, or returns the existing one if its settings are the same.
    pub async fn declare_message_queue(&self, settings: &QueueSettings) -> Result<QueueInfo, ClientError> {
        self.post(QUEUES, settings).await
    }

    /// Lists all message queues by name, without their tags and SQS attributes.
    pub async fn describe_message_queues(&self) -> Result<Vec<QueueInfo>, ClientError> {
        let split = |page: QueueInfoPage| (page.queues, page.next_cursor);
        self.all_pages(QUEUES, split).await
    }

    /// A handle to the message queue with this name or id. It sends no request.
    pub fn message_queue(&self, queue: &str) -> MessageQueue {
        // URL normalization would remove these segments.
        let prefix = if matches!(queue, "" | "." | "..") {
            "name:"
        } else {
            ""
        };
        let mut path = QUEUES.to_owned();
        push_segment(&mut path, &format!("{prefix}{queue}"));
        MessageQueue {
            client: self.clone(),
            path,
        }
    }

    /// Reads a `/v1` list to its end. `split` returns a page's items and next cursor.
    pub(crate) async fn all_pages<Page: DeserializeOwned, Item>(
        &self,
        path: &str,
        split: fn(Page) -> (Vec<Item>, Option<String>),
    ) -> Result<Vec<Item>, ClientError> {
        let first_page = format!("{path}?limit={PAGE_MAX}");
        let (mut all, mut path) = (Vec::new(), first_page.clone());
        loop {
            let (items, cursor) = split(self.get(&path).await?);
            all.extend(items);
            let Some(cursor) = cursor else { return Ok(all) };
            path.clone_from(&first_page);
            push_query(&mut path, "cursor", &cursor);
        }
    }
}

impl MessageQueue {
    /// Reads all settings and counts.
    pub async fn describe(&self) -> Result<QueueInfo, ClientError> {
        self.client.get(&self.path).await
    }

    /// Changes the given settings, and keeps the others.
    pub async fn configure(&self, changes: &QueueSettings) -> Result<QueueInfo, ClientError> {
        if changes.paused == Some(true) {
            self.recall_prefetched_jobs().await;
        }
        self.client.patch(&self.path, changes).await
    }

    /// Deletes the queue and its messages.
    pub async fn delete(&self) -> Result<(), ClientError> {
        self.client.delete(&self.path).await
    }

    /// Deletes all messages and keeps the queue.
    pub async fn purge(&self) -> Result<PurgeResponse, ClientError> {
        self.recall_prefetched_jobs().await;
        self.client
            .post(&self.path(&["purge"]), &serde_json::Map::new())
            .await
    }

    /// Deletes the messages that wait only for a consumer, or also the delayed ones.
    pub async fn purge_waiting(&self, include_delayed: bool) -> Result<PurgeResponse, ClientError> {
        self.recall_prefetched_jobs().await;
        let path = format!(
            "{}/purge?onlyWaiting=true&includeDelayed={include_delayed}",
            self.path
        );
        self.client.post(&path, &serde_json::Map::new()).await
    }

    /// Reads the job that holds a unique key in this group.
    pub async fn unique_job(&self, key: &str, group: Option<&str>) -> Result<Job, ClientError> {
        let mut path = self.path(&["unique-job"]);
        push_given(&mut path, [("uniqueKey", Some(key)), ("groupId", group)]);
        self.client.get(&path).await
    }

    async fn recall_prefetched_jobs(&self) {
        let is_this = |queue: &str| self.client.message_queue(queue).path == self.path;
        Recall::before_change(|name| is_this(name) || is_this(&format!("name:{name}"))).await;
    }

    pub(crate) fn path(&self, segments: &[&str]) -> String {
        let mut path = self.path.clone();
        for segment in segments {
            push_segment(&mut path, segment);
        }
        path
    }
}
