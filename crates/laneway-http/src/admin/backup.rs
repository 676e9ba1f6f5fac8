//! `GET /admin/v1/backup`: streams a backup of the whole cluster.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::body::Body;
use axum::extract::Request;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http_body::Frame;
use laneway_node::RequestError;
use laneway_node::backup::Backup;
use tokio::sync::OwnedSemaphorePermit;

use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::query::Query;

pub(crate) async fn create(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let query = Query::parse(request.uri().query().unwrap_or_default())?;
    let id = query.integer("id", 0..=u32::MAX.into())?;
    let id = id.and_then(|id| u32::try_from(id).ok());
    let turn = Arc::clone(&gateway.backups).acquire_owned().await;
    let backup = gateway.node.backup_as(id, gateway.requires_credentials());
    let body = Body::new(BackupBody {
        backup: backup.await?,
        _turn: turn.expect("the semaphore is never closed"),
    });
    Ok(([(header::CONTENT_TYPE, "application/octet-stream")], body).into_response())
}

/// An error aborts the connection, so that the client cannot take the response for complete.
struct BackupBody {
    backup: Backup,
    _turn: OwnedSemaphorePermit,
}

impl http_body::Body for BackupBody {
    type Data = Bytes;
    type Error = RequestError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, RequestError>>> {
        self.backup.poll_chunk(context).map_ok(Frame::data)
    }
}
