//! `GET /admin/v1/backup`: streams a backup of the whole cluster.

use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::Body;
use axum::extract::Request;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http_body::Frame;
use laneway_node::RequestError;
use laneway_node::backup::Backup;

use super::status::require_loopback;
use crate::error::ApiError;
use crate::gateway::Gateway;

pub(crate) async fn create(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    require_loopback(request).await?;
    let body = Body::new(BackupBody(gateway.node.backup().await?));
    Ok(([(header::CONTENT_TYPE, "application/octet-stream")], body).into_response())
}

/// An error aborts the connection, so that the client cannot take the response for complete.
struct BackupBody(Backup);

impl http_body::Body for BackupBody {
    type Data = Bytes;
    type Error = RequestError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, RequestError>>> {
        self.0.poll_chunk(context).map_ok(Frame::data)
    }
}
