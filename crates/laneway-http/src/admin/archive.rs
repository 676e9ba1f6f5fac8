//! `/admin/v1/archive`: the status, requests for a base, hand-over and resume, and the archive's metrics.

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use laneway_core::time::WallTime;
use laneway_node::backup::HandOverError;
use laneway_node::backup::archive::{self as node, Archiving, Fence};
use laneway_wire::archive::{ArchiveState, ArchiveStatus, BaseRequest, codes};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::error::ApiError;
use crate::exposition::Page;
use crate::gateway::Gateway;
use crate::{json, stamp};

const STATES: [(ArchiveState, &str); 6] = [
    (ArchiveState::Ok, "ok"),
    (ArchiveState::Starting, "starting"),
    (ArchiveState::Failing, "failing"),
    (ArchiveState::Foreign, "foreign"),
    (ArchiveState::Unsupported, "unsupported"),
    (ArchiveState::Superseded, "superseded"),
];

/// A field such as `dryRun` must not be ignored by a request that stops the cluster.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct NoOptions {}

pub(crate) async fn status(gateway: Gateway, _: Request) -> Result<Response, ApiError> {
    let archive = gateway.node.archive();
    if archive.is_configured() {
        archive.copy_report().await;
    }
    Ok(json::response(StatusCode::OK, &describe(archive)))
}

pub(crate) async fn request_base(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let options: BaseRequest = admit(&gateway, request).await?;
    let archive = gateway.node.archive();
    archive.copy_report().await;
    let report = archive.report();
    if let node::ArchiveState::Foreign | node::ArchiveState::Unsupported = report.state {
        let why = report.last_error.unwrap_or_default();
        return Err(to_api_error(HandOverError::NotWorking(why)));
    }
    // A request that waited for the store could later replace an archive that is only unmounted.
    if let Some(why) = report
        .last_error
        .filter(|why| options.start_over && !why.contains(node::ARCHIVE_MISSING))
    {
        let message = format!(
            "nothing was done: to start over, create the archive's directory and leave it empty; now {why}"
        );
        return Err(ApiError::with_code(
            StatusCode::CONFLICT,
            codes::NO_ARCHIVE,
            message,
        ));
    }
    archive.request_base(options.start_over).await?;
    Ok(json::response(StatusCode::OK, &describe(archive)))
}

pub(crate) async fn hand_over(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let NoOptions {} = admit(&gateway, request).await?;
    let archive = gateway.node.archive();
    archive.hand_over().await.map_err(to_api_error)?;
    Ok(json::response(StatusCode::OK, &describe(archive)))
}

pub(crate) async fn resume(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let NoOptions {} = admit(&gateway, request).await?;
    let archive = gateway.node.archive();
    archive.resume().await.map_err(to_api_error)?;
    Ok(json::response(StatusCode::OK, &describe(archive)))
}

/// A standby serves these routes itself.
pub(crate) async fn not_standby(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    gateway.receive(request).await?;
    Err(ApiError::with_code(
        StatusCode::CONFLICT,
        codes::NOT_STANDBY,
        "this node is not a standby: it serves, or was already promoted",
    ))
}

#[rustfmt::skip]
pub(super) fn series(page: &mut Page, archive: &Archiving) {
    if !archive.is_configured() {
        return;
    }
    let (report, status) = (archive.report(), describe(archive));
    let seconds = |at: Option<WallTime>| at.map_or(0, |at| at.0 / 1_000_000);
    page.add_all(&[], &[
        ("archive_newest_point_timestamp_seconds", seconds(report.newest_point_at), "The newest restorable time; 0 if none is known."),
        ("archive_newest_base_timestamp_seconds", seconds(report.newest_base_at), "The time of the newest base; 0 if none is known."),
        ("archive_held_bytes", status.held_bytes, "The log that this node keeps because the archive lacks it."),
    ]);
    for (state, name) in STATES {
        page.add_all(&[("state", name)], &[
            ("archive_state", (state == status.state).into(), "1 for the archiver's current state."),
        ]);
    }
}

/// Returns the request's options, and rejects it on a node without an archive.
async fn admit<T: Default + DeserializeOwned>(gateway: &Gateway, request: Request) -> Result<T, ApiError> {
    let (_, received) = gateway.receive(request).await?;
    let mut options = T::default();
    if !received.bytes.trim_ascii().is_empty() {
        options = json::parse(&received.bytes)?;
    }
    if !gateway.node.archive().is_configured() {
        let message = "this node has no [archive] settings";
        return Err(ApiError::with_code(
            StatusCode::CONFLICT,
            codes::NO_ARCHIVE,
            message,
        ));
    }
    Ok(options)
}

fn to_api_error(error: HandOverError) -> ApiError {
    let (status, code) = match error {
        HandOverError::Request(error) => return error.into(),
        HandOverError::Superseded => (StatusCode::CONFLICT, codes::SUPERSEDED),
        HandOverError::NotWorking(_) => (StatusCode::CONFLICT, codes::NO_ARCHIVE),
        HandOverError::Unfinished(_) => (StatusCode::SERVICE_UNAVAILABLE, codes::ARCHIVE_UNREACHABLE),
    };
    ApiError::with_code(status, code, error.to_string())
}

pub(crate) fn describe(archive: &Archiving) -> ArchiveStatus {
    let (report, fence) = (archive.checked_report(), archive.fence());
    let mut status = ArchiveStatus::default();
    status.state = match report.state {
        _ if fence == Some(Fence::Superseded) => ArchiveState::Superseded,
        _ if !archive.is_configured() => ArchiveState::Off,
        node::ArchiveState::Starting => ArchiveState::Starting,
        node::ArchiveState::Ok => ArchiveState::Ok,
        node::ArchiveState::Failing => ArchiveState::Failing,
        node::ArchiveState::Foreign => ArchiveState::Foreign,
        node::ArchiveState::Unsupported => ArchiveState::Unsupported,
        node::ArchiveState::Superseded => ArchiveState::Superseded,
    };
    // Only once the last point is in the archive, because an operator promotes on this.
    status.handed_over = fence == Some(Fence::HandedOver);
    status.newest_point_at = report.newest_point_at.map(stamp::millis);
    status.oldest_point_at = report.oldest_point_at.map(stamp::millis);
    status.newest_base_at = report.newest_base_at.map(stamp::millis);
    status.base_requested = archive.base_request().is_some();
    status.held_bytes = archive.held_bytes();
    status.waiting_for = report.waiting_for.or_else(|| match fence? {
        Fence::HandingOver => Some("the last point of a hand-over".to_owned()),
        Fence::Resuming => Some("the archive to confirm the resume".to_owned()),
        Fence::HandedOver | Fence::Superseded => None,
    });
    status.last_error = report.last_error;
    status
}
