//! Message queues with all their settings, including parking, limits, expiry and encryption.

use laneway_wire::queues::{QueueDetails, QueueDetailsPage, QueueSpec};

use super::{MessageQueue, QUEUES};
use crate::{Client, ClientError};

impl Client {
    /// Like [`Self::create_message_queue`], with all settings.
    pub async fn create_message_queue_with(&self, queue: &QueueSpec) -> Result<QueueDetails, ClientError> {
        self.post(QUEUES, queue).await
    }

    /// Like [`Self::message_queues`], with all settings.
    pub async fn message_queue_details(&self) -> Result<Vec<QueueDetails>, ClientError> {
        let split = |page: QueueDetailsPage| (page.queues, page.next_cursor);
        self.all_pages(QUEUES, split).await
    }
}

impl MessageQueue {
    /// Like [`Self::get`], with all settings and the counts of each priority.
    pub async fn details(&self) -> Result<QueueDetails, ClientError> {
        self.client.get(&self.path).await
    }

    /// Like [`Self::update`], with all settings.
    pub async fn update_with(&self, changes: &QueueSpec) -> Result<QueueDetails, ClientError> {
        self.client.patch(&self.path, changes).await
    }
}
