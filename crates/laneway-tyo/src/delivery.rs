//! Sends one subscription's queue to its socket.
//!
//! A message stays in flight during its ACK timeout and its retry delay, so a late ACK still counts. It is
//! then returned and received again, which raises the replicated attempt count.
//!
//! A last attempt that follows a disconnect is sent alone, and a further disconnect dead-letters it. So a
//! message that crashes its consumer stops, and its neighbours do not.

mod isolation;
mod settle;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, OptionFuture};
use laneway_node::Buffer;
use laneway_node::budget::REQUEST_COPIES;
use laneway_node::memory::{Class, MemoryKind, Reservation, Size};
use laneway_node::messages::{
    BATCH_MESSAGES_MAX, MessageState, PageRequest, Queue, QueueRef, Receipt, ReceiveRequest, ReceivedMessage,
    SettleAction,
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
use crate::store::{FAILOVER_WAIT, RETRY_PAUSE, Record, decode};
use crate::subscription::Subscription;
pub(crate) use isolation::Isolation;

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
    /// Rejects an ACK, and delivers its message again. Only `laneway dev` sends it.
    Withhold(String, Option<AckSender>),
    Update(Arc<Subscription>),
    Stop,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// Needs no ACK: it is done when the socket has written this many bytes.
    Writing(usize),
    AwaitingAck,
    Delayed,
    /// To be dead-lettered, for this cause.
    Exhausted(&'static str),
    /// To be returned without counting the attempt.
    Withheld,
    Acked,
    Written,
}

impl Phase {
    /// Whether the message waits for the client, and not for a log entry.
    fn is_outstanding(self) -> bool {
        matches!(self, Self::Writing(_) | Self::AwaitingAck | Self::Delayed)
    }

    fn action(self) -> SettleAction {
        match self {
            Self::Delayed => NACK,
            Self::Withheld => SettleAction::Release,
            _ => SettleAction::Ack,
        }
    }
}

struct Pending {
    record: Record,
    receipt: Receipt,
    attempt: u32,
    phase: Phase,
    due: Instant,
    callback: Option<AckSender>,
    _charge: Reservation,
}

struct Delivery {
    broker: Arc<Broker>,
    client: Arc<Client>,
    subscription: Arc<Subscription>,
    queue: Arc<Queue>,
    commands: Commands,
    pending: HashMap<String, Pending>,
    /// The size of a large message that was released for lack of memory. The next receive waits for that.
    released: Option<Size>,
    /// The subscription's id.
    id: u128,
    /// Whether messages are sent one at a time.
    is_isolating: bool,
    /// Whether the message that awaits an ACK, if any, was sent that way.
    is_alone: bool,
    /// Messages whose last attempt but one timed out here. They did not crash the consumer.
    timed_out: HashSet<String>,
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
        id: subscription.id(),
        is_isolating: false,
        is_alone: false,
        timed_out: HashSet::new(),
        subscription,
        queue,
        commands: commands.clone(),
        pending: HashMap::new(),
        released: None,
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
            if receiving.is_none() && reclaim.is_none() && self.has_room() && self.has_turn() {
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
                    if let Err(error) = received.and_then(|(batch, room)| self.send(batch, room)) {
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
            let is_busy = self
                .pending
                .values()
                .any(|pending| pending.phase == Phase::AwaitingAck);
            lock(&self.client.isolation).set_busy(self.id, is_busy);
        }
        Box::pin(self.finish()).await;
    }

    /// What stays in flight after this counts as a failed attempt.
    async fn finish(&mut self) {
        let phase = if self.client.is_evicted() {
            Phase::Withheld
        } else if self.client.is_closed() && self.is_alone {
            Phase::Exhausted("consumer disconnected")
        } else {
            Phase::AwaitingAck
        };
        for pending in self.pending.values_mut() {
            if pending.phase == Phase::AwaitingAck && phase != Phase::AwaitingAck {
                (pending.phase, pending.due) = (phase, Instant::now());
            }
        }
        // After an UNSUBSCRIBE the queue is deleted anyway.
        let deadline = Instant::now() + FAILOVER_WAIT;
        while self.client.is_closed() && Instant::now() < deadline {
            self.process_due().await;
            if self
                .pending
                .values()
                .all(|pending| pending.phase.is_outstanding())
            {
                break;
            }
            sleep(RETRY_PAUSE).await;
        }
        self.end_isolation();
        lock(&self.client.isolation).set_busy(self.id, false);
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
            Command::Withhold(id, callback) => {
                if let Some(pending) = self.pending.get_mut(&id) {
                    (pending.phase, pending.due) = (Phase::Withheld, Instant::now());
                }
                respond_to_ack(&self.client, callback, Err(ack_not_found()));
            }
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
            && self.client.flow.has_room_for(BATCH_BYTES)
            && self.client.is_open()
            && self
                .pending
                .values()
                .all(|pending| pending.phase != Phase::Withheld)
    }

    fn has_turn(&self) -> bool {
        let mut isolation = lock(&self.client.isolation);
        if self.is_isolating {
            isolation.try_begin(self.id)
        } else {
            isolation.allows(self.id)
        }
    }

    fn end_isolation(&mut self) {
        (self.is_isolating, self.is_alone) = (false, false);
        lock(&self.client.isolation).end(self.id);
    }

    /// Whether this is a last attempt, and the one before may have crashed the consumer.
    fn is_suspect(&self, id: &str, attempt: u32) -> bool {
        let is_last = self
            .subscription
            .ack
            .is_some_and(|policy| attempt >= policy.attempts_max);
        is_last && attempt > 1 && !self.timed_out.contains(id)
    }

    fn reservation(&self) -> Reservation {
        let memory = self.broker.node.memory();
        memory.reservation(Class::Read, MemoryKind::Deliveries, None)
    }

    fn receive(&self) -> BoxFuture<'static, Result<(Vec<ReceivedMessage>, Reservation)>> {
        let released = self.released;
        let is_long_poll = !self.is_isolating && released.is_none();
        let held = self.subscription.ack.map_or(Duration::ZERO, |policy| {
            policy.timeout + policy.delay_after(policy.attempts_max)
        });
        let request = ReceiveRequest {
            messages_max: if self.is_isolating { 1 } else { BATCH_MESSAGES_MAX },
            wait_seconds: Some(if is_long_poll { 20 } else { 0 }),
            visibility_seconds: (held + LEASE_MARGIN).as_secs().try_into().ok(),
            bytes_max: Some(BATCH_BYTES as u64),
            context: None,
        };
        let (messages, queue) = (self.broker.store.messages.clone(), QueueRef::from(&*self.queue));
        let budget = self.broker.reads.clone();
        let mut room = self.reservation();
        async move {
            let receive = Box::pin(messages.receive(&queue, request, None));
            let Some(size) = released else {
                return Ok((budget.scope(receive).await.0?, room));
            };
            // Silent subscribers can keep the memory for long, so this leaves the line to others in between.
            while !room.reserve(size, RETRY_PAUSE).await {}
            Ok((receive.await?, room))
        }
        .boxed()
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

    fn send(&mut self, batch: Vec<ReceivedMessage>, mut room: Reservation) -> Result<()> {
        let (events, was_isolating) = (self.subscription.delivery_events(), self.is_isolating);
        let bytes = batch.iter().map(|it| it.message.body.len()).max().unwrap_or(0);
        let size = Size::large(bytes as u64 * REQUEST_COPIES);
        let has_room = bytes <= BATCH_BYTES || size.bytes <= room.size().bytes || room.try_reserve(size);
        self.released = (!has_room).then_some(size);
        if batch.is_empty() {
            self.timed_out.clear();
            self.end_isolation();
            return Ok(());
        }
        let mut may_send = {
            let mut isolation = lock(&self.client.isolation);
            isolation.set_busy(self.id, true);
            isolation.allows(self.id) && has_room
        };
        for ReceivedMessage { message, receipt, .. } in batch {
            let (mut record, attempt) = (decode::<Record>(&message.body)?, message.receive_count);
            drop(message);
            match (self.is_suspect(&record.id, attempt), was_isolating) {
                (true, true) => self.is_alone = true,
                (true, false) => (self.is_isolating, may_send) = (true, false),
                (false, true) => self.end_isolation(),
                (false, false) => {}
            }
            let (phase, wait) = if may_send && self.client.is_open() {
                self.emit(&events, &record, attempt)?
            } else {
                record.envelope = Box::default();
                (Phase::Withheld, Duration::ZERO)
            };
            let bytes = size_of::<Pending>() + record.envelope.get().len();
            let mut charge = self.reservation();
            charge.resize(Size::small(bytes as u64));
            self.pending.insert(
                record.id.clone(),
                Pending {
                    record,
                    receipt,
                    attempt,
                    phase,
                    due: Instant::now() + wait,
                    callback: None,
                    _charge: charge,
                },
            );
        }
        Ok(())
    }

    /// Returns the message's phase, and when that is due.
    fn emit(&mut self, events: &[String], record: &Record, attempt: u32) -> Result<(Phase, Duration)> {
        let next = if let Some(policy) = self.subscription.ack {
            let (id, members) = (&record.id, &record.envelope.get()[1..]);
            let start = format!(r#"{{"msgId":"{id}","msg_id":"{id}","delivery_attempt":{attempt},"#);
            let mut envelope = Buffer::with_capacity(start.len() + members.len());
            envelope.extend(start.as_bytes());
            envelope.extend(members.as_bytes());
            lock(&self.broker.unacked).insert(id.clone(), (self.client.id.clone(), self.commands.clone()));
            self.timed_out.remove(id);
            self.client
                .deliver(events, decode::<&RawValue>(envelope.as_ref())?);
            (Phase::AwaitingAck, policy.timeout)
        } else {
            self.client.deliver(events, &record.envelope);
            (Phase::Writing(self.client.flow.queued.load(Relaxed)), WRITE_POLL)
        };
        if !self.client.is_open() {
            return Ok((Phase::Withheld, Duration::ZERO));
        }
        self.broker
            .metrics
            .delivered
            .count_event(&self.subscription.realm, &self.subscription.key());
        Ok(next)
    }
}
