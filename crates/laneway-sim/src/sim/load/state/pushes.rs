//! Transfers and timers, which are judged by the messages that they leave in a queue. Each message has a
//! payload of its own.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join;
use laneway_core::ids::Offset;
use laneway_core::state::{Action, Key, Kind, Verdict};
use laneway_node::{FetchRead, FetchRequest, PoppedMessage, PushItem};
use rand::Rng;

use super::{Checked, Client, SETTLE_MAX, SimBroker, incr, now_us, number, op, text, transact, until};
use crate::oracle::history::FaultKind;
use crate::workload::{Attempt, Broker, Failure, lane_name};

const ACCOUNTS: usize = 4;
const LANES: u32 = 3;
const DELAY_MS_MAX: u64 = 3_000;

/// How often each payload must be in the queue.
pub(super) type Copies = BTreeMap<Bytes, RangeInclusive<usize>>;

/// Two clients move amounts between accounts, and push a message with each move. The balances must be the
/// sums of the messages.
pub(super) async fn transfers(connect: impl Fn() -> Client, scope: &str) -> Checked {
    let queue = &format!("{scope}-transfers");
    let accounts: [_; ACCOUNTS] =
        std::array::from_fn(|at| Key::new(Kind::Kv, scope, &format!("account {at}")));
    let (copies, moves) = (RefCell::new(Copies::new()), RefCell::new(BTreeMap::new()));
    let balances = async |broker: &mut SimBroker| -> Attempt<Vec<i64>> {
        let reads = accounts.iter().map(|key| op(key, Action::Get, &[])).collect();
        Ok(broker
            .run_all(reads, Vec::new())
            .await?
            .iter()
            .map(number)
            .collect())
    };
    let work = async |mut client: Client| {
        while client.broker.may_work().await {
            client.pause(100..=900).await;
            let (from, amount) = (
                client.rng.random_range(0..ACCOUNTS),
                client.rng.random_range(1..10),
            );
            let (to, message) = (
                (from + client.rng.random_range(1..ACCOUNTS)) % ACCOUNTS,
                message(&mut client, queue),
            );
            let operations = vec![
                op(&accounts[from], incr(-amount, Some(-10)), &[]),
                op(&accounts[to], incr(amount, None), &[]),
            ];
            let attempt = client.broker.run_all(operations, vec![message.clone()]).await;
            moves
                .borrow_mut()
                .insert(message.payload.clone(), (from, to, amount));
            copies
                .borrow_mut()
                .insert(message.payload, copies_after(&attempt));
            if client.chance(30)
                && let Ok(seen) = balances(&mut client.broker).await
                && seen.iter().sum::<i64>() != 0
            {
                return Err(format!("the balances {seen:?} do not add up"));
            }
        }
        Ok(client)
    };
    let (mut client, _) = try_join(work(connect()), work(connect())).await?;
    let (copies, moves) = (copies.take(), moves.take());
    until("settling the transfers", SETTLE_MAX, async || {
        let mut sums = [0; ACCOUNTS];
        for message in read_queue(&mut client.broker, queue, &copies).await? {
            let (from, to, amount) = moves[&message.payload];
            (sums[from], sums[to]) = (sums[from] - amount, sums[to] + amount);
            client.broker.shared.count("state transfer");
        }
        let seen = balances(&mut client.broker).await.map_err(text)?;
        (seen == sums)
            .then_some(())
            .ok_or_else(|| format!("the balances are {seen:?}, and the messages make {sums:?}"))
    })
    .await
}

/// Schedules timers, and cancels or replaces some of them around the time that they fire.
pub(super) async fn timers(mut client: Client, scope: &str) -> Checked {
    let queue = &format!("{scope}-timers");
    let (mut copies, mut promises, mut scheduled) = (Copies::new(), BTreeMap::new(), Vec::new());
    while client.broker.may_work().await {
        client.pause(50..=500).await;
        let (name, earlier) = match scheduled.pop_if(|_| client.chance(40)) {
            Some((name, payload)) => (name, Some(payload)),
            None => (client.request_id(), None),
        };
        let removed = if earlier.is_some() && client.chance(50) {
            let key = Key::new(Kind::Timer, queue, &name);
            let cancelled = client.broker.run_one(&key, Action::Delete { expect: None }).await;
            cancelled.map(|result| result.verdict == Verdict::Applied)
        } else {
            let (message, delay_ms) = (
                message(&mut client, queue),
                client.rng.random_range(0..DELAY_MS_MAX),
            );
            let (payload, key) = (message.payload.clone(), name.clone());
            let sent = client.broker.call(async move |node| {
                let (operation, id) = node.state().schedule(message, &key, delay_ms)?;
                let attempt = transact(node.state(), vec![operation], Vec::new()).await?;
                Ok(attempt.map(|mut results| (id, results.remove(0))))
            });
            let attempt = sent.await.result.flatten();
            copies.insert(payload.clone(), copies_after(&attempt));
            attempt.map(|(id, result)| {
                promises.insert(payload.clone(), (id, result.found[0].record.id.deadline));
                scheduled.push((name, payload));
                result.verdict == Verdict::Repeated
            })
        };
        match (earlier, removed) {
            (Some(payload), Ok(true)) => drop(copies.insert(payload, 0..=0)),
            (Some(payload), Err(Failure::Unknown(_))) => drop(copies.insert(payload, 0..=1)),
            _ => {}
        }
    }
    // A cancelled timer gets the time to fire.
    tokio::time::sleep(Duration::from_millis(DELAY_MS_MAX)).await;
    let read = async || read_queue(&mut client.broker, queue, &copies).await;
    let messages = until("firing the timers", SETTLE_MAX, read).await?;
    let shared = &client.broker.shared;
    // A timer and its message may be in different partitions, whose clocks drift apart. After a jump they
    // cannot be compared.
    let has_jumped = shared
        .history
        .borrow()
        .faults
        .iter()
        .any(|fault| fault.kind == FaultKind::Clock);
    let tolerance_us = if has_jumped { u64::MAX } else { now_us() / 1000 };
    for message in messages {
        shared.count("timer fired");
        if let Some(&(id, due)) = promises.get(&message.payload)
            && (message.id != id || due.saturating_sub(message.created.0) > tolerance_us)
        {
            return Err(format!("the timer for {id}, due at {due}, pushed {message:?}"));
        }
    }
    Ok(())
}

/// It has no transaction id, so that deduplication cannot hide a second push.
pub(super) fn message(client: &mut Client, queue: &str) -> PushItem {
    PushItem {
        queue: queue.into(),
        lane: lane_name(client.rng.random_range(0..LANES)).into(),
        transaction_id: "".into(),
        trace_id: None,
        producer: None,
        payload: format!("{:?}", client.request_id()).into(),
    }
}

pub(super) fn copies_after<T>(attempt: &Attempt<T>) -> RangeInclusive<usize> {
    match attempt {
        Ok(_) => 1..=1,
        Err(Failure::Unknown(_)) => 0..=1,
        Err(Failure::Refused(_) | Failure::NotSent) => 0..=0,
    }
}

/// Reads all messages, and fails unless they are the expected ones.
pub(super) async fn read_queue(
    broker: &mut SimBroker,
    queue: &str,
    copies: &Copies,
) -> Result<Vec<PoppedMessage>, String> {
    let read = |lane| FetchRead {
        queue: queue.into(),
        lane: lane_name(lane).into(),
        from: Offset(0),
        bytes_max: 1 << 20,
    };
    let request = FetchRequest {
        reads: (0..LANES).map(read).collect(),
        wait: Duration::ZERO,
        bytes_min: 0,
    };
    let sent = broker.call(async |node| node.fetch(request, std::future::pending()).await);
    let lanes = sent.await.result.map_err(text)?;
    let messages: Vec<_> = lanes.into_iter().flat_map(|lane| lane.messages).collect();
    let mut counts: BTreeMap<_, usize> = copies.keys().map(|payload| (payload, 0)).collect();
    for message in &messages {
        *counts.entry(&message.payload).or_default() += 1;
    }
    for (payload, count) in counts {
        let wanted = copies.get(payload);
        if !wanted.is_some_and(|wanted| wanted.contains(&count)) {
            return Err(format!("{queue} has {payload:?} {count} times, not {wanted:?}"));
        }
    }
    Ok(messages)
}
