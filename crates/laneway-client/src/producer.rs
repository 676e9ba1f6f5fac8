//! Sending with coalescing, order per lane, leader routing and retries that store a message once.

mod batch;
mod dispatch;
mod routes;

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use laneway_wire::limits::LANE_DEFAULT;
use laneway_wire::queues::{Attributes, OnDuplicate};
use serde::Serialize;
use serde_json::value::RawValue;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::Instant;

use crate::encode::to_json;
use crate::failover::{RETRY_TIMEOUT, unique_id};
use crate::handle::Kind;
use crate::{LanewayError, Push, Queue};
use batch::Item;

/// The least that a message counts in the buffer, which thereby also limits the number of messages.
const MESSAGE_BYTES_MIN: usize = 1024;

/// The end of the year 9999, after which RFC 3339 has no times.
const UNIX_TIME_MAX: Duration = Duration::from_secs(253_402_300_799);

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

/// A message to send.
#[derive(Clone, Debug)]
pub struct NewMessage {
    body: Box<RawValue>,
    lane: Option<String>,
    dedup_id: Option<String>,
    attributes: Attributes,
    controls: Controls,
}

/// The job controls of a message, as a request has them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
struct Controls {
    #[serde(skip_serializing_if = "Option::is_none")]
    delay: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    deliver_at: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    priority: Option<u8>,
    #[serde(skip_serializing_if = "Option::is_none")]
    unique_key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    on_duplicate: Option<OnDuplicate>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    keep: Option<u32>,
}

/// A message in a request to a message queue.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct SendMessage<'a> {
    body: &'a str,
    #[serde(skip_serializing_if = "Attributes::is_empty")]
    attributes: &'a Attributes,
    #[serde(flatten)]
    controls: &'a Controls,
    #[serde(skip_serializing_if = "Option::is_none")]
    group_id: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    dedup_id: Option<&'a str>,
}

impl NewMessage {
    /// A message whose payload is `value` as JSON. It fails for NaN and the infinities, which JSON cannot
    /// hold.
    pub fn json(value: &(impl Serialize + ?Sized)) -> Result<Self, LanewayError> {
        Ok(Self::raw(to_json(value)?))
    }

    /// A message whose payload is JSON text already.
    pub fn raw(body: Box<RawValue>) -> Self {
        Self {
            body,
            lane: None,
            dedup_id: None,
            attributes: Attributes::new(),
            controls: Controls::default(),
        }
    }

    /// Sets the lane, the group in a FIFO queue, or the key of a standard queue's limits per key.
    #[must_use]
    pub fn lane(mut self, lane: impl Into<String>) -> Self {
        self.lane = Some(lane.into());
        self
    }

    /// Sets the id under which the broker recognizes a repeat of this message, also from another process.
    #[must_use]
    pub fn dedup_id(mut self, id: impl Into<String>) -> Self {
        self.dedup_id = Some(id.into());
        self
    }

    /// Adds an attribute. Only message queues have them.
    #[must_use]
    pub fn attribute(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.attributes.insert(name.into(), value.into());
        self
    }

    /// Delays the first delivery, in whole seconds, rounded up, by up to 366 days. Only message queues can.
    #[must_use]
    pub fn delay(mut self, delay: Duration) -> Self {
        self.controls.delay = Some(crate::handle::whole_seconds(delay));
        self
    }

    /// Sets the time of the first delivery, instead of a delay. A past time means now. Only message queues
    /// can.
    #[must_use]
    pub fn deliver_at(mut self, time: SystemTime) -> Self {
        let time = time.clamp(UNIX_EPOCH, UNIX_EPOCH + UNIX_TIME_MAX);
        self.controls.deliver_at = Some(humantime::format_rfc3339_nanos(time).to_string());
        self
    }

    /// Sets the priority in a standard queue: 0, the default, to 9, which is delivered first.
    #[must_use]
    pub fn priority(mut self, priority: u8) -> Self {
        self.controls.priority = Some(priority);
        self
    }

    /// Makes this a duplicate while a message with the same key is waiting or in flight in the standard
    /// queue.
    #[must_use]
    pub fn unique_key(mut self, key: impl Into<String>) -> Self {
        self.controls.unique_key = Some(key.into());
        self
    }

    /// Says whether a duplicate of a [`Self::unique_key`] is ignored, which is the default, or replaces the
    /// waiting message.
    #[must_use]
    pub fn on_duplicate(mut self, action: OnDuplicate) -> Self {
        self.controls.on_duplicate = Some(action);
        self
    }

    /// Lets the message expire this long after it is due, in whole seconds, rounded up. Only message queues
    /// can.
    #[must_use]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.controls.ttl = Some(crate::handle::whole_seconds(ttl));
        self
    }

    /// Makes it a job, whose record lasts this long after its end: a minute to 30 days. Only message queues
    /// can.
    #[must_use]
    pub fn keep(mut self, keep: Duration) -> Self {
        self.controls.keep = Some(crate::handle::whole_seconds(keep));
        self
    }

    pub(crate) fn encode(&self) -> SendMessage<'_> {
        SendMessage {
            body: self.body.get(),
            attributes: &self.attributes,
            controls: &self.controls,
            group_id: self.lane.as_deref(),
            dedup_id: self.dedup_id.as_deref(),
        }
    }

    /// A duplicate rolls a transaction back, so its messages must not be deduplicated by their content.
    pub(crate) fn for_transaction(mut self) -> Self {
        if self.controls.unique_key.is_none() {
            self.dedup_id.get_or_insert_with(unique_id);
        }
        self
    }

    pub(crate) fn into_push(self, queue: &str) -> Result<Push, LanewayError> {
        self.check_for_lane()?;
        Ok(Push {
            queue: queue.to_owned(),
            lane: self.lane,
            transaction_id: self.dedup_id,
            payload: self.body,
        })
    }

    /// What a handler sees of it: the body, the lane and the attributes.
    pub(crate) fn into_delivered(self) -> (Box<str>, Option<String>, Attributes) {
        (self.body.into(), self.lane, self.attributes)
    }

    fn check_for_lane(&self) -> Result<(), LanewayError> {
        if self.attributes.is_empty() && self.controls == Controls::default() {
            return Ok(());
        }
        Err(LanewayError::invalid(
            "a lane queue's messages have no attributes, no delay and no other job controls",
        ))
    }

    /// Messages with the same key are stored in order, so that the last replacement of a unique message wins.
    fn order_key(&self) -> Option<&String> {
        let replaces = self.controls.on_duplicate == Some(OnDuplicate::Replace);
        let unique_key = self.controls.unique_key.as_ref().filter(|_| replaces);
        unique_key.or(self.lane.as_ref())
    }

    fn bytes(&self) -> usize {
        let attributes = self
            .attributes
            .iter()
            .map(|(name, value)| name.len() + value.len());
        let names = [&self.lane, &self.dedup_id, &self.controls.unique_key]
            .into_iter()
            .flatten()
            .map(String::len);
        self.body.get().len() + attributes.chain(names).sum::<usize>()
    }
}

/// A message that is stored durably.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Sent {
    /// The message's id.
    pub id: String,
    /// Its offset in the lane, or its sequence number in a message queue.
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
    kind: Kind,
    options: ProducerOptions,
    buffer: Arc<Semaphore>,
    items: mpsc::UnboundedSender<Item>,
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
            kind: self.kind,
            buffer: Arc::new(Semaphore::new(options.buffer_bytes as usize)),
            options,
            items,
        }
    }
}

impl Producer {
    /// Sends a message and returns when it is durable. Dropping the future does not withdraw a buffered
    /// message.
    pub async fn send(&self, message: NewMessage) -> Result<Sent, LanewayError> {
        self.enqueue(message).await?.await
    }

    /// Returns when the message is in the buffer, which fixes its order. Waits while the buffer is full.
    pub async fn enqueue(&self, mut message: NewMessage) -> Result<PendingSend, LanewayError> {
        if self.kind == Kind::Lane {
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
        self.items.send(item).map_err(|_| closed())?;
        Ok(PendingSend(result))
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
