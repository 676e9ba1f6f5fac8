//! Sends one subscription's queue to its socket.
//!
//! A message stays in flight during its ACK timeout and its retry delay, so a late ACK still counts. It is then returned and
//! received again, which raises the replicated attempt count.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, OptionFuture, join_all};
use laneway_node::messages::{
    BATCH_MESSAGES_MAX, MessageState, PageRequest, Queue, QueueRef, Receipt, ReceiptError, ReceiveRequest,
    ReceivedMessage, SettleAction, SettleError, SettleRequest,
};
use serde_json::json;
use serde_json::value::RawValue;
use socketioxide::extract::AckSender;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until};

use crate::broker::{Broker, lock};
use crate::client::Client;
use crate::error::{Error, Result, UNAVAILABLE};
use crate::fields::to_json;
use crate::store::{RETRY_PAUSE, Record, decode};
use crate::subscription::Subscription;

const IN_FLIGHT_MAX: usize = 10_000;
const IN_FLIGHT_BYTES_MAX: usize = 32 << 20;
/// The size of one receive, and the unsent bytes above which none starts.
const BATCH_BYTES: usize = 1 << 20;
const WRITE_POLL: Duration = Duration::from_millis(5);
const LEASE_MARGIN: Duration = Duration::from_secs(60);
const NACK: SettleAction = SettleAction::Nack {
    delay_seconds: Some(0),
    error: None,
};

pub(crate) type Commands = UnboundedSender<Command>;

pub(crate) enum Command {
    Ack(String, Option<AckSender>),
    Update(Arc<Subscription>),
    Stop,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// Needs no ACK: it is done when the socket has written this many bytes.
    Writing(usize),
    AwaitingAck,
    Delayed,
    Exhausted,
    Acked,
    Written,
}

struct Pending {
    record: Record,
    receipt: Receipt,
    attempt: u32,
    phase: Phase,
    due: Instant,
    callback: Option<AckSender>,
}

struct Delivery {
    broker: Arc<Broker>,
    client: Arc<Client>,
    subscription: Arc<Subscription>,
    queue: Arc<Queue>,
    commands: Commands,
    pending: HashMap<String, Pending>,
}

pub(crate) fn spawn(
    broker: Arc<Broker>,
    client: Arc<Client>,
    subscription: Arc<Subscription>,
    queue: Arc<Queue>,
) -> (Commands, JoinHandle<()>) {
    let (commands, inbox) = unbounded_channel();
    let delivery = Delivery {
        broker,
        client,
        subscription,
        queue,
        commands: commands.clone(),
        pending: HashMap::new(),
    };
    (commands, tokio::spawn(delivery.run(inbox)))
}

pub(crate) fn ack_not_found() -> Error {
    Error::new(404, "Pending ACK not found")
}

pub(crate) fn respond_to_ack(client: &Client, callback: Option<AckSender>, result: Result<&str>) {
    let (event, response) = match result {
        Ok(id) => ("ACK_OK", json!({"ok": true, "msgId": id})),
        Err(error) => ("ACK_FAIL", error.response()),
    };
    let response = to_json(&response);
    client.emit_raw(event, &response);
    client.respond(callback, &response);
}

impl Delivery {
    async fn run(mut self, mut inbox: UnboundedReceiver<Command>) {
        // What an earlier socket left in flight counts as an attempt. What a failed receive leased does not.
        let mut reclaim = Some(NACK);
        let (mut receiving, mut running) = (None, true);
        while running {
            if let Some(action) = &reclaim
                && Box::pin(self.reclaim(action)).await.is_ok()
            {
                reclaim = None;
            }
            if receiving.is_none() && reclaim.is_none() && self.has_room() {
                receiving = Some(self.receive());
            }
            let idle = Instant::now()
                + if receiving.is_some() {
                    LEASE_MARGIN
                } else {
                    RETRY_PAUSE
                };
            let wake = self
                .pending
                .values()
                .map(|pending| pending.due)
                .fold(idle, Instant::min);
            tokio::select! {
                Some(command) = inbox.recv() => running &= self.handle(command),
                Some(received) = OptionFuture::from(receiving.as_mut()) => {
                    receiving = None;
                    if let Err(error) = received.and_then(|batch| self.send(batch)) {
                        reclaim = Some(SettleAction::Release);
                        self.pause_after(&error).await;
                    }
                }
                () = sleep_until(wake) => {}
            }
            while let Ok(command) = inbox.try_recv() {
                running &= self.handle(command);
            }
            if !running {
                receiving = None;
            }
            Box::pin(self.process_due()).await;
        }
        for id in self.pending.keys().cloned().collect::<Vec<_>>() {
            self.remove(&id);
        }
    }

    async fn pause_after(&self, error: &Error) {
        if error.code == UNAVAILABLE {
            return sleep(RETRY_PAUSE).await;
        }
        self.client.emit_error("ERROR", error);
        sleep(Duration::from_secs(1)).await;
    }

    /// Returns whether to go on.
    fn handle(&mut self, command: Command) -> bool {
        match command {
            Command::Ack(id, callback) => match self
                .pending
                .get_mut(&id)
                .filter(|pending| pending.phase != Phase::Acked)
            {
                Some(pending) => {
                    (pending.phase, pending.due, pending.callback) = (Phase::Acked, Instant::now(), callback)
                }
                None => respond_to_ack(&self.client, callback, Err(ack_not_found())),
            },
            Command::Update(subscription) => self.subscription = subscription,
            Command::Stop => return false,
        }
        true
    }

    fn has_room(&self) -> bool {
        let bytes: usize = self
            .pending
            .values()
            .map(|pending| pending.record.envelope.get().len())
            .sum();
        self.pending.len() < IN_FLIGHT_MAX
            && bytes < IN_FLIGHT_BYTES_MAX
            && self.client.flow.unsent() < 4 * BATCH_BYTES
            && !self.client.is_closed()
    }

    fn receive(&self) -> BoxFuture<'static, Result<Vec<ReceivedMessage>>> {
        let held = self.subscription.ack.map_or(Duration::ZERO, |policy| {
            policy.timeout + policy.delay_after(policy.attempts_max)
        });
        let request = ReceiveRequest {
            messages_max: BATCH_MESSAGES_MAX,
            wait_seconds: Some(20),
            visibility_seconds: (held + LEASE_MARGIN).as_secs().try_into().ok(),
            bytes_max: Some(BATCH_BYTES as u64),
        };
        let (messages, queue) = (self.broker.store.messages.clone(), QueueRef::from(&*self.queue));
        async move { Ok(messages.receive(&queue, request, None).await?) }.boxed()
    }

    /// Returns the messages in flight that this task does not know.
    async fn reclaim(&self, action: &SettleAction) -> Result<()> {
        let mut request = PageRequest {
            limit: BATCH_MESSAGES_MAX,
            cursor: None,
        };
        loop {
            let page = self
                .broker
                .store
                .messages
                .inspect(&self.queue, Some(MessageState::InFlight), &request)
                .await?;
            let mut receipts = Vec::new();
            for (receipt, peeked) in page.items {
                if !self
                    .pending
                    .contains_key(&decode::<Record>(&peeked.message.body)?.id)
                {
                    receipts.push((receipt.to_string(), action.clone()));
                }
            }
            if !receipts.is_empty() {
                self.settle(receipts).await?;
            }
            request.cursor = page.next_cursor;
            if request.cursor.is_none() {
                return Ok(());
            }
        }
    }

    fn send(&mut self, batch: Vec<ReceivedMessage>) -> Result<()> {
        let events = self.subscription.delivery_events();
        for ReceivedMessage { message, receipt, .. } in batch {
            let (record, attempt) = (decode::<Record>(&message.body)?, message.receive_count);
            let (phase, wait) = if let Some(policy) = self.subscription.ack {
                let (id, members) = (&record.id, &record.envelope.get()[1..]);
                let envelope =
                    format!(r#"{{"msgId":"{id}","msg_id":"{id}","delivery_attempt":{attempt},{members}"#);
                lock(&self.broker.unacked)
                    .insert(id.clone(), (self.client.id.clone(), self.commands.clone()));
                self.client
                    .deliver(&events, &decode::<Box<RawValue>>(envelope.as_bytes())?);
                (Phase::AwaitingAck, policy.timeout)
            } else {
                self.client.deliver(&events, &record.envelope);
                if self.client.is_closed() {
                    break;
                }
                (Phase::Writing(self.client.flow.queued.load(Relaxed)), WRITE_POLL)
            };
            self.broker
                .metrics
                .delivered
                .count_event(&self.subscription.realm, &self.subscription.key());
            self.pending.insert(
                record.id.clone(),
                Pending {
                    record,
                    receipt,
                    attempt,
                    phase,
                    due: Instant::now() + wait,
                    callback: None,
                },
            );
        }
        Ok(())
    }

    /// Advances the timers, and returns the messages that need a log entry, oldest first.
    fn take_due(&mut self) -> Vec<String> {
        let (now, written) = (Instant::now(), self.client.flow.written.load(Relaxed));
        let mut due = Vec::new();
        for (id, pending) in &mut self.pending {
            match pending.phase {
                Phase::Writing(end) if written >= end => (pending.phase, pending.due) = (Phase::Written, now),
                Phase::Writing(_) => pending.due = now + WRITE_POLL,
                Phase::AwaitingAck if pending.due <= now => {
                    self.broker.metrics.ack_timeouts.count(&self.subscription.realm);
                    pending.phase = Phase::Delayed;
                    match self.subscription.ack {
                        Some(policy) if pending.attempt >= policy.attempts_max => {
                            pending.phase = Phase::Exhausted
                        }
                        Some(policy) => pending.due += policy.delay_after(pending.attempt),
                        None => {}
                    }
                }
                _ => {}
            }
            if pending.due <= now {
                pending.due = now + RETRY_PAUSE;
                due.push((pending.receipt.position, id.clone()));
            }
        }
        due.sort();
        due.into_iter().map(|(_, id)| id).collect()
    }

    /// A message whose log entry fails stays pending, and comes due again.
    async fn process_due(&mut self) {
        let (exhausted, others): (Vec<_>, Vec<_>) = self
            .take_due()
            .into_iter()
            .partition(|id| self.pending[id].phase == Phase::Exhausted);
        let batches = others.chunks(BATCH_MESSAGES_MAX as usize);
        let mut calls = Vec::new();
        for ids in batches.clone() {
            let pending = ids.iter().map(|id| &self.pending[id]);
            calls.push(
                self.settle(
                    pending
                        .map(|pending| {
                            (
                                pending.receipt.to_string(),
                                if pending.phase == Phase::Delayed {
                                    NACK
                                } else {
                                    SettleAction::Ack
                                },
                            )
                        })
                        .collect(),
                ),
            );
        }
        for (ids, results) in batches.zip(join_all(calls).await) {
            for (id, result) in ids.iter().zip(results.unwrap_or_default()) {
                let result = match result {
                    Ok(()) | Err(SettleError::Rejected(ReceiptError::Gone)) => Ok(id.as_str()),
                    Err(SettleError::Failed(_)) => continue,
                    Err(_) => Err(ack_not_found()),
                };
                if let Some(pending) = self.remove(id).filter(|pending| pending.phase == Phase::Acked) {
                    respond_to_ack(&self.client, pending.callback, result);
                }
            }
        }
        for ids in exhausted.chunks(BATCH_MESSAGES_MAX as usize) {
            let messages = ids
                .iter()
                .map(|id| &self.pending[id])
                .map(|pending| (pending.receipt, &pending.record, pending.attempt))
                .collect();
            match self
                .broker
                .dead_letter(&self.subscription, &self.queue, messages)
                .await
            {
                Ok(()) => ids.iter().for_each(|id| drop(self.remove(id))),
                Err(error) => return self.pause_after(&error).await,
            }
        }
    }

    async fn settle(
        &self,
        receipts: Vec<(String, SettleAction)>,
    ) -> Result<Vec<std::result::Result<(), SettleError>>> {
        Ok(self
            .broker
            .store
            .messages
            .settle(
                &QueueRef::from(&*self.queue),
                SettleRequest {
                    receipts,
                    lenient: true,
                },
                None,
            )
            .await?)
    }

    fn remove(&mut self, id: &str) -> Option<Pending> {
        let mut unacked = lock(&self.broker.unacked);
        if unacked
            .get(id)
            .is_some_and(|(_, task)| task.same_channel(&self.commands))
        {
            unacked.remove(id);
        }
        self.pending.remove(id)
    }
}
