//! The message-queue workload: scenarios that run to a known end state, whatever faults happen meanwhile.
//!
//! Clients retry every request until they know its outcome, so the checks are exact. A message's body is its
//! number, and in a FIFO queue its group is that number modulo the group count.

mod broker;
mod check;
mod clients;
mod progress;

use std::collections::BTreeSet;
use std::ops::Range;

pub use self::broker::{Action, Incoming, MessageBroker, Outgoing, RedriveState};
use self::check::Expectation;
use self::clients::{Clients, retry};
pub use self::progress::check_progress;
use super::Client;

/// So high that faults alone do not use up the receives of a healthy message.
const RECEIVES_MAX: u32 = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scenario {
    /// Poison messages end in the dead-letter queue once each, and all others are acknowledged.
    Poison,
    /// A redrive returns each dead letter to its standard queue exactly once.
    Redrive,
    /// A redrive into another FIFO queue, which crosses partitions, also keeps each group's order.
    FifoRedrive,
    /// Groups keep their order, and all others finish while one is stuck.
    Fifo,
}

/// The size of a scenario. All values are at least 1, and `poison` is at most `messages`.
#[derive(Clone, Copy, Debug)]
pub struct Size {
    pub messages: u32,
    pub poison: u32,
    pub groups: u32,
    pub consumers: u32,
    /// Messages per second.
    pub redrive_rate: u32,
    /// The share of sends whose key names a slot.
    pub sticky_percent: u32,
}

/// What a successful scenario did.
#[derive(Debug)]
pub struct Summary {
    pub deliveries: usize,
    pub acked: usize,
    /// From the request that started the redrive until it was seen done, by the broker connection's clock.
    pub redrive: Option<Range<u64>>,
}

impl Scenario {
    pub const ALL: [Self; 4] = [Self::Poison, Self::Redrive, Self::FifoRedrive, Self::Fifo];

    pub fn name(self) -> &'static str {
        match self {
            Self::Poison => "poison",
            Self::Redrive => "redrive",
            Self::FifoRedrive => "fifo-redrive",
            Self::Fifo => "fifo",
        }
    }

    /// Runs on new queues. The error describes a violation, or a lack of progress.
    pub async fn run<B: MessageBroker>(
        self,
        size: Size,
        connect: impl FnMut() -> Client<B>,
    ) -> Result<Summary, String> {
        let groups = matches!(self, Self::Fifo | Self::FifoRedrive).then_some(size.groups);
        let mut clients = Clients::new(size, groups, connect);
        let all: BTreeSet<u32> = (0..size.messages).collect();
        match self {
            Self::Poison => poison(&mut clients, size, &all).await?,
            Self::Redrive | Self::FifoRedrive => redrive(&mut clients, size, &all).await?,
            Self::Fifo => fifo(&mut clients, size, &all).await?,
        }
        Ok(clients.summary)
    }
}

async fn poison<B: MessageBroker>(
    clients: &mut Clients<B>,
    size: Size,
    all: &BTreeSet<u32>,
) -> Result<(), String> {
    let dlq = clients.create_queue(None).await?;
    let queue = clients.create_queue(Some((&dlq, RECEIVES_MAX))).await?;
    let poison: BTreeSet<u32> = (0..size.poison)
        .map(|at| at * (size.messages / size.poison))
        .collect();
    let in_source = Expectation {
        poison: poison.clone(),
        receives_max: RECEIVES_MAX,
        ..Expectation::acks("source queue", all - &poison)
    };
    clients.work(&queue, all, &in_source).await?;
    let in_dlq = Expectation {
        source: Some(queue),
        ..Expectation::acks("dead-letter queue", poison)
    };
    clients.work(&dlq, &BTreeSet::new(), &in_dlq).await
}

async fn redrive<B: MessageBroker>(
    clients: &mut Clients<B>,
    size: Size,
    all: &BTreeSet<u32>,
) -> Result<(), String> {
    let none = BTreeSet::new();
    let dlq = clients.create_queue(None).await?;
    let source = clients.create_queue(Some((&dlq, 1))).await?;
    let all_fail = Expectation {
        poison: all.clone(),
        receives_max: 1,
        ..Expectation::acks("source queue", none.clone())
    };
    clients.work(&source, all, &all_fail).await?;
    let destination = match clients.groups {
        Some(_) => Some(clients.create_queue(None).await?),
        None => None,
    };
    let (client, destination) = (&mut clients.producer, destination.as_deref());
    // Otherwise one lost response would dead-letter a redriven message again.
    retry(client, "update", async |broker| {
        broker.set_dead_letter(&source, (&dlq, 1000)).await
    })
    .await?;

    let (key, started) = (client.request_id(), client.broker.now());
    let id = retry(client, "start redrive", async |broker| {
        broker
            .start_redrive(&dlq, destination, size.redrive_rate, &key)
            .await
    })
    .await?;
    let state = clients::await_redrive(client, &dlq, &id).await?;
    clients.summary.redrive = Some(started..client.broker.now());
    if state.status != "done" || (state.moved, state.skipped, state.remaining) != (size.messages.into(), 0, 0)
    {
        return Err(format!(
            "a redrive of {} messages ended with {state:?}",
            size.messages
        ));
    }
    let moved = Expectation::acks("redrive destination", all.clone());
    clients
        .work(destination.unwrap_or(&source), &none, &moved)
        .await?;
    let empty = Expectation::acks("dead-letter queue", none.clone());
    clients.work(&dlq, &none, &empty).await
}

async fn fifo<B: MessageBroker>(
    clients: &mut Clients<B>,
    size: Size,
    all: &BTreeSet<u32>,
) -> Result<(), String> {
    let queue = clients.create_queue(None).await?;
    let (mut stuck, others): (BTreeSet<u32>, _) = all.iter().partition(|number| *number % size.groups == 0);
    let receipt = clients.send_and_hold_first(&queue, &stuck).await?;
    let beside_it = Expectation {
        left: stuck.len() as u64,
        ..Expectation::acks("beside the stuck group", others.clone())
    };
    clients.work(&queue, &others, &beside_it).await?;
    if clients::settle(&mut clients.producer, &queue, &[&receipt], Action::Ack).await? != [true] {
        return Err("the stuck message's receipt expired early".to_owned());
    }
    clients.summary.deliveries += 1;
    clients.summary.acked += 1;
    stuck.pop_first();
    let rest = Expectation::acks("the released group", stuck);
    clients.work(&queue, &BTreeSet::new(), &rest).await
}
