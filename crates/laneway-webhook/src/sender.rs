//! The HTTP client: one POST per call.

use std::error::Error;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use reqwest::header::{HeaderMap, RETRY_AFTER};
use reqwest::{Client, ClientBuilder, Response};
use url::Url;

use crate::address::{AddressPolicy, UrlError};
use crate::backoff::retry_after_seconds;
use crate::resolver::{CheckedResolver, Lookups, is_exhaustion};

/// Shorter than common keep-alive timeouts, because a connection that closes just as it is reused costs an
/// attempt.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// The client goes on connecting in the background when a request gets a reused connection first. This ends
/// such attempts.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// Limits on reading a response body, which is read only so that the connection can be reused.
const DRAIN_BYTES_MAX: usize = 64 * 1024;
const DRAIN_TIMEOUT: Duration = Duration::from_millis(100);

/// Why an attempt failed. The text is stored with the message, so it omits the URL, which may hold a token.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SendError {
    #[error("webhook {0}")]
    Url(#[from] UrlError),
    #[error("master_key_file does not decrypt the webhook's secrets")]
    Secrets,
    #[error("this node cannot open a connection for the webhook: {0}")]
    Exhausted(String),
    #[error("webhook request failed: {0}")]
    Connect(String),
    #[error("webhook request failed: {0}")]
    Transport(String),
    #[error("webhook did not respond within {} s", .0.as_secs())]
    Timeout(Duration),
    #[error("webhook responded with status {status}")]
    Status { status: u16, retry_after: Option<u32> },
}

/// Where the fault of a failed attempt lies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// This node or its configuration. Nothing was sent.
    Local,
    /// The receiver, which is down.
    Unreachable,
    /// The message, which a working receiver rejected.
    Message,
    /// The receiver or the message.
    Unknown,
}

impl SendError {
    pub(crate) fn cause(&self) -> Cause {
        match self {
            Self::Url(_) | Self::Secrets | Self::Exhausted(_) => Cause::Local,
            // A proxy answers with these for a receiver that is down.
            Self::Connect(_)
            | Self::Status {
                status: 502..=504, ..
            } => Cause::Unreachable,
            Self::Status {
                status: 400 | 409 | 413 | 415 | 422,
                ..
            } => Cause::Message,
            Self::Transport(_) | Self::Timeout(_) | Self::Status { .. } => Cause::Unknown,
        }
    }

    pub(crate) fn status(&self) -> Option<u16> {
        match self {
            Self::Status { status, .. } => Some(*status),
            _ => None,
        }
    }

    /// The response's `Retry-After` in seconds, capped.
    pub(crate) fn retry_after(&self) -> Option<u32> {
        match self {
            Self::Status { retry_after, .. } => *retry_after,
            _ => None,
        }
    }

    /// How long the receiver wants no requests at all.
    pub(crate) fn requested_pause(&self) -> Option<Duration> {
        let seconds = self
            .retry_after()
            .filter(|_| matches!(self.status(), Some(429 | 503)))?;
        Some(Duration::from_secs(seconds.into()))
    }
}

impl From<reqwest::Error> for SendError {
    fn from(error: reqwest::Error) -> Self {
        let error = error.without_url();
        let cause = root_cause(&error);
        if !error.is_connect() {
            Self::Transport(cause.to_string())
        } else if let Some(blocked) = cause.downcast_ref::<UrlError>() {
            Self::Url(blocked.clone())
        } else if cause.downcast_ref().is_some_and(is_exhaustion) {
            Self::Exhausted(cause.to_string())
        } else {
            Self::Connect(cause.to_string())
        }
    }
}

#[derive(Clone)]
pub(crate) struct Sender {
    client: Client,
    /// For URLs with a port that this node listens on.
    listen_port_client: Client,
    policy: AddressPolicy,
}

impl Sender {
    pub(crate) fn new(builder: impl Fn() -> ClientBuilder, policy: AddressPolicy) -> reqwest::Result<Self> {
        let lookups = Arc::<Lookups>::default();
        let client = |is_listen_port| {
            let resolver = CheckedResolver {
                policy: policy.clone(),
                is_listen_port,
                lookups: Arc::clone(&lookups),
            };
            builder()
                .user_agent(concat!("laneway/", env!("CARGO_PKG_VERSION")))
                .dns_resolver(Arc::new(resolver))
                .redirect(reqwest::redirect::Policy::none())
                .retry(reqwest::retry::never())
                .no_proxy()
                .http1_only()
                .http1_title_case_headers()
                .connect_timeout(CONNECT_TIMEOUT)
                .pool_idle_timeout(IDLE_TIMEOUT)
                .build()
        };
        Ok(Self {
            client: client(false)?,
            listen_port_client: client(true)?,
            policy,
        })
    }

    /// An IP address in the URL never reaches the resolver, and the policy may have changed since the URL was
    /// accepted.
    pub(crate) fn check_url(&self, url: &str) -> Result<Url, SendError> {
        Ok(self.policy.parse_url_with_credentials(url)?)
    }

    /// Returns the status if a 2xx arrives within `timeout`. The client sends a URL's user and password as
    /// Basic authentication.
    pub(crate) async fn post(
        &self,
        url: &str,
        headers: HeaderMap,
        body: Bytes,
        timeout: Duration,
    ) -> Result<u16, SendError> {
        let url = self.check_url(url)?;
        let client = if self.policy.has_listen_port(&url) {
            &self.listen_port_client
        } else {
            &self.client
        };
        let request = client.post(url).headers(headers).body(body).send();
        let response = tokio::time::timeout(timeout, request)
            .await
            .map_err(|_| SendError::Timeout(timeout))??;
        let status = response.status();
        let retry_after = response.headers().get(RETRY_AFTER);
        let retry_after =
            retry_after.and_then(|value| retry_after_seconds(value.to_str().ok()?, SystemTime::now()));
        let _ = tokio::time::timeout(DRAIN_TIMEOUT, drain(response)).await;
        if status.is_success() {
            Ok(status.as_u16())
        } else {
            Err(SendError::Status {
                status: status.as_u16(),
                retry_after,
            })
        }
    }
}

async fn drain(mut response: Response) {
    let mut bytes = 0;
    while bytes <= DRAIN_BYTES_MAX
        && let Ok(Some(chunk)) = response.chunk().await
    {
        bytes += chunk.len();
    }
}

fn root_cause<'a>(error: &'a (dyn Error + 'static)) -> &'a (dyn Error + 'static) {
    error.source().map_or(error, root_cause)
}
