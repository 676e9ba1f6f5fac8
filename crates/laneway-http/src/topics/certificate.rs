//! The certificates with which receivers verify envelopes. They are public, because a receiver has no key.

use axum::extract::Request;
use axum::response::{IntoResponse, Response};

use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::names::Segments;

pub(crate) async fn get(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let name = Segments::of(request.uri().path()).get(2)?;
    let found = gateway.topics()?.signing_certificate(&name).await?;
    let certificate = found.ok_or_else(|| ApiError::not_found("the certificate does not exist"))?;
    Ok(certificate.into_response())
}
