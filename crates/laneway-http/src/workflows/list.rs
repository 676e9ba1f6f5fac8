//! Listing jobs, and their figures by name.

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use laneway_node::internal::Window;
use laneway_node::internal::jobs::{NameCounts, Times};
use laneway_wire::workflows as wire;

use super::{filter, job, view};
use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::queues::call::{Call, PAGING};
use crate::{history, json, stamp};

pub(crate) async fn jobs(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &[filter::PARAMETERS, PAGING].concat()).await?;
    let (selection, page) = (filter::selection(&call).await?, call.page()?);
    let page = call.messages().selected_jobs(selection, &page).await?;
    Ok(job::page(&call, page, view::job).await)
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
