//! Creating a subscription. Listing, pausing and deleting need only `Messages`.

use std::fmt;

use bytes::Bytes;
use laneway_node::Node;
use laneway_node::messages::{Error, ErrorCode, NewSubscription, QueueRef, Subscription};

use crate::address::AddressPolicy;
use crate::secret::SecretCipher;

const IN_FLIGHT_DEFAULT: u32 = 10;
const TIMEOUT_SECONDS_DEFAULT: u32 = 30;
const SECRET_BYTES_MAX: usize = 1_024;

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

/// Checks the URL, encrypts the secret and stores the subscription. It does not contact the URL.
pub async fn subscribe(
    node: &Node,
    policy: &AddressPolicy,
    queue: &QueueRef,
    request: SubscribeRequest,
    idempotency_key: Option<&str>,
) -> Result<Subscription, Error> {
    // A missing queue is reported before a bad URL.
    node.message_queues().resolve(queue).await?;
    let new = NewSubscription {
        url: policy.parse_url(&request.url).map_err(invalid)?.into(),
        in_flight_max: request.in_flight_max.unwrap_or(IN_FLIGHT_DEFAULT),
        timeout_seconds: request.timeout_seconds.unwrap_or(TIMEOUT_SECONDS_DEFAULT),
        sealed_secret: request.secret.map(|secret| seal(node, &secret)).transpose()?,
    };
    node.message_queues()
        .create_subscription(queue, new, idempotency_key)
        .await
}

fn seal(node: &Node, secret: &str) -> Result<Bytes, Error> {
    if !(1..=SECRET_BYTES_MAX).contains(&secret.len()) {
        return Err(invalid(format!("secret must have 1 to {SECRET_BYTES_MAX} bytes")));
    }
    SecretCipher::of(node)
        .ok_or_else(|| invalid("a secret is stored encrypted: set master_key_file on every node first"))?
        .seal(secret.as_bytes())
        .map_err(|_| Error::new(ErrorCode::Internal, "cannot encrypt the secret"))
}

fn invalid(message: impl fmt::Display) -> Error {
    Error::new(ErrorCode::InvalidRequest, message.to_string())
}
