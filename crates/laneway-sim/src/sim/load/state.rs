//! The workload of the state store: a counter, large values, a lock, transfers, timers and a relay between
//! message queues, all at once until the faults end.

mod pushes;
mod relay;

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::{try_join, try_join5};
use laneway_core::state::{Action, Decimal, Key, Kind, NewValue, Operation, Value};
use laneway_node::state::StateStore;
use laneway_node::transactions::{Fetch, StateOp, StateRequest, StateResult};
use laneway_node::{PushItem, RequestError, TransactRequest};
use rand::Rng;

use super::client::{Client, SimBroker};
use super::now_us;
use super::overlap::until;
use crate::workload::{Attempt, Broker, Failure};

type Checked = Result<(), String>;

/// How long the final checks wait after the faults. A timer that failed to fire may be postponed by a minute.
const SETTLE_MAX: Duration = Duration::from_secs(120);

/// Every run uses a new namespace and new queues.
pub(super) async fn run(connect: impl Fn() -> Client) {
    let mut client = connect();
    let scope = &client.request_id();
    let (counter, lock) = (Counter::default(), Cell::default());
    let checks = try_join5(
        try_join(counter.run(connect(), scope), counter.run(connect(), scope)),
        try_join(contend(connect(), scope, &lock), contend(connect(), scope, &lock)),
        write_registers(connect(), scope),
        pushes::transfers(&connect, scope),
        try_join(
            pushes::timers(connect(), scope),
            Box::pin(relay::run(&connect, scope)),
        ),
    );
    if let Err(why) = Box::pin(checks).await {
        client.broker.shared.note_odd(format!("state store: {why}"));
    }
}

/// The bounds of a counter's value.
#[derive(Default)]
struct Counter {
    acknowledged: Cell<i64>,
    highest_seen: Cell<i64>,
    /// The increments that were not refused, including those in flight.
    possible: Cell<i64>,
}

impl Counter {
    /// Increments and reads it. The last request is a successful read after the faults.
    async fn run(&self, mut client: Client, scope: &str) -> Checked {
        let key = Key::new(Kind::Kv, scope, "counter");
        loop {
            client.pause(50..=500).await;
            let is_last = !client.broker.may_work().await;
            let delta = i64::from(!is_last && client.chance(70));
            let least = self.acknowledged.get().max(self.highest_seen.get()) + delta;
            self.possible.update(|count| count + delta);
            let action = if delta == 0 {
                Action::Get
            } else {
                incr(delta, None)
            };
            match client.broker.run_one(&key, action).await {
                Ok(result) => {
                    let (value, most) = (number(&result), self.possible.get());
                    if !(least..=most).contains(&value) {
                        return Err(format!("the counter is {value}, not from {least} to {most}"));
                    }
                    self.acknowledged.update(|count| count + delta);
                    self.highest_seen.update(|seen| seen.max(value));
                    if is_last {
                        return Ok(());
                    }
                }
                Err(Failure::Unknown(_)) => {}
                Err(_) => self.possible.update(|count| count - delta),
            }
        }
    }
}

/// What the only writer of a key knows about it. Each write has a size of its own, which also determines its
/// bytes.
#[derive(Default)]
struct Register {
    version: u64,
    size: usize,
    /// The writes of unknown outcome, which may take effect at any time, but only once.
    unknown: BTreeSet<usize>,
}

impl Register {
    fn value(size: usize) -> Vec<u8> {
        size.to_le_bytes().into_iter().cycle().take(size).collect()
    }

    fn observe(&mut self, result: &StateResult) -> Checked {
        let found = result.found.first();
        let version = found.map_or(0, |found| found.record.id.version);
        let value = found
            .and_then(|found| found.stored.as_ref())
            .map_or(&[][..], |(_, value)| value);
        let size = value.len();
        let is_current = (version, size) == (self.version, self.size)
            || (version > self.version && self.unknown.remove(&size));
        if !is_current || value != Self::value(size) {
            return Err(format!(
                "a register had {} bytes in version {}, and now {size} in {version}",
                self.size, self.version
            ));
        }
        (self.version, self.size) = (version, size);
        Ok(())
    }
}

/// The keys share two slots and some are rarely written, so their values are pinned and outlive their WAL
/// segments. About half are named like Celery's results, and so move to key packs.
async fn write_registers(mut client: Client, scope: &str) -> Checked {
    let name = |number: usize| format!("{}{number}", ["", "celery-task-meta-"][number % 2]);
    let keys = (0..).map(|number| Key::new(Kind::Kv, scope, &name(number)));
    let mut registers: Vec<_> = keys
        .filter(|key| key.slot().0 < 2)
        .take(6)
        .map(|key| (key, Register::default()))
        .collect();
    let mut writes = 0_usize;
    while client.broker.may_work().await {
        client.pause(50..=300).await;
        let (key, register) = &mut registers[client.rng.random_range(0..6)];
        if let Ok(result) = client.broker.run_one(key, Action::Get).await {
            register.observe(&result)?;
            client.broker.shared.count("state read");
            if matches!(&result.found[..], [found] if matches!(found.record.value, Value::Packed { .. })) {
                client.broker.shared.count("packed key read");
            }
        }
        writes += 1;
        let size = writes + 4096 * client.rng.random_range(0..4);
        let (key, register) = &mut registers[(writes.trailing_zeros() as usize).min(5)];
        let put = |ttl_seconds| Action::Put {
            value: NewValue::Frame(Default::default()),
            ttl_seconds,
            expect: None,
        };
        let mut operations = vec![op(key, put(None), &Register::value(size))];
        if client.chance(30) {
            // A second key, often in another partition, makes the value part of a prepare.
            operations.push(op(
                &Key::new(Kind::Kv, scope, &format!("expiring {size}")),
                put(Some(1)),
                b"{}",
            ));
        }
        register.unknown.insert(size);
        match client.broker.run_all(operations, Vec::new()).await {
            Ok(results) => register.observe(&results[0])?,
            Err(Failure::Unknown(_)) => {}
            Err(_) => drop(register.unknown.remove(&size)),
        }
    }
    for (key, register) in &mut registers {
        let read = async || client.broker.run_one(key, Action::Get).await.map_err(text);
        register.observe(&until("reading a register", SETTLE_MAX, read).await?)?;
    }
    Ok(())
}

/// The latest token that a client could rely on, and until when.
#[derive(Clone, Copy, Debug, Default)]
struct Grant {
    token: u64,
    until_us: u64,
}

/// Takes the lock again and again, renews it a few times, and then releases it or lets it expire.
async fn contend(mut client: Client, scope: &str, latest: &Cell<Grant>) -> Checked {
    let (lock, permit) = (Key::permit(scope, None), Key::permit(scope, Some(0)));
    let (mut owner, mut own) = (client.request_id(), None::<Grant>);
    while client.broker.may_work().await {
        client.pause(100..=700).await;
        let (name, ttl_seconds, invoked) = (Some(owner.clone()), 3, now_us());
        let (key, action) = match own {
            None => (
                &lock,
                Action::AcquireCounted {
                    owner: name,
                    ttl_seconds,
                    limit: 1,
                },
            ),
            Some(Grant { token, .. }) if client.chance(60) => (
                &permit,
                Action::Renew {
                    owner: name,
                    ttl_seconds,
                    token,
                },
            ),
            Some(Grant { token, .. }) => {
                if client.chance(80) {
                    if latest.get().token == token {
                        latest.set(Grant { token, until_us: 0 });
                    }
                    drop(
                        client
                            .broker
                            .run_one(&permit, Action::Delete { expect: Some(token) })
                            .await,
                    );
                }
                (owner, own) = (client.request_id(), None);
                continue;
            }
        };
        let Ok(result) = client.broker.run_one(key, action).await else {
            continue;
        };
        let (now, before) = (now_us(), latest.get());
        if !result.verdict.is_applied() {
            if let Some(lost) = own.take().filter(|own| now < own.until_us) {
                return Err(format!("{lost:?} could not be renewed at {now}"));
            }
            continue;
        }
        // The nodes' clocks may run 0.1 % fast.
        let grant = Grant {
            token: result.found[0].record.id.version,
            until_us: invoked + ttl_seconds * 999_000,
        };
        let is_own = own.replace(grant).is_some_and(|own| own.token == before.token);
        if now < grant.until_us {
            if grant.token <= before.token || (!is_own && now < before.until_us) {
                return Err(format!("{grant:?} followed {before:?} at {now}"));
            }
            latest.set(grant);
            client.broker.shared.count("lock granted");
        }
    }
    Ok(())
}

impl SimBroker {
    async fn run_one(&mut self, key: &Key, action: Action) -> Attempt<StateResult> {
        Ok(self
            .run_all(vec![op(key, action, &[])], Vec::new())
            .await?
            .remove(0))
    }

    async fn run_all(
        &mut self,
        operations: Vec<StateOp>,
        pushes: Vec<PushItem>,
    ) -> Attempt<Vec<StateResult>> {
        let sent = self.call(async |node| transact(node.state(), operations, pushes).await);
        sent.await.result?
    }
}

/// A rollback is [`Failure::Refused`].
async fn transact(
    store: StateStore<'_>,
    operations: Vec<StateOp>,
    pushes: Vec<PushItem>,
) -> Result<Attempt<Vec<StateResult>>, RequestError> {
    let request = TransactRequest {
        pushes,
        ..TransactRequest::default()
    };
    let state = StateRequest {
        operations,
        ..StateRequest::default()
    };
    let outcome = store.transact(&request, &state).await?.outcome;
    Ok(outcome
        .map(|committed| committed.results)
        .map_err(|why| Failure::Refused(format!("{why:?}"))))
}

/// An increment with a minimum is required.
fn op(key: &Key, action: Action, value: &[u8]) -> StateOp {
    let (key, required) = (key.clone(), matches!(action, Action::Incr { min: Some(_), .. }));
    StateOp::new(
        Operation {
            key,
            action,
            required,
        },
        value,
        Fetch::Always,
    )
}

fn incr(delta: i64, min: Option<i64>) -> Action {
    let decimal = |number: i64| Decimal::parse(&number.to_string()).expect("an integer is a decimal");
    Action::Incr {
        delta: decimal(delta),
        min: min.map(decimal),
        max: None,
        ttl_seconds: None,
    }
}

/// A missing key counts as 0.
fn number(result: &StateResult) -> i64 {
    match result.found.first().map(|found| &found.record.value) {
        Some(Value::Number(number)) => number.to_string().parse().expect("all increments are whole"),
        _ => 0,
    }
}

fn text(failure: Failure) -> String {
    format!("{failure:?}")
}
