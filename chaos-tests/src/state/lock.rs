//! A lock has one holder at a time, its tokens fence old holders, and guarded transactions do not starve
//! renewals.

use std::cell::Cell;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use futures_util::future::try_join_all;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::Run;
use crate::harness::client::{Client, Outcome};
use crate::harness::sink::{self, Sink};
use crate::harness::{POLL, number};
use crate::stats::say;

const QUEUE: &str = "guarded";
const CONTENDERS: usize = 3;
const RENEWALS: usize = 3;
const TTL: Duration = Duration::from_secs(2);

/// A renewal counts as starved if more of its holder's transactions commit while it is in flight.
const OVERTAKEN_MAX: usize = 10;

/// The time for which a client may rely on the lock.
#[derive(Clone, Debug)]
struct Tenure {
    tokens: Vec<u64>,
    from: Instant,
    until: Instant,
    /// For each renewal, how many of the holder's transactions committed while it was in flight.
    overtaken: Vec<usize>,
}

#[derive(Default)]
struct Contender {
    token: Cell<u64>,
    commits: Cell<usize>,
}

pub(super) async fn run(run: &Run) -> Result<()> {
    let (sink, count) = (Sink::create(run, QUEUE).await?, Cell::new(0));
    let contend = async |_| {
        let contender = Contender::default();
        // Two transactions overlap, so the permit is never free of guards by chance.
        tokio::try_join!(
            contender.contend(run),
            contender.transact(run),
            contender.transact(run)
        )
        .map(|all| all.0)
    };
    let work = async {
        let tenures = try_join_all((0..CONTENDERS).map(contend)).await?.concat();
        sink::close(run, QUEUE).await.map(|()| tenures)
    };
    let (tenures, ()) = tokio::try_join!(work, sink.consume(run, &count))?;
    let commits: Result<Vec<_>> = sink
        .into_messages()
        .iter()
        .map(|message| number(&message["data"]))
        .collect();
    check(tenures, &commits?)?;
    let (holders, renewals, commits) = (
        run.counts.lock_holders.get(),
        run.counts.busy_renewals.get(),
        count.get(),
    );
    say(format_args!(
        "PASS lock: {holders} holders, {renewals} renewals between {commits} guarded transactions"
    ));
    Ok(())
}

impl Contender {
    async fn contend(&self, run: &Run) -> Result<Vec<Tenure>> {
        let (mut client, mut tenures) = (run.client(), Vec::new());
        while !run.is_ending.get() {
            sleep(POLL).await;
            // A new owner each time, so that an acquire that arrives late cannot revive a lost permit.
            let (owner, sent) = (rand::random::<u64>().to_string(), Instant::now());
            let acquired = self.call(&mut client, "acquire", &owner).await?;
            if acquired["acquired"] != true {
                continue;
            }
            let mut tenure = Tenure {
                tokens: vec![self.token.get()],
                from: Instant::now(),
                until: sent + TTL,
                overtaken: Vec::new(),
            };
            self.renew(run, &mut client, &owner, &mut tenure).await?;
            // Some holders let the lock expire.
            if rand::random_bool(0.8) {
                tenure.until = tenure.until.min(Instant::now());
                self.call(&mut client, "release", &owner).await?;
            }
            tenures.push(tenure);
            run.counts.lock_holders.update(|count| count + 1);
        }
        Ok(tenures)
    }

    async fn renew(&self, run: &Run, client: &mut Client, owner: &str, tenure: &mut Tenure) -> Result<()> {
        for _ in 0..RENEWALS {
            let earlier = self.commits.get();
            pause(TTL / 2, || self.commits.get() >= earlier + 4).await;
            let (sent, commits) = (Instant::now(), self.commits.get());
            let result = self.call(client, "renew", owner).await?;
            tenure.overtaken.push(self.commits.get() - commits);
            if result["renewed"] == true {
                tenure.tokens.push(self.token.get());
                tenure.until = sent + TTL;
                run.counts
                    .busy_renewals
                    .update(|count| count + usize::from(commits > earlier));
            } else if result["renewed"] == false {
                ensure!(
                    Instant::now() >= tenure.until,
                    "the lock was lost early: {tenure:?}, {result}"
                );
                break;
            }
        }
        Ok(())
    }

    /// Keeps any new token. The result is null if the call failed.
    async fn call(&self, client: &mut Client, op: &str, owner: &str) -> Result<Value> {
        let operation = json!({"op": op, "name": "lock", "owner": owner, "token": self.token.get(), "ttlSeconds": TTL.as_secs()});
        let Outcome::Ok(response) = client
            .try_post("/api/v1/locks", &json!({"operations": [operation]}))
            .await?
        else {
            return Ok(Value::Null);
        };
        let result = response["results"][0].clone();
        self.token.update(|old| result["token"].as_u64().unwrap_or(old));
        Ok(result)
    }

    /// Pushes its last token under that token's guard, also after it has lost the lock. One lane puts all
    /// commits in order.
    async fn transact(&self, run: &Run) -> Result<()> {
        let mut client = run.client();
        while !run.is_ending.get() {
            let token = self.token.get().max(1);
            let guard = json!({"op": "check", "ns": "queen-locks", "key": "lock#0", "expect": token, "required": true});
            // This key makes it a two-phase commit even if the lock and the lane share a partition.
            let write = json!({"op": "put", "ns": "guarded", "key": rand::random::<u8>().to_string(), "value": token, "forever": true});
            let push = json!({"type": "push", "queue": QUEUE, "partition": sink::lane(0), "payload": token});
            match client
                .try_post(
                    "/api/v1/transaction",
                    &json!({"operations": [push], "kv": [guard, write]}),
                )
                .await?
            {
                Outcome::Ok(response) if response["success"] == true => {
                    self.commits.update(|count| count + 1)
                }
                _ => pause(TTL / 8, || self.token.get() > token).await,
            }
        }
        Ok(())
    }
}

async fn pause(limit: Duration, is_over: impl Fn() -> bool) {
    let started = Instant::now();
    while !is_over() && started.elapsed() < limit {
        sleep(Duration::from_millis(2)).await;
    }
}

/// `commits` has the token of each guarded transaction, in the order of their commits.
fn check(mut tenures: Vec<Tenure>, commits: &[u64]) -> Result<()> {
    tenures.sort_by_key(|tenure| tenure.tokens[0]);
    for pair in tenures.windows(2) {
        ensure!(pair[0].until <= pair[1].from, "two holders: {pair:?}");
    }
    let tokens: Vec<_> = tenures.iter().flat_map(|tenure| &tenure.tokens).collect();
    for pair in tokens.windows(2) {
        ensure!(pair[0] < pair[1], "tokens do not rise: {pair:?}");
    }
    for pair in commits.windows(2) {
        ensure!(
            pair[0] <= pair[1],
            "an old token committed after a newer one: {pair:?}"
        );
    }
    // A kill may delay a renewal in one node while transactions pass through the others.
    let renewals = tenures.iter().flat_map(|tenure| &tenure.overtaken);
    let (all, starved) = (
        renewals.clone().count(),
        renewals.filter(|count| **count > OVERTAKEN_MAX).count(),
    );
    ensure!(
        starved * 10 <= all,
        "guarded transactions starved {starved} of {all} renewals"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_violation_is_found() {
        let now = Instant::now();
        let tenure = |token, from, overtaken| Tenure {
            tokens: vec![token, token + 2],
            from,
            until: from + TTL,
            overtaken: vec![overtaken],
        };
        let passes = |second, commits: &[u64]| check(vec![tenure(10, now, 0), second], commits).is_ok();
        assert!(passes(tenure(20, now + TTL, 2), &[10, 10, 12, 20]));
        assert!(!passes(tenure(20, now + TTL / 2, 2), &[]), "overlap");
        assert!(!passes(tenure(12, now + TTL, 2), &[]), "repeated token");
        assert!(!passes(tenure(5, now + TTL, 2), &[]), "falling token");
        assert!(!passes(tenure(20, now + TTL, 2), &[20, 12]), "old holder");
        assert!(!passes(tenure(20, now + TTL, 50), &[]), "starvation");
    }
}
