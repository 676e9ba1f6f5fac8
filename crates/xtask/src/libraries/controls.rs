//! Scenarios in which a worker with default options must not defeat the queue's controls by prefetching.

use std::time::Duration;

use anyhow::{Result, ensure};
use laneway_rig::{Process, Signal};
use serde_json::{Value, json};

use super::handlers::ENDLESS_LEASE_SECONDS;
use super::subject::{GROUP, Kind, Subject, expect_exit};

/// A crash costs only the running message an attempt.
pub(super) fn crash(subject: &Subject) -> Result<()> {
    subject.create(1)?;
    if subject.kind == Kind::Lane {
        let path = format!("/api/v1/resources/queues/{}/controls", subject.queue);
        subject.api.call("PATCH", &path, r#"{"leaseExpiryLimit":1}"#)?;
    }
    expect_one_held(subject)
}

/// A worker takes no more of `maxInFlight` than it runs, which leaves the rest to others.
pub(super) fn max_in_flight(subject: &Subject) -> Result<()> {
    if subject.kind == Kind::Lane {
        return Ok(());
    }
    subject.create_plain()?;
    set_limits(subject, &json!({ "maxInFlight": 4 }))?;
    expect_one_held(subject)
}

/// No allowance is spent on messages that wait behind a slow one and go back.
pub(super) fn rate(subject: &Subject) -> Result<()> {
    subject.create_plain()?;
    let rate = json!({ "count": 30, "per": 86_400 });
    if subject.kind == Kind::Lane {
        let path = format!("/api/v1/consumer-groups/{GROUP}/queues/{}/rate", subject.queue);
        subject.api.call("PUT", &path, &rate.to_string())?;
    } else {
        set_limits(subject, &json!({ "rate": rate }))?;
    }
    subject.send(0, &quick_except(30, 10, &json!({ "sleepMs": 5500 })))?;
    let _worker = worker(subject, 1)?;
    subject.wait("30 messages", || Ok(subject.numbers("done")?.len() >= 30))?;
    subject.expect("start", &Vec::from_iter(0..30))
}

/// An urgent message starts within three of its arrival.
pub(super) fn priority(subject: &Subject) -> Result<()> {
    const URGENT: u64 = 100;
    if subject.kind != Kind::Standard {
        return Ok(());
    }
    subject.create_plain()?;
    subject.send(0, &vec![json!({ "sleepMs": 20, "priority": 1 }); 100])?;
    let mut worker = worker(subject, 1)?;
    subject.wait("20 messages", || Ok(subject.numbers("done")?.len() >= 20))?;
    // Nothing starts while the worker is frozen, however long the send takes.
    worker.signal(Signal::STOP)?;
    subject.send(URGENT, &[json!({ "priority": 9 })])?;
    // The broker promises the order for a message that has waited 100 ms.
    std::thread::sleep(Duration::from_millis(500));
    let before = subject.numbers("start")?.len();
    worker.signal(Signal::CONT)?;
    subject.wait_for_event("start", URGENT)?;
    let after = subject.numbers("start")?.split_off(before);
    ensure!(
        after.iter().take(3).any(|n| *n == URGENT),
        "the next starts were {after:?}"
    );
    Ok(())
}

/// Slow messages that follow quick ones reach all handlers.
pub(super) fn hoarding(subject: &Subject) -> Result<()> {
    subject.create_plain()?;
    subject.send(0, &vec![json!({}); 100])?;
    let _first = worker(subject, 2)?;
    subject.wait("the quick messages", || Ok(subject.numbers("done")?.len() >= 100))?;
    let endless = |lane| json!({ "sleepMs": 900_000, "lane": format!("slow{lane}") });
    subject.send(100, &Vec::from_iter((0..4).map(endless)))?;
    subject.wait("two slow messages", || Ok(subject.numbers("start")?.len() >= 102))?;
    let _second = worker(subject, 2)?;
    subject.wait(
        "four slow messages",
        || Ok(subject.numbers("start")?.len() >= 104),
    )
}

/// Ends a worker in the middle of quick messages. Its leases outlast the scenario, so they show what it held.
fn expect_one_held(subject: &Subject) -> Result<()> {
    subject.send(0, &quick_except(60, 30, &json!({ "do": "crash" })))?;
    let mut worker = worker(subject, 1)?;
    subject.wait_for_event("start", 30)?;
    expect_exit(&mut worker, 3)?;
    subject.wait("only the running message to be in flight", || {
        Ok(subject.in_flight()? == Some(1))
    })
}

fn quick_except(count: usize, index: usize, payload: &Value) -> Vec<Value> {
    let mut payloads = vec![json!({}); count];
    payloads[index] = payload.clone();
    payloads
}

fn set_limits(subject: &Subject, limits: &Value) -> Result<()> {
    let (path, body) = (
        format!("/v1/queues/{}", subject.queue),
        json!({ "limits": limits }),
    );
    subject.api.call("PATCH", &path, &body.to_string()).map(drop)
}

fn worker(subject: &Subject, concurrency: u32) -> Result<Process> {
    subject.worker(&subject.api.agent_token, concurrency, ENDLESS_LEASE_SECONDS)
}
