//! The end of a run: every group settles everything, then the dead letters are listed.

use std::time::Duration;

use tokio::time::Instant;

use super::plan::LEASE_SECONDS_MAX;
use super::{Broker, Client, Failure, GroupPlan, Pop, QueuePlan, Sent};
use crate::oracle::history::{Op, Reply, SeekTo};

/// Longer than any lease that a dead client or node can leave behind. An auto-ack pop holds its lease for 5
/// seconds.
const QUIET: Duration = Duration::from_secs(5 + 2);
const _: () = assert!(LEASE_SECONDS_MAX <= 5);

/// Settles everything that a group has left. Returns the number of failed requests, which may not exceed
/// `failures_max`.
pub async fn drain<B: Broker>(
    mut client: Client<B>,
    plan: &QueuePlan,
    group: &GroupPlan,
    failures_max: u32,
) -> Result<u32, String> {
    let name = format!("{} / {}", plan.name, group.name);
    let mut failures = Failures::new(&name, failures_max);
    if group.sought {
        // Whatever earlier seeks skipped, nothing from this time on may be missing.
        let ms = client
            .broker
            .wall_ms()
            .saturating_sub(B::PROFILE.drain_seek_back_ms);
        let (to, request_id) = (SeekTo::Time(ms * 1000), client.request_id());
        while let Err(failure) = client.seek(plan.name, group.name, None, to, &request_id).await {
            failures.add("seek", failure).await?;
        }
    }
    let pop = Pop {
        batch: 200,
        lanes_max: 64,
        wait_ms: Some(500),
        lease_seconds: Some(LEASE_SECONDS_MAX),
        ..Pop::of(plan, group)
    };
    let (started, mut quiet_since) = (Instant::now(), Instant::now());
    while quiet_since.elapsed() < QUIET {
        if started.elapsed() > B::PROFILE.drain_max {
            return Err(format!(
                "{name} was not drained within {:?}",
                B::PROFILE.drain_max
            ));
        }
        match client.pop(&pop).await {
            Ok(claim) if claim.lanes.is_empty() => continue,
            Ok(claim) => {
                let targets = claim.complete_all();
                while let Err(failure) = client.ack(plan.name, group.name, &targets, None).await {
                    failures.add("ack", failure).await?;
                }
            }
            // A failed pop may have taken a lease, so it restarts the quiet period too.
            Err(failure) => failures.add("pop", failure).await?,
        }
        quiet_since = Instant::now();
    }
    let op = Op::Drained {
        queue: plan.name.to_owned(),
        group: group.name.to_owned(),
        from_beginning: !group.late,
    };
    let now = client.broker.now();
    let statement = Sent {
        invoked: now,
        returned: now,
        result: Ok(()),
        ..Sent::not_sent()
    };
    let _ = client.record(op, None, &statement, |()| Ok(Reply::Drained));
    Ok(failures.count)
}

/// Lists the dead letters of a drained queue for the oracle, and checks that no lease is left.
pub async fn check_drained<B: Broker>(
    client: &mut Client<B>,
    plan: &QueuePlan,
    failures_max: u32,
) -> Result<(), String> {
    let queue = plan.name;
    let mut failures = Failures::new(queue, failures_max);
    while let Err(failure) = client.list_dead_letters(queue, true).await {
        failures.add("dead-letter listing", failure).await?;
    }
    loop {
        match client.broker.leased(queue).await.result {
            Ok(0) => return Ok(()),
            Ok(count) => return Err(format!("{queue} has {count} leased messages after the drain")),
            Err(failure) => failures.add("lease count", failure).await?,
        }
    }
}

/// A budget for requests that fail with no fault going on, for example while leadership is rebalanced.
struct Failures<'a> {
    subject: &'a str,
    count: u32,
    max: u32,
}

impl<'a> Failures<'a> {
    fn new(subject: &'a str, max: u32) -> Self {
        Self {
            subject,
            count: 0,
            max,
        }
    }

    async fn add(&mut self, verb: &str, failure: Failure) -> Result<(), String> {
        self.count += 1;
        if self.count > self.max {
            return Err(format!(
                "{verb} of {} failed with no fault going on: {failure:?}",
                self.subject
            ));
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
        Ok(())
    }
}
