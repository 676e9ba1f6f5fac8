//! A scenario about named jobs and workflows.

use anyhow::{Context, Result, ensure};
use laneway_rig::WAIT_MAX;
use serde_json::json;

use super::subject::{Kind, Subject, expect_exit};

/// One process sends a job and a workflow and then cancels a running job. Another, with a plain key, runs
/// them.
pub(super) fn jobs(subject: &Subject) -> Result<()> {
    if subject.kind != Kind::Standard {
        return Ok(());
    }
    let (api, path) = (&subject.api, format!("/v1/queues/{}", subject.queue));
    let mut caller = subject.administrator("callJobs")?;
    subject.wait("the first job", || Ok(!subject.numbers("sent")?.is_empty()))?;
    let (queue, dead) = (api.get(&path)?, api.get(&format!("{path}-dead"))?);
    ensure!(
        queue["retry"] == json!({ "delay": 1, "backoff": "exponential", "maxDelay": 3600 })
            && queue["retention"] == 14 * 86_400
            && queue["deadLetterOnRetention"] == true
            && queue["redrive"] == json!({ "deadLetterQueue": dead["id"], "maxReceiveCount": 10 }),
        "the queue is {queue}"
    );

    // A job as any other language sends it.
    let message = json!({ "body": r#"{"n":5}"#, "attributes": { "job": "double" }, "keep": 3600 });
    let sent = api.post(&format!("{path}/messages"), &json!({ "messages": [message] }))?;
    let id = sent["messages"][0]["jobId"]
        .as_str()
        .context("the send has no job id")?;

    let mut worker = subject.spawn(&api.agent_token, json!({ "role": "workJobs" }))?;
    subject.wait("the cancelled handler", || {
        Ok(!subject.numbers("cancelled")?.is_empty())
    })?;
    expect_exit(&mut caller, 0)?;
    subject.expect("done", &[42, 90])?;
    subject.wait_until_drained()?;
    let job = api.get(&format!("/v1/jobs/{id}"))?;
    ensure!(job["result"] == 10, "the driver's job is {job}");
    worker.stop(WAIT_MAX).map(drop)
}
