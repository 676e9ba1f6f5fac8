//! Messages with job controls.

use laneway_wire::queues::{
    JobBatch, JobMessage, MessageState, PeekedJobPage, RescheduleRequest, Rescheduled, SendResponse,
};

use super::MessageQueue;
use crate::ClientError;

impl MessageQueue {
    /// Like [`Self::send`], with job controls. An invalid control fails the whole request, and nothing is
    /// stored.
    pub async fn send_jobs(&self, messages: Vec<JobMessage>) -> Result<SendResponse, ClientError> {
        let mut batch = JobBatch::default();
        batch.messages = messages;
        self.client.post(&self.path(&["messages"]), &batch).await
    }

    /// Deletes a waiting message. Fails with `in_flight` if it is being worked on, and with
    /// `message_not_found` if it is gone.
    pub async fn cancel(&self, message_id: &str) -> Result<(), ClientError> {
        self.client.delete(&self.path(&["messages", message_id])).await
    }

    /// Moves a waiting message to another time. Fails like [`Self::cancel`].
    pub async fn reschedule(
        &self,
        message_id: &str,
        to: &RescheduleRequest,
    ) -> Result<Rescheduled, ClientError> {
        self.client.patch(&self.path(&["messages", message_id]), to).await
    }

    /// Like [`Self::peek`], with each message's job controls and what it is waiting for.
    pub async fn peek_jobs(
        &self,
        state: Option<MessageState>,
        limit: u32,
        cursor: Option<&str>,
    ) -> Result<PeekedJobPage, ClientError> {
        self.client.get(&self.peek_path(state, limit, cursor)).await
    }
}
