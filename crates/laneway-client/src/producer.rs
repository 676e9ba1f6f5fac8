//! Sending with coalescing, order per lane, leader routing and retries that store a message once.

mod batch;
mod dispatch;
mod message;
mod routes;
mod sticky;
mod waiting;

use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use laneway_wire::limits::LANE_DEFAULT;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::Instant;

use crate::failover::RETRY_TIMEOUT;
use crate::handle::Kind;
use crate::{LanewayError, Queue};
use batch::Item;
pub use message::{NewMessage, OutboxRow};
pub(crate) use message::{SendMessage, exponential_backoff};
pub(crate) use waiting::SEND_WAIT;

/// The least that a message counts in the buffer, which thereby also limits the number of messages.
const MESSAGE_BYTES_MIN: usize = 1024;

/// The settings of a [`Producer`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ProducerOptions {
    /// The size of all messages that are not stored yet. Each counts as at least 1 KiB. The default is 64
    /// MiB.
    pub buffer_bytes: u32,
    /// How long a send is retried. The default, which is also the maximum, is 60 s.
    pub delivery_timeout: Duration,
}

impl Default for ProducerOptions {
    fn default() -> Self {
        Self {
            buffer_bytes: 64 << 20,
            delivery_timeout: RETRY_TIMEOUT,
        }
    }
}

/// A message that is stored durably.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Sent {
    /// The message's id.
    pub id: String,
    /// Its offset in the lane, or its sequence number in a message queue. It is 0 for a middleware around a
    /// [`send_and_wait`](crate::NamedJob::send_and_wait) whose request has waited, as that reports none.
    pub offset: u64,
    /// The broker already had a message with this dedup id, content or unique key, and `id` is that one's.
    pub duplicate: bool,
    /// With [`NewMessage::keep`], the id for [`Cluster::job`](crate::Cluster::job). A duplicate of a plain
    /// message has none.
    pub job_id: Option<String>,
}

/// Sends messages to one queue. Cheap to clone; share one, so that concurrent sends travel together.
///
/// Messages of one lane or FIFO group are stored in the order in which they entered the buffer.
#[derive(Clone, Debug)]
pub struct Producer {
    /// The wrapper keeps a producer unwind-safe, as it was released. A panic cannot change the queue.
    queue: Arc<AssertUnwindSafe<Queue>>,
    options: ProducerOptions,
    buffer: Arc<Semaphore>,
    items: mpsc::UnboundedSender<Item>,
    waiting_sends: Arc<Semaphore>,
}

impl Queue {
    /// Starts a producer with the default options. Panics outside a Tokio runtime.
    pub fn producer(&self) -> Producer {
        self.producer_with(ProducerOptions::default())
    }

    /// Starts a producer. Panics outside a Tokio runtime.
    pub fn producer_with(&self, mut options: ProducerOptions) -> Producer {
        options.delivery_timeout = options.delivery_timeout.min(RETRY_TIMEOUT);
        options.buffer_bytes = options.buffer_bytes.clamp(1, u32::MAX >> 3);
        let (items, receiver) = mpsc::unbounded_channel();
        tokio::spawn(dispatch::run(self.clone(), receiver));
        Producer {
            queue: Arc::new(AssertUnwindSafe(self.clone())),
            buffer: Arc::new(Semaphore::new(options.buffer_bytes as usize)),
            options,
            items,
            waiting_sends: Arc::new(Semaphore::new(waiting::WAITING_SENDS_MAX)),
        }
    }
}

impl Producer {
    /// Sends a message and returns when it is durable. Dropping the future does not withdraw a buffered
    /// message.
    ///
    /// ```
    /// # use laneway_client::*;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let Ok(url) = std::env::var("DOC_EXAMPLES_URL") else { return Ok(()) };
    /// # let cluster = Cluster::new([Client::new(&url)?])?;
    /// let orders = cluster.lane_queue("orders").producer();
    /// let order = NewMessage::json(&20)?.lane("customer-42").dedup_id("order-7");
    /// assert!(!orders.send(order).await?.duplicate);
    /// # Ok(()) }
    /// ```
    pub async fn send(&self, message: NewMessage) -> Result<Sent, LanewayError> {
        if self.queue.cluster.middleware.sends.is_empty() {
            return self.buffer(message).await?.await;
        }
        let producer = self.clone();
        let send = |message| async move { producer.buffer(message).await?.await };
        self.queue.send_with_middleware(message, send).await
    }

    /// Returns when the message is in the buffer, which fixes its order. Waits while the buffer is full.
    ///
    /// ```
    /// # use laneway_client::*;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let Ok(url) = std::env::var("DOC_EXAMPLES_URL") else { return Ok(()) };
    /// # let cluster = Cluster::new([Client::new(&url)?])?;
    /// let clicks = cluster.lane_queue("clicks").producer();
    /// let first = clicks.enqueue(NewMessage::json("home")?).await?;
    /// let second = clicks.enqueue(NewMessage::json("cart")?).await?;
    /// assert_ne!(first.await?.id, second.await?.id);
    /// # Ok(()) }
    /// ```
    pub async fn enqueue(&self, message: NewMessage) -> Result<PendingSend, LanewayError> {
        if self.queue.cluster.middleware.sends.is_empty() {
            return self.buffer(message).await;
        }
        let (producer, queue) = (self.clone(), Arc::clone(&self.queue));
        let ((buffered, is_buffered), (reply, result)) = (oneshot::channel(), oneshot::channel());
        let send = |message| async move {
            let pending = producer.buffer(message).await?;
            let _ = buffered.send(());
            pending.await
        };
        // Until the message is buffered, the middleware runs in the caller's task and span.
        let mut sending = Box::pin(async move { queue.send_with_middleware(message, send).await });
        tokio::select! {
            biased;
            Ok(()) = is_buffered => drop(tokio::spawn(async { reply.send(sending.await) })),
            sent = &mut sending => drop(reply.send(Ok(sent?))),
        }
        Ok(PendingSend(result))
    }

    /// Like [`Self::enqueue`], without the middleware.
    pub(crate) async fn buffer(&self, message: NewMessage) -> Result<PendingSend, LanewayError> {
        let (item, pending) = self.admit(message).await?;
        self.items.send(item).map_err(|_| closed())?;
        Ok(pending)
    }

    /// Waits until the buffer has room for the message.
    async fn admit(&self, mut message: NewMessage) -> Result<(Item, PendingSend), LanewayError> {
        if self.queue.kind == Kind::Lane {
            message.check_for_lane()?;
            // The broker reads all three as one lane, so they must share one order.
            if message.lane.as_deref().is_none_or(str::is_empty) {
                message.lane = Some(LANE_DEFAULT.to_owned());
            }
        }
        // A message that is larger than the buffer has it to itself.
        let bytes = u32::try_from(message.bytes().max(MESSAGE_BYTES_MIN)).unwrap_or(u32::MAX);
        let permit = Arc::clone(&self.buffer).acquire_many_owned(bytes.min(self.options.buffer_bytes));
        let (reply, result) = oneshot::channel();
        let item = Item {
            _permit: permit.await.map_err(|_| closed())?,
            deadline: Instant::now() + self.options.delivery_timeout,
            message,
            reply,
        };
        Ok((item, PendingSend(result)))
    }

    /// Waits until every buffered message is stored or has failed. Call it before the program exits.
    pub async fn flush(&self) {
        drop(self.buffer.acquire_many(self.options.buffer_bytes).await);
    }
}

/// Resolves when a buffered message is durable.
#[derive(Debug)]
#[must_use = "only this tells whether the message was stored"]
pub struct PendingSend(oneshot::Receiver<Result<Sent, LanewayError>>);

impl Future for PendingSend {
    type Output = Result<Sent, LanewayError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let result = Pin::new(&mut self.0).poll(context);
        result.map(|result| result.unwrap_or_else(|_| Err(closed().maybe_done())))
    }
}

fn closed() -> LanewayError {
    LanewayError::new("closed", "the producer's runtime has shut down")
}
