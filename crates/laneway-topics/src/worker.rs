//! The handler of the consumer of one inbox or backlog on one node. Each batch is one task.

use std::sync::Arc;

use laneway_node::budget::Charge;
use laneway_node::memory::MemoryKind;
use laneway_node::messages::consumer::{Credit, Handler, Options, Outcome, Task, Visibility};
use laneway_node::messages::{Message, Queue, ReceivedMessage};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tracing::error;

use crate::dead_letter::Mark;
use crate::queues::Holder;
use crate::record::Notification;
use crate::topics::Topics;

/// With the message that crosses it, a batch stays below the 16 MiB of a send even if JSON escapes every
/// byte.
const BATCH_BYTES_MAX: u64 = 1 << 20;

pub(crate) struct Worker {
    topics: Topics,
    queue: Arc<Queue>,
    /// The project of the topics, not of the queue.
    project: String,
    holder: Holder,
    retries: Arc<Semaphore>,
}

impl Worker {
    pub(crate) fn new(topics: &Topics, queue: &Arc<Queue>, retries: &Arc<Semaphore>) -> Option<Self> {
        let (project, holder) = Holder::of(queue)?;
        Some(Self {
            topics: topics.clone(),
            queue: Arc::clone(queue),
            project: project.to_owned(),
            holder,
            retries: Arc::clone(retries),
        })
    }

    pub(crate) fn options(&self) -> Options {
        Options {
            tasks_max: match self.holder {
                Holder::Inbox | Holder::UrlBacklog(_) => 8,
                Holder::QueueBacklog(_) => 1,
            },
            visibility: Visibility::Extended,
            ends_when_idle: true,
        }
    }

    async fn deliver(&self, batch: &[Notification]) -> Outcome {
        let Self { topics, project, .. } = self;
        match self.holder.subscription() {
            _ if batch.is_empty() => Outcome::stalled(0),
            None => Box::pin(topics.fan_out(project, &self.queue, batch)).await,
            Some(id) => Box::pin(topics.deliver_backlog(project, (id, &self.queue), batch)).await,
        }
    }

    /// `None` leaves the message in the queue, for a later attempt or for a node that can read it.
    async fn read(&self, message: &Message) -> Option<Notification> {
        if let Some(id) = self.holder.subscription()
            && let Some(mark) = Mark::of(message)
        {
            let subscription = Box::pin(self.topics.find_subscription(&self.project, id)).await;
            return Some(mark.replay(&*subscription.ok()??, message));
        }
        Notification::decode(message)
            .inspect_err(|error| error!(queue = self.queue.name, %error, "a published message is unreadable"))
            .ok()
    }
}

impl Handler for Worker {
    type Permit = Option<OwnedSemaphorePermit>;

    async fn credit(&self, _: u32) -> Credit<Self::Permit> {
        let mut credit = Credit {
            messages_max: 100,
            bytes_max: BATCH_BYTES_MAX,
            wait_seconds: 10,
            permit: None,
        };
        match self.holder {
            Holder::Inbox => {}
            Holder::QueueBacklog(_) => {
                credit.permit = Arc::clone(&self.retries).acquire_owned().await.ok();
                credit.wait_seconds = 1;
            }
            Holder::UrlBacklog(id) => {
                let (requests, bytes) = self.topics.0.options.outbound.room(&self.project, id).await;
                // A batch is settled when its slowest request ends, so it is small.
                credit.messages_max = u32::try_from(requests).unwrap_or(u32::MAX).min(10);
                credit.bytes_max = bytes.min(BATCH_BYTES_MAX);
            }
        }
        credit
    }

    async fn start(
        self: &Arc<Self>,
        batch: &mut Vec<ReceivedMessage>,
        permit: Self::Permit,
        charge: Charge,
    ) -> Vec<Task> {
        let (mut receipts, mut notifications) = (Vec::new(), Vec::new());
        for ReceivedMessage { message, receipt, .. } in batch.drain(..) {
            if let Some(notification) = self.read(&message).await {
                receipts.push(receipt);
                notifications.push(notification);
            }
        }
        let bytes = notifications.iter().map(Notification::memory_bytes).sum();
        let decoded = self.topics.0.node.memory().charge(MemoryKind::Deliveries, bytes);
        let worker = Arc::clone(self);
        let work = async move {
            let _held = (permit, charge, decoded);
            worker.deliver(&notifications).await
        };
        vec![Task::new(receipts, work)]
    }
}
