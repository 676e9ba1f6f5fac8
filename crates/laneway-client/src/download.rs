//! Fetching a document, such as a JWKS, from any web server.

use std::fmt;
use std::time::Duration;

use reqwest::{Certificate, Url};

use crate::transport::innermost;
use crate::{ClientError, normalize_pem};

/// Fetches one URL over HTTP or HTTPS, trusting the bundled and the system roots.
///
/// Its errors and its `Display` and `Debug` output omit the URL's credentials and query.
#[derive(Clone)]
pub struct Downloader {
    url: Url,
    roots: Vec<Certificate>,
}

impl Downloader {
    /// Returns `None` unless `url` is a valid `http` or `https` URL.
    pub fn new(url: &str) -> Option<Self> {
        let url = Url::parse(url).ok()?;
        matches!(url.scheme(), "http" | "https").then_some(Self {
            url,
            roots: Vec::new(),
        })
    }

    /// Also trusts the CA certificates in `pem`. Returns `None` if there are none, or one is invalid.
    pub fn with_roots(mut self, pem: &str) -> Option<Self> {
        self.roots = Certificate::from_pem_bundle(normalize_pem(pem.as_bytes()).as_bytes()).ok()?;
        (!self.roots.is_empty() && self.client().is_ok()).then_some(self)
    }

    /// Fetches the document. Fails if it exceeds `bytes_max` or takes longer than `timeout`.
    pub async fn fetch(&self, bytes_max: usize, timeout: Duration) -> Result<Vec<u8>, ClientError> {
        let failed = |error: reqwest::Error| ClientError::NoAnswer {
            url: self.to_string(),
            reason: innermost(&error.without_url()),
        };
        let request = self.client().map_err(failed)?.get(self.url.clone());
        let mut response = request.timeout(timeout).send().await.map_err(failed)?;
        let status = response.status().as_u16();
        let unusable = |reason: String| ClientError::BadAnswer { status, reason };
        if !response.status().is_success() {
            return Err(unusable(format!("{self} returned an error")));
        }
        let mut document = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(failed)? {
            document.extend_from_slice(&chunk);
            if document.len() > bytes_max {
                return Err(unusable(format!("{self} returned more than {bytes_max} bytes")));
            }
        }
        Ok(document)
    }

    fn client(&self) -> reqwest::Result<reqwest::Client> {
        // A redirect must not downgrade HTTPS to HTTP.
        let mut builder = reqwest::Client::builder().https_only(self.url.scheme() == "https");
        for root in &self.roots {
            builder = builder.add_root_certificate(root.clone());
        }
        builder.build()
    }
}

impl fmt::Display for Downloader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}{}",
            self.url.origin().ascii_serialization(),
            self.url.path()
        )
    }
}

impl fmt::Debug for Downloader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Downloader({self})")
    }
}

/// Fetches `url` once. See [`Downloader::fetch`].
pub async fn download(url: &str, bytes_max: usize, wait: Duration) -> Result<Vec<u8>, ClientError> {
    let downloader = Downloader::new(url).ok_or_else(|| ClientError::NoAnswer {
        url: "the given URL".to_owned(),
        reason: "it is not a valid http or https URL".to_owned(),
    })?;
    downloader.fetch(bytes_max, wait).await
}
