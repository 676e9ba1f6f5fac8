//! A queue of either kind, as producers and workers name it.

use std::sync::Arc;
use std::time::Duration;

use laneway_wire::controls::LaneControlsPatch;
use laneway_wire::queues::QueueSettings;

use crate::failover::unique_id;
use crate::path::push_segment;
use crate::{Client, Cluster, LanewayError, MessageQueue};

/// A lane queue or a message queue of a [`Cluster`]. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Queue {
    pub(crate) cluster: Cluster,
    pub(crate) kind: Kind,
    pub(crate) name: Arc<str>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Lane,
    Message,
}

impl Cluster {
    /// The lane queue with this name. The first send creates it, or fails with `wrong_queue_kind` if a
    /// message queue has the name.
    pub fn lane_queue(&self, name: &str) -> Queue {
        self.queue(Kind::Lane, name)
    }

    /// The message queue with this name. Create it with [`crate::Client::declare_message_queue`].
    pub fn message_queue(&self, name: &str) -> Queue {
        self.queue(Kind::Message, name)
    }

    fn queue(&self, kind: Kind, name: &str) -> Queue {
        Queue {
            cluster: self.clone(),
            kind,
            name: name.into(),
        }
    }
}

impl Queue {
    /// The queue's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Whether it is a lane queue, whose messages have no attributes and no controls.
    pub fn is_lane_queue(&self) -> bool {
        self.kind == Kind::Lane
    }

    /// Stops deliveries to all workers. Sends go on, and so do the messages that workers already hold.
    pub async fn pause(&self) -> Result<(), LanewayError> {
        Box::pin(self.set_paused(true)).await
    }

    /// Ends a pause.
    pub async fn resume(&self) -> Result<(), LanewayError> {
        Box::pin(self.set_paused(false)).await
    }

    /// Deletes the waiting messages of a message queue, and returns how many. Those in flight go on. Those
    /// that wait for a time, a retry, a wake or a step stay, unless you `include_delayed`.
    pub async fn purge_waiting(&self, include_delayed: bool) -> Result<u64, LanewayError> {
        if self.kind == Kind::Lane {
            return Err(LanewayError::invalid(
                "only a message queue can purge what waits; use Client::purge",
            ));
        }
        let id = &unique_id();
        let purge = |client: Client| async move {
            self.at(&client.with_request_id(id))
                .purge_waiting(include_delayed)
                .await
        };
        Ok(self.cluster.request(purge).await?.purged)
    }

    async fn set_paused(&self, paused: bool) -> Result<(), LanewayError> {
        let set = |client: Client| async move {
            if self.kind == Kind::Lane {
                let mut patch = LaneControlsPatch::default();
                patch.paused = Some(paused);
                return client.set_lane_controls(&self.name, &patch).await.map(drop);
            }
            let mut settings = QueueSettings::default();
            settings.paused = Some(paused);
            self.at(&client).configure(&settings).await.map(drop)
        };
        self.cluster.request(set).await
    }

    /// This message queue at one node.
    pub(crate) fn at(&self, client: &Client) -> MessageQueue {
        client.message_queue(&format!("name:{}", self.name))
    }

    /// The path of one of a message queue's routes.
    pub(crate) fn path(&self, verb: &str) -> String {
        let mut path = String::from("/v1/queues");
        push_segment(&mut path, &format!("name:{}", self.name));
        push_segment(&mut path, verb);
        path
    }
}

/// Rounds up, so that nothing happens sooner than asked.
pub(crate) fn whole_seconds(duration: Duration) -> u32 {
    u32::try_from(duration.as_nanos().div_ceil(1_000_000_000)).unwrap_or(u32::MAX)
}
