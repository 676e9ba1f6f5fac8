//! Message queues (`/v1`).

mod details;
mod jobs;
mod messages;
mod redrives;
mod subscriptions;

use laneway_wire::queues::{PAGE_MAX, PurgeResponse, Queue, QueuePage, QueueRequest};
use serde::de::DeserializeOwned;

use crate::path::{push_query, push_segment};
use crate::{Client, ClientError};

const QUEUES: &str = "/v1/queues";

/// A handle to one message queue. The client's request id, if it has one, is sent as the idempotency key.
#[derive(Clone, Debug)]
pub struct MessageQueue {
    client: Client,
    path: String,
}

impl Client {
    /// Creates a message queue, or returns the existing one if its settings are the same.
    pub async fn create_message_queue(&self, queue: &QueueRequest) -> Result<Queue, ClientError> {
        self.post(QUEUES, queue).await
    }

    /// Lists all message queues, by name.
    pub async fn message_queues(&self) -> Result<Vec<Queue>, ClientError> {
        self.all_pages(QUEUES, |page: QueuePage| (page.queues, page.next_cursor))
            .await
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
    /// Reads the queue's settings and counts.
    pub async fn get(&self) -> Result<Queue, ClientError> {
        self.client.get(&self.path).await
    }

    /// Changes the settings that `changes` names.
    pub async fn update(&self, changes: &QueueRequest) -> Result<Queue, ClientError> {
        self.client.patch(&self.path, changes).await
    }

    /// Deletes the queue and its messages.
    pub async fn delete(&self) -> Result<(), ClientError> {
        self.client.delete(&self.path).await
    }

    /// Deletes all messages and keeps the queue.
    pub async fn purge(&self) -> Result<PurgeResponse, ClientError> {
        self.client
            .post(&self.path(&["purge"]), &serde_json::Map::new())
            .await
    }

    fn path(&self, segments: &[&str]) -> String {
        let mut path = self.path.clone();
        for segment in segments {
            push_segment(&mut path, segment);
        }
        path
    }
}
