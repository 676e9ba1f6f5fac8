//! The producer and the consumers of a scenario.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::{try_join, try_join_all};
use rand::Rng;
use tokio::time::Instant;

use super::check::{Delivery, Expectation, VISIBILITY_SECONDS, check, group_of};
use super::{Action, Incoming, MessageBroker, Outgoing, RedriveState, Size, Summary};
use crate::workload::{Attempt, Client};

/// A scenario fails after this long without progress. It is well within the idempotency window.
const STALL_MAX: Duration = Duration::from_secs(180);

/// Counts are approximate, so a consumer that still misses messages sees the queue empty this often before it
/// stops.
const EMPTY_COUNTS_MAX: u32 = 10;

pub(super) struct Clients<B> {
    /// Also sends the administrative requests.
    pub(super) producer: Client<B>,
    consumers: Vec<Client<B>>,
    /// The number of groups, if the queues are FIFO.
    pub(super) groups: Option<u32>,
    sticky_percent: u32,
    /// Message ids by number.
    ids: BTreeMap<u32, String>,
    pub(super) summary: Summary,
}

impl<B: MessageBroker> Clients<B> {
    pub(super) fn new(size: Size, groups: Option<u32>, mut connect: impl FnMut() -> Client<B>) -> Self {
        Self {
            producer: connect(),
            consumers: (0..size.consumers).map(|_| connect()).collect(),
            groups,
            sticky_percent: size.sticky_percent,
            ids: BTreeMap::new(),
            summary: Summary {
                deliveries: 0,
                acked: 0,
                redrive: None,
            },
        }
    }

    pub(super) async fn create_queue(&mut self, dead_letter: Option<(&str, u32)>) -> Result<String, String> {
        let (name, fifo) = (self.producer.request_id(), self.groups.is_some());
        retry(&mut self.producer, "create", async |broker| {
            broker.create_queue(&name, fifo, dead_letter).await
        })
        .await
    }

    /// Sends `numbers` while the consumers empty the queue, then checks what they saw.
    pub(super) async fn work(
        &mut self,
        queue: &str,
        numbers: &BTreeSet<u32>,
        expected: &Expectation,
    ) -> Result<(), String> {
        let phase = Phase {
            queue,
            expected,
            sending: Cell::new(true),
            progress: Cell::new(Instant::now()),
            acked: Cell::new(0),
            batches: RefCell::default(),
        };
        let produce = async {
            let ids = send(
                &mut self.producer,
                queue,
                numbers,
                self.groups,
                self.sticky_percent,
            )
            .await;
            phase.sending.set(false);
            ids
        };
        let consume = try_join_all(self.consumers.iter_mut().map(|client| phase.consume(client)));
        let context = |why| format!("{} ({queue}): {why}", expected.label);
        let (ids, _) = try_join(produce, consume).await.map_err(context)?;
        self.ids.extend(ids);
        let batches = phase.batches.take();
        self.summary.deliveries += batches.iter().map(Vec::len).sum::<usize>();
        self.summary.acked += phase.acked.get();
        check(&batches, &self.ids, self.groups, expected).map_err(context)
    }

    /// Sends one FIFO group and keeps its first message in flight for hours. Returns the receipt.
    pub(super) async fn send_and_hold_first(
        &mut self,
        queue: &str,
        numbers: &BTreeSet<u32>,
    ) -> Result<String, String> {
        let client = &mut self.producer;
        self.ids
            .extend(send(client, queue, numbers, self.groups, self.sticky_percent).await?);
        let started = Instant::now();
        while started.elapsed() < STALL_MAX {
            // The long timeout comes second: if it were part of a receive whose response is lost, nobody
            // could end it.
            if let Some(message) = receive(client, queue, 1).await?.pop()
                && settle(client, queue, &[&message.receipt], Action::Hide(36_000)).await? == [true]
            {
                return Ok(message.receipt);
            }
        }
        Err(format!("no message to hold within {STALL_MAX:?}"))
    }
}

/// What the consumers of one queue share.
struct Phase<'a> {
    queue: &'a str,
    expected: &'a Expectation,
    sending: Cell<bool>,
    /// When a message last came within its allowed receives.
    progress: Cell<Instant>,
    acked: Cell<usize>,
    batches: RefCell<Vec<Vec<Delivery>>>,
}

impl Phase<'_> {
    async fn consume<B: MessageBroker>(&self, client: &mut Client<B>) -> Result<(), String> {
        let (mut empty_counts, mut count) = (0, None);
        while self.progress.get().elapsed() < STALL_MAX {
            let (invoked, messages_max) = (client.broker.now(), client.rng.random_range(1..=10));
            let messages = receive(client, self.queue, messages_max).await?;
            if !messages.is_empty() {
                let returned = client.broker.now();
                let batch = messages
                    .into_iter()
                    .map(|message| Delivery::new(message, invoked..returned));
                self.handle(client, batch.collect()).await?;
            } else if !self.sending.get() {
                count = Some(retry(client, "count", async |broker| broker.count(self.queue).await).await?);
                if count <= Some(self.expected.left) {
                    empty_counts += 1;
                    if self.acked.get() >= self.expected.acked.len() || empty_counts == EMPTY_COUNTS_MAX {
                        return Ok(());
                    }
                }
            }
        }
        Err(format!(
            "no progress for {STALL_MAX:?} after {} acks; the last count was {count:?}",
            self.acked.get()
        ))
    }

    /// Nacks poison and acks the rest. Sometimes it returns or abandons the end of the batch instead.
    async fn handle<B: MessageBroker>(
        &self,
        client: &mut Client<B>,
        mut batch: Vec<Delivery>,
    ) -> Result<(), String> {
        let receives = batch.iter().map(|delivery| delivery.message.receive_count).max();
        if receives <= Some(self.expected.receives_max) {
            self.progress.set(Instant::now());
        }
        client.pause(B::PROFILE.pop_pause_ms).await;
        let processed = match receives == Some(1) && client.chance(15) {
            true => client.rng.random_range(0..batch.len()),
            false => batch.len(),
        };
        let for_rest = match client.rng.random_range(0..7) {
            0 => None,
            1..3 => Some(Action::Release),
            3..5 => Some(Action::Hide(0)),
            _ => Some(Action::Nack),
        };
        for (at, delivery) in batch.iter_mut().enumerate() {
            delivery.action = match self.expected.poison.contains(&delivery.number) {
                _ if at >= processed => for_rest,
                true => Some(Action::Nack),
                false => Some(Action::Ack),
            };
        }
        for action in [Action::Ack, Action::Nack, Action::Release, Action::Hide(0)] {
            let chosen: Vec<_> = batch
                .iter_mut()
                .filter(|delivery| delivery.action == Some(action))
                .collect();
            if chosen.is_empty() {
                continue;
            }
            let receipts: Vec<&str> = chosen.iter().map(|delivery| &*delivery.message.receipt).collect();
            let invoked = client.broker.now();
            let results = settle(client, self.queue, &receipts, action).await?;
            for (delivery, ok) in chosen.into_iter().zip(results) {
                delivery.settled = invoked..client.broker.now();
                delivery.acked = ok && action == Action::Ack;
                self.acked.set(self.acked.get() + usize::from(delivery.acked));
            }
        }
        self.batches.borrow_mut().push(batch);
        Ok(())
    }
}

/// Repeats a request until it succeeds.
pub(super) async fn retry<B: MessageBroker, T>(
    client: &mut Client<B>,
    verb: &str,
    mut request: impl AsyncFnMut(&mut B) -> Attempt<T>,
) -> Result<T, String> {
    let started = Instant::now();
    loop {
        match request(&mut client.broker).await {
            Ok(response) => return Ok(response),
            Err(failure) if started.elapsed() > STALL_MAX => {
                return Err(format!("{verb} failed for {STALL_MAX:?}: {failure:?}"));
            }
            Err(_) => client.pause(20..=200).await,
        }
    }
}

/// Sends one batch at a time, so that each group's order is that of the numbers.
async fn send<B: MessageBroker>(
    client: &mut Client<B>,
    queue: &str,
    numbers: &BTreeSet<u32>,
    groups: Option<u32>,
    sticky_percent: u32,
) -> Result<Vec<(u32, String)>, String> {
    let outgoing = |number: &u32| Outgoing {
        body: number.to_string(),
        group: group_of(*number, groups),
    };
    let messages: Vec<_> = numbers.iter().map(outgoing).collect();
    let mut ids = Vec::new();
    for batch in messages.chunks((messages.len() / 10).clamp(1, 100)) {
        let mut key = client.request_id();
        // A sticky key names its slot, which a retry must reach through any node and after any split.
        if client.chance(sticky_percent) {
            key = format!("laneway-slot-{}.{key}", ids.len() % 61);
        }
        ids.extend(
            retry(client, "send", async |broker| {
                broker.send_messages(queue, batch, &key).await
            })
            .await?,
        );
        client.pause(B::PROFILE.push_pause_ms).await;
    }
    Ok(numbers.iter().copied().zip(ids).collect())
}

async fn receive<B: MessageBroker>(
    client: &mut Client<B>,
    queue: &str,
    messages_max: u32,
) -> Result<Vec<Incoming>, String> {
    let key = client.chance(25).then(|| client.request_id());
    retry(client, "receive", async |broker| {
        broker
            .receive(queue, messages_max, VISIBILITY_SECONDS, key.as_deref())
            .await
    })
    .await
}

pub(super) async fn settle<B: MessageBroker>(
    client: &mut Client<B>,
    queue: &str,
    receipts: &[&str],
    action: Action,
) -> Result<Vec<bool>, String> {
    let key = client.chance(25).then(|| client.request_id());
    retry(client, "settle", async |broker| {
        broker.settle(queue, receipts, action, key.as_deref()).await
    })
    .await
}

/// Polls until the redrive has ended or stalled.
pub(super) async fn await_redrive<B: MessageBroker>(
    client: &mut Client<B>,
    queue: &str,
    id: &str,
) -> Result<RedriveState, String> {
    let (mut moved, mut progress) = (0, Instant::now());
    loop {
        let state = retry(client, "get redrive", async |broker| {
            broker.redrive(queue, id).await
        })
        .await?;
        if state.moved > moved {
            (moved, progress) = (state.moved, Instant::now());
        }
        if state.status != "running" || progress.elapsed() > STALL_MAX {
            return Ok(state);
        }
        client.pause(100..=100).await;
    }
}
