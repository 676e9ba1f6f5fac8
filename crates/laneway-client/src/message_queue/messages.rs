//! Sending, receiving, settling and peeking.

use std::time::Duration;

use laneway_wire::queues::{
    MessageState, Nack, NackRequest, PeekPage, ReceiptsRequest, ReceiveRequest, ReceiveResponse, SendMessage,
    SendRequest, SendResponse, SettleResponse, VisibilityChange, VisibilityRequest,
};

use super::MessageQueue;
use crate::ClientError;
use crate::path::push_query;

impl MessageQueue {
    /// Sends 1 to 100 messages. Each can fail alone, so check every result.
    pub async fn send(&self, messages: Vec<SendMessage>) -> Result<SendResponse, ClientError> {
        self.client
            .post(&self.path(&["messages"]), &SendRequest { messages })
            .await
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

    /// Lists up to `limit` messages in the order sent, without receiving them.
    pub async fn peek(
        &self,
        state: Option<MessageState>,
        limit: u32,
        cursor: Option<&str>,
    ) -> Result<PeekPage, ClientError> {
        self.client.get(&self.peek_path(state, limit, cursor)).await
    }

    pub(super) fn peek_path(&self, state: Option<MessageState>, limit: u32, cursor: Option<&str>) -> String {
        let mut path = self.path(&["messages"]);
        push_query(&mut path, "limit", &limit.to_string());
        if let Some(state) = state {
            push_query(&mut path, "state", state.as_str());
        }
        if let Some(cursor) = cursor {
            push_query(&mut path, "cursor", cursor);
        }
        path
    }
}
