//! Push subscriptions: the broker POSTs each message of a queue to a URL.

use std::collections::BTreeMap;
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::input;

/// Creates a subscription, optionally with secret headers.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(rename = "SubscriptionRequest")]
#[non_exhaustive]
pub struct SubscriptionSpec {
    /// An `http` or `https` URL of at most 2048 bytes, without a user name or password.
    pub url: String,
    /// Concurrent requests, 1 to 1000. Default 10.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_in_flight: Option<u32>,
    /// Seconds to wait for a response, 1 to 900. Default 30.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "super::seconds")]
    pub timeout: Option<u32>,
    /// Key of the `Laneway-Signature` header, 1 to 1024 bytes. It is never returned. Without it deliveries
    /// are not signed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<String>,
    /// Headers of every delivery, such as `Authorization`: at most 10, of 8192 bytes together. Their values
    /// are stored encrypted and are never returned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub headers: Option<BTreeMap<String, String>>,
    /// Whether it starts paused. Default false. True needs feature level 10.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "input::optional::<input::Flag, _, _>")]
    pub paused: Option<bool>,
}

impl SubscriptionSpec {
    /// A subscription to `url` with the default settings.
    pub fn new(url: impl Into<String>) -> Self {
        Self {
            url: url.into(),
            ..Self::default()
        }
    }
}

/// Omits the secrets, and the URL, which may hold a token.
impl fmt::Debug for SubscriptionSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SubscriptionSpec").finish_non_exhaustive()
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
    /// Where messages are sent. For a caller who may not manage subscriptions, `***` replaces the path and
    /// query.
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

/// How a subscription's deliveries are going.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub enum SubscriptionState {
    /// The last attempt succeeded.
    Active,
    /// The delivering node has made no attempt: the subscription is new, or that node has restarted or taken
    /// it over.
    Untried,
    /// The last attempt failed.
    Failing,
    /// Deliveries are stopped.
    Paused,
    /// The delivering node could not be asked.
    #[default]
    #[serde(other)]
    Unknown,
}

impl SubscriptionState {
    /// The word in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Untried => "untried",
            Self::Failing => "failing",
            Self::Paused => "paused",
            Self::Unknown => "unknown",
        }
    }
}

/// A push subscription, with its attempts since the delivering node took it over.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "Subscription")]
#[non_exhaustive]
pub struct SubscriptionDetails {
    /// Its settings.
    #[serde(flatten)]
    pub subscription: Subscription,
    /// The names of its secret headers, in lower case.
    #[serde(default)]
    pub header_names: Vec<String>,
    /// How its deliveries are going.
    #[serde(default)]
    pub state: SubscriptionState,
    /// Failed attempts since the last success.
    #[serde(default)]
    pub consecutive_failures: u64,
    /// The HTTP status of the last attempt; null if it got no response.
    pub last_status: Option<u16>,
    /// Why the last failed attempt failed.
    pub last_error: Option<String>,
    /// When it failed, in RFC 3339.
    pub last_error_at: Option<String>,
    /// When the last attempt succeeded, in RFC 3339.
    pub last_success_at: Option<String>,
}

impl SubscriptionDetails {
    /// A subscription without secret headers, of whose deliveries nothing is known.
    pub fn new(subscription: Subscription) -> Self {
        Self {
            subscription,
            header_names: Vec::new(),
            state: SubscriptionState::Unknown,
            consecutive_failures: 0,
            last_status: None,
            last_error: None,
            last_error_at: None,
            last_success_at: None,
        }
    }
}

/// A page of subscriptions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "SubscriptionPage")]
#[non_exhaustive]
pub struct SubscriptionDetailsPage {
    /// Oldest first.
    pub subscriptions: Vec<SubscriptionDetails>,
    /// The `cursor` of the next page; null on the last page.
    pub next_cursor: Option<String>,
}
