//! Scenarios about what a program sets up through its library at each start.

use anyhow::{Result, ensure};
use serde_json::json;

use super::handlers::ENDLESS_LEASE_SECONDS;
use super::subject::{Kind, Subject, expect_exit};

/// A rate that a library calls "at most" does not hand out its whole count at once.
pub(super) fn paced(subject: &Subject) -> Result<()> {
    subject.create_plain()?;
    set_up(subject, "limit")?;
    let alone = |lane| json!({ "lane": format!("l{lane}") });
    subject.send(0, &Vec::from_iter((0..3).map(alone)))?;
    let _worker = subject.worker(&subject.api.agent_token, 3, ENDLESS_LEASE_SECONDS)?;
    subject.wait("a message", || Ok(!subject.numbers("done")?.is_empty()))?;
    ensure!(!subject.steal()?, "the rate allowed another receive");
    let starts = subject.numbers("start")?;
    ensure!(starts.len() == 1, "the starts were {starts:?}");
    Ok(())
}

/// A schedule that an operator has paused stays paused when the program puts it again.
pub(super) fn paused_schedule(subject: &Subject) -> Result<()> {
    if subject.kind != Kind::Standard {
        return Ok(());
    }
    subject.create_plain()?;
    let path = format!("/v1/schedules/{}", subject.queue);
    let paused = json!({ "queue": subject.queue, "every": 60, "paused": true, "message": { "body": "1" } });
    subject.api.call("PUT", &path, &paused.to_string())?;
    set_up(subject, "schedule")?;
    let schedule = subject.api.get(&path)?;
    ensure!(
        schedule["paused"] == true && schedule["cron"] == "@daily",
        "the schedule is {schedule}"
    );
    Ok(())
}

/// With the controls that a library offers, a message that kills its workers parks its lane.
pub(super) fn killer(subject: &Subject) -> Result<()> {
    if subject.kind != Kind::Lane {
        return Ok(());
    }
    subject.create_plain()?;
    set_up(subject, "park")?;
    subject.send(0, &[json!({ "do": "crash" }), json!({})])?;
    for _ in 0..2 {
        expect_exit(&mut subject.worker(&subject.api.agent_token, 1, 3)?, 3)?;
    }
    let _last = subject.worker(&subject.api.agent_token, 1, 3)?;
    let path = format!("/v1/lanes/stuck?state=parked&queue={}", subject.queue);
    subject.wait("the lane to park", || Ok(subject.api.get(&path)?["total"] == 1))?;
    subject.expect("start", &[0, 0])
}

/// Processes wait for one lock, and each releases it.
pub(super) fn lock(subject: &Subject) -> Result<()> {
    if subject.kind != Kind::Standard {
        return Ok(());
    }
    for mut holder in [subject.administrator("lock")?, subject.administrator("lock")?] {
        expect_exit(&mut holder, 0)?;
    }
    let names = Vec::from_iter(subject.events()?.into_iter().map(|event| event.name));
    ensure!(
        names == ["start", "done", "start", "done"],
        "the holders overlapped: {names:?}"
    );
    Ok(())
}

fn set_up(subject: &Subject, role: &str) -> Result<()> {
    expect_exit(&mut subject.administrator(role)?, 0)
}
