//! Keeps the JWT keys in step with a JWKS endpoint, which OpenID Connect's discovery may name.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use laneway_client::Downloader;
use laneway_http::{Auth, KeyWaiters};
use laneway_node::background::report_error;
use laneway_node::bounded_json;
use serde::Deserialize;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

const REFRESH_INTERVAL: Duration = Duration::from_secs(3600);

/// Delay after a failed fetch.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// Shortest time between fetches, so that forged tokens cannot flood the endpoint.
const FETCH_INTERVAL_MIN: Duration = Duration::from_secs(3);

const FETCH_TIMEOUT: Duration = Duration::from_secs(5);

const KEY_SET_BYTES_MAX: usize = 1024 * 1024;

/// Where the keys come from.
#[derive(Clone, Debug)]
pub(crate) struct KeySource {
    /// The JWKS, or with an `issuer` its discovery document.
    pub(crate) url: Downloader,
    pub(crate) issuer: Option<String>,
    /// Further CA certificates in PEM, for the JWKS that discovery names.
    pub(crate) roots: Option<String>,
}

/// The URL of an issuer's discovery document.
pub(crate) fn discovery_url(issuer: &str) -> String {
    format!(
        "{}/.well-known/openid-configuration",
        issuer.trim_end_matches('/')
    )
}

/// What a node reads of a discovery document.
#[derive(Deserialize)]
struct Provider {
    issuer: String,
    jwks_uri: String,
    token_endpoint: Option<String>,
}

impl KeySource {
    /// Repeats the discovery each time, because a provider may move its keys.
    async fn fetch(&self, auth: &Auth) -> Result<Vec<u8>> {
        let document = self.url.fetch(KEY_SET_BYTES_MAX, FETCH_TIMEOUT).await?;
        let Some(issuer) = &self.issuer else {
            return Ok(document);
        };
        let provider: Provider = bounded_json::parse(&document)
            .with_context(|| format!("{} is not a discovery document", self.url))?;
        // OpenID Connect Discovery 1.0, section 4.3.
        ensure!(
            provider.issuer == *issuer,
            "the provider's issuer is {:?}, but http.jwt_issuer is {issuer:?}",
            provider.issuer
        );
        ensure!(
            provider.jwks_uri.starts_with("https://") || issuer.starts_with("http://"),
            "the provider's jwks_uri is not an https URL"
        );
        let keys = Downloader::new(&provider.jwks_uri).and_then(|keys| match &self.roots {
            Some(roots) => keys.with_roots(roots),
            None => Some(keys),
        });
        let keys = keys.context("the provider's jwks_uri is not a valid URL")?;
        auth.set_token_endpoint(provider.token_endpoint);
        Ok(keys.fetch(KEY_SET_BYTES_MAX, FETCH_TIMEOUT).await?)
    }
}

/// Fetches the keys periodically, and when a token names an unknown key. A failed fetch keeps the current
/// keys.
pub(crate) async fn keep_fresh(auth: Auth, mut waiters: KeyWaiters, source: KeySource) {
    let (endpoint, mut known) = (&source.url, 0);
    loop {
        let fetch = async {
            let key_set = source.fetch(&auth).await;
            key_set.map(|key_set| auth.learn(&key_set))
        };
        let delay = match waiters.wake_after(fetch).await {
            Ok(Some(keys)) => {
                if keys != known {
                    info!(keys, url = %endpoint, "fetched the JWKS");
                }
                known = keys;
                REFRESH_INTERVAL
            }
            Ok(None) => {
                warn!(url = %endpoint, "the response is not a JWKS with a signing key; keeping the current keys");
                report_error("the response is not a JWKS with a signing key");
                RETRY_DELAY
            }
            Err(error) => {
                warn!(%error, "cannot fetch the JWKS; keeping the current keys");
                report_error(error);
                RETRY_DELAY
            }
        };
        sleep(FETCH_INTERVAL_MIN).await;
        let _ = timeout(delay.saturating_sub(FETCH_INTERVAL_MIN), auth.missed()).await;
    }
}
