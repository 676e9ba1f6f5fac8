//! Methods of earlier releases that a newer one supersedes. Programs still call them, so they never change.

use laneway_wire::access::{ApiKey, AuditList, CreateKey, CreatedKey, KeyList};
use laneway_wire::controls::{Controls, ControlsPatch};
use laneway_wire::inspect::Letters;
use laneway_wire::queues::{
    MessageState, PeekPage, Queue, QueueDetails, QueueDetailsPage, QueuePage, QueueRequest, QueueSpec,
    Redrive, RedriveRequest, SendMessage, SendRequest, SendResponse, Subscription, SubscriptionPage,
    SubscriptionPatch, SubscriptionRequest, WithOnExhausted,
};
use laneway_wire::{DeadLetterList, FinalizeResponse, QueueDetail, ReplayDestination, ReplayResponse};

use crate::access::audit_path;
use crate::letters::page_path;
use crate::message_queue::QUEUES;
use crate::queue::queue_path;
use crate::redrive::replay_path;
use crate::{AuditQuery, Client, ClientError, DeadLetter, DeadLetterQuery, DeadLetterScope, MessageQueue};

/// # Superseded methods
///
/// These keep working. Each names the method that new code should call.
impl Client {
    /// Superseded by [`Self::issue_key`].
    pub async fn create_key(&self, key: &CreateKey) -> Result<CreatedKey, ClientError> {
        self.post("/v1/keys", key).await
    }

    /// Superseded by [`Self::key_details`].
    pub async fn keys(&self) -> Result<Vec<ApiKey>, ClientError> {
        self.all_pages("/v1/keys", |page: KeyList| (page.keys, page.next_cursor))
            .await
    }

    /// Superseded by [`Self::audit_page`].
    pub async fn audit(&self, query: &AuditQuery) -> Result<AuditList, ClientError> {
        self.get(&audit_path(query, None)).await
    }

    /// Superseded by [`Self::lane_controls`].
    pub async fn controls(&self, queue: &str) -> Result<Controls, ClientError> {
        self.get(&(queue_path(queue) + "/controls")).await
    }

    /// Superseded by [`Self::lane_controls`].
    pub async fn control_details(&self, queue: &str) -> Result<WithOnExhausted<Controls>, ClientError> {
        self.get(&(queue_path(queue) + "/controls")).await
    }

    /// Superseded by [`Self::set_lane_controls`].
    pub async fn set_controls(&self, queue: &str, patch: &ControlsPatch) -> Result<Controls, ClientError> {
        self.patch_controls(queue, patch, patch.retry_backoff_ms).await
    }

    /// Superseded by [`Self::set_lane_controls`].
    pub async fn set_controls_with(
        &self,
        queue: &str,
        patch: &WithOnExhausted<ControlsPatch>,
    ) -> Result<WithOnExhausted<Controls>, ClientError> {
        self.patch_controls(queue, patch, patch.settings.retry_backoff_ms)
            .await
    }

    /// Superseded by [`Self::letters_with_failures`].
    pub async fn letters(
        &self,
        kind: &str,
        queue: &str,
        cursor: Option<&str>,
    ) -> Result<Letters, ClientError> {
        self.get(&page_path(kind, queue, cursor)).await
    }

    /// Superseded by [`Self::dead_letters_in`].
    pub async fn dead_letters(
        &self,
        query: &DeadLetterQuery,
    ) -> Result<DeadLetterList<'static>, ClientError> {
        self.dead_letters_in(query, &DeadLetterScope::default()).await
    }

    /// Superseded by [`Self::replay_with`].
    pub async fn replay(
        &self,
        dead_letter: &DeadLetter,
        to: &ReplayDestination<'_>,
    ) -> Result<ReplayResponse<'static>, ClientError> {
        self.post(&replay_path(dead_letter), to).await
    }

    /// Superseded by [`Self::declare_message_queue`].
    pub async fn create_message_queue(&self, queue: &QueueRequest) -> Result<Queue, ClientError> {
        self.post(QUEUES, queue).await
    }

    /// Superseded by [`Self::declare_message_queue`].
    pub async fn create_message_queue_with(&self, queue: &QueueSpec) -> Result<QueueDetails, ClientError> {
        self.post(QUEUES, queue).await
    }

    /// Superseded by [`Self::describe_message_queues`].
    pub async fn message_queues(&self) -> Result<Vec<Queue>, ClientError> {
        self.all_pages(QUEUES, |page: QueuePage| (page.queues, page.next_cursor))
            .await
    }

    /// Superseded by [`Self::describe_message_queues`].
    pub async fn message_queue_details(&self) -> Result<Vec<QueueDetails>, ClientError> {
        let split = |page: QueueDetailsPage| (page.queues, page.next_cursor);
        self.all_pages(QUEUES, split).await
    }

    /// Superseded by [`Self::queue_with_lane_count`].
    pub async fn queue(&self, name: &str) -> Result<QueueDetail<'static>, ClientError> {
        self.get(&queue_path(name)).await
    }

    /// Superseded by [`Self::finalize_upgrade_with_notes`].
    pub async fn finalize_upgrade(&self) -> Result<FinalizeResponse, ClientError> {
        let level = self.finalize_upgrade_with_notes().await?.level;
        Ok(FinalizeResponse { level })
    }
}

/// # Superseded methods
///
/// These keep working. Each names the method that new code should call.
impl MessageQueue {
    /// Superseded by [`Self::describe`].
    pub async fn get(&self) -> Result<Queue, ClientError> {
        self.client.get(&self.path).await
    }

    /// Superseded by [`Self::describe`].
    pub async fn details(&self) -> Result<QueueDetails, ClientError> {
        self.client.get(&self.path).await
    }

    /// Superseded by [`Self::configure`].
    pub async fn update(&self, changes: &QueueRequest) -> Result<Queue, ClientError> {
        self.client.patch(&self.path, changes).await
    }

    /// Superseded by [`Self::configure`].
    pub async fn update_with(&self, changes: &QueueSpec) -> Result<QueueDetails, ClientError> {
        self.client.patch(&self.path, changes).await
    }

    /// Superseded by [`Self::send_jobs`]. Each message can fail alone, so check every result.
    pub async fn send(&self, messages: Vec<SendMessage>) -> Result<SendResponse, ClientError> {
        self.client
            .post(&self.path(&["messages"]), &SendRequest { messages })
            .await
    }

    /// Superseded by [`Self::peek_jobs`].
    pub async fn peek(
        &self,
        state: Option<MessageState>,
        limit: u32,
        cursor: Option<&str>,
    ) -> Result<PeekPage, ClientError> {
        self.client.get(&self.peek_path(state, limit, cursor)).await
    }

    /// Superseded by [`Self::start_redrive_with`]. Skips messages older than their destination's retention.
    pub async fn start_redrive(&self, request: &RedriveRequest) -> Result<Redrive, ClientError> {
        self.client.post(&self.path(&["redrives"]), request).await
    }

    /// Superseded by [`Self::redrive_details`].
    pub async fn redrive(&self, id: &str) -> Result<Redrive, ClientError> {
        self.client.get(&self.path(&["redrives", id])).await
    }

    /// Superseded by [`Self::subscribe_with`].
    pub async fn subscribe(&self, request: &SubscriptionRequest) -> Result<Subscription, ClientError> {
        self.client.post(&self.path(&["subscriptions"]), request).await
    }

    /// Superseded by [`Self::subscription_details`].
    pub async fn subscription(&self, id: &str) -> Result<Subscription, ClientError> {
        self.client.get(&self.path(&["subscriptions", id])).await
    }

    /// Superseded by [`Self::list_subscription_details`].
    pub async fn subscriptions(&self) -> Result<Vec<Subscription>, ClientError> {
        let split = |page: SubscriptionPage| (page.subscriptions, page.next_cursor);
        self.client.all_pages(&self.path(&["subscriptions"]), split).await
    }

    /// Superseded by [`Self::update_subscription`].
    pub async fn pause_subscription(&self, id: &str, paused: bool) -> Result<Subscription, ClientError> {
        let patch = SubscriptionPatch { paused: Some(paused) };
        self.client
            .patch(&self.path(&["subscriptions", id]), &patch)
            .await
    }
}
