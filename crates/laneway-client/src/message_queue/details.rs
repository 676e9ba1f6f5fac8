//! Message queues with all their settings, including parking, limits, expiry and encryption.

use laneway_wire::queues::{
    QueueDetails, QueueDetailsPage, QueueInfo, QueueInfoPage, QueueSettings, QueueSpec,
};

use super::{MessageQueue, QUEUES};
use crate::{Client, ClientError};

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

    /// Like [`Self::declare_message_queue`], with the settings of release 0.3.
    pub async fn create_message_queue_with(&self, queue: &QueueSpec) -> Result<QueueDetails, ClientError> {
        self.post(QUEUES, queue).await
    }

    /// Like [`Self::describe_message_queues`], with the settings of release 0.3.
    pub async fn message_queue_details(&self) -> Result<Vec<QueueDetails>, ClientError> {
        let split = |page: QueueDetailsPage| (page.queues, page.next_cursor);
        self.all_pages(QUEUES, split).await
    }
}

impl MessageQueue {
    /// Reads all settings and counts.
    pub async fn describe(&self) -> Result<QueueInfo, ClientError> {
        self.client.get(&self.path).await
    }

    /// Changes the given settings, and keeps the others.
    pub async fn configure(&self, changes: &QueueSettings) -> Result<QueueInfo, ClientError> {
        self.client.patch(&self.path, changes).await
    }

    /// Like [`Self::describe`], with the settings of release 0.3.
    pub async fn details(&self) -> Result<QueueDetails, ClientError> {
        self.client.get(&self.path).await
    }

    /// Like [`Self::configure`], with the settings of release 0.3.
    pub async fn update_with(&self, changes: &QueueSpec) -> Result<QueueDetails, ClientError> {
        self.client.patch(&self.path, changes).await
    }
}
