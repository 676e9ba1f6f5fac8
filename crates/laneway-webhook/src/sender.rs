//! The HTTP client: one POST per call.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::header::HeaderMap;
use reqwest::{Client, ClientBuilder, Response, StatusCode};

use crate::address::{AddressPolicy, UrlError};

/// Shorter than common keep-alive timeouts, because a connection that closes just as it is reused costs an attempt.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// Limits on reading a response body, which is read only so that the connection can be reused.
const DRAIN_BYTES_MAX: usize = 64 * 1024;
const DRAIN_TIMEOUT: Duration = Duration::from_millis(100);

/// Why an attempt failed. The text is stored with the message, so it omits the URL, which may hold a token.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SendError {
    #[error("webhook {0}")]
    Url(#[from] UrlError),
    #[error("webhook responded with status {}", .0.as_u16())]
    Status(StatusCode),
    #[error("webhook did not respond within {} s", .0.as_secs())]
    Timeout(Duration),
    #[error("webhook request failed: {}", root_cause(.0))]
    Transport(reqwest::Error),
}

#[derive(Clone)]
pub(crate) struct Sender {
    client: Client,
    policy: AddressPolicy,
}

impl Sender {
    pub(crate) fn new(builder: ClientBuilder, policy: AddressPolicy) -> reqwest::Result<Self> {
        let client = builder
            .user_agent(concat!("laneway/", env!("CARGO_PKG_VERSION")))
            .dns_resolver(Arc::new(CheckedResolver(policy.clone())))
            .redirect(reqwest::redirect::Policy::none())
            .retry(reqwest::retry::never())
            .no_proxy()
            .http1_only()
            .http1_title_case_headers()
            .pool_idle_timeout(IDLE_TIMEOUT)
            .build()?;
        Ok(Self { client, policy })
    }

    /// Succeeds if a 2xx status arrives within `timeout`.
    pub(crate) async fn post(
        &self,
        url: &str,
        headers: HeaderMap,
        body: Bytes,
        timeout: Duration,
    ) -> Result<(), SendError> {
        // An IP address in the URL never reaches the resolver, and the policy may have changed since the URL was accepted.
        let url = self.policy.parse_url(url)?;
        let request = self.client.post(url).headers(headers).body(body).send();
        let response = tokio::time::timeout(timeout, request)
            .await
            .map_err(|_| SendError::Timeout(timeout))?
            .map_err(|error| SendError::Transport(error.without_url()))?;
        let status = response.status();
        let _ = tokio::time::timeout(DRAIN_TIMEOUT, drain(response)).await;
        if status.is_success() {
            Ok(())
        } else {
            Err(SendError::Status(status))
        }
    }
}

/// The client connects to exactly the addresses that were checked, so DNS rebinding cannot bypass the policy.
pub(crate) struct CheckedResolver(pub(crate) AddressPolicy);

impl Resolve for CheckedResolver {
    fn resolve(&self, name: Name) -> Resolving {
        let policy = self.0.clone();
        Box::pin(async move {
            let resolved = tokio::net::lookup_host((name.as_str(), 0)).await?;
            let permitted: Addrs = Box::new(policy.filter(resolved)?.into_iter());
            Ok(permitted)
        })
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

fn root_cause(error: &dyn Error) -> String {
    error.source().map_or_else(|| error.to_string(), root_cause)
}
