//! One attempt to deliver one message: send it, record the result, and say how to settle it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use laneway_node::budget::Charge;
use laneway_node::messages::consumer::Outcome;
use laneway_node::messages::{QueueRef, ReceivedMessage, SettleAction};
use laneway_node::spans::Stage;
use tokio::time::{Instant, timeout};

use super::{PREPARE_TIMEOUT, Worker};
use crate::breaker::Allowance;
use crate::secret::Credentials;
use crate::sender::{Cause, SendError};
use crate::shares::Permit;
use crate::{backoff, headers};

pub(super) struct Attempt {
    worker: Arc<Worker>,
    credentials: Arc<Credentials>,
    received: ReceivedMessage,
    is_probe: bool,
    bytes: u64,
    permit: Option<Permit>,
    _charge: Charge,
}

impl Attempt {
    pub(super) fn new(
        worker: Arc<Worker>,
        credentials: Arc<Credentials>,
        mut received: ReceivedMessage,
        is_probe: bool,
    ) -> Self {
        let (message, mut bytes) = (&mut received.message, 0);
        let values = message
            .attributes
            .iter_mut()
            .map(|attribute| &mut attribute.value);
        for part in values.chain([&mut message.body]) {
            // A slice would keep its whole batch in memory, uncharged, for as long as this request takes.
            *part = Bytes::copy_from_slice(part);
            bytes += part.len() as u64;
        }
        // Taken at once if possible, so that the worker sees it before it sizes the next batch.
        let permit = worker.context.shares.try_acquire(&worker.account, bytes);
        Self {
            permit,
            _charge: worker.context.budget.charge(bytes),
            worker,
            credentials,
            received,
            is_probe,
            bytes,
        }
    }

    pub(super) async fn run(mut self) -> Outcome {
        let permit = self.permit.take();
        let result = self.send(permit).await;
        let worker = &self.worker;
        if let Some(result) = &result {
            let id = self.received.message.id;
            worker.breaker().record(id, result.as_ref().err(), Instant::now());
            worker.report(result.as_ref().copied());
        }
        if self.is_probe {
            worker.breaker().end_probe(Instant::now());
        }
        let action = match result {
            Some(Ok(_)) => SettleAction::Ack,
            Some(Err(error)) if error.cause() != Cause::Local => self.nack(&error).await,
            // A fault of this node costs the message no receive.
            _ => SettleAction::Release,
        };
        Outcome {
            actions: vec![action],
            // The breaker decides when to pause.
            is_stalled: false,
        }
    }

    /// `None` if the message was not sent because there was no room, or the breaker opened meanwhile.
    async fn send(&self, permit: Option<Permit>) -> Option<Result<u16, SendError>> {
        let Worker {
            context,
            queue,
            subscription,
            account,
            ..
        } = &*self.worker;
        let _permit = match permit {
            Some(permit) => permit,
            None => timeout(PREPARE_TIMEOUT, context.shares.acquire(account, self.bytes))
                .await
                .ok()?,
        };
        if !self.is_probe && self.worker.allowance() != Allowance::All {
            return None;
        }
        let _in_flight = InFlight::new(&context.node.message_queues().deliveries().in_flight);
        let (message, config) = (&self.received.message, &subscription.config);
        let prefix = context.node.message_queues().attribute_prefix();
        let mut headers = headers::for_message(
            &queue.name,
            message,
            self.credentials.signing_key.as_ref(),
            prefix,
        );
        headers.extend(self.credentials.headers.clone());
        let limit = Duration::from_secs(config.timeout_seconds.into());
        let started = Instant::now();
        let result = context
            .sender
            .post(&config.url, headers, message.body.clone(), limit)
            .await;
        if let Some(sink) = context.node.span_sink()
            && let Some(span) = message.span(Stage::Webhook, &queue.name)
        {
            let error = result.as_ref().err().map(ToString::to_string);
            sink.record(span.with_duration(started.elapsed()).with_error(error));
        }
        Some(result)
    }

    async fn nack(&self, error: &SendError) -> SettleAction {
        // The queue's settings may have changed since the worker started.
        let (messages, known) = (self.worker.context.node.message_queues(), &self.worker.queue);
        let current = messages.resolve(&QueueRef::from(&**known)).await;
        let policy = current.as_ref().unwrap_or(known).settings.retry;
        let receive_count = self.received.message.receive_count;
        SettleAction::Nack {
            delay_seconds: Some(backoff::delay_seconds(policy, receive_count, error.retry_after())),
            error: Some(error.to_string()),
        }
    }
}

/// Counts a request in a gauge until it ends or is cancelled.
struct InFlight<'a>(&'a AtomicU64);

impl<'a> InFlight<'a> {
    fn new(gauge: &'a AtomicU64) -> Self {
        gauge.fetch_add(1, Relaxed);
        Self(gauge)
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}
