//! Sending, receiving, settling, rescheduling and peeking.

use std::time::Duration;

use laneway_wire::queues::{
    JobBatch, JobMessage, MessageState, Nack, NackRequest, PeekedJobPage, ReceiptsRequest, ReceiveRequest,
    ReceiveResponse, RescheduleRequest, Rescheduled, SendResponse, SettleResponse, VisibilityChange,
    VisibilityRequest,
};
use laneway_wire::workflows::{SendJobRequest, SendJobResponse};

use super::MessageQueue;
use crate::ClientError;
use crate::path::push_query;

impl MessageQueue {
    /// Sends 1 to 100 messages. Each can fail alone, so check every result. An invalid control fails the
    /// whole request, and nothing is stored.
    pub async fn send_messages(&self, messages: Vec<JobMessage>) -> Result<SendResponse, ClientError> {
        let mut batch = JobBatch::default();
        batch.messages = messages;
        self.client.post(&self.path(&["messages"]), &batch).await
    }

    /// Sends one named job, and waits for its end for up to its `wait_time`. The broker creates a missing
    /// queue if the key may.
    pub async fn send_named_job(&self, job: &SendJobRequest) -> Result<SendJobResponse, ClientError> {
        let wait = Duration::from_secs(job.wait_time.unwrap_or(0).into());
        self.client.post_waiting(&self.path(&["jobs"]), job, wait).await
    }

    /// Receives messages, and hides them until they are settled or their visibility timeout ends.
    pub async fn receive(&self, request: &ReceiveRequest) -> Result<ReceiveResponse, ClientError> {
        let wait = Duration::from_secs(request.wait_time.unwrap_or(0).into());
        self.client
            .post_waiting(&self.path(&["receive"]), request, wait)
            .await
    }

    /// Deletes received messages.
    pub async fn ack(&self, receipts: Vec<String>) -> Result<SettleResponse, ClientError> {
        self.client
            .post(&self.path(&["ack"]), &ReceiptsRequest { receipts })
            .await
    }

    /// Fails received messages, so that they are retried or dead-lettered.
    pub async fn nack(&self, receipts: Vec<Nack>) -> Result<SettleResponse, ClientError> {
        self.client
            .post(&self.path(&["nack"]), &NackRequest { receipts })
            .await
    }

    /// Returns received messages without counting the receive.
    pub async fn release(&self, receipts: Vec<String>) -> Result<SettleResponse, ClientError> {
        self.client
            .post(&self.path(&["release"]), &ReceiptsRequest { receipts })
            .await
    }

    /// Sets new visibility timeouts, counted from now.
    pub async fn change_visibility(
        &self,
        receipts: Vec<VisibilityChange>,
    ) -> Result<SettleResponse, ClientError> {
        self.client
            .post(&self.path(&["visibility"]), &VisibilityRequest { receipts })
            .await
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

    /// Lists up to `limit` messages in the order sent, without receiving them.
    pub async fn peek_jobs(
        &self,
        state: Option<MessageState>,
        limit: u32,
        cursor: Option<&str>,
    ) -> Result<PeekedJobPage, ClientError> {
        let mut path = self.path(&["messages"]);
        push_query(&mut path, "limit", &limit.to_string());
        if let Some(state) = state {
            push_query(&mut path, "state", state.as_str());
        }
        if let Some(cursor) = cursor {
            push_query(&mut path, "cursor", cursor);
        }
        self.client.get(&path).await
    }
}
