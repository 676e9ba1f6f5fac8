//! Transactions with message queues. Jobs pass from one FIFO queue to another, and each step also counts them
//! in the KV store.
//!
//! Workers neither deduplicate nor learn their outcomes, so only atomicity keeps a job from being lost or
//! forwarded twice.

use std::collections::BTreeMap;

use futures_util::future::join3;
use laneway_core::state::{Action, Key, Kind};
use laneway_node::messages::{
    Controls, DEFAULT_PROJECT, MessageOp, MessageOpAction, NewMessage, QueueRef, ReceiveRequest,
};
use laneway_node::transactions::{Aborted, StateRequest};
use laneway_node::{PushItem, TransactRequest};
use rand::Rng;

use super::pushes::{Copies, copies_after, message, read_queue};
use super::{Checked, Client, SETTLE_MAX, SimBroker, incr, number, op, text, until};
use crate::workload::messages::{Action as Settle, MessageBroker};
use crate::workload::{Attempt, Broker, Failure};

const GROUPS: u32 = 3;

/// Short, so that receipts expire before and during transactions.
const VISIBILITY_SECONDS: u32 = 2;

struct Relay {
    source: String,
    target: String,
    /// The lane queue that gets one message for each forwarded job.
    log: String,
    sent: Key,
    forwarded: Key,
}

pub(super) async fn run(connect: impl Fn() -> Client, scope: &str) -> Checked {
    let relay = Relay {
        source: format!("{scope}-source"),
        target: format!("{scope}-target"),
        log: format!("{scope}-log"),
        sent: Key::new(Kind::Kv, scope, "sent"),
        forwarded: Key::new(Kind::Kv, scope, "forwarded"),
    };
    let mut client = connect();
    for queue in [&relay.source, &relay.target] {
        let create = async || client.broker.create_queue(queue, true, None).await.map_err(text);
        until("creating a queue", 10 * SETTLE_MAX, create).await?;
    }
    let (jobs, mut logged, more) = join3(
        relay.produce(connect()),
        relay.work(connect()),
        relay.work(connect()),
    )
    .await;
    logged.extend(more);
    let mut arrived = BTreeMap::new();
    until("settling the relay", SETTLE_MAX, async || {
        while relay.forward_one(&mut client, &mut logged).await {}
        relay
            .collect(&mut client.broker, &mut arrived)
            .await
            .map_err(text)?;
        check_jobs(&jobs, &arrived)?;
        let log = read_queue(&mut client.broker, &relay.log, &logged).await?;
        let reads = [&relay.sent, &relay.forwarded].map(|key| op(key, Action::Get, &[]));
        let counters = client
            .broker
            .run_all(reads.into(), Vec::new())
            .await
            .map_err(text)?;
        let counts = [number(&counters[0]), number(&counters[1])].map(|count| usize::try_from(count).ok());
        if counts != [Some(arrived.len()); 2] || log.len() != arrived.len() {
            let (arrived, log) = (arrived.len(), log.len());
            return Err(format!(
                "{arrived} jobs arrived, {log} are logged, and the counters are {counts:?}"
            ));
        }
        Ok(())
    })
    .await
}

impl Relay {
    /// Returns how often each job must arrive.
    async fn produce(&self, mut client: Client) -> Copies {
        let mut jobs = Copies::new();
        while client.broker.may_work().await {
            client.pause(300..=1_200).await;
            let (body, group) = (client.request_id(), client.rng.random_range(0..GROUPS));
            let job = NewMessage {
                body: body.clone().into(),
                group_id: Some(group.to_string()),
                dedup_id: Some(body.clone()),
                ..NewMessage::default()
            };
            let attempt = client
                .broker
                .commit(vec![send(&self.source, job)], &self.sent, Vec::new())
                .await;
            jobs.insert(body.into(), copies_after(&attempt));
        }
        jobs
    }

    /// Returns how often each of its pushes must be in the log.
    async fn work(&self, mut client: Client) -> Copies {
        let mut logged = Copies::new();
        while client.broker.may_work().await {
            client.pause(50..=400).await;
            self.forward_one(&mut client, &mut logged).await;
        }
        logged
    }

    /// Returns whether it got a job. The forwarded body begins with the job's place in its group.
    async fn forward_one(&self, client: &mut Client, logged: &mut Copies) -> bool {
        let request = ReceiveRequest {
            wait_seconds: Some(1),
            visibility_seconds: Some(VISIBILITY_SECONDS),
            ..ReceiveRequest::default()
        };
        let received = client
            .broker
            .on_queue(&self.source, None, async move |api, queue, key| {
                api.receive(queue, request, key).await
            });
        let Some(job) = received.await.ok().and_then(|mut jobs| jobs.pop()) else {
            return false;
        };
        if client.chance(15) {
            client.pause(1_900..=2_050).await;
        }
        let forwarded = NewMessage {
            body: format!(
                "{} {}",
                job.message.seq,
                String::from_utf8_lossy(&job.message.body)
            )
            .into(),
            group_id: job.message.group_id,
            ..NewMessage::default()
        };
        let ack = MessageOp {
            queue: QueueRef::new(DEFAULT_PROJECT, &self.source),
            action: MessageOpAction::Ack(job.receipt.to_string()),
        };
        // A repeat must be rolled back if the first one committed.
        for _ in 0..=u8::from(client.chance(20)) {
            let (ops, push) = (
                vec![ack.clone(), send(&self.target, forwarded.clone())],
                message(client, &self.log),
            );
            let attempt = client
                .broker
                .commit(ops, &self.forwarded, vec![push.clone()])
                .await;
            logged.insert(push.payload, copies_after(&attempt));
        }
        true
    }

    /// Empties the target queue. `arrived` has each body by its group and its place in that group.
    async fn collect(
        &self,
        broker: &mut SimBroker,
        arrived: &mut BTreeMap<(String, u64), String>,
    ) -> Attempt<()> {
        loop {
            let request = ReceiveRequest {
                messages_max: 100,
                wait_seconds: Some(1),
                visibility_seconds: Some(VISIBILITY_SECONDS),
                ..ReceiveRequest::default()
            };
            let batch = broker
                .on_queue(&self.target, None, async move |api, queue, key| {
                    api.receive(queue, request, key).await
                })
                .await?;
            if batch.is_empty() {
                return Ok(());
            }
            let receipts: Vec<String> = batch.iter().map(|it| it.receipt.to_string()).collect();
            for message in batch.into_iter().map(|it| it.message) {
                let body = String::from_utf8_lossy(&message.body).into_owned();
                arrived.insert((message.group_id.unwrap_or_default(), message.seq), body);
            }
            let receipts: Vec<&str> = receipts.iter().map(String::as_str).collect();
            broker.settle(&self.target, &receipts, Settle::Ack, None).await?;
        }
    }
}

/// Each job has arrived as often as it must, and each group in the order of the source queue.
fn check_jobs(jobs: &Copies, arrived: &BTreeMap<(String, u64), String>) -> Checked {
    let mut counts: BTreeMap<&[u8], usize> = jobs.keys().map(|job| (&job[..], 0)).collect();
    let mut latest = BTreeMap::new();
    for ((group, _), body) in arrived {
        let (place, job) = body.split_once(' ').unwrap_or_default();
        let place: u64 = place.parse().map_err(|_| format!("{body:?} was never sent"))?;
        if let Some(earlier) = latest.insert(group, place).filter(|earlier| *earlier >= place) {
            return Err(format!(
                "in group {group}, job {place} arrived after job {earlier}"
            ));
        }
        *counts.entry(job.as_bytes()).or_default() += 1;
    }
    for (job, count) in counts {
        let wanted = jobs.get(job);
        if !wanted.is_some_and(|wanted| wanted.contains(&count)) {
            let job = String::from_utf8_lossy(job);
            return Err(format!("job {job} arrived {count} times, not {wanted:?}"));
        }
    }
    Ok(())
}

fn send(queue: &str, message: NewMessage) -> MessageOp {
    MessageOp {
        queue: QueueRef::new(DEFAULT_PROJECT, queue),
        action: MessageOpAction::Send(Box::new((message, Controls::default()).into())),
    }
}

impl SimBroker {
    /// Also increments `counter`. A rollback is [`Failure::Refused`].
    async fn commit(
        &mut self,
        messages: Vec<MessageOp>,
        counter: &Key,
        pushes: Vec<PushItem>,
    ) -> Attempt<()> {
        let request = TransactRequest {
            pushes,
            ..TransactRequest::default()
        };
        let state = StateRequest {
            operations: vec![op(counter, incr(1, None), &[])],
            messages,
            ..StateRequest::default()
        };
        let sent = self.call(async move |node| node.state().transact(&request, &state).await);
        let outcome = sent.await.result?.outcome;
        match &outcome {
            Ok(_) => self.shared.count("message transaction"),
            Err(Aborted::Message(..)) => self.shared.count("message transaction rolled back"),
            Err(_) => {}
        }
        outcome
            .map(drop)
            .map_err(|why| Failure::Refused(format!("{why:?}")))
    }
}
