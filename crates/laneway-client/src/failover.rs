//! The nodes of a cluster, and requests that move on to the next node when one fails.

mod error;

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::jobs::waits::Waits;
use crate::middleware::Middleware;
use crate::{Client, ClientError};

pub use error::LanewayError;

const URL_DEFAULT: &str = "http://127.0.0.1:6632";
const REQUEST_TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);

/// How long a send or transaction is retried. By default the broker remembers a push's request id for 144 s.
pub(crate) const RETRY_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a node that did not respond, or serves no clients, gets no requests, unless no other node is
/// left.
const AVOID_MS: u64 = 15_000;

const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// The nodes of one cluster. Cheap to clone; clones share connections and know which nodes have failed.
#[derive(Clone)]
pub struct Cluster {
    nodes: Arc<Nodes>,
    pub(crate) request_timeout: Duration,
    pub(crate) middleware: Arc<Middleware>,
}

struct Nodes {
    clients: Vec<Client>,
    /// For each node, the milliseconds after `created` until which it is avoided.
    avoided_until: Vec<AtomicU64>,
    created: Instant,
    /// The node for requests that prefer none.
    current: AtomicUsize,
    waits: Waits,
}

impl Cluster {
    /// The cluster whose nodes these clients reach. One client, of a node or a load balancer, is enough.
    pub fn new(clients: impl IntoIterator<Item = Client>) -> Result<Self, LanewayError> {
        let clients: Vec<_> = clients.into_iter().collect();
        if clients.is_empty() {
            return Err(LanewayError::invalid("a cluster needs at least one URL"));
        }
        let nodes = Nodes {
            avoided_until: clients.iter().map(|_| AtomicU64::new(0)).collect(),
            created: Instant::now(),
            current: AtomicUsize::new(usize::from(random()) % clients.len()),
            waits: Waits::new(),
            clients,
        };
        Ok(Self {
            nodes: Arc::new(nodes),
            request_timeout: REQUEST_TIMEOUT_DEFAULT,
            middleware: Arc::default(),
        })
    }

    /// Reads `LANEWAY_URL` (comma-separated, by default `http://127.0.0.1:6632`), `LANEWAY_TOKEN` and
    /// `LANEWAY_CA_FILE`.
    pub fn from_env() -> Result<Self, LanewayError> {
        let variable = |name| std::env::var(name).ok().filter(|value| !value.trim().is_empty());
        let read = |path: String| {
            std::fs::read_to_string(&path).map_err(|error| {
                LanewayError::invalid(format!("cannot read LANEWAY_CA_FILE {path}: {error}"))
            })
        };
        let ca = variable("LANEWAY_CA_FILE").map(read).transpose()?;
        let urls = variable("LANEWAY_URL").unwrap_or_else(|| URL_DEFAULT.to_owned());
        let mut clients = Vec::new();
        for url in urls.split(',').map(str::trim).filter(|url| !url.is_empty()) {
            let client = connect(url, ca.as_deref())?;
            clients.push(match variable("LANEWAY_TOKEN") {
                Some(token) => client.with_token(token.trim()),
                None => client,
            });
        }
        Self::new(clients)
    }

    /// Sets how long a node may take to respond before the next one is tried. The default is 10 s.
    #[must_use]
    pub fn with_request_timeout(mut self, timeout: Duration) -> Self {
        self.request_timeout = timeout;
        self
    }

    /// Runs a call of [`Client`], and after a transient failure repeats it on the next node, for up to a
    /// minute. At a quota or a full disk it fails at once.
    ///
    /// The call must be safe to repeat, as reads and the creation of a queue are.
    pub async fn request<T, F>(&self, call: impl Fn(Client) -> F) -> Result<T, LanewayError>
    where
        F: Future<Output = Result<T, ClientError>>,
    {
        self.retry(None, Some(Instant::now() + RETRY_TIMEOUT), call).await
    }

    /// Like [`Self::request`], for a call that must not be carried out twice. An unknown outcome ends it.
    pub(crate) async fn request_at_most_once<T, E, F>(
        &self,
        call: impl Fn(Client) -> F,
    ) -> Result<T, LanewayError>
    where
        E: Into<LanewayError>,
        F: Future<Output = Result<T, E>>,
    {
        let (deadline, mut backoff) = (Instant::now() + RETRY_TIMEOUT, Backoff::default());
        loop {
            let result = self.attempt(self.choose(None), &call).await;
            match result.map_err(LanewayError::of_atomic_call) {
                Err(error) if error.is_retryable() && !error.is_full() && Instant::now() < deadline => {
                    backoff.wait(&error).await
                }
                result => return result,
            }
        }
    }

    pub(crate) fn waits(&self) -> &Waits {
        &self.nodes.waits
    }

    /// Whether this program has set the lane queue's retry delay to 0, through any of the cluster's clients.
    pub(crate) fn retries_at_once(&self, queue: &str) -> bool {
        self.nodes
            .clients
            .iter()
            .any(|client| client.zero_delays().contains(queue))
    }

    pub(crate) fn node_count(&self) -> usize {
        self.nodes.clients.len()
    }

    /// The first node from `preferred` on that is not avoided.
    pub(crate) fn choose(&self, preferred: Option<usize>) -> usize {
        let first = preferred.unwrap_or_else(|| self.nodes.current.load(Relaxed));
        let (count, now) = (self.node_count(), self.now_ms());
        let mut nodes = (first..first + count).map(|node| node % count);
        nodes
            .find(|node| self.nodes.avoided_until[*node].load(Relaxed) <= now)
            .unwrap_or(first)
    }

    /// Runs `call` once on `node`. After a transient failure, requests that prefer no node go to the next
    /// one.
    pub(crate) async fn attempt<T, E, F>(
        &self,
        node: usize,
        call: impl FnOnce(Client) -> F,
    ) -> Result<T, LanewayError>
    where
        E: Into<LanewayError>,
        F: Future<Output = Result<T, E>>,
    {
        let mut client = self.nodes.clients[node]
            .clone()
            .with_answer_wait(self.request_timeout);
        client.checks_kind = true;
        let result = call(client).await.map_err(Into::into);
        match &result {
            Ok(_) => self.nodes.avoided_until[node].store(0, Relaxed),
            Err(error) if error.is_transient() => {
                if error.is_node_unusable() {
                    self.nodes.avoided_until[node].store(self.now_ms() + AVOID_MS, Relaxed);
                }
                if self.choose(None) == node || self.nodes.current.load(Relaxed) == node {
                    self.nodes.current.store((node + 1) % self.node_count(), Relaxed);
                }
            }
            Err(_) => {}
        }
        result
    }

    /// Repeats `call` until it succeeds, fails for good or `deadline` has passed. `failed` is the error of an
    /// earlier attempt.
    ///
    /// Only a call without a deadline, such as a worker's, waits at a quota.
    pub(crate) async fn retry<T, E, F>(
        &self,
        mut failed: Option<LanewayError>,
        deadline: Option<Instant>,
        call: impl Fn(Client) -> F,
    ) -> Result<T, LanewayError>
    where
        E: Into<LanewayError>,
        F: Future<Output = Result<T, E>>,
    {
        let mut backoff = Backoff::default();
        loop {
            if let Some(error) = &failed {
                if !error.is_transient()
                    || deadline.is_some_and(|deadline| error.is_full() || Instant::now() >= deadline)
                {
                    return Err(error.clone());
                }
                backoff.wait(error).await;
            }
            match self.attempt(self.choose(None), &call).await {
                Ok(output) => return Ok(output),
                Err(error) => failed = Some(error.after(failed.as_ref())),
            }
        }
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.nodes.created.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}

/// Shows only the URLs, because the clients hold the token.
impl std::fmt::Debug for Cluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list()
            .entries(self.nodes.clients.iter().map(Client::base))
            .finish()
    }
}

/// With a CA it uses HTTPS only, so that a forgotten scheme cannot expose the token.
fn connect(url: &str, ca: Option<&str>) -> Result<Client, LanewayError> {
    let Some(ca) = ca else {
        return Ok(Client::new(url)?);
    };
    if url.to_ascii_lowercase().starts_with("http://") {
        return Err(LanewayError::invalid(format!(
            "LANEWAY_CA_FILE needs an https:// URL, not {url}"
        )));
    }
    let scheme = if url.contains("://") { "" } else { "https://" };
    Client::new(&format!("{scheme}{url}"))?
        .with_ca_certificates(ca)
        .ok_or_else(|| LanewayError::invalid("LANEWAY_CA_FILE has no valid PEM certificates"))
}

/// Pauses that double, with jitter.
#[derive(Default)]
pub(crate) struct Backoff(Duration);

impl Backoff {
    async fn wait(&mut self, error: &LanewayError) {
        tracing::warn!(%error, "request failed and will be retried");
        sleep(self.next_pause()).await;
    }

    pub(crate) fn next_pause(&mut self) -> Duration {
        self.0 = (self.0 * 2).clamp(BACKOFF_MIN, BACKOFF_MAX);
        jittered(self.0)
    }
}

/// Between half and all of `delay`.
pub(crate) fn jittered(delay: Duration) -> Duration {
    delay.mul_f64(0.5 + f64::from(random()) / f64::from(u16::MAX) / 2.0)
}

fn random() -> u16 {
    let [first, second, ..] = RandomState::new().hash_one(()).to_le_bytes();
    u16::from_le_bytes([first, second])
}

/// 128 random bits as text. The standard library seeds its hashers from the operating system.
pub(crate) fn unique_id() -> String {
    let state = RandomState::new();
    format!("{:016x}{:016x}", state.hash_one(0), state.hash_one(1))
}

/// A random UUID of version 4.
pub(crate) fn random_uuid() -> String {
    let id = unique_id();
    format!(
        "{}-{}-4{}-8{}-{}",
        &id[..8],
        &id[8..12],
        &id[13..16],
        &id[17..20],
        &id[20..]
    )
}
