//! Reading and deleting queues and messages.

use laneway_wire::{
    DeleteQueueResponse, LaneQueuePage, MessageDetail, QueueDetail, QueueList, WithLaneCount,
};

use crate::path::{push_given, push_segment};
use crate::redrive::message_path;
use crate::{Client, ClientError};

impl Client {
    /// All queues with their counters.
    pub async fn queues(&self) -> Result<QueueList<'static>, ClientError> {
        self.get("/api/v1/resources/queues").await
    }

    /// One queue with its lanes, and whether their list is truncated. Fails with status 404 if there is none.
    pub async fn queue_with_lane_count(
        &self,
        name: &str,
    ) -> Result<WithLaneCount<QueueDetail<'static>>, ClientError> {
        self.get(&queue_path(name)).await
    }

    /// One queue with its totals and at most `limit` lanes, from 0 to 1,000. `cursor` is the previous page's
    /// `next_cursor`.
    pub async fn lane_queue_page(
        &self,
        name: &str,
        limit: u32,
        cursor: Option<&str>,
    ) -> Result<LaneQueuePage<'static>, ClientError> {
        let mut path = format!("{}?laneLimit={limit}", queue_path(name));
        push_given(&mut path, [("laneCursor", cursor)]);
        self.get(&path).await
    }

    /// Deletes a queue with its messages, groups and dead letters.
    pub async fn delete_queue(&self, name: &str) -> Result<DeleteQueueResponse<'static>, ClientError> {
        self.delete(&queue_path(name)).await
    }

    /// One message with all that is known of it; a refusal with status 404 when there is none.
    pub async fn message(
        &self,
        lane_id: &str,
        transaction_id: &str,
    ) -> Result<MessageDetail<'static>, ClientError> {
        self.get(&message_path(lane_id, transaction_id)).await
    }
}

pub(crate) fn queue_path(name: &str) -> String {
    let mut path = String::from("/api/v1/resources/queues");
    push_segment(&mut path, name);
    path
}
