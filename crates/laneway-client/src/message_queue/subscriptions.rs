//! Webhook subscriptions.

use laneway_wire::queues::{
    SubscriptionDetails, SubscriptionDetailsPage, SubscriptionPatch, SubscriptionSpec,
};
use laneway_wire::stuck::SubscriptionRetry;

use super::MessageQueue;
use crate::ClientError;

impl MessageQueue {
    /// Makes the broker POST this queue's messages to a URL.
    pub async fn subscribe_with(&self, spec: &SubscriptionSpec) -> Result<SubscriptionDetails, ClientError> {
        self.client.post(&self.path(&["subscriptions"]), spec).await
    }

    /// Reads one subscription with the state of its deliveries.
    pub async fn subscription_details(&self, id: &str) -> Result<SubscriptionDetails, ClientError> {
        self.client.get(&self.path(&["subscriptions", id])).await
    }

    /// Lists subscriptions with the state of their deliveries, oldest first.
    pub async fn list_subscription_details(&self) -> Result<Vec<SubscriptionDetails>, ClientError> {
        let split = |page: SubscriptionDetailsPage| (page.subscriptions, page.next_cursor);
        self.client.all_pages(&self.path(&["subscriptions"]), split).await
    }

    /// Changes a subscription, and returns it with the state of its deliveries.
    pub async fn update_subscription(
        &self,
        id: &str,
        patch: &SubscriptionPatch,
    ) -> Result<SubscriptionDetails, ClientError> {
        self.client.patch(&self.path(&["subscriptions", id]), patch).await
    }

    /// Ends the pause of a failing subscription, and the backoff of the queue's messages.
    pub async fn retry_subscription(&self, id: &str) -> Result<SubscriptionRetry, ClientError> {
        let path = self.path(&["subscriptions", id, "retry"]);
        self.client.post(&path, &serde_json::Map::new()).await
    }

    /// Deletes a subscription. The queue keeps its messages.
    pub async fn unsubscribe(&self, id: &str) -> Result<(), ClientError> {
        self.client.delete(&self.path(&["subscriptions", id])).await
    }
}
