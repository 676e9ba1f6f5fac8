//! Jobs that fill the nodes' memory. Workers fail some with long errors, and forward the others by
//! transactions that ack and send.
//!
//! After the faults, those workers must drain the full cluster, and each job must arrive once. The memory is
//! then filled beyond its limit, for the fence.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::future::join;
use laneway_node::TransactRequest;
use laneway_node::messages::{
    DEFAULT_PROJECT, MessageOp, MessageOpAction, NewMessage, Outgoing, QueueRef, ReceiveRequest,
    ReceivedMessage, SettleAction, SettleRequest,
};
use laneway_node::transactions::StateRequest;

use super::super::jobs::text;
use super::{Client, STEP_MAX, SimBroker, until};
use crate::workload::messages::MessageBroker;
use crate::workload::{Attempt, Broker};

type Checked<T = ()> = Result<T, String>;

const SOURCE: &str = "pressure-source";
const TARGET: &str = "pressure-target";

const BATCH: u32 = 10;
const VISIBILITY_SECONDS: u32 = 3;

/// The shortest time for which a job's record can be kept.
const KEEP_SECONDS: u32 = 60;

/// Each takes over 1 KiB with its FIFO group and its record.
const OVERFILL_JOBS: u64 = 400;

pub(super) async fn prepare(client: &mut Client) -> Checked {
    for queue in [SOURCE, TARGET] {
        let create = async || client.broker.create_queue(queue, true, None).await.map_err(text);
        until("creating a queue", STEP_MAX, create).await?;
    }
    Ok(())
}

/// Returns after the faults, with the memory full.
pub(super) async fn run(connect: impl Fn() -> Client) -> Checked {
    let (mut producer, mut worker, mut owed) = (connect(), connect(), BTreeSet::new());
    let produce = async {
        while producer.broker.may_work().await {
            send(&mut producer, BATCH, &mut owed).await;
            producer.pause(100..=500).await;
        }
    };
    let work = async {
        while worker.broker.may_work().await {
            let jobs = receive(&mut worker.broker, SOURCE).await.unwrap_or_default();
            if worker.chance(40) {
                drop(settle(&mut worker.broker, SOURCE, &jobs, failure()).await);
            } else {
                forward(&mut worker.broker, &jobs, 1).await;
            }
            worker.pause(500..=1_500).await;
        }
    };
    join(produce, work).await;
    fill(&mut producer, &mut owed).await?;
    drain(&mut worker.broker, &owed).await?;

    let mut waiting = BTreeSet::new();
    until("a send after the drain", STEP_MAX, async || {
        send(&mut producer, BATCH, &mut waiting).await;
        (waiting.len() >= BATCH as usize)
            .then_some(())
            .ok_or_else(|| "it is rejected".to_owned())
    })
    .await?;
    overfill(&mut worker.broker).await
}

/// Forwards many copies of jobs. They alone exceed the limit, so the cluster stays full when old records and
/// replies expire.
async fn overfill(broker: &mut SimBroker) -> Checked {
    until("overfilling the memory", STEP_MAX, async || {
        let jobs = receive(broker, SOURCE).await.map_err(text)?;
        for job in jobs.chunks(1) {
            if broker.count(TARGET).await.map_err(text)? >= OVERFILL_JOBS {
                return Ok(());
            }
            forward(broker, job, OVERFILL_JOBS / 4).await;
        }
        Err("too few jobs were forwarded".to_owned())
    })
    .await
}

pub(super) async fn serves_consumers(broker: &mut SimBroker) -> Checked {
    receive(broker, SOURCE).await.map(drop).map_err(text)
}

/// Sends jobs until not even one more fits.
async fn fill(client: &mut Client, owed: &mut BTreeSet<Bytes>) -> Checked {
    for count in [BATCH, 1] {
        until("filling the memory", STEP_MAX, async || {
            let is_full = send(client, count, owed).await;
            is_full.then_some(()).ok_or_else(|| "it is not full".to_owned())
        })
        .await?;
    }
    client.broker.shared.count("memory full");
    Ok(())
}

/// Nobody consumes the target before the source is empty, so the transactions get no room from that.
async fn drain(broker: &mut SimBroker, owed: &BTreeSet<Bytes>) -> Checked {
    until("forwarding the jobs of a full cluster", STEP_MAX, async || {
        let jobs = receive(broker, SOURCE).await.map_err(text)?;
        forward(broker, &jobs, 1).await;
        check_empty(broker, SOURCE).await
    })
    .await?;
    let mut arrived: BTreeMap<Bytes, BTreeSet<_>> = BTreeMap::new();
    until("consuming the forwarded jobs", STEP_MAX, async || {
        let jobs = receive(broker, TARGET).await.map_err(text)?;
        for ReceivedMessage { message, .. } in &jobs {
            arrived
                .entry(message.body.clone())
                .or_default()
                .insert(message.id);
        }
        settle(broker, TARGET, &jobs, SettleAction::Ack)
            .await
            .map_err(text)?;
        check_empty(broker, TARGET).await
    })
    .await?;
    if let Some(lost) = owed.iter().find(|job| !arrived.contains_key(*job)) {
        return Err(format!("job {lost:?} was lost"));
    }
    if let Some((job, _)) = arrived.iter().find(|(_, copies)| copies.len() > 1) {
        return Err(format!("job {job:?} was forwarded twice"));
    }
    broker.shared.count("memory drained");
    Ok(())
}

async fn check_empty(broker: &mut SimBroker, queue: &str) -> Checked {
    match broker.count(queue).await.map_err(text)? {
        0 => Ok(()),
        left => Err(format!("{left} jobs are left")),
    }
}

/// A job with a record, in a FIFO group of its own.
fn job(name: &str) -> Outgoing {
    let message = NewMessage {
        body: name.to_owned().into(),
        group_id: Some(name.to_owned()),
        ..NewMessage::default()
    };
    Outgoing {
        message,
        keep_seconds: Some(KEEP_SECONDS),
        ..Outgoing::default()
    }
}

/// Adds the jobs that were acknowledged to `owed`. Returns whether one was rejected for lack of memory.
async fn send(client: &mut Client, count: u32, owed: &mut BTreeSet<Bytes>) -> bool {
    let names: Vec<_> = (0..count).map(|_| client.request_id()).collect();
    let batch = names.iter().map(|name| job(name)).collect();
    let sent = client.broker.on_queue(SOURCE, None, async |api, queue, key| {
        api.send(queue, batch, key).await
    });
    let mut errors = Vec::new();
    match sent.await {
        Ok(results) => {
            for (name, result) in names.into_iter().zip(results) {
                match result {
                    Ok(_) => drop(owed.insert(name.into())),
                    Err(error) => errors.push(error.message),
                }
            }
        }
        Err(failure) => errors.push(text(failure)),
    }
    errors.iter().any(|error| error.contains("memory_bytes_max"))
}

async fn receive(broker: &mut SimBroker, queue: &str) -> Attempt<Vec<ReceivedMessage>> {
    let request = ReceiveRequest {
        messages_max: BATCH,
        wait_seconds: Some(0),
        visibility_seconds: Some(VISIBILITY_SECONDS),
        ..ReceiveRequest::default()
    };
    let received = broker.on_queue(queue, None, async move |api, queue, key| {
        api.receive(queue, request, key).await
    });
    received.await
}

fn failure() -> SettleAction {
    SettleAction::Nack {
        delay_seconds: Some(1),
        error: Some("e".repeat(1_000)),
    }
}

async fn settle(
    broker: &mut SimBroker,
    queue: &str,
    jobs: &[ReceivedMessage],
    action: SettleAction,
) -> Attempt<()> {
    if jobs.is_empty() {
        return Ok(());
    }
    let request = SettleRequest {
        receipts: jobs
            .iter()
            .map(|job| (job.receipt.to_string(), action.clone()))
            .collect(),
        lenient: false,
        extras: Vec::new(),
    };
    let settled = broker.on_queue(queue, None, async |api, queue, key| {
        api.settle(queue, request, key).await
    });
    settled.await.map(drop)
}

/// Tries once to ack the jobs and to send copies of each to the target, in one transaction.
async fn forward(broker: &mut SimBroker, jobs: &[ReceivedMessage], copies: u64) {
    if jobs.is_empty() {
        return;
    }
    let on = |queue, action| MessageOp {
        queue: QueueRef::new(DEFAULT_PROJECT, queue),
        action,
    };
    let mut state = StateRequest::default();
    for received in jobs {
        let name = String::from_utf8_lossy(&received.message.body);
        state
            .messages
            .push(on(SOURCE, MessageOpAction::Ack(received.receipt.to_string())));
        for number in 0..copies {
            let mut copy = job(&name);
            copy.message.group_id = Some(format!("{name}-{number}"));
            state
                .messages
                .push(on(TARGET, MessageOpAction::Send(Box::new(copy))));
        }
    }
    let sent =
        broker.call(async move |node| node.state().transact(&TransactRequest::default(), &state).await);
    if sent
        .await
        .result
        .is_ok_and(|transacted| transacted.outcome.is_ok())
    {
        broker.shared.count("jobs forwarded");
    }
}
