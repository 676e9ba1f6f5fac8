//! Scenarios about the two kinds of queue together.

use anyhow::{Result, ensure};
use laneway_rig::WAIT_MAX;
use serde_json::json;

use super::handlers::ENDLESS_LEASE_SECONDS;
use super::subject::{Kind, Subject, expect_exit};

/// A handler's transaction acknowledges its message and sends to a message queue, by name and with options.
pub(super) fn transaction(subject: &Subject) -> Result<()> {
    subject.create(1)?;
    let output = format!("{}-out", subject.queue);
    subject.api.post("/v1/queues", &json!({ "name": output }))?;
    // The worker itself acknowledges every other message.
    let pairs = (0..10).flat_map(|_| [json!({}), json!({ "do": "forward" })]);
    subject.send(0, &Vec::from_iter(pairs))?;
    let options = json!({ "concurrency": 2, "leaseSeconds": ENDLESS_LEASE_SECONDS, "prefetch": 15 });
    let mut worker = subject.worker_with(&subject.api.agent_token, options)?;
    subject.wait("all messages", || Ok(subject.numbers("done")?.len() >= 20))?;
    subject.wait_until_drained()?;
    worker.stop(WAIT_MAX)?;
    subject.expect("start", &Vec::from_iter(0..20))?;
    subject.wait("ten waiting and ten delayed messages", || {
        let queue = subject.api.get(&format!("/v1/queues/{output}"))?;
        Ok(queue["approximate"]["visible"] == 10 && queue["approximate"]["delayed"] == 10)
    })?;
    ensure!(subject.dead_letters()?.is_empty(), "there are dead letters");
    expect_one_queue(subject, &output)
}

/// A producer and a worker end with an error if only the other kind of queue has their name.
pub(super) fn wrong_kind(subject: &Subject) -> Result<()> {
    let (api, queue) = (&subject.api, &subject.queue);
    let code = if subject.kind == Kind::Lane {
        api.post("/v1/queues", &json!({ "name": queue }))?;
        "wrong_queue_kind"
    } else {
        api.post("/api/v1/configure", &json!({ "queue": queue, "options": {} }))?;
        "queue_not_found"
    };
    expect_exit(&mut subject.producer(&api.agent_token, 1, 1, 0)?, 1)?;
    expect_exit(&mut subject.worker(&api.agent_token, 1, 30)?, 1)?;
    let events = subject.events()?;
    ensure!(
        events.len() == 2 && events.iter().all(|event| event.code == code && !event.retryable),
        "expected {code} twice, got {events:?}"
    );
    expect_one_queue(subject, queue)
}

fn expect_one_queue(subject: &Subject, name: &str) -> Result<()> {
    let found = subject.api.get(&format!("/v1/overview/queues?queue={name}"))?;
    ensure!(found["total"] == 1, "{name} has a twin: {found}");
    Ok(())
}
