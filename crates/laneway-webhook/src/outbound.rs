//! The node's HTTP client with its shares, for other layers that POST under the same address rules and
//! limits.

use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use laneway_node::messages::ResourceId;
use reqwest::header::{HeaderName, HeaderValue};

use crate::address::AddressPolicy;
use crate::dispatcher::Options;
use crate::sender::{Cause, Sender};
use crate::shares::{Account, Amount, Shares};

/// Cheap to clone.
#[derive(Clone)]
pub struct Outbound {
    policy: AddressPolicy,
    /// Built on first use, because loading the CA certificates would delay the node's start.
    sender: Arc<OnceLock<reqwest::Result<Sender>>>,
    pub(crate) shares: Shares,
}

/// One POST.
pub struct Post<'a> {
    pub project: &'a str,
    pub subscription: ResourceId,
    pub url: &'a str,
    /// Names are in lower case.
    pub headers: Vec<(&'static str, String)>,
    pub body: Bytes,
    pub timeout: Duration,
}

/// Why a POST got no 2xx. The text omits the URL.
#[derive(Clone, Debug)]
pub struct PostError {
    pub message: String,
    /// The fault is this node's, and nothing was sent.
    pub is_local: bool,
    /// The response's `Retry-After`, capped.
    pub retry_after_seconds: Option<u32>,
}

impl Outbound {
    /// Its idle connections stop counting only if it is that of a [`crate::Dispatcher`].
    pub fn new(options: &Options) -> Self {
        Self {
            policy: options.policy.clone(),
            sender: Arc::default(),
            shares: Shares::new(Amount {
                requests: options.requests_max as u64,
                bytes: options.budget.capacity_bytes() / 2,
            }),
        }
    }

    pub(crate) fn sender(&self) -> Result<&Sender, &reqwest::Error> {
        let build = || Sender::new(reqwest::Client::builder, self.policy.clone());
        self.sender.get_or_init(build).as_ref()
    }

    /// Checks a URL without resolving its host.
    pub fn check_url(&self, url: &str) -> Result<(), String> {
        let parsed = self.policy.parse_url_with_credentials(url);
        parsed.map(drop).map_err(|error| error.to_string())
    }

    /// Waits until the subscription may send, and returns how many requests and bytes. It reserves nothing.
    pub async fn room(&self, project: &str, subscription: ResourceId) -> (u64, u64) {
        let room = self.shares.room(&Account::of(project, subscription)).await;
        (room.requests, room.bytes)
    }

    /// Waits for room, and sends the request once.
    pub async fn post(&self, post: Post<'_>) -> Result<(), PostError> {
        let sender = self.sender().map_err(|error| PostError {
            message: format!("this node has no HTTP client: {error}"),
            is_local: true,
            retry_after_seconds: None,
        })?;
        let account = Account::of(post.project, post.subscription);
        let _permit = self.shares.acquire(&account, post.body.len() as u64).await;
        let header =
            |(name, value)| Some((HeaderName::from_static(name), HeaderValue::try_from(value).ok()?));
        let headers = post.headers.into_iter().filter_map(header).collect();
        let sent = sender.post(post.url, headers, post.body, post.timeout).await;
        sent.map(drop).map_err(|error| PostError {
            message: error.to_string(),
            is_local: error.cause() == Cause::Local,
            retry_after_seconds: error.retry_after(),
        })
    }
}

impl fmt::Debug for Outbound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Outbound").finish_non_exhaustive()
    }
}

/// Omits the URL, which may hold a token.
impl fmt::Debug for Post<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Post").finish_non_exhaustive()
    }
}
