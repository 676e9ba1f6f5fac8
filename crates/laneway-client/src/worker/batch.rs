//! A worker whose handler gets many messages at once.
//!
//! Each run offers its messages to the gatherer, and settles them itself once it hears their outcome.

use std::convert::Infallible;
use std::ops::Deref;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};

use super::concurrency::Slot;
use super::details::Details;
use super::run::{Handling, Phase, Shared};
use super::{Failure, Message, Worker, stop_signal};
use crate::LanewayError;
use crate::jobs::named::NAME_ATTRIBUTE;

const SIZE_MAX: usize = 10_000;
const WAIT_MAX: Duration = Duration::from_secs(3600);

type Handler = dyn Fn(Vec<BatchMessage>) -> BoxFuture<'static, Result<(), Failure>> + Send + Sync;

/// Passes a queue's messages to a handler in batches. [`Worker::batches`] makes one.
///
/// `Ok` acknowledges every message that the handler did not [fail](BatchMessage::fail). After an error, a
/// panic or a timeout, the handler gets each half of the batch, until only single messages fail. So it should
/// apply all of a batch or nothing. `Failure::Postpone` applies to the whole batch instead.
///
/// The worker's concurrency and timeout count calls of the handler. Middleware does not wrap it, and it can
/// neither commit a transaction nor run named jobs.
#[derive(Clone, Debug)]
#[must_use = "a worker does nothing until it runs"]
pub struct BatchWorker {
    worker: Worker,
    size: usize,
    wait: Duration,
}

/// A message of a batch. To test a handler, make one from a [test message](crate::Queue::test_message).
#[derive(Clone, Debug)]
pub struct BatchMessage {
    message: Message,
    failure: Arc<OnceLock<Failure>>,
}

impl Worker {
    /// Makes this a worker for batches of up to `size` messages, from 1 to 10,000. A smaller batch starts
    /// `wait` after its first message arrived, which is at most an hour.
    pub fn batches(self, size: usize, wait: Duration) -> BatchWorker {
        BatchWorker {
            worker: self,
            size,
            wait,
        }
    }
}

impl BatchWorker {
    /// Like [`Worker::work`].
    pub async fn work<F>(
        self,
        handler: impl Fn(Vec<BatchMessage>) -> F + Send + Sync + 'static,
    ) -> Result<(), LanewayError>
    where
        F: Future<Output = Result<(), Failure>> + Send + 'static,
    {
        self.run(handler, stop_signal()?).await
    }

    /// Like [`Worker::run`]. The handler's future is dropped only if the leases of all its messages are lost.
    pub async fn run<F>(
        self,
        handler: impl Fn(Vec<BatchMessage>) -> F + Send + Sync + 'static,
        stop: impl Future<Output = ()>,
    ) -> Result<(), LanewayError>
    where
        F: Future<Output = Result<(), Failure>> + Send + 'static,
    {
        let Self {
            mut worker,
            size,
            wait,
        } = self;
        if !(1..=SIZE_MAX).contains(&size) || wait > WAIT_MAX {
            return Err(LanewayError::invalid(
                "a batch has 1 to 10,000 messages, and waits for at most an hour",
            ));
        }
        worker.batch_size = Some(size);
        let (sender, offers) = mpsc::unbounded_channel();
        let handler: Arc<Handler> = Arc::new(move |messages| Box::pin(handler(messages)));
        let gatherer = Gatherer {
            size,
            wait,
            handler,
            offers,
        };
        super::schedule::run(worker, Handling::Batches(Offers(sender)), Some(gatherer), stop).await
    }
}

impl BatchMessage {
    /// Fails this message once the handler returns `Ok`. The later messages of its lane or FIFO group then
    /// come again without using an attempt, so skip them. Only the first call counts.
    pub fn fail(&self, failure: impl Into<Failure>) {
        drop(self.failure.set(failure.into()));
    }

    /// What [`Self::fail`] was given, on this message or a clone of it.
    pub fn failure(&self) -> Option<&Failure> {
        self.failure.get()
    }
}

impl From<Message> for BatchMessage {
    fn from(message: Message) -> Self {
        Self {
            message,
            failure: Arc::default(),
        }
    }
}

impl Deref for BatchMessage {
    type Target = Message;

    fn deref(&self) -> &Message {
        &self.message
    }
}

/// What became of the messages that a run offered.
#[derive(Default)]
pub(super) struct Outcome {
    /// How many succeeded, from the first on.
    pub(super) handled: usize,
    /// That of the next message.
    pub(super) failure: Option<(Failure, Option<Details>)>,
    /// Those that did not fit into the batch.
    pub(super) rest: Vec<Message>,
}

struct Offer {
    outcome: Outcome,
    received: Instant,
    /// How many messages the batch took.
    taken: usize,
    reply: oneshot::Sender<Outcome>,
}

impl Offer {
    fn finish(self) {
        // The run is gone only if the worker has failed.
        drop(self.reply.send(self.outcome));
    }
}

#[derive(Clone)]
pub(super) struct Offers(mpsc::UnboundedSender<Offer>);

impl Offers {
    /// A worker that stops sends no outcome for messages that have not started.
    pub(super) fn add(&self, rest: Vec<Message>, received: Instant) -> oneshot::Receiver<Outcome> {
        let (reply, replied) = oneshot::channel();
        let outcome = Outcome {
            rest,
            ..Outcome::default()
        };
        drop(self.0.send(Offer {
            outcome,
            received,
            taken: 0,
            reply,
        }));
        replied
    }
}

pub(super) struct Gatherer {
    size: usize,
    wait: Duration,
    handler: Arc<Handler>,
    offers: mpsc::UnboundedReceiver<Offer>,
}

impl Gatherer {
    /// Starts batches until the worker stops. Dropping the future cancels those that run.
    pub(super) async fn run(mut self, shared: &Arc<Shared>) -> Infallible {
        let mut running = JoinSet::new();
        loop {
            let next = tokio::select! {
                biased;
                () = shared.reaches(Phase::Stopping) => None,
                next = self.gather(shared) => next,
            };
            let Some((batch, slot)) = next else { break };
            running.spawn(batch.run(Arc::clone(shared), Arc::clone(&self.handler), slot));
            while running.try_join_next().is_some() {}
        }
        drop(self.offers);
        std::future::pending().await
    }

    async fn gather(&mut self, shared: &Shared) -> Option<(Batch, Slot)> {
        let first = self.offers.recv().await?;
        let mut due = first.received + self.wait;
        let mut batch = Batch::default();
        batch.add(first, self.size);
        while batch.messages.len() < self.size
            && let Ok(Some(offer)) = timeout_at(due, self.offers.recv()).await
        {
            due = due.min(offer.received + self.wait);
            batch.add(offer, self.size);
        }
        let slot = shared.slots.queue().await;
        while batch.messages.len() < self.size
            && let Ok(offer) = self.offers.try_recv()
        {
            batch.add(offer, self.size);
        }
        Some((batch, slot))
    }
}

#[derive(Default)]
struct Batch {
    /// `None` once the run has its outcome.
    offers: Vec<Option<Offer>>,
    /// Each with the index of its offer.
    messages: Vec<(usize, Message)>,
}

impl Batch {
    fn add(&mut self, mut offer: Offer, size: usize) {
        let index = self.offers.len();
        offer.taken = offer.outcome.rest.len().min(size - self.messages.len());
        let taken = offer.outcome.rest.drain(..offer.taken);
        self.messages.extend(taken.map(|message| (index, message)));
        self.offers.push(Some(offer));
    }

    async fn run(mut self, shared: Arc<Shared>, handler: Arc<Handler>, _slot: Slot) {
        let mut parts = vec![std::mem::take(&mut self.messages)];
        while let Some(mut part) = parts.pop() {
            part.retain(|(offer, message)| self.offers[*offer].is_some() && !message.is_lease_lost());
            if part.is_empty() || *shared.phase.borrow() > Phase::Running {
                continue;
            }
            let messages: Vec<_> = part
                .iter()
                .map(|(_, message)| BatchMessage::from(message.clone()))
                .collect();
            let marks: Vec<_> = messages
                .iter()
                .map(|message| Arc::clone(&message.failure))
                .collect();
            let result = tokio::select! {
                biased;
                result = Details::watch(call(&handler, messages, shared.worker.timeout)) => result,
                () = all_lost(&part) => continue,
                () = shared.reaches(Phase::Cancelling) => {
                    tracing::warn!(queue = %shared.worker.queue.name, "handler was cancelled");
                    part.iter().for_each(|(_, message)| message.lease.lose());
                    break;
                }
            };
            match result {
                Ok(()) => {
                    for ((offer, _), mark) in part.iter().zip(marks) {
                        self.settle(*offer, mark.get().map(|failure| (failure.clone(), None)));
                    }
                }
                Err((failure @ Failure::Postpone(_), _)) => {
                    for (offer, _) in part {
                        self.settle(offer, Some((failure.clone(), None)));
                    }
                }
                Err(failure) if part.len() == 1 => self.settle(part[0].0, Some(failure)),
                Err((failure, _)) => {
                    if parts.is_empty() {
                        let (queue, messages) = (&shared.worker.queue.name, part.len());
                        tracing::warn!(%queue, messages, ?failure, "batch failed, so its halves run");
                    }
                    parts.push(part.split_off(part.len() / 2));
                    parts.push(part);
                }
            }
        }
        self.offers.into_iter().flatten().for_each(Offer::finish);
    }

    /// Records the result of a run's next message, unless an earlier one has failed.
    fn settle(&mut self, index: usize, failure: Option<(Failure, Option<Details>)>) {
        let Some(mut offer) = self.offers[index].take() else {
            return;
        };
        offer.outcome.handled += usize::from(failure.is_none());
        if failure.is_some() || offer.outcome.handled == offer.taken {
            offer.outcome.failure = failure;
            offer.finish();
        } else {
            self.offers[index] = Some(offer);
        }
    }
}

async fn call(
    handler: &Arc<Handler>,
    messages: Vec<BatchMessage>,
    limit: Option<Duration>,
) -> Result<(), Failure> {
    if messages
        .iter()
        .any(|each| each.content.job.is_some() && each.attributes().contains_key(NAME_ATTRIBUTE))
    {
        return Err(Failure::Error("a batch handler cannot run named jobs".to_owned()));
    }
    let Some(limit) = limit else {
        return handler(messages).await;
    };
    let result = timeout(limit, handler(messages)).await;
    result.unwrap_or_else(|_| Err(Failure::Error(format!("the handler timed out after {limit:?}"))))
}

async fn all_lost(part: &[(usize, Message)]) {
    for (_, message) in part {
        // The sender is in the lease, so this cannot fail.
        drop(message.lease.lost.subscribe().wait_for(|lost| *lost).await);
    }
}
