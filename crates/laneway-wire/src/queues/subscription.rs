//! Push subscriptions: the broker POSTs each message of a queue to a URL.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::input;

/// Creates a subscription.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct SubscriptionRequest {
    /// An `http` or `https` URL of at most 2048 bytes, without a user name or password.
    pub url: String,
    /// Concurrent requests, 1 to 1000. Default 10.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_in_flight: Option<u32>,
    /// Seconds to wait for a response, 1 to 900. Default 30.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "super::seconds")]
    pub timeout: Option<u32>,
    /// Key of the `Laneway-Signature` header, 1 to 1024 bytes. It is never returned. Without it deliveries are not signed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<String>,
}

/// Omits the secret.
impl fmt::Debug for SubscriptionRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SubscriptionRequest")
            .field("url", &self.url)
            .finish_non_exhaustive()
    }
}

/// Pauses or resumes a subscription.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct SubscriptionPatch {
    /// Whether deliveries stop. Requests in flight finish.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "input::optional::<input::Flag, _, _>")]
    pub paused: Option<bool>,
}

/// A push subscription.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Subscription {
    /// UUID.
    pub id: String,
    /// The queue that it receives from.
    pub queue_id: String,
    /// Where messages are sent.
    pub url: String,
    /// Concurrent requests.
    pub max_in_flight: u32,
    /// Seconds to wait for a response.
    pub timeout: u32,
    /// Whether it has a secret.
    pub signed: bool,
    /// Whether deliveries are stopped.
    pub paused: bool,
    /// RFC 3339.
    pub created_at: String,
}

/// A page of subscriptions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SubscriptionPage {
    /// Oldest first.
    pub subscriptions: Vec<Subscription>,
    /// The `cursor` of the next page; null on the last page.
    pub next_cursor: Option<String>,
}
