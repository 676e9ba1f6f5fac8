//! Listing jobs, and their figures by state and by name.

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use laneway_node::messages::{NameCounts, Page, Times, Window};
use laneway_node::times::Purpose;
use laneway_wire::workflows as wire;

use super::{damage, filter, job, view};
use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::queues::call::{Call, PAGING};
use crate::{history, json, stamp};

pub(crate) async fn jobs(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(
        gateway,
        request,
        &[filter::PARAMETERS, PAGING, &["withArguments"]].concat(),
    )
    .await?;
    let (mut selection, page) = (filter::selection(&call, Purpose::Listing).await?, call.page()?);
    selection.with_arguments = call.query.strict_flag("withArguments")?;
    let selected = call.jobs().selected_jobs(selection, &page).await?;
    let page = Page {
        items: selected.items,
        next_cursor: selected.next_cursor,
    };
    let without_log = |status| {
        let mut job = view::job(status);
        job.log = None;
        job
    };
    let mut body = job::page(&call, page, without_log).await;
    (body.unsearched, body.damage) = (selected.unsearched, damage::skipped(&call).await?);
    Ok(json::response(StatusCode::OK, &body))
}

pub(crate) async fn states(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &[filter::PARAMETERS, &["cursor"]].concat()).await?;
    let selection = filter::selection(&call, Purpose::Listing).await?;
    let cursor = call.query.text("cursor");
    let counted = call.jobs().count_job_states(selection, cursor).await?;
    let mut body = wire::JobStates::default();
    [
        body.waiting,
        body.ready,
        body.running,
        body.succeeded,
        body.failed,
        body.cancelled,
        body.skipped,
    ] = counted.counts;
    (body.next_cursor, body.unsearched) = (counted.next_cursor, counted.unsearched);
    body.damage = damage::skipped(&call).await?;
    Ok(json::response(StatusCode::OK, &body))
}

pub(crate) async fn names(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &["window"]).await?;
    let window = history::window(&call.query)?.unwrap_or(Window::Hour);
    let queue = Box::pin(call.messages().resolve(&call.queue().await?)).await?;
    let figures = call.messages().job_names(&queue, window).await;
    let mut body = wire::JobNames::default();
    (body.window_seconds, body.missing_nodes) = (window.seconds(), figures.missing_nodes);
    body.observed_seconds = Some(figures.observed_seconds);
    body.gaps = history::gaps(figures.gaps);
    for (name, NameCounts { ended, failures }) in figures.names {
        let mut shown = wire::JobNameStats::default();
        [shown.succeeded, shown.failed, shown.cancelled, shown.skipped] = ended.counts;
        (shown.waiting, shown.running) = (percentiles(&ended.waiting), percentiles(&ended.running));
        shown.failed_attempts = Some(failures.attempts);
        shown.error = history::frequent_error(&failures, call.caller());
        shown.failing_since = failures.most_frequent().map(|error| stamp::millis(error.first));
        shown.last_failed_at = failures.most_frequent().map(|error| stamp::millis(error.last));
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
