//! `laneway ctl job follow`, and the memos in `job get`.

use std::time::Duration;

use anyhow::{Result, ensure};
use laneway_client::wire::workflows::{ChildPage, Job, JobEvent, JobEventKind, JobMemo, JobState};
use laneway_client::{Client, ClientError, JobEventStream};
use serde::Serialize;
use tokio::time::{sleep, timeout};

use super::family::{describe_children, describe_waits};
use super::holds::Holds;
use super::{describe_job, one_line};
use crate::ctl::printed;
use crate::ctl::retry::{POLL_INTERVAL, is_transient, retrying};
use crate::ctl::table::Table;
use crate::ctl::terminal::{self, Exit};

/// A node writes something at least every five seconds.
const SILENCE_MAX: Duration = Duration::from_secs(15);

pub(super) async fn follow(client: &Client, id: &str, after: Option<&str>, json: bool) -> Result<String> {
    let mut last = after.map(str::to_owned);
    let mut opened = match client.job_events(id, after).await {
        // A wrong address should fail at once.
        Err(error) if is_transient(&error) && !matches!(error, ClientError::Connect { .. }) => {
            retrying(|| client.job_events(id, after)).await?
        }
        opened => opened?,
    };
    while let Some(mut stream) = opened {
        while let Some(event) = next_event(&mut stream).await? {
            let line = if json {
                terminal::json_line(&event)?
            } else {
                describe(&event)
            };
            if let failed @ Err(_) = terminal::print(&line) {
                return printed(failed).map(|()| String::new());
            }
            match event.state {
                Some(state) => return exit_for(state),
                None => last = Some(event.id),
            }
        }
        sleep(POLL_INTERVAL).await;
        opened = retrying(|| client.job_events(id, last.as_deref())).await?;
    }
    // The last event was the job's end.
    exit_for(client.job(id, Duration::ZERO).await?.state)
}

/// `None` if another connection must go on. A quiet job looks like a silent node here, and costs only that.
async fn next_event(stream: &mut JobEventStream) -> Result<Option<JobEvent>, ClientError> {
    match timeout(SILENCE_MAX, stream.next()).await {
        Ok(Err(error)) if is_transient(&error) => Ok(None),
        next => next.unwrap_or(Ok(None)),
    }
}

fn exit_for(state: JobState) -> Result<String> {
    ensure!(state == JobState::Succeeded, Exit::Unsuccessful(state.as_str()));
    Ok(String::new())
}

fn describe(event: &JobEvent) -> String {
    let value = || one_line(event.value.as_deref()).unwrap_or_else(|| "null".to_owned());
    let text = match event.kind {
        JobEventKind::Start | JobEventKind::Resume => format!(
            "attempt {} at {}",
            event.attempt.unwrap_or_default(),
            event.at.as_deref().unwrap_or_default()
        ),
        JobEventKind::Wait => match describe_waits(&event.waits) {
            Some(waits) => format!("for {waits}"),
            None => format!("until {}", event.at.as_deref().unwrap_or_default()),
        },
        JobEventKind::Log => event.text.clone().unwrap_or_default(),
        JobEventKind::End => {
            let state = event.state.map(|state| state.as_str().to_owned());
            let parts = [state, one_line(event.result.as_deref()), event.error.clone()];
            Vec::from_iter(parts.into_iter().flatten()).join(" ")
        }
        _ => value(),
    };
    let kind = if event.repeated {
        "repeat"
    } else {
        event.kind.as_str()
    };
    format!("{kind:<9}{}\n", text.replace('\n', "\n         "))
}

/// A job as `job get` shows it.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Detailed<'a> {
    #[serde(flatten)]
    pub(super) job: &'a Job,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) memos: Vec<JobMemo>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) child_page: Option<ChildPage>,
}

impl Detailed<'_> {
    pub(super) fn describe(&self, holds: &Holds) -> String {
        let children = self.child_page.as_ref().map(describe_children);
        describe_job(self.job, holds) + &describe_memos(&self.memos) + &children.unwrap_or_default()
    }
}

/// The rest of a job stays readable if this fails, as it does without the key of its memos.
pub(super) async fn memos(client: &Client, job: &Job) -> Vec<JobMemo> {
    let (mut all, mut cursor) = (Vec::new(), None);
    loop {
        let page = match client.job_memos(&job.id, cursor.as_deref()).await {
            // The broker is too old to have any.
            Err(ClientError::Refused(refusal)) if matches!(refusal.status, 404 | 409) => break,
            Err(error) => {
                terminal::note(&format!("the job's memos cannot be listed: {error}"));
                break;
            }
            Ok(page) => page,
        };
        all.extend(page.memos);
        cursor = page.next_cursor;
        if cursor.is_none() {
            break;
        }
    }
    all
}

fn describe_memos(memos: &[JobMemo]) -> String {
    if memos.is_empty() {
        return String::new();
    }
    let mut table = Table::new(["MEMO", "STORED AT", "ATTEMPT", "BYTES"]);
    for memo in memos {
        let (attempt, bytes) = (memo.attempt.to_string(), memo.bytes.to_string());
        table.row([memo.key.clone(), memo.stored_at.clone(), attempt, bytes]);
    }
    format!("\n{table}")
}
