//! Message queues, on one node and on three.

mod cluster;
#[cfg(test)]
mod controls;
#[cfg(test)]
mod deferred;
mod delivery;
mod growth;
#[cfg(test)]
mod long_polls;
#[cfg(test)]
mod oldest;
#[cfg(test)]
mod packed_workflows;
#[cfg(test)]
mod packs;
#[cfg(test)]
mod progress;
#[cfg(test)]
mod queue_expiry;
#[cfg(test)]
mod recovery;
mod redrive;
#[cfg(test)]
mod retry_only;
#[cfg(test)]
mod round_trips;
#[cfg(test)]
mod shares;
#[cfg(test)]
mod sticky;
mod tasks;
#[cfg(test)]
mod turns;

use laneway_core::messages::OnExpired;
use laneway_node::Node;
use laneway_node::jobs::Jobs;
use laneway_node::messages::*;

use crate::support::{SOON, small};
use crate::test_util::{TestCluster, advance, eventually};

async fn one_node() -> (Node, TestCluster) {
    let cluster = TestCluster::start_of(1, |_| ()).await;
    (cluster.node(0).clone(), cluster)
}

/// Repeats an idempotent request over elections and rate limits.
async fn retry<T>(request: impl AsyncFn() -> Result<T, Error>) -> T {
    eventually(async || {
        request()
            .await
            .inspect_err(|error| assert!(error.code.is_retryable(), "{error:?}"))
            .ok()
    })
    .await
}

fn fresh_key() -> String {
    rand::random::<u128>().to_string()
}

/// One queue, through one node.
#[derive(Clone)]
struct Client {
    api: Messages,
    jobs: Jobs,
    queue: QueueRef,
}

impl Client {
    async fn create(node: &Node, name: &str, queue_type: QueueType, settings: QueuePatch) -> Self {
        let settings = QueuePatch {
            visibility_seconds: Some(600),
            ..settings
        };
        let new = NewQueue {
            project: DEFAULT_PROJECT.into(),
            name: name.into(),
            queue_type,
            settings,
            ..NewQueue::default()
        };
        retry(async || node.message_queues().create_queue(new.clone(), None).await).await;
        Self {
            api: node.message_queues().clone(),
            jobs: node.jobs().clone(),
            queue: QueueRef::new(DEFAULT_PROJECT, name),
        }
    }

    /// A queue, and its dead-letter queue `dlq`.
    async fn with_dlq(node: &Node, name: &str, queue_type: QueueType, receives_max: u32) -> (Self, Self) {
        let dlq = Self::create(node, "dlq", queue_type, QueuePatch::default()).await;
        let settings = QueuePatch {
            dead_letter: Some(Some((dlq.queue.key.clone(), receives_max))),
            ..QueuePatch::default()
        };
        (Self::create(node, name, queue_type, settings).await, dlq)
    }

    fn via(&self, node: &Node) -> Self {
        Self {
            api: node.message_queues().clone(),
            jobs: node.jobs().clone(),
            ..self.clone()
        }
    }

    async fn send(&self, messages: impl IntoIterator<Item = NewMessage>) -> Vec<SentMessage> {
        let (messages, key): (Vec<_>, _) = (messages.into_iter().collect(), fresh_key());
        retry(async || {
            self.api
                .send(&self.queue, messages.clone(), Some(&key))
                .await?
                .into_iter()
                .collect()
        })
        .await
    }

    async fn receive(&self, messages_max: u32) -> Vec<ReceivedMessage> {
        let key = fresh_key();
        retry(async || {
            self.api
                .receive(&self.queue, up_to(messages_max), Some(&key))
                .await
        })
        .await
    }

    async fn settle(&self, messages: &[ReceivedMessage], action: impl Fn(u32) -> SettleAction) {
        let receipts = messages
            .iter()
            .map(|received| (received.receipt.to_string(), action(number(&received.message))));
        let (request, key) = (
            SettleRequest {
                receipts: receipts.collect(),
                lenient: false,
                extras: Vec::new(),
            },
            fresh_key(),
        );
        retry(async || {
            Ok(self
                .api
                .settle(&self.queue, request.clone(), Some(&key))
                .await?
                .into_iter()
                .collect::<Result<(), _>>()?)
        })
        .await;
    }

    /// Receives and settles until the queue is empty.
    async fn drain(&self, action: impl Fn(u32) -> SettleAction) -> Vec<Message> {
        let mut all = Vec::new();
        loop {
            let batch = self.receive(100).await;
            if batch.is_empty() {
                return all;
            }
            self.settle(&batch, &action).await;
            all.extend(batch.into_iter().map(|received| received.message));
        }
    }

    async fn counts(&self) -> QueueCounts {
        retry(async || self.api.counts(&[self.api.queue(&self.queue).await?]).await).await[0]
    }

    async fn peek(
        &self,
        state: Option<MessageState>,
        limit: u32,
        cursor: Option<String>,
    ) -> Page<PeekedMessage> {
        let page = PageRequest { limit, cursor };
        retry(async || self.api.peek(&self.queue, state, &page).await).await
    }

    async fn peek_all(&self, limit: u32, mut cursor: Option<String>) -> Vec<Message> {
        let mut all = Vec::new();
        loop {
            let page = self.peek(None, limit, cursor).await;
            all.extend(page.items.into_iter().map(|peeked| peeked.message));
            cursor = page.next_cursor;
            if cursor.is_none() {
                return all;
            }
        }
    }

    async fn start_redrive(&self, new: NewRedrive) -> Redrive {
        let key = fresh_key();
        retry(async || {
            self.api
                .start_redrive(&self.queue, new.clone(), OnExpired::Drop, Some(&key))
                .await
        })
        .await
    }

    async fn await_redrive(&self, id: ResourceId, reached: impl Fn(&Redrive) -> bool) -> Redrive {
        eventually(async || self.api.redrive(&self.queue, id).await.ok().filter(&reached)).await
    }
}

fn up_to(messages_max: u32) -> ReceiveRequest {
    ReceiveRequest {
        messages_max,
        ..ReceiveRequest::default()
    }
}

fn numbered(number: u32) -> NewMessage {
    padded(number, 0)
}

fn padded(number: u32, padding: usize) -> NewMessage {
    NewMessage {
        body: [&number.to_be_bytes()[..], &vec![b'x'; padding]].concat().into(),
        ..NewMessage::default()
    }
}

fn grouped(number: u32, groups: u32) -> NewMessage {
    NewMessage {
        group_id: Some(format!("g{}", number % groups)),
        ..numbered(number)
    }
}

fn number(message: &Message) -> u32 {
    u32::from_be_bytes(*message.body.first_chunk().expect("a numbered message"))
}

fn numbers(messages: &[Message]) -> Vec<u32> {
    messages.iter().map(number).collect()
}

fn sorted(messages: &[Message]) -> Vec<u32> {
    let mut numbers = numbers(messages);
    numbers.sort_unstable();
    numbers
}

fn ack(_: u32) -> SettleAction {
    SettleAction::Ack
}

fn nack(_: u32) -> SettleAction {
    SettleAction::Nack {
        delay_seconds: None,
        error: Some("boom".into()),
    }
}

fn finished(redrive: &Redrive) -> bool {
    redrive.finished.is_some()
}

fn code<T>(result: Result<T, Error>) -> Option<ErrorCode> {
    result.err().map(|error| error.code)
}
