//! Moving messages out of a dead-letter queue.

use laneway_wire::dead_letters::RedriveDetails;
use laneway_wire::queues::{Redrive, RedriveOptions, RedrivePage};

use super::MessageQueue;
use crate::ClientError;

impl MessageQueue {
    /// Starts moving this dead-letter queue's messages in the background.
    pub async fn start_redrive_with(&self, options: &RedriveOptions) -> Result<Redrive, ClientError> {
        self.client.post(&self.path(&["redrives"]), options).await
    }

    /// Reads a redrive's progress, and what it is waiting for.
    pub async fn redrive_details(&self, id: &str) -> Result<RedriveDetails, ClientError> {
        self.client.get(&self.path(&["redrives", id])).await
    }

    /// Lists redrives, newest first.
    pub async fn redrives(&self) -> Result<Vec<Redrive>, ClientError> {
        let split = |page: RedrivePage| (page.redrives, page.next_cursor);
        self.client.all_pages(&self.path(&["redrives"]), split).await
    }

    /// Stops a redrive. Messages that it has moved stay moved.
    pub async fn cancel_redrive(&self, id: &str) -> Result<Redrive, ClientError> {
        self.client
            .post(&self.path(&["redrives", id, "cancel"]), &serde_json::Map::new())
            .await
    }
}
