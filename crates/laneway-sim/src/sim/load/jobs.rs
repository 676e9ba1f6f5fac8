//! The workload of job controls: scheduled messages, limits, paused tenants, unique keys and a schedule, all
//! at once until the faults end.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{try_join, try_join_all, try_join5};
use laneway_core::messages::UNTIL_RESUMED;
use laneway_core::messages::controls::{Due, Unchanged};
use laneway_core::messages::limits::{Limit, Rate};
use laneway_node::messages::{
    Controls, DEFAULT_PROJECT, NewMessage, NewQueue, QueuePatch, ReceiveRequest, ReceivedMessage,
    SentMessage, Unique, WallTime,
};
use laneway_node::schedules::{Content, Definition, Missed, Times};
use laneway_node::{ErrorClass, RequestError};
use rand::Rng;

use super::client::Client;
use super::now_us;
use super::overlap::until;
use crate::workload::messages::{Action, MessageBroker};
use crate::workload::{Broker, Failure};

type Checked<T = ()> = Result<T, String>;

/// How long a step may take. It may have to outlast the faults.
const STEP_MAX: Duration = Duration::from_secs(300);

const VISIBILITY_SECONDS: u32 = 2;
const DELAY_SECONDS: u32 = 2;
/// The least true time that this delay takes: wall time gains up to 5 %, and a clock 0.1 %.
const DELAY_US_MIN: u64 = DELAY_SECONDS as u64 * 1_000_000_000 / 1_052;
const RATE: Rate = Rate::new(5, 1);
/// The time in which `RATE` refills one token.
const INTERVAL_US: u64 = 200_000;
const IN_FLIGHT_MAX: u32 = 3;

/// A schedule makes up for no more runs than this, and the clocks jump by minutes.
const MISSED_RUNS_MAX: usize = 1_000;

/// Every run uses new queues.
pub(super) async fn run(connect: impl Fn() -> Client) {
    let mut client = connect();
    let [later, limited, unique, runs, tenants] = [(); 5].map(|()| client.request_id());
    let checks = try_join5(
        send_later(&connect, &later),
        keep_limits(&connect, &limited),
        send_unique(&connect, &unique),
        run_schedule(connect(), &runs),
        pause_tenants(connect(), &tenants),
    );
    if let Err(why) = Box::pin(checks).await {
        client.broker.shared.note_odd(format!("job controls: {why}"));
    }
}

/// A received message, with the times at which its client certainly had it in flight.
#[derive(Debug)]
struct Delivery {
    received: ReceivedMessage,
    invoked: u64,
    returned: u64,
    held_until: u64,
}

impl Delivery {
    /// The time of the receive by the clock of its partition, which also decides when a message is due.
    fn at(&self) -> WallTime {
        WallTime(self.received.visible_at.0 - u64::from(VISIBILITY_SECONDS) * 1_000_000)
    }
}

/// Sends messages for later, and cancels or postpones some of them around the time that they are due.
async fn send_later(connect: impl Fn() -> Client, queue: &str) -> Checked {
    let (mut client, deliveries, is_done) = (connect(), RefCell::default(), Cell::new(false));
    client.create(queue, QueuePatch::default()).await?;
    // For each changed message: from when on no receive may get it, and until which wall time and true time.
    let (mut owed, mut changes) = (BTreeSet::new(), BTreeMap::new());
    let produce = async {
        let due = Some(Due::AfterSeconds(DELAY_SECONDS));
        while client.broker.may_work().await {
            let id = client
                .send_job(
                    queue,
                    None,
                    &Controls {
                        due,
                        ..Controls::default()
                    },
                )
                .await?
                .id;
            owed.insert(id);
            client.pause(0..=300).await;
            if client.chance(50) {
                continue;
            }
            let (pause, due) = (
                if client.chance(30) { 1_900..=2_100 } else { 0..=500 },
                due.filter(|_| client.chance(50)),
            );
            client.pause(pause).await;
            let change = client.broker.on_queue(queue, None, async move |api, queue, _| {
                api.change_message(queue, id, due, true).await
            });
            let asked = now_us();
            let result = change.await;
            if due.is_none() && !matches!(result, Ok(Err(_))) {
                owed.remove(&id);
            }
            let machines = &client.broker.shared.machines;
            let until = match result {
                // The reply gives the time by the clock, and wall time has not followed its jump.
                Ok(Ok(_)) if due.is_some() && machines.iter().any(|it| it.skew.has_jumped()) => {
                    (WallTime(0), asked + DELAY_US_MIN)
                }
                Ok(Ok(time)) if due.is_some() => (time, 0),
                Ok(Ok(_) | Err(Unchanged::Gone)) => (WallTime(u64::MAX), 0),
                _ => continue,
            };
            changes.insert(id, (now_us(), until));
            client.broker.shared.count("job changed");
        }
        client.await_empty(queue).await.inspect(|()| is_done.set(true))
    };
    try_join(produce, consume(connect(), queue, &deliveries, &is_done)).await?;
    for delivery in deliveries.take() {
        let message = &delivery.received.message;
        let change = changes
            .get(&message.id)
            .filter(|(since, _)| *since <= delivery.invoked);
        let first_due = message.sent.plus_seconds(DELAY_SECONDS.into());
        let due = change.map_or((first_due, 0), |(_, until)| *until);
        if delivery.at() < due.0.max(first_due) || delivery.returned < due.1 {
            return Err(format!("{delivery:?} was cancelled or not due before {due:?}"));
        }
        owed.remove(&message.id);
        client.broker.shared.count("job delivered later");
    }
    owed.first()
        .map_or(Ok(()), |id| Err(format!("scheduled message {id} was lost")))
}

/// Keeps a backlog in a queue with limits, for more consumers than they allow.
async fn keep_limits(connect: impl Fn() -> Client, queue: &str) -> Checked {
    let (mut client, deliveries, is_done) =
        (connect(), RefCell::<Vec<Delivery>>::default(), Cell::new(false));
    let limit = |rate, max| Limit {
        rate,
        in_flight_max: Some(max),
    };
    let mut settings = QueuePatch::default();
    settings.set_limits(limit(Some(RATE), IN_FLIGHT_MAX), Some(limit(None, 1)));
    client.create(queue, settings).await?;
    let mut owed = BTreeSet::new();
    let produce = async {
        while client.broker.may_work().await {
            client.pause(20..=100).await;
            if owed.len() < deliveries.borrow().len() + 12 {
                let job = Controls {
                    priority: client.rng.random_range(0..3),
                    ..Controls::default()
                };
                let tenant = client.rng.random_range(0..8).to_string();
                owed.insert(client.send_job(queue, Some(tenant), &job).await?.id);
            }
        }
        client.await_empty(queue).await.inspect(|()| is_done.set(true))
    };
    let consumers = (0..=IN_FLIGHT_MAX).map(|_| consume(connect(), queue, &deliveries, &is_done));
    try_join(produce, try_join_all(consumers)).await?;
    let mut deliveries = deliveries.take();
    deliveries.sort_by_key(|delivery| delivery.returned);
    for first in &deliveries {
        let held = deliveries
            .iter()
            .filter(|it| (it.returned..it.held_until).contains(&first.returned));
        let keys: Vec<_> = held.map(|it| &it.received.message.group_id).collect();
        if keys.len() > IN_FLIGHT_MAX as usize || BTreeSet::from_iter(&keys).len() < keys.len() {
            return Err(format!(
                "messages of {keys:?} were in flight at {}",
                first.returned
            ));
        }
        for (count, last) in (1..).zip(deliveries.iter().filter(|it| it.invoked >= first.invoked)) {
            // The nodes' clocks may run 0.1 % fast.
            let span_us = last.returned - first.invoked;
            if count > u64::from(RATE.count) + (span_us + span_us / 1000) / INTERVAL_US {
                return Err(format!(
                    "{count} messages were delivered in {span_us} µs from {} on",
                    first.invoked
                ));
            }
        }
        owed.remove(&first.received.message.id);
        client.broker.shared.count("job delivered under limits");
    }
    owed.first()
        .map_or(Ok(()), |id| Err(format!("throttled message {id} was lost")))
}

/// Pauses a tenant that has its own limit, until another one's message has come. Each round has a new tenant,
/// because a request that failed may still take effect later.
async fn pause_tenants(mut client: Client, queue: &str) -> Checked {
    client.create(queue, QueuePatch::default()).await?;
    let one = Limit {
        rate: None,
        in_flight_max: Some(1),
    };
    while client.broker.may_work().await {
        client.pause(1_000..=3_000).await;
        let (tenant, job) = (client.request_id(), Controls::default());
        client.set_tenant(queue, &tenant, one, true).await?;
        for name in [&tenant, &tenant, "other"] {
            client.send_job(queue, Some(name.to_owned()), &job).await?;
        }
        let is_own = |it: &&Delivery| it.received.message.group_id.as_ref() == Some(&tenant);
        let (mut is_paused, deadline) = (true, tokio::time::Instant::now() + STEP_MAX);
        while client.broker.count(queue).await.ok() != Some(0) {
            let taken = client.take(queue, 10, 0..=20).await;
            let own = taken.iter().filter(is_own).count();
            // During a slow receive, a lease may end and make room for another.
            let is_over_limit = own > 1 && taken[0].returned <= taken[0].held_until;
            if is_paused && own > 0 || is_over_limit || tokio::time::Instant::now() > deadline {
                return Err(format!(
                    "a receive got {own} messages of {tenant}; paused: {is_paused}"
                ));
            }
            is_paused &= taken.is_empty();
            if !is_paused {
                client.set_tenant(queue, &tenant, one, false).await?;
            }
            client.pause(50..=300).await;
        }
        client.broker.shared.count("tenant paused");
    }
    Ok(())
}

/// Three clients send each key at once. Nobody receives, so the queue must end with one message for each key.
async fn send_unique(connect: impl Fn() -> Client, queue: &str) -> Checked {
    let (mut clients, mut keys) = ([connect(), connect(), connect()], 0);
    clients[0].create(queue, QueuePatch::default()).await?;
    while clients[0].broker.may_work().await {
        keys += 1;
        let sends = clients.iter_mut().map(async |client| {
            let unique = Some(Unique {
                key: keys.to_string(),
                replaces: client.chance(50),
            });
            let due = client.chance(50).then_some(Due::AfterSeconds(1));
            client
                .send_job(
                    queue,
                    None,
                    &Controls {
                        unique,
                        due,
                        ..Controls::default()
                    },
                )
                .await
        });
        let sent = try_join_all(sends).await?;
        if sent.iter().any(|one| one.id != sent[0].id) || sent.iter().filter(|one| !one.duplicate).count() > 1
        {
            return Err(format!("the sends of one unique key got {sent:?}"));
        }
        clients[0].broker.shared.count("job unique key");
        clients[0].pause(200..=1_000).await;
    }
    let count = async || clients[0].broker.count(queue).await.map_err(text);
    match until("counting unique messages", STEP_MAX, count).await? {
        count if count == keys => Ok(()),
        count => Err(format!("{keys} unique keys have {count} messages")),
    }
}

/// A schedule runs every second. Its queue must get one message for each second from the first run to the
/// last.
async fn run_schedule(mut client: Client, queue: &str) -> Checked {
    client.create(queue, QueuePatch::default()).await?;
    client.set_schedule(Some(queue)).await?;
    client.broker.shared.healed().await;
    let has_run = async || match client.broker.count(queue).await {
        Ok(1..) => Ok(()),
        other => Err(format!("{other:?}")),
    };
    until("the first run of a schedule", STEP_MAX, has_run).await?;
    client.set_schedule(None).await?;
    let mut runs = BTreeMap::new();
    while client.broker.count(queue).await.ok() != Some(0) {
        for ReceivedMessage { message, receipt, .. } in client
            .take(queue, 100, 0..=0)
            .await
            .into_iter()
            .map(|it| it.received)
        {
            let mut attributes = message.attributes.into_iter();
            let time = attributes
                .find(|it| it.name == "laneway.scheduledAt")
                .ok_or("a run has no time")?
                .value;
            if runs
                .insert(time.clone(), receipt.position)
                .is_some_and(|other| other != receipt.position)
            {
                return Err(format!("the run at {time:?} was sent twice"));
            }
        }
    }
    let times: Vec<_> = runs.into_keys().collect();
    times
        .iter()
        .for_each(|_| client.broker.shared.count("schedule run"));
    let is_gap = |pair: &&[Bytes]| (second_of_day(&pair[0]) + 1) % 86_400 != second_of_day(&pair[1]);
    match times.windows(2).find(is_gap) {
        Some(pair) if times.len() < MISSED_RUNS_MAX => Err(format!("the runs between {pair:?} are missing")),
        _ => Ok(()),
    }
}

/// Of a time such as `2026-01-01T00:00:07.000Z`.
fn second_of_day(time: &[u8]) -> u32 {
    let number = |at: usize| u32::from(time[at] - b'0') * 10 + u32::from(time[at + 1] - b'0');
    number(11) * 3_600 + number(14) * 60 + number(17)
}

async fn consume(
    mut client: Client,
    queue: &str,
    deliveries: &RefCell<Vec<Delivery>>,
    is_done: &Cell<bool>,
) -> Checked {
    while !is_done.get() {
        client.pause(0..=200).await;
        // Quick consumers reach the rate, and slow ones the limit of messages in flight.
        let hold_ms = if (now_us() / 5_000_000).is_multiple_of(2) {
            0..=20
        } else {
            300..=1_200
        };
        let taken = client.take(queue, 2, hold_ms).await;
        deliveries.borrow_mut().extend(taken);
    }
    Ok(())
}

impl Client {
    pub(super) async fn create(&mut self, queue: &str, settings: QueuePatch) -> Checked {
        let new = NewQueue {
            project: DEFAULT_PROJECT.to_owned(),
            name: queue.to_owned(),
            settings,
            ..NewQueue::default()
        };
        until("creating a queue", STEP_MAX, async || {
            let new = new.clone();
            let created = self
                .broker
                .on_queue(queue, None, async |api, _, key| api.create_queue(new, key).await);
            created.await.map(drop).map_err(text)
        })
        .await
    }

    pub(super) async fn set_tenant(
        &mut self,
        queue: &str,
        tenant: &str,
        limit: Limit,
        is_paused: bool,
    ) -> Checked {
        let mut patch = QueuePatch::default();
        patch.set_group_limit(tenant, limit);
        patch.set_group_pause(tenant, is_paused.then_some(UNTIL_RESUMED));
        until("changing a tenant", STEP_MAX, async || {
            let patch = patch.clone();
            let changed = self.broker.on_queue(queue, None, async |api, queue, _| {
                api.update_queue(queue, patch).await
            });
            changed.await.map(drop).map_err(text)
        })
        .await
    }

    /// Repeats the send under one idempotency key until it succeeds.
    async fn send_job(
        &mut self,
        queue: &str,
        tenant: Option<String>,
        job: &Controls,
    ) -> Checked<SentMessage> {
        let key = self.request_id();
        let message = NewMessage {
            body: key.clone().into(),
            tenant,
            ..NewMessage::default()
        };
        until("sending a job", STEP_MAX, async || {
            let batch = vec![(message.clone(), job.clone())];
            let sent = self.broker.on_queue(queue, Some(&key), async |api, queue, key| {
                api.send(queue, batch, key).await?.remove(0)
            });
            sent.await.map_err(text)
        })
        .await
    }

    /// Receives messages, holds them for a while, and tries once to ack them.
    async fn take(&mut self, queue: &str, messages_max: u32, hold_ms: RangeInclusive<u64>) -> Vec<Delivery> {
        let request = ReceiveRequest {
            messages_max,
            wait_seconds: Some(self.rng.random_range(0..=1)),
            visibility_seconds: Some(VISIBILITY_SECONDS),
            ..ReceiveRequest::default()
        };
        let invoked = now_us();
        let receive = self.broker.on_queue(queue, None, async move |api, queue, _| {
            api.receive(queue, request, None).await
        });
        let (messages, returned) = (receive.await.unwrap_or_default(), now_us());
        if messages.is_empty() {
            return Vec::new();
        }
        self.pause(hold_ms).await;
        let held_until = now_us().min(invoked + u64::from(VISIBILITY_SECONDS) * 999_000);
        let receipts: Vec<_> = messages.iter().map(|it| it.receipt.to_string()).collect();
        let receipts: Vec<_> = receipts.iter().map(String::as_str).collect();
        drop(self.broker.settle(queue, &receipts, Action::Ack, None).await);
        let delivery = |received| Delivery {
            received,
            invoked,
            returned,
            held_until,
        };
        messages.into_iter().map(delivery).collect()
    }

    async fn await_empty(&mut self, queue: &str) -> Checked {
        until("draining a queue", STEP_MAX, async || {
            match self.broker.count(queue).await {
                Ok(0) => Ok(()),
                other => Err(format!("{queue} has {other:?} messages")),
            }
        })
        .await
    }

    /// Points the only schedule at a queue, or deletes it. So one that a loss of data has abandoned does not
    /// run on.
    async fn set_schedule(&mut self, queue: Option<&str>) -> Checked {
        let definition = queue.map(|queue| Definition {
            cost: None,
            times: Times::EverySeconds(1),
            time_zone: "UTC".to_owned(),
            queue: queue.to_owned(),
            lane: None,
            group_id: None,
            priority: None,
            ttl_seconds: None,
            unique_key: None,
            missed: Missed::All,
            paused: false,
            job: None,
        });
        until("changing a schedule", STEP_MAX, async || {
            let definition = definition.clone();
            let sent = self.broker.call(async |node| {
                let (name, allow) = ((DEFAULT_PROJECT, "tick"), |_: &Definition| {
                    Ok::<_, RequestError>(())
                });
                let content = Content {
                    body: "tick".to_owned(),
                    ..Content::default()
                };
                match definition {
                    Some(definition) => node
                        .schedules()
                        .put(name, definition, &content, allow)
                        .await
                        .map(drop),
                    None => match node.schedules().delete(name, allow).await {
                        Err(error) if error.class != ErrorClass::NotFound => Err(error),
                        _ => Ok(()),
                    },
                }
            });
            sent.await.result.map_err(text)
        })
        .await
    }
}

pub(super) fn text(failure: Failure) -> String {
    format!("{failure:?}")
}
