//! The delivery loop of one subscription: wait for credit, receive, send, settle.

use std::sync::Arc;
use std::time::Duration;

use laneway_node::Node;
use laneway_node::messages::{
    Error, ErrorCode, Message, Queue, QueueRef, QueueType, ReceiveRequest, ReceivedMessage, SettleAction,
    SettleRequest, Subscription,
};
use laneway_node::spans::Stage;
use ring::hmac;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tracing::{debug, error};

use crate::headers;
use crate::secret::SecretCipher;
use crate::sender::Sender;

const BATCH_MAX: usize = 100;
const LONG_POLL_SECONDS: u32 = 20;

/// A message stays invisible this much longer than its request may take, which leaves time to settle it.
const VISIBILITY_MARGIN_SECONDS: u32 = 10;

/// Limit of each wait between receiving a message and sending it.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(2);

/// The least time that a failed step takes. Otherwise a dead endpoint on a queue without backoff would be a busy loop.
const FAILURE_PAUSE: Duration = Duration::from_millis(250);

pub(crate) struct Worker {
    pub(crate) node: Node,
    pub(crate) sender: Sender,
    /// Shared by the node's workers.
    pub(crate) requests: Arc<Semaphore>,
    pub(crate) queue: Arc<Queue>,
    pub(crate) subscription: Subscription,
}

impl Worker {
    /// Receives while `active` is true. Ends once it is false or closed and nothing is in flight.
    pub(crate) async fn run(self: Arc<Self>, mut active: watch::Receiver<bool>) {
        let mut key = None;
        if let Some(sealed) = &self.subscription.config.sealed_secret {
            let Some(secret) = SecretCipher::of(&self.node).and_then(|cipher| cipher.open(sealed)) else {
                error!(subscription = %self.subscription.id, "not delivering: master_key_file does not decrypt the webhook's secret");
                return deactivated(&mut active).await;
            };
            key = Some(hmac::Key::new(hmac::HMAC_SHA256, &secret));
        }
        let mut attempts = JoinSet::new();
        loop {
            while attempts.try_join_next().is_some() {}
            let credit = self.subscription.config.in_flight_max as usize - attempts.len();
            if credit > 0 && active.has_changed().is_ok() && *active.borrow() {
                let batch = self.receive(credit, &mut active).await;
                let is_cancelled = !batch.is_empty() && self.is_paused_or_deleted().await;
                for received in batch {
                    attempts.spawn(Arc::clone(&self).attempt(received, key.clone(), is_cancelled));
                }
                continue;
            }
            tokio::select! {
                Ok(()) = active.changed() => {}
                finished = attempts.join_next() => if finished.is_none() {
                    return;
                },
            }
        }
    }

    async fn receive(&self, credit: usize, active: &mut watch::Receiver<bool>) -> Vec<ReceivedMessage> {
        let batch = match self.queue.queue_type {
            // A larger batch could hold several messages of one group, which must not be sent concurrently.
            QueueType::Fifo => 1,
            QueueType::Standard => credit.min(self.requests.available_permits()).clamp(1, BATCH_MAX),
        };
        let request = ReceiveRequest {
            messages_max: u32::try_from(batch).expect("at most BATCH_MAX"),
            wait_seconds: Some(LONG_POLL_SECONDS),
            visibility_seconds: Some(self.subscription.config.timeout_seconds + VISIBILITY_MARGIN_SECONDS),
            ..ReceiveRequest::default()
        };
        let queue = QueueRef::from(&*self.queue);
        let result = tokio::select! {
            biased;
            result = self.node.message_queues().receive(&queue, request, None) => result,
            () = deactivated(active) => return Vec::new(),
        };
        if let Err(error) = &result {
            debug!(subscription = %self.subscription.id, %error, "cannot receive for a webhook");
            sleep(FAILURE_PAUSE).await;
        }
        result.unwrap_or_default()
    }

    /// The dispatcher notices a pause late. This linearizable read keeps a message sent after the pause from being delivered.
    async fn is_paused_or_deleted(&self) -> bool {
        let queue = QueueRef::from(&*self.queue);
        match timeout(
            PREPARE_TIMEOUT,
            self.node
                .message_queues()
                .subscription(&queue, self.subscription.id),
        )
        .await
        {
            Ok(Ok(subscription)) => subscription.paused,
            Ok(Err(error)) => matches!(
                error.code,
                ErrorCode::SubscriptionNotFound | ErrorCode::QueueNotFound
            ),
            // Deliveries continue while the catalog has no leader.
            Err(_) => false,
        }
    }

    async fn attempt(self: Arc<Self>, received: ReceivedMessage, key: Option<hmac::Key>, is_cancelled: bool) {
        let started = Instant::now();
        let action = if is_cancelled {
            SettleAction::Release
        } else {
            self.send(received.message, key.as_ref()).await
        };
        self.settle(&received.receipt.to_string(), &action).await;
        if !matches!(action, SettleAction::Ack) {
            sleep_until(started + FAILURE_PAUSE).await;
        }
    }

    async fn send(&self, message: Message, key: Option<&hmac::Key>) -> SettleAction {
        let Ok(Ok(_permit)) = timeout(PREPARE_TIMEOUT, self.requests.acquire()).await else {
            return SettleAction::Release;
        };
        let config = &self.subscription.config;
        let prefix = self.node.message_queues().attribute_prefix();
        let headers = headers::for_message(&self.queue.name, &message, key, prefix);
        let limit = Duration::from_secs(config.timeout_seconds.into());
        let started = Instant::now();
        let result = self
            .sender
            .post(&config.url, headers, message.body.clone(), limit)
            .await;
        if let Some(sink) = self.node.span_sink()
            && let Some(span) = message.span(Stage::Webhook, &self.queue.name)
        {
            let error = result.as_ref().err().map(ToString::to_string);
            sink.record(span.with_duration(started.elapsed()).with_error(error));
        }
        match result {
            Ok(()) => SettleAction::Ack,
            Err(error) => {
                debug!(subscription = %self.subscription.id, %error, "a webhook delivery failed");
                SettleAction::Nack {
                    delay_seconds: None,
                    error: Some(error.to_string()),
                }
            }
        }
    }

    /// Retries through a leader election, because a lost ack means a duplicate delivery.
    async fn settle(&self, receipt: &str, action: &SettleAction) {
        let queue = QueueRef::from(&*self.queue);
        let deadline = Instant::now() + Duration::from_secs(VISIBILITY_MARGIN_SECONDS.into());
        loop {
            let request = SettleRequest {
                receipts: vec![(receipt.to_owned(), action.clone())],
                lenient: false,
            };
            let results = self.node.message_queues().settle(&queue, request, None).await;
            let result = results.and_then(|results| {
                results
                    .into_iter()
                    .try_for_each(|result| result.map_err(Error::from))
            });
            let Err(error) = result else { return };
            if !error.code.is_retryable() || Instant::now() >= deadline {
                debug!(subscription = %self.subscription.id, %error, "cannot settle a webhook's message");
                return;
            }
            sleep(FAILURE_PAUSE).await;
        }
    }
}

async fn deactivated(active: &mut watch::Receiver<bool>) {
    // A closed channel means shutdown.
    let _ = active.wait_for(|active| !active).await;
}
