//! The receive loop of one inbox or backlog on one node. It ends when the queue stays empty.

use std::sync::Arc;
use std::time::Duration;

use laneway_node::budget::Charge;
use laneway_node::memory::MemoryKind;
use laneway_node::messages::{
    Error, ErrorCode, Queue, QueueRef, Receipt, ReceiveRequest, ReceivedMessage, SettleAction, SettleError,
    SettleRequest,
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tracing::{debug, error};

use crate::dispatcher::{Outcome, Phase, reached};
use crate::queues::Holder;
use crate::record::Notification;
use crate::topics::Topics;

/// How long the messages of a node that died stay hidden.
const VISIBILITY_SECONDS: u32 = 10;
const EXTEND_INTERVAL: Duration = Duration::from_secs(3);

/// With the message that crosses it, a batch stays below the 16 MiB of a send even if JSON escapes every byte.
const BATCH_BYTES_MAX: u64 = 1 << 20;

const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(4);

pub(crate) struct Worker {
    topics: Topics,
    queue: Arc<Queue>,
    /// The project of the topics, not of the queue.
    project: String,
    holder: Holder,
    phase: watch::Receiver<Phase>,
    retries: Arc<Semaphore>,
}

/// Received messages, and what they use of the node's limits.
struct Batch {
    messages: Vec<ReceivedMessage>,
    _charge: Charge,
    _permit: Option<OwnedSemaphorePermit>,
}

impl Worker {
    pub(crate) fn new(
        topics: &Topics,
        queue: &Arc<Queue>,
        phase: &watch::Receiver<Phase>,
        retries: &Arc<Semaphore>,
    ) -> Option<Self> {
        let (project, holder) = Holder::of(queue)?;
        Some(Self {
            topics: topics.clone(),
            queue: Arc::clone(queue),
            project: project.to_owned(),
            holder,
            phase: phase.clone(),
            retries: Arc::clone(retries),
        })
    }

    pub(crate) async fn run(self: Arc<Self>) {
        let mut batches = JoinSet::new();
        tokio::select! {
            biased;
            () = reached(&self.phase, Phase::Stopping) => {}
            () = self.receive_until_idle(&mut batches) => {}
        }
        while batches.join_next().await.is_some() {}
    }

    /// Each task of `batches` returns whether it stalled.
    async fn receive_until_idle(self: &Arc<Self>, batches: &mut JoinSet<bool>) {
        let batches_max = match self.holder {
            Holder::Inbox | Holder::UrlBacklog(_) => 8,
            Holder::QueueBacklog(_) => 1,
        };
        let mut pause = Duration::ZERO;
        loop {
            while let Some(is_stalled) = if batches.len() >= batches_max || !pause.is_zero() {
                batches.join_next().await
            } else {
                batches.try_join_next()
            } {
                pause = match is_stalled {
                    Ok(false) => Duration::ZERO,
                    _ => (pause * 2).clamp(PAUSE_MIN, PAUSE_MAX),
                };
            }
            if !pause.is_zero() {
                sleep(pause).await;
            }
            match self.receive(!pause.is_zero()).await {
                Ok(batch) if !batch.messages.is_empty() => {
                    drop(batches.spawn(Arc::clone(self).process(batch)))
                }
                Ok(_) if batches.is_empty() => return,
                Ok(_) => {}
                Err(error) if error.code == ErrorCode::QueueNotFound => return,
                Err(error) => {
                    debug!(queue = self.queue.name, %error, "cannot receive for a topic");
                    sleep(PAUSE_MIN).await;
                }
            }
        }
    }

    /// A probe takes one message, to learn whether a stall is over.
    async fn receive(&self, is_probe: bool) -> Result<Batch, Error> {
        let options = &self.topics.0.options;
        let (mut messages_max, mut bytes_max, mut wait_seconds, mut permit) =
            (100, BATCH_BYTES_MAX, 10, None);
        match self.holder {
            Holder::Inbox => {}
            Holder::QueueBacklog(_) => {
                permit = Arc::clone(&self.retries).acquire_owned().await.ok();
                wait_seconds = 1;
            }
            Holder::UrlBacklog(id) => {
                let (requests, bytes) = options.outbound.room(&self.project, id).await;
                // A batch is settled when its slowest request ends, so it is small.
                messages_max = u32::try_from(requests).unwrap_or(u32::MAX).min(10);
                bytes_max = bytes_max.min(bytes);
            }
        }
        let request = ReceiveRequest {
            messages_max: if is_probe { 1 } else { messages_max },
            wait_seconds: Some(wait_seconds),
            visibility_seconds: Some(VISIBILITY_SECONDS),
            bytes_max: Some(bytes_max),
        };
        let queue = QueueRef::from(&*self.queue);
        let receive = Box::pin(self.topics.messages().receive(&queue, request, None));
        let (messages, charge) = options.budget.scope(receive).await;
        Ok(Batch {
            messages: messages?,
            _charge: charge,
            _permit: permit,
        })
    }

    async fn process(self: Arc<Self>, mut batch: Batch) -> bool {
        let (mut receipts, mut notifications) = (Vec::new(), Vec::new());
        for ReceivedMessage { message, receipt, .. } in std::mem::take(&mut batch.messages) {
            match Notification::decode(&message) {
                Ok(notification) => {
                    receipts.push(receipt);
                    notifications.push(notification);
                }
                // It stays in the queue, where a node that can read it may find it.
                Err(error) => error!(queue = self.queue.name, %error, "a published message is unreadable"),
            }
        }
        if receipts.is_empty() {
            return true;
        }
        let bytes = notifications.iter().map(Notification::memory_bytes).sum();
        let _decoded = self.topics.0.node.memory().charge(MemoryKind::Deliveries, bytes);
        let deliver = async {
            match self.holder.subscription() {
                None => {
                    self.topics
                        .fan_out(&self.project, &self.queue, &notifications)
                        .await
                }
                Some(id) => {
                    self.topics
                        .deliver_backlog(&self.project, id, &notifications)
                        .await
                }
            }
        };
        let outcome = tokio::select! {
            biased;
            outcome = Box::pin(deliver) => outcome,
            () = self.keep_hidden(&receipts) => Outcome::stalled(receipts.len()),
            () = reached(&self.phase, Phase::Cancelled) => Outcome::stalled(receipts.len()),
        };
        self.settle(receipts.into_iter().zip(outcome.actions).collect())
            .await;
        drop(batch);
        outcome.is_stalled
    }

    /// Extends the visibility timeout. Returns once that fails, because another worker may then have the messages.
    async fn keep_hidden(&self, receipts: &[Receipt]) {
        let action = SettleAction::Visibility {
            seconds: VISIBILITY_SECONDS,
        };
        loop {
            sleep(EXTEND_INTERVAL).await;
            let extensions = receipts
                .iter()
                .map(|receipt| (*receipt, action.clone()))
                .collect();
            if !self.settle(extensions).await {
                return;
            }
        }
    }

    /// Returns whether all were settled. It retries over a failover, because a lost ack means duplicates.
    async fn settle(&self, mut pending: Vec<(Receipt, SettleAction)>) -> bool {
        let (queue, started, mut is_complete) = (QueueRef::from(&*self.queue), Instant::now(), true);
        loop {
            let receipts = pending
                .iter()
                .map(|(receipt, action)| (receipt.to_string(), action.clone()));
            let request = SettleRequest {
                receipts: receipts.collect(),
                lenient: true,
            };
            let results = Box::pin(self.topics.messages().settle(&queue, request, None)).await;
            let failed = |error| vec![Err(SettleError::Failed(error)); pending.len()];
            let mut results = results.unwrap_or_else(failed).into_iter();
            pending.retain(|_| {
                let error = results.next().and_then(Result::err).map(Error::from);
                let is_retryable = error.as_ref().is_some_and(|error| error.code.is_retryable());
                is_complete &= error.is_none() || is_retryable;
                is_retryable
            });
            if pending.is_empty() || started.elapsed().as_secs() >= VISIBILITY_SECONDS.into() {
                return is_complete && pending.is_empty();
            }
            sleep(PAUSE_MIN).await;
        }
    }
}
