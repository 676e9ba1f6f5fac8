//! Listing jobs, and their figures by name.

use std::time::Duration;

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use laneway_node::internal::Window;
use laneway_node::internal::jobs::{JobFilter, NameCounts, Times};
use laneway_node::messages::WallTime;
use laneway_wire::input::duration;
use laneway_wire::workflows as wire;

use super::{job, params, view};
use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::job_state::job_state;
use crate::names::quoted;
use crate::queues::call::Call;
use crate::{history, json, stamp};

const PARAMETERS: &[&str] = &["queue", "name", "state", "since", "limit", "cursor"];

pub(crate) async fn jobs(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, PARAMETERS).await?;
    let filter = JobFilter {
        project: call.caller().project().to_owned(),
        queue: params::queue_name(&call).await?,
        name: call.query.text("name").map(str::to_owned),
        state: params::state(&call, &view::JOB_STATES, job_state)?,
        since: since(&call)?,
        before: None,
    };
    let mut page = call.messages().jobs(filter, &call.page()?).await?;
    page.items
        .retain(|status| call.caller().can_access(&status.job.record.queue_name));
    Ok(job::page(&call, page, view::job).await)
}

fn since(call: &Call) -> Result<WallTime, ApiError> {
    let Some(text) = call.query.text("since") else {
        return Ok(WallTime(0));
    };
    let ago = || {
        let seconds = u64::try_from(duration(text, Duration::from_secs(1))?).ok()?;
        Some(WallTime(
            call.messages()
                .now()
                .0
                .saturating_sub(seconds.saturating_mul(1_000_000)),
        ))
    };
    ago().or_else(|| stamp::parse(text)).ok_or_else(|| {
        ApiError::bad_request(format!(
            "since must be an RFC 3339 time or an age such as 1h, not {}",
            quoted(text)
        ))
    })
}

pub(crate) async fn names(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &["window"]).await?;
    let window = history::window(&call.query)?.unwrap_or(Window::Hour);
    let queue = Box::pin(call.messages().resolve(&call.queue().await?)).await?;
    let figures = call.messages().job_names(&queue, window).await?;
    let mut body = wire::JobNames::default();
    (body.window_seconds, body.missing_nodes) = (window.seconds(), figures.missing_nodes);
    body.gaps = history::gaps(figures.gaps);
    for (name, NameCounts { ended, failures }) in figures.names {
        let mut shown = wire::JobNameStats::default();
        [shown.succeeded, shown.failed, shown.cancelled, shown.skipped] = ended.counts;
        (shown.waiting, shown.running) = (percentiles(&ended.waiting), percentiles(&ended.running));
        if figures.has_failures {
            shown.failed_attempts = Some(failures.attempts);
            shown.error = history::frequent_error(&failures, call.caller());
            shown.failing_since = failures.most_frequent().map(|error| stamp::millis(error.first));
            shown.last_failed_at = failures.most_frequent().map(|error| stamp::millis(error.last));
        }
        shown.name = name;
        body.names.push(shown);
    }
    Ok(json::response(StatusCode::OK, &body))
}

fn percentiles(times: &Times) -> Option<wire::Percentiles> {
    let mut shown = wire::Percentiles::default();
    (shown.median, shown.p95) = (
        times.percentile(50)?.as_secs_f64(),
        times.percentile(95)?.as_secs_f64(),
    );
    Some(shown)
}
