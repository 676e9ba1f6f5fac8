//! Creating a subscription. Listing, pausing and deleting need only `Messages`.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use laneway_node::Node;
use laneway_node::messages::{Error, ErrorCode, NewSubscription, QueueRef, Subscription};
use reqwest::header::HeaderName;

use crate::address::AddressPolicy;
use crate::secret::{SecretCipher, Secrets};

const IN_FLIGHT_DEFAULT: u32 = 10;
const TIMEOUT_SECONDS_DEFAULT: u32 = 30;
const SECRET_BYTES_MAX: usize = 1_024;
const HEADERS_MAX: usize = 10;
const HEADERS_BYTES_MAX: usize = 8_192;

/// Headers that frame or route a request, or that Laneway sets. So are all that start with `laneway-`.
const RESERVED_HEADERS: [&str; 10] = [
    "connection",
    "content-length",
    "expect",
    "host",
    "keep-alive",
    "te",
    "traceparent",
    "trailer",
    "transfer-encoding",
    "upgrade",
];

/// The settings of a new subscription.
#[derive(Clone, Default)]
pub struct SubscribeRequest {
    /// An `http` or `https` URL.
    pub url: String,
    /// Concurrent requests. Default 10.
    pub in_flight_max: Option<u32>,
    /// Time to wait for a response. Default 30.
    pub timeout_seconds: Option<u32>,
    /// Signs deliveries. It requires a master key.
    pub secret: Option<String>,
}

impl fmt::Debug for SubscribeRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SubscribeRequest").finish_non_exhaustive()
    }
}

/// Valid headers.
#[derive(Default)]
pub struct SecretHeaders(BTreeMap<String, String>);

impl SecretHeaders {
    pub fn new(headers: BTreeMap<String, String>) -> Result<Self, String> {
        normalize(headers).map(Self)
    }
}

impl fmt::Debug for SecretHeaders {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.keys()).finish()
    }
}

/// Puts names in lower case and trims values. An error never quotes a value, or a name that might hold one.
fn normalize(headers: BTreeMap<String, String>) -> Result<BTreeMap<String, String>, String> {
    let bytes: usize = headers.iter().map(|(name, value)| name.len() + value.len()).sum();
    if headers.len() > HEADERS_MAX || bytes > HEADERS_BYTES_MAX {
        return Err(format!(
            "headers may have at most {HEADERS_MAX} entries, of {HEADERS_BYTES_MAX} bytes together"
        ));
    }
    let mut normalized = BTreeMap::new();
    for (name, value) in headers {
        let name =
            HeaderName::try_from(name.trim()).map_err(|_| "headers has a name that HTTP does not allow")?;
        let value = value.trim();
        if RESERVED_HEADERS.contains(&name.as_str()) || name.as_str().starts_with("laneway-") {
            return Err(format!("the header {name} is reserved"));
        }
        if value.is_empty() || !value.bytes().all(|byte| matches!(byte, b' '..=b'~')) {
            return Err(format!("the header {name} needs a value of printable ASCII"));
        }
        if normalized.insert(name.to_string(), value.to_owned()).is_some() {
            return Err(format!("the header {name} is given twice"));
        }
    }
    Ok(normalized)
}

/// Checks the URL, encrypts the secret and the headers, and stores the subscription. It does not contact the
/// URL.
pub async fn subscribe(
    node: &Node,
    policy: &AddressPolicy,
    queue: &QueueRef,
    request: SubscribeRequest,
    headers: SecretHeaders,
    paused: bool,
    idempotency_key: Option<&str>,
) -> Result<Subscription, Error> {
    // A missing queue is reported before a bad URL.
    node.message_queues().resolve(queue).await?;
    let new = NewSubscription {
        url: policy.parse_url(&request.url).map_err(invalid)?.into(),
        in_flight_max: request.in_flight_max.unwrap_or(IN_FLIGHT_DEFAULT),
        timeout_seconds: request.timeout_seconds.unwrap_or(TIMEOUT_SECONDS_DEFAULT),
        sealed_secret: seal(
            node,
            &Secrets {
                signing: request.secret,
                headers: headers.0,
            },
        )?,
    };
    node.message_queues()
        .create_subscription(queue, new, paused, idempotency_key)
        .await
}

fn seal(node: &Node, secrets: &Secrets) -> Result<Option<Bytes>, Error> {
    if *secrets == Secrets::default() {
        return Ok(None);
    }
    if secrets
        .signing
        .as_ref()
        .is_some_and(|secret| !(1..=SECRET_BYTES_MAX).contains(&secret.len()))
    {
        return Err(invalid(format!("secret must have 1 to {SECRET_BYTES_MAX} bytes")));
    }
    SecretCipher::of(node)
        .ok_or_else(|| {
            invalid("a secret or header is stored encrypted: set master_key_file on every node first")
        })?
        .seal_secrets(secrets)
        .map(Some)
        .map_err(|_| Error::new(ErrorCode::Internal, "cannot encrypt the secret"))
}

fn invalid(message: impl fmt::Display) -> Error {
    Error::new(ErrorCode::InvalidRequest, message.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(headers: &[(&str, &str)]) -> Result<BTreeMap<String, String>, String> {
        normalize(
            headers
                .iter()
                .map(|(name, value)| ((*name).into(), (*value).into()))
                .collect(),
        )
    }

    #[test]
    fn headers_are_normalized_or_rejected_without_quoting_a_value() {
        assert_eq!(check(&[("X-Key", " a b\r\n")]).unwrap()["x-key"], "a b");
        let long = "token".repeat(HEADERS_BYTES_MAX);
        for headers in [
            &[("Host", "token")][..],
            &[("Laneway-Signature", "token")],
            &[("Authorization: token", "a")],
            &[("a", "token\r\nb: c")],
            &[("a", "")],
            &[("a", "token"), ("A", "token")],
            &[("a", &long)],
            &["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k"].map(|name| (name, "token")),
        ] {
            assert!(!check(headers).unwrap_err().contains("token"));
        }
    }
}
