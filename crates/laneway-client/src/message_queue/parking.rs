//! Message queues with their option `onExhausted`.

use laneway_wire::queues::{Queue, QueueRequest, WithOnExhausted};

use super::{MessageQueue, QUEUES};
use crate::{Client, ClientError};

impl Client {
    /// Like [`Self::create_message_queue`], and can make a FIFO queue park.
    pub async fn create_message_queue_with(
        &self,
        queue: &WithOnExhausted<QueueRequest>,
    ) -> Result<WithOnExhausted<Queue>, ClientError> {
        self.post(QUEUES, queue).await
    }
}

impl MessageQueue {
    /// Like [`Self::get`], and tells whether a FIFO queue parks.
    pub async fn details(&self) -> Result<WithOnExhausted<Queue>, ClientError> {
        self.client.get(&self.path).await
    }

    /// Like [`Self::update`], and can switch parking on or off.
    pub async fn update_with(
        &self,
        changes: &WithOnExhausted<QueueRequest>,
    ) -> Result<WithOnExhausted<Queue>, ClientError> {
        self.client.patch(&self.path, changes).await
    }
}
