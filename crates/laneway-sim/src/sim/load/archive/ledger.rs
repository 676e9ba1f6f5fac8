//! Numbered messages that show whether a restore is the whole cluster at one moment.
//!
//! A writer sends each number after the one before was acknowledged, and to another lane. So any moment has
//! its numbers up to some point, and none beyond. One writer instead sends each number once, to two lanes in
//! a transaction.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use laneway_archive::Chain;
use laneway_core::time::WallTime;
use laneway_node::follower::Target;
use laneway_node::{Node, PushReply, PushRequest, TransactOutcome, TransactRequest};

use super::super::{Shared, convert, now_us};
use super::{Client, until};
use crate::sim::machine::Machine;
use crate::sim::net::Streams;
use crate::workload::{self, Draft, GroupPlan, LaneDrafts, Pop, QueuePlan};

pub(super) const WRITERS: u64 = 4;

const TRANSACTING_WRITER: u64 = 0;

const LANES: u64 = 8;

/// The nodes' clocks drift by up to 450 in a million.
const DRIFT_DIVISOR: u64 = 2_000;

/// A restored cluster finishes its open transactions within this time.
const SETTLE_MAX: Duration = Duration::from_secs(20);

const QUEUE: QueuePlan = QueuePlan {
    name: "ledger",
    ..QueuePlan::BASE
};

const SCRATCH_QUEUE: &str = "scratch";

/// A writer and one of its numbers.
type Id = (u64, u64);

#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// When each number was last sent, and when it was acknowledged.
    acknowledged: RefCell<BTreeMap<Id, (u64, u64)>>,
    is_stopped: Cell<bool>,
}

pub(super) async fn prepare(client: &mut Client) -> Result<(), String> {
    workload::prepare(client, &QUEUE).await
}

impl Ledger {
    pub(super) async fn write(&self, writer: u64, mut client: Client) {
        let mut number = 0;
        while !self.is_stopped.get() {
            let sent = now_us();
            let response = client
                .broker
                .call(async move |node| send(node, (writer, number)).await);
            let is_acknowledged = response.await.result.unwrap_or(false);
            if is_acknowledged {
                self.acknowledged
                    .borrow_mut()
                    .insert((writer, number), (sent, now_us()));
                client.broker.shared.count("ledger write");
            }
            number += u64::from(is_acknowledged || writer == TRANSACTING_WRITER);
            client
                .pause(if is_acknowledged { 0..=40 } else { 50..=100 })
                .await;
        }
    }

    /// Fills and deletes another queue again and again, so that a base lacks payloads that its checkpoint
    /// refers to.
    pub(super) async fn churn(&self, mut client: Client) {
        while !self.is_stopped.get() {
            let lanes: Vec<_> = (0..LANES).map(|lane| one_message(lane, None)).collect();
            let (request_id, items) = (None, convert::push_items(SCRATCH_QUEUE, &lanes));
            let fill = async move |node: Node| node.push(PushRequest { request_id, items }).await;
            client.broker.call(fill).await;
            client.pause(100..=400).await;
            let delete = async |node: Node| node.delete_queue(SCRATCH_QUEUE).await;
            if client.broker.call(delete).await.result.is_ok() {
                client.broker.shared.count("queue deleted");
            }
        }
    }

    pub(super) fn stop(&self) {
        self.is_stopped.set(true);
    }

    /// An acknowledged number that was sent after `time`.
    pub(super) fn acknowledged_since(&self, time: u64) -> Option<String> {
        let acknowledged = self.acknowledged.borrow();
        let (id, _) = acknowledged.iter().find(|(_, (sent, _))| *sent > time)?;
        Some(format!("{id:?}"))
    }

    /// Restores `at` on a new machine. It must be one moment, with all that was acknowledged `before` that
    /// simulated time.
    pub(super) async fn check(
        &self,
        shared: &Shared,
        chain: &Chain,
        at: Option<WallTime>,
        before: u64,
    ) -> Result<(), String> {
        let partitions = shared.machines[0].partitions;
        let machine = Machine::new(
            1,
            1,
            partitions,
            shared.seed,
            Streams::default(),
            shared.steps.clone(),
        );
        let mut options = machine.options();
        options.peers = None;
        let target = Target {
            config: options.clone(),
            seams: machine.seams(),
            if_authenticated: None,
        };
        let failed = |error: &dyn std::fmt::Display| format!("the restore of {at:?} failed: {error}");
        let restored = Box::pin(laneway_archive::restore::restore(chain, target, at)).await;
        restored.map_err(|error| failed(&error))?;
        let started = Node::open(options, machine.seams()).await;
        let (node, _) = started.map_err(|error| failed(&error))?;
        let compare = async || self.compare(&read(&node).await?, before - before / DRIFT_DIVISOR);
        let compared = until("a whole restore", SETTLE_MAX, compare).await;
        node.shutdown().await;
        compared.map_err(|why| failed(&why))
    }

    fn compare(&self, found: &BTreeMap<Id, u64>, before: u64) -> Result<(), String> {
        for (id, (_, acknowledged)) in self.acknowledged.borrow().iter() {
            if *acknowledged < before && !found.contains_key(id) {
                return Err(format!(
                    "it lacks {id:?}, which was acknowledged at {acknowledged} µs"
                ));
            }
        }
        for (id @ (writer, number), count) in found {
            if *count != copies(*writer) {
                return Err(format!("it has {id:?} {count} times"));
            }
            if *writer != TRANSACTING_WRITER && *number > 0 && !found.contains_key(&(*writer, number - 1)) {
                return Err(format!("it has {id:?}, but not the number before"));
            }
        }
        Ok(())
    }
}

fn copies(writer: u64) -> u64 {
    if writer == TRANSACTING_WRITER { 2 } else { 1 }
}

fn one_message(lane: u64, transaction_id: Option<String>) -> LaneDrafts {
    LaneDrafts {
        lane: lane.to_string(),
        drafts: vec![Draft {
            transaction_id,
            payload: format!("\"{}\"", "x".repeat(1_000)),
        }],
    }
}

/// Returns whether the number is stored.
async fn send(node: Node, (writer, number): Id) -> Result<bool, laneway_node::RequestError> {
    let to_lane = |copy: u64| one_message((number + copy) % LANES, Some(format!("{writer}-{number}")));
    let lanes: Vec<_> = (0..copies(writer)).map(to_lane).collect();
    let items = convert::push_items(QUEUE.name, &lanes);
    if writer == TRANSACTING_WRITER {
        let request = TransactRequest {
            leases: Vec::new(),
            acks: Vec::new(),
            pushes: items,
        };
        let outcome = node.transact(request).await?.outcome;
        return Ok(matches!(outcome, TransactOutcome::Committed { .. }));
    }
    let request_id = None;
    let replies = node.push(PushRequest { request_id, items }).await?;
    Ok(!matches!(replies[0], PushReply::Refused(_)))
}

/// How often each number is stored. It reads as a new group, which no earlier attempt's lease can block.
async fn read(node: &Node) -> Result<BTreeMap<Id, u64>, String> {
    let (group, mut found) = (now_us().to_string(), BTreeMap::new());
    for lane in (0..LANES).map(|lane| lane.to_string()) {
        let pop = Pop {
            group: &group,
            lane: Some(&lane),
            batch: 10_000,
            ..Pop::of(&QUEUE, &GroupPlan::BASE)
        };
        let popped = node.pop(convert::pop_request(&pop)).await;
        let claim = convert::claim(popped.map_err(|error| error.to_string())?);
        for message in claim.lanes.iter().flat_map(|lane| &lane.messages) {
            let text = &message.delivery.transaction_id;
            let parse = |(writer, number): (&str, &str)| Some((writer.parse().ok()?, number.parse().ok()?));
            let id = text.split_once('-').and_then(parse);
            *found
                .entry(id.ok_or_else(|| format!("nobody sent {text:?}"))?)
                .or_default() += 1;
        }
    }
    Ok(found)
}
