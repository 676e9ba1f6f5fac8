//! A queue of either kind, as producers and workers name it.

use std::sync::Arc;
use std::time::Duration;

use crate::Cluster;
use crate::path::push_segment;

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
