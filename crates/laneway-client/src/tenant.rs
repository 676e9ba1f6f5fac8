//! Pausing, limiting and purging one tenant of a standard queue.

use std::time::Duration;

use laneway_wire::queues::{KeyLimits, Rate};

use crate::failover::unique_id;
use crate::handle::whole_seconds;
use crate::{Client, LanewayError, MessageQueue, Queue};

/// One group, or tenant, of a standard queue. From [`Queue::group`].
#[derive(Clone, Debug)]
pub struct QueueGroupHandle {
    queue: Queue,
    name: String,
}

impl Queue {
    /// The messages of a standard queue that were sent with this group. It sends no request.
    pub fn group(&self, name: &str) -> QueueGroupHandle {
        QueueGroupHandle {
            queue: self.clone(),
            name: name.to_owned(),
        }
    }
}

impl QueueGroupHandle {
    /// Stops this group's deliveries for a time, or with `None` until it is resumed. Sends go on, and so do
    /// the messages that workers already hold.
    pub async fn pause(&self, duration: Option<Duration>) -> Result<(), LanewayError> {
        let seconds = duration.map(whole_seconds);
        let pause = |client: Client| async move { self.at(&client).pause_group(&self.name, seconds).await };
        self.standard_queue()?.cluster.request(pause).await.map(drop)
    }

    /// Ends a pause.
    pub async fn resume(&self) -> Result<(), LanewayError> {
        let resume = |client: Client| async move { self.at(&client).resume_group(&self.name).await };
        self.standard_queue()?.cluster.request(resume).await.map(drop)
    }

    /// Gives this group a limit in place of the queue's `perKey`. With two `None`s, `perKey` applies again.
    pub async fn limit(&self, max_in_flight: Option<u32>, rate: Option<Rate>) -> Result<(), LanewayError> {
        let mut limit = KeyLimits::default();
        limit.max_in_flight = max_in_flight;
        limit.rate = rate;
        let set = |client: Client| async move { self.at(&client).limit_group(&self.name, limit).await };
        self.standard_queue()?.cluster.request(set).await.map(drop)
    }

    /// Deletes this group's messages that wait for a worker, and returns how many. Those in flight go on, and
    /// those that wait for a time, a retry, a wake or a step stay.
    pub async fn purge_waiting(&self) -> Result<u64, LanewayError> {
        let id = &unique_id();
        let purge = |client: Client| async move {
            self.at(&client.with_request_id(id)).purge_group(&self.name).await
        };
        Ok(self.standard_queue()?.cluster.request(purge).await?.purged)
    }

    fn at(&self, client: &Client) -> MessageQueue {
        self.queue.at(client)
    }

    fn standard_queue(&self) -> Result<&Queue, LanewayError> {
        if self.queue.is_lane_queue() {
            return Err(LanewayError::invalid(
                "only a standard message queue can pause, limit and purge one group",
            ));
        }
        Ok(&self.queue)
    }
}
