//! A message for a message queue, as `/v1` and transactions take it.

use futures_util::future::try_join_all;
use laneway_core::messages::controls::Due;
use laneway_core::messages::jobs::{JobId, JobRef, JobRetry};
use laneway_node::ErrorClass;
use laneway_node::access::Principal;
use laneway_node::jobs::Jobs;
use laneway_node::messages::{
    Attribute, Backoff, Controls, JobRequest, MessageId, NewMessage, Outgoing, RetryPolicy, Unique,
};
use laneway_wire::queues as wire;

use crate::error::ApiError;
use crate::names::quoted;
use crate::stamp;

pub(crate) fn due(delay: Option<u32>, deliver_at: Option<&str>) -> Result<Option<Due>, String> {
    match (delay, deliver_at) {
        (Some(_), Some(_)) => Err("deliverAt and delay cannot be combined".to_owned()),
        (None, Some(text)) => Ok(Some(Due::At(stamp::parse_time(
            "deliverAt",
            text,
            stamp::Purpose::Action,
        )?))),
        (delay, None) => Ok(delay.map(Due::AfterSeconds)),
    }
}

pub(crate) fn retry_policy(given: wire::RetryPolicy) -> RetryPolicy {
    let default = RetryPolicy::default();
    let delay_seconds = given.delay.unwrap_or(default.delay_seconds);
    RetryPolicy {
        delay_seconds,
        backoff: match given.backoff {
            Some(wire::Backoff::Exponential) => Backoff::Exponential,
            Some(wire::Backoff::Fixed) | None => Backoff::Fixed,
        },
        delay_seconds_max: given
            .max_delay
            .unwrap_or_else(|| default.delay_seconds_max.max(delay_seconds)),
    }
}

pub(crate) fn shown_retry_policy(policy: RetryPolicy) -> wire::RetryPolicy {
    wire::RetryPolicy {
        delay: Some(policy.delay_seconds),
        backoff: Some(match policy.backoff {
            Backoff::Fixed => wire::Backoff::Fixed,
            Backoff::Exponential => wire::Backoff::Exponential,
        }),
        max_delay: Some(policy.delay_seconds_max),
    }
}

/// `is_job`: the message has `keep`, or is in a workflow.
pub(crate) fn job_retry(
    attempts_max: Option<u32>,
    backoff: Option<wire::RetryPolicy>,
    is_job: bool,
) -> Result<JobRetry, String> {
    let backoff = backoff.map(retry_policy);
    match (attempts_max, backoff) {
        (Some(_), _) if !is_job => Err("maxAttempts needs keep".to_owned()),
        (_, Some(_)) if !is_job => Err("backoff needs keep".to_owned()),
        _ => Ok(JobRetry {
            is_binding: false,
            attempts_max,
            backoff,
        }),
    }
}

pub(crate) fn job_cost(cost: Option<u32>, is_job: bool) -> Result<Option<u32>, String> {
    if cost.is_some() && !is_job {
        return Err("cost needs keep".to_owned());
    }
    Ok(cost)
}

fn chosen_id(text: &str, is_job: bool) -> Result<u128, String> {
    if !is_job {
        return Err("jobId needs keep".to_owned());
    }
    let hyphenated = |_| text.parse().map(|MessageId(uuid)| uuid);
    let uuid = text.parse().map(|JobId(uuid)| uuid).or_else(hyphenated);
    uuid.map_err(|_| format!("jobId must be a UUID, not {}", quoted(text)))
}

/// A project's queues share the chosen ids. So a key that is limited to some queues may not reuse the id of a
/// job in another, whose readers could then get the new job's result.
pub(crate) async fn check_chosen_ids(
    jobs: &Jobs,
    caller: &Principal,
    ids: Vec<u128>,
) -> Result<(), ApiError> {
    if !caller.has_patterns() {
        return Ok(());
    }
    let mut checks = Vec::new();
    for id in ids {
        let job = jobs.job(
            caller.project(),
            JobRef::Chosen(id),
            0,
            Box::pin(std::future::pending()),
        );
        checks.push(async move {
            match job.await {
                Ok(status) => Ok(caller.check_queue(&status.job.record.queue_name)?),
                Err(error) if error.class == ErrorClass::NotFound => Ok(()),
                Err(error) => Err(ApiError::from(error)),
            }
        });
    }
    try_join_all(checks).await.map(drop)
}

pub(crate) fn new_message(message: wire::JobMessage) -> Result<Outgoing, String> {
    if message.on_duplicate.is_some() && message.unique_key.is_none() {
        return Err("onDuplicate needs a uniqueKey".to_owned());
    }
    let replaces = message.on_duplicate == Some(wire::OnDuplicate::Replace);
    let controls = Controls {
        due: due(message.delay, message.deliver_at.as_deref())?,
        priority: message.priority.unwrap_or(0),
        unique: message.unique_key.map(|key| Unique { key, replaces }),
        ttl_ms: message.ttl.map(|seconds| u64::from(seconds) * 1000),
        wait_seconds_max: message.max_wait,
        ..Controls::default()
    };
    let attributes = message.attributes.into_iter();
    let (keep_seconds, is_job) = (message.keep, message.keep.is_some());
    let job = JobRequest {
        chosen_id: message.job_id.map(|text| chosen_id(&text, is_job)).transpose()?,
        retry: job_retry(message.max_attempts, message.backoff, is_job)?,
        cost: job_cost(message.cost, is_job)?,
    };
    let message = NewMessage {
        body: message.body.into(),
        attributes: attributes
            .map(|(name, value)| Attribute::text(name, value))
            .collect(),
        group_id: message.group_id,
        dedup_id: message.dedup_id,
        ..NewMessage::default()
    };
    Ok(Outgoing {
        message,
        controls,
        keep_seconds,
        job,
        ..Outgoing::default()
    })
}
