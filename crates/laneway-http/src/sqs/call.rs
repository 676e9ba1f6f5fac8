//! An authenticated request, and the queue URLs and ARNs that it reads and writes.

use std::sync::Arc;

use axum::http::request::Parts;
use axum::http::uri::Authority;
use laneway_node::access::Principal;
use laneway_node::messages::{ErrorCode, Messages, Queue, QueueKey, QueuePatch, QueueRef};
use serde_json::Value;

use super::error::{Result, invalid, missing};
use super::params::Params;
use super::protocol::{Protocol, header_text};
use super::service::Service;
use crate::gateway::{Gateway, OverTls};
use crate::names::quoted;

/// A DNS name and a port. A listing repeats the host up to 1,000 times.
const HOST_BYTES_MAX: usize = 260;

/// The longest `AWSTraceHeader` that a message can have.
const TRACE_HEADER_BYTES_MAX: usize = 1_024;

pub(crate) struct Call {
    pub(crate) gateway: Gateway,
    pub(crate) caller: Principal,
    pub(crate) service: Service,
    pub(crate) protocol: Protocol,
    pub(crate) parts: Parts,
}

impl Call {
    pub(super) fn messages(&self) -> &Messages {
        self.gateway.node.message_queues()
    }

    /// The last segment of `QueueUrl`, or else of the request's path.
    pub(super) fn queue_name<'a>(&'a self, params: &'a Params) -> Result<&'a str> {
        let path = Some(self.parts.uri.path()).filter(|path| *path != "/");
        let url = params
            .text("QueueUrl")?
            .filter(|url| !url.is_empty())
            .or(path)
            .ok_or_else(|| missing("QueueUrl"))?;
        Ok(url
            .rsplit('/')
            .find(|segment| !segment.is_empty())
            .unwrap_or_default())
    }

    /// Confines a name to the caller's project and queue patterns.
    pub(super) fn authorize(&self, name: &str) -> Result<QueueRef> {
        self.caller.check_queue(name)?;
        Ok(QueueRef {
            project: self.caller.project().to_owned(),
            key: QueueKey::Name(name.to_owned()),
        })
    }

    /// The request's queue, with every acknowledged change.
    pub(super) async fn queue(&self, params: &Params) -> Result<Arc<Queue>> {
        Ok(self
            .messages()
            .queue(&self.authorize(self.queue_name(params)?)?)
            .await?)
    }

    /// The request's queue without a round trip. The reference is by name, so it follows a queue that was
    /// created again.
    pub(super) async fn cached_queue(&self, params: &Params) -> Result<(QueueRef, Arc<Queue>)> {
        let name = self.authorize(self.queue_name(params)?)?;
        let queue = self.messages().resolve(&name).await?;
        Ok((name, queue))
    }

    pub(super) async fn find(&self, name: &str) -> Result<Option<Arc<Queue>>> {
        match self.messages().queue(&self.authorize(name)?).await {
            Err(error) if error.code == ErrorCode::QueueNotFound => Ok(None),
            found => Ok(Some(found?)),
        }
    }

    pub(super) async fn update(&self, queue: &Queue, patch: QueuePatch) -> Result<Value> {
        self.messages().update_queue(&queue.into(), patch).await?;
        Ok(Value::Null)
    }

    /// Proxies and SDKs add this header unasked, so an unusable one must not fail the send.
    pub(crate) fn trace_header(&self) -> Option<&str> {
        header_text(&self.parts.headers, "x-amzn-trace-id")
            .filter(|text| (1..=TRACE_HEADER_BYTES_MAX).contains(&text.len()))
    }

    pub(super) fn url(&self, name: &str) -> String {
        let account = &self.gateway.config.sqs.account_id;
        format!("{}/{account}/{name}", self.origin())
    }

    /// The base URL under which the client reaches this service.
    pub(crate) fn origin(&self) -> String {
        origin(&self.gateway, &self.parts)
    }

    pub(crate) fn arn(&self, name: &str) -> String {
        let settings = &self.gateway.config.sqs;
        format!("arn:aws:sqs:{}:{}:{name}", settings.region, settings.account_id)
    }
}

/// The base URL under which the sender of a request reaches this service.
///
/// The forwarded headers need no trusted proxy: they decide nothing but URLs, which a caller can already
/// choose with `Host`.
pub(crate) fn origin(gateway: &Gateway, parts: &Parts) -> String {
    if let Some(base) = &gateway.config.sqs.public_url {
        return base.trim_end_matches('/').to_owned();
    }
    // Each proxy appends to the list, so the first value is the client's.
    let forwarded = |name| {
        header_text(&parts.headers, name)?
            .split(',')
            .next()
            .map(str::trim)
    };
    let host = forwarded("x-forwarded-host")
        .filter(|host| !host.contains('@') && host.parse::<Authority>().is_ok())
        .or_else(|| header_text(&parts.headers, "host"))
        .filter(|host| host.len() <= HOST_BYTES_MAX)
        .unwrap_or("localhost");
    let is_https =
        parts.extensions.get::<OverTls>().is_some() || forwarded("x-forwarded-proto") == Some("https");
    let scheme = if is_https { "https" } else { "http" };
    format!("{scheme}://{host}")
}

/// All regions and accounts share one namespace, so only the name counts.
pub(crate) fn name_in_arn(arn: &str) -> Result<&str> {
    match arn.splitn(7, ':').collect::<Vec<_>>()[..] {
        ["arn", _, "sqs", _, _, name] if !name.is_empty() => Ok(name),
        _ => Err(invalid(format!(
            "{} is not of the form arn:aws:sqs:<region>:<account>:<name>",
            quoted(arn)
        ))),
    }
}
