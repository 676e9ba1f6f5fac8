//! Scenarios about one worker and its handlers, on a healthy cluster.

use std::time::Instant;

use anyhow::{Result, ensure};
use laneway_rig::{Process, Signal, WAIT_MAX};
use serde_json::json;

use super::subject::{Kind, Subject, expect_exit};

/// Outlasts every wait, so a message that comes again was returned by its worker.
pub(super) const ENDLESS_LEASE_SECONDS: u32 = 900;

/// By default, a worker would not prefetch from a message queue that limits attempts.
fn prefetching_worker(subject: &Subject, concurrency: u32, lease_seconds: u32) -> Result<Process> {
    let options = json!({ "concurrency": concurrency, "leaseSeconds": lease_seconds, "prefetch": 15 });
    subject.worker_with(&subject.api.agent_token, options)
}

/// A failing message uses exactly its own attempts, and the messages behind it wait their turn.
pub(super) fn poison(subject: &Subject) -> Result<()> {
    subject.create(3)?;
    let actions = ["", "fail", "", "deadLetter", "retryOnce", ""];
    let payload = |action: &str| {
        if action.is_empty() {
            json!({})
        } else {
            json!({ "do": action })
        }
    };
    let payloads: Vec<_> = [""; 10].into_iter().chain(actions).map(payload).collect();
    subject.send(0, &payloads)?;
    let mut worker = prefetching_worker(subject, 2, ENDLESS_LEASE_SECONDS)?;
    subject.wait_for_event("done", 15)?;
    subject.wait_until_drained()?;
    worker.stop(WAIT_MAX)?;
    subject.expect(
        "start",
        &Vec::from_iter((0..=10).chain([11, 11, 11, 12, 13, 14, 14, 15])),
    )?;
    subject.expect("done", &Vec::from_iter((0..=10).chain([12, 14, 15])))?;
    subject.wait("two dead letters", || Ok(subject.dead_letters()?.len() >= 2))?;
    let letters = subject.dead_letters()?;
    ensure!(
        letters.keys().eq(&[11, 13]) && letters[&11].contains("poison") && letters[&13].contains("rejected"),
        "unexpected dead letters: {letters:?}"
    );
    let failures = &subject.dead_letter_field::<Vec<serde_json::Value>>("failures")?[&11];
    ensure!(
        failures.len() == 3
            && failures.iter().all(|failure| failure["errorClass"].is_string())
            && failures[2]["stack"].is_string(),
        "unexpected failures: {failures:?}"
    );
    Ok(())
}

/// On a queue without a backoff, the worker waits at least half a second before each retry.
pub(super) fn backoff(subject: &Subject) -> Result<()> {
    subject.create_plain()?;
    subject.send(0, &[json!({ "do": "fail" })])?;
    let started = Instant::now();
    let _worker = subject.worker(&subject.api.agent_token, 1, ENDLESS_LEASE_SECONDS)?;
    subject.wait("two retries", || Ok(subject.numbers("start")?.len() >= 3))?;
    // A slow machine only lowers the count.
    let (starts, elapsed) = (subject.numbers("start")?.len(), started.elapsed());
    ensure!(
        u128::try_from(starts)? <= 1 + elapsed.as_millis() / 500,
        "{starts} starts in {elapsed:?}"
    );
    Ok(())
}

/// A handler that outlasts its timeout is cancelled and uses an attempt, and the worker goes on.
pub(super) fn timeout(subject: &Subject) -> Result<()> {
    subject.create(1)?;
    subject.send(0, &[json!({ "sleepMs": 900_000 }), json!({})])?;
    let options = json!({ "concurrency": 1, "leaseSeconds": ENDLESS_LEASE_SECONDS, "handlerSeconds": 2 });
    let _worker = subject.worker_with(&subject.api.agent_token, options)?;
    subject.wait_for_event("cancelled", 0)?;
    subject.wait_for_event("done", 1)?;
    subject.wait("a dead letter", || Ok(subject.dead_letters()?.contains_key(&0)))?;
    let letters = subject.dead_letters()?;
    ensure!(
        letters[&0].contains("timed out"),
        "unexpected dead letters: {letters:?}"
    );
    subject.expect("start", &[0, 1])
}

/// A postponed message keeps its only attempt, and its place in the lane.
pub(super) fn postpone(subject: &Subject) -> Result<()> {
    subject.create(1)?;
    subject.send(
        0,
        &[
            json!({}),
            json!({ "do": "postponeOnce" }),
            json!({}),
            json!({}),
            json!({}),
        ],
    )?;
    let _worker = prefetching_worker(subject, 1, ENDLESS_LEASE_SECONDS)?;
    subject.wait("all messages", || Ok(subject.numbers("done")?.len() >= 5))?;
    subject.wait_until_drained()?;
    subject.expect("start", &[0, 1, 1, 2, 3, 4])
}

/// The running handler finishes, no other starts, and the prefetched rest comes back without using an
/// attempt.
pub(super) fn sigterm(subject: &Subject) -> Result<()> {
    const SLOW: u64 = 20;
    // With a single attempt, a message that was charged one would never be handled.
    subject.create(1)?;
    let payload = |n| {
        if n == SLOW {
            json!({ "sleepMs": 5000 })
        } else {
            json!({})
        }
    };
    subject.send(0, &Vec::from_iter((0..40).map(payload)))?;
    let mut worker = prefetching_worker(subject, 1, ENDLESS_LEASE_SECONDS)?;
    subject.wait_for_event("start", SLOW)?;
    worker.stop(WAIT_MAX)?;
    for name in ["start", "done"] {
        let last = subject.numbers(name)?.pop();
        ensure!(
            last == Some(SLOW),
            "the last {name} was of {last:?}, not of the running message"
        );
    }
    let _successor = subject.worker(&subject.api.agent_token, 1, ENDLESS_LEASE_SECONDS)?;
    subject.wait_until_drained()?;
    expect_each_once(subject, 40)
}

/// The worker renews the lease of a running message, and of those that wait behind it.
pub(super) fn slow_handler(subject: &Subject) -> Result<()> {
    subject.create(1)?;
    let payload = |n| {
        if n == 10 {
            json!({ "sleepMs": 13_000 })
        } else {
            json!({})
        }
    };
    subject.send(0, &Vec::from_iter((0..20).map(payload)))?;
    // An expired message would go to the second handler.
    let _worker = prefetching_worker(subject, 2, 6)?;
    subject.wait_for_event("done", 10)?;
    subject.wait_until_drained()?;
    expect_each_once(subject, 20)
}

/// A worker that was frozen until another took its message cancels the handler.
pub(super) fn lost_lease(subject: &Subject) -> Result<()> {
    subject.create(1000)?;
    subject.send(0, &[json!({ "sleepMs": 900_000 })])?;
    let mut worker = subject.worker(&subject.api.agent_token, 1, 3)?;
    subject.wait_for_event("start", 0)?;
    worker.signal(Signal::STOP)?;
    subject.wait("the lease to expire", || subject.steal())?;
    worker.signal(Signal::CONT)?;
    subject.wait_for_event("cancelled", 0)?;
    worker.ensure_running()
}

/// A revoked key ends a worker and a producer with a final error, and costs no message an attempt.
pub(super) fn revoked_key(subject: &Subject) -> Result<()> {
    subject.create(1)?;
    let (id, token) = subject.api.create_key(&subject.queue)?;
    let mut worker = subject.worker(&token, 1, ENDLESS_LEASE_SECONDS)?;
    expect_exit(&mut subject.producer(&token, 1, 8, 0)?, 0)?;
    subject.wait_for_event("done", 7)?;
    subject.wait_until_drained()?;

    subject.api.call("DELETE", &format!("/v1/keys/{id}"), "")?;
    expect_exit(&mut worker, 1)?;
    expect_exit(&mut subject.producer(&token, 1, 1, 0)?, 1)?;
    let mut errors = subject.events()?;
    errors.retain(|event| event.name == "error");
    ensure!(
        errors.len() == 2
            && errors
                .iter()
                .all(|error| error.code == "unauthorized" && !error.retryable),
        "expected two final `unauthorized` errors, got {errors:?}"
    );
    ensure!(subject.numbers("sent")?.len() == 8, "expected 8 sends to succeed");
    expect_each_once(subject, 8)
}

/// Messages 0 to `count` - 1 were each handled once, at their first attempt.
fn expect_each_once(subject: &Subject, count: u64) -> Result<()> {
    let all = Vec::from_iter(0..count);
    subject.expect("start", &all)?;
    subject.expect("done", &all)?;
    // A lane's `attempt` also counts deliveries that were returned.
    if subject.kind != Kind::Lane {
        let events = subject.events()?;
        let repeated = events
            .iter()
            .find(|event| event.name == "start" && event.attempt != 1);
        ensure!(repeated.is_none(), "not the first attempt: {repeated:?}");
    }
    Ok(())
}
