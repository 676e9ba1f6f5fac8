//! The messages of one request, and its retries.
//!
//! A retry repeats the request unchanged under the same id. The broker then stores nothing twice, even in a
//! queue that does not deduplicate, and needs no dedup id for each message.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use laneway_wire::queues::{BATCH_MAX, JobBatchResponse, JobSendResult};
use laneway_wire::{PushItem, PushRequest, PushStatus, Text};
use serde::{Deserialize, Serialize};
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::Instant;

use super::{NewMessage, SendMessage, Sent};
use crate::failover::unique_id;
use crate::handle::Kind;
use crate::jobs::queue::is_missing;
use crate::{Client, LanewayError, Queue};

const PUSH_MESSAGES_MAX: usize = 1_000;

/// A request ends with the message that reaches this size.
const REQUEST_BYTES_MAX: usize = 1 << 20;

type SendResult = Result<Sent, LanewayError>;

/// A buffered message.
#[derive(Debug)]
pub(super) struct Item {
    pub(super) message: NewMessage,
    pub(super) deadline: Instant,
    pub(super) reply: oneshot::Sender<SendResult>,
    pub(super) _permit: OwnedSemaphorePermit,
}

impl Item {
    pub(super) fn finish(self, result: SendResult) {
        // The sender may have stopped waiting.
        drop(self.reply.send(result));
    }
}

pub(super) struct Batch {
    queue: Queue,
    pub(super) id: String,
    items: Vec<Item>,
    bytes: usize,
    /// By position, the results of attempts in which other messages met a full disk.
    decided: Mutex<BTreeMap<usize, SendResult>>,
    /// The key prefix that the broker offers for the next request.
    next_prefix: OnceLock<String>,
}

impl Batch {
    pub(super) fn new(queue: &Queue, key_prefix: &str) -> Self {
        Self {
            queue: queue.clone(),
            id: format!("{key_prefix}{}", unique_id()),
            items: Vec::new(),
            bytes: 0,
            decided: Mutex::default(),
            next_prefix: OnceLock::new(),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.items.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        let items_max = match self.queue.kind {
            Kind::Lane => PUSH_MESSAGES_MAX,
            Kind::Message => BATCH_MAX,
        };
        self.items.len() >= items_max || self.bytes >= REQUEST_BYTES_MAX
    }

    pub(super) fn add(&mut self, item: Item) {
        self.bytes += item.message.bytes();
        self.items.push(item);
    }

    /// Makes the first attempt, and returns the key prefix for the next request. If the attempt fails as a
    /// whole, it returns the batch for [`Self::recover`].
    pub(super) async fn send(mut self, node: usize) -> Result<Option<String>, Box<(Self, LanewayError)>> {
        match self
            .queue
            .cluster
            .attempt(node, |client| self.request(client))
            .await
        {
            Ok(results) => {
                let prefix = self.next_prefix.take();
                self.finish(results);
                Ok(prefix)
            }
            Err(error) => Err(Box::new((self, error))),
        }
    }

    /// Retries until every message has its result. A rejected batch is halved until the message at fault is
    /// alone, or at a quota until the deadline.
    pub(super) async fn recover(self, error: LanewayError) {
        let mut may_create = self.items.iter().any(|item| item.message.creates_queue);
        let mut pending = vec![(self, Some(error))];
        while let Some((mut batch, failed)) = pending.pop() {
            let deadline = batch.items.iter().map(|item| item.deadline).max();
            let attempts = AtomicU32::new(failed.is_some().into());
            let request = |client| {
                attempts.fetch_add(1, Relaxed);
                batch.request(client)
            };
            let result = batch.queue.cluster.retry(failed, deadline, request).await;
            let is_repeat = attempts.into_inner() > 1;
            let is_late = deadline.is_some_and(|deadline| Instant::now() >= deadline);
            match result {
                // A limit can also reject the repeat of a message that an earlier attempt stored.
                Ok(results) => batch.finish(results.into_iter().map(|result| match result {
                    Err(error) if is_repeat && error.is_transient() => Err(error.maybe_done()),
                    result => result,
                })),
                // The earlier attempt may yet reach the new queue, so the repeat must keep its id.
                Err(error) if may_create && error.outcome_unknown() && is_missing(&error) => {
                    may_create = false;
                    drop(Box::pin(batch.queue.create_if_missing(deadline)).await);
                    pending.push((batch, Some(error.transient())));
                }
                Err(error)
                    if may_blame_one_message(&error)
                        && !(is_late && error.is_full())
                        && batch.items.len() > 1
                        && batch.decided().is_empty() =>
                {
                    let mut second = Self::new(&batch.queue, "");
                    second.items = batch.items.split_off(batch.items.len() / 2);
                    batch.id = unique_id();
                    pending.extend([(second, None), (batch, None)]);
                }
                Err(error) => batch.finish(std::iter::repeat(Err(error))),
            }
        }
    }

    pub(super) fn finish(self, results: impl IntoIterator<Item = SendResult>) {
        let mut decided = std::mem::take(&mut *self.decided());
        for (index, (item, result)) in self.items.into_iter().zip(results).enumerate() {
            item.finish(decided.remove(&index).unwrap_or(result));
        }
    }

    fn decided(&self) -> MutexGuard<'_, BTreeMap<usize, SendResult>> {
        self.decided.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn request(&self, client: Client) -> Result<Vec<SendResult>, LanewayError> {
        let client = client.with_request_id(&self.id);
        let results = match self.queue.kind {
            Kind::Lane => self.push(&client).await?,
            Kind::Message => self.send_messages(client).await?,
        };
        if results.len() != self.items.len() {
            return Err(LanewayError::bad_response("the number of results is wrong"));
        }
        // The others may be stored, and the retry gets their results again.
        let mut errors = results.iter().filter_map(|result| result.as_ref().err());
        if let Some(error) = errors
            .clone()
            .find(|error| error.is_transient() && !error.is_full())
        {
            return Err(error.clone().maybe_done());
        }
        let full = errors.find(|error| error.is_disk_full()).cloned();
        let Some(full) = full.filter(|_| self.queue.cluster.can_fail_over()) else {
            return Ok(results);
        };
        let mut decided = self.decided();
        for (index, result) in results.into_iter().enumerate() {
            if !result.as_ref().is_err_and(LanewayError::is_transient) {
                decided.entry(index).or_insert(result);
            }
        }
        Err(full)
    }

    async fn push(&self, client: &Client) -> Result<Vec<SendResult>, LanewayError> {
        let items = self.items.iter().map(|Item { message, .. }| PushItem {
            queue: Text::from(&*self.queue.name),
            partition: message.lane.as_deref().map(Text::from),
            payload: &message.body,
            transaction_id: message.dedup_id.as_deref().map(Text::from),
        });
        let request = PushRequest {
            items: items.collect(),
        };
        let results: Vec<Pushed> = client.post("/api/v1/push", &request).await?;
        let results = results.into_iter().map(|pushed| match pushed.offset {
            Some(offset) => Ok(Sent {
                id: pushed.message_id,
                offset,
                duplicate: pushed.status == PushStatus::Duplicate,
                job_id: None,
            }),
            None => Err(LanewayError::of_item(
                &pushed.code.unwrap_or_default(),
                pushed.error.unwrap_or_default(),
            )),
        });
        Ok(results.collect())
    }

    async fn send_messages(&self, mut client: Client) -> Result<Vec<SendResult>, LanewayError> {
        let messages = self.items.iter().map(|item| item.message.encode());
        let request = SendRequest {
            messages: messages.collect(),
        };
        client.wants_hints = true;
        let response: JobBatchResponse = client.post(&self.queue.path("messages"), &request).await?;
        if let Some(prefix) = response.key_prefix {
            self.next_prefix.get_or_init(|| prefix);
        }
        let results = response
            .messages
            .into_iter()
            .map(|JobSendResult { result, job_id, .. }| match result.error {
                Some(error) => Err(error.into()),
                None => Ok(Sent {
                    id: result.message_id.unwrap_or_default(),
                    offset: result.seq.unwrap_or_default(),
                    duplicate: result.duplicate == Some(true),
                    job_id,
                }),
            });
        Ok(results.collect())
    }
}

/// The broker rejects all for one message that is invalid, needs a higher feature level, or makes a lane over
/// a quota. An earlier attempt with invalid content stored nothing either, but in the other cases it may
/// have.
fn may_blame_one_message(error: &LanewayError) -> bool {
    error.is_bad_content() || matches!(error.code(), "conflict" | "limit_reached") && !error.outcome_unknown()
}

/// The fields of a push's result that a producer needs.
#[derive(Deserialize)]
struct Pushed {
    message_id: String,
    status: PushStatus,
    offset: Option<u64>,
    error: Option<String>,
    code: Option<String>,
}

/// Like the wire's request, but it borrows the bodies.
#[derive(Serialize)]
struct SendRequest<'a> {
    messages: Vec<SendMessage<'a>>,
}
