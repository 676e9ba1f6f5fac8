//! The nodes of a cluster, and requests that move on to the next node when one fails.

mod any_node;
mod error;
mod health;
pub(crate) mod heartbeats;
mod one_address;

use std::hash::{BuildHasher, RandomState};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::jobs::waits::Waits;
use crate::middleware::Middleware;
use crate::worker::Gate;
use crate::{Client, ClientError, normalize_pem};

pub(crate) use any_node::is_read;
pub use error::LanewayError;
pub(crate) use error::is_other_site;
pub(crate) use health::{Health, Status, Tracker};
pub(crate) use one_address::key_of;

const URL_DEFAULT: &str = "http://127.0.0.1:6632";
const REQUEST_TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);

/// How long a send or transaction is retried. By default the broker remembers a push's request id for 144 s.
pub(crate) const RETRY_TIMEOUT: Duration = Duration::from_secs(60);

/// The time that a cluster gets to move the leaders of a node that has failed or is full.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(2);

/// The longest backoff during that time, so that a call ends soon after the election.
const FAILOVER_BACKOFF_MAX: Duration = Duration::from_millis(200);

/// How many nodes an address is taken to have behind it.
const BALANCED_ATTEMPTS: usize = 3;

const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// The nodes of one cluster. Cheap to clone; clones share connections and know which nodes have failed.
///
/// A `Cluster` makes at most 72 requests at a time for its waits on jobs and workflows. The first 64 waits
/// learn of an end at once. Each of the others reads its record every 0.4 s, up to 2,000 reads a second in
/// all.
///
/// It probes failed nodes in Tokio tasks, which end by themselves once the cluster is idle.
#[derive(Clone)]
pub struct Cluster {
    health: Arc<Health>,
    waits: Arc<Waits>,
    /// Whether a request is aborted when its node is left.
    may_abort: bool,
    pub(crate) request_timeout: Duration,
    pub(crate) middleware: Arc<Middleware>,
    pub(crate) gate: Arc<Gate>,
}

impl Cluster {
    /// The cluster whose nodes these clients reach. One client, of a node or a load balancer, is enough.
    pub fn new(clients: impl IntoIterator<Item = Client>) -> Result<Self, LanewayError> {
        let clients: Vec<_> = clients.into_iter().collect();
        if clients.is_empty() {
            return Err(LanewayError::invalid("a cluster needs at least one URL"));
        }
        let first = usize::from(random()) % clients.len();
        Ok(Self {
            health: Health::new(clients, first),
            waits: Arc::new(Waits::new()),
            may_abort: true,
            request_timeout: REQUEST_TIMEOUT_DEFAULT,
            middleware: Arc::default(),
            gate: Arc::default(),
        })
    }

    /// Reads `LANEWAY_URL` (comma-separated, by default `http://127.0.0.1:6632`), `LANEWAY_TOKEN` and
    /// `LANEWAY_CA_FILE`.
    pub fn from_env() -> Result<Self, LanewayError> {
        let variable = |name| std::env::var(name).ok().filter(|value| !value.trim().is_empty());
        let read = |path: &str| {
            std::fs::read(path)
                .map(|pem| normalize_pem(&pem))
                .map_err(|error| {
                    LanewayError::invalid(format!("cannot read LANEWAY_CA_FILE {path}: {error}"))
                })
        };
        let ca_file = variable("LANEWAY_CA_FILE");
        let ca = ca_file.as_deref().map(read).transpose()?;
        let urls = variable("LANEWAY_URL").unwrap_or_else(|| URL_DEFAULT.to_owned());
        let mut clients = Vec::new();
        for url in urls.split(',').map(str::trim).filter(|url| !url.is_empty()) {
            let client = connect(url, ca_file.as_deref(), ca.as_deref())?;
            clients.push(match variable("LANEWAY_TOKEN") {
                Some(token) => client.with_token(token.trim()),
                None => client,
            });
        }
        Self::new(clients)
    }

    /// Sets how long a node may take to respond before the next one is tried. The default is 10 s. A node
    /// that does not even respond to a probe is left sooner.
    #[must_use]
    pub fn with_request_timeout(mut self, timeout: Duration) -> Self {
        self.request_timeout = timeout;
        self
    }

    /// Runs a call of [`Client`], and after a transient failure repeats it on the next node, for up to a
    /// minute. At a quota it fails at once, and at a full disk after trying any other nodes for 2 s.
    ///
    /// The call must be safe to repeat, as reads and the creation of a queue are.
    ///
    /// ```
    /// # use laneway_client::*;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let Ok(url) = std::env::var("DOC_EXAMPLES_URL") else { return Ok(()) };
    /// # let cluster = Cluster::new([Client::new(&url)?])?;
    /// let mut settings = wire::queues::QueueSettings::default();
    /// settings.name = Some("emails".into());
    /// let settings = &settings;
    /// cluster.request(|client| async move { client.declare_message_queue(settings).await }).await?;
    /// cluster.message_queue("emails").producer().send(NewMessage::json("hello")?.priority(5)).await?;
    /// # Ok(()) }
    /// ```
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
        // A short pause of the node must not become an unknown outcome.
        let cluster = Self {
            may_abort: false,
            ..self.clone()
        };
        cluster.request_until_unknown(call).await
    }

    /// Like [`Self::request`], for a caller that handles an unknown outcome by itself.
    pub(crate) async fn request_until_unknown<T, E, F>(
        &self,
        call: impl Fn(Client) -> F,
    ) -> Result<T, LanewayError>
    where
        E: Into<LanewayError>,
        F: Future<Output = Result<T, E>>,
    {
        let deadline = Instant::now() + RETRY_TIMEOUT;
        let mut retries = Retries::default();
        loop {
            let result = self.attempt(self.choose(None), &call).await;
            match result.map_err(LanewayError::of_atomic_call) {
                Err(error) if error.is_retryable() && retries.has_time(self, &error, deadline) => {
                    retries.wait(self, &error).await;
                }
                result => return result,
            }
        }
    }

    /// Tries each node that is up at most once, for a caller that has its own backoff.
    pub(crate) async fn request_without_backoff<T, E, F>(
        &self,
        call: impl Fn(Client) -> F,
    ) -> Result<T, LanewayError>
    where
        E: Into<LanewayError>,
        F: Future<Output = Result<T, E>>,
    {
        let deadline = Instant::now() + FAILOVER_TIMEOUT;
        let is_balanced = self.health.is_balanced();
        let mut nodes_left = if is_balanced {
            BALANCED_ATTEMPTS
        } else {
            self.node_count()
        };
        let mut failed = None;
        loop {
            let error = match self.attempt(self.choose(None), &call).await {
                Ok(output) => return Ok(output),
                Err(error) => error.after(failed.as_ref()),
            };
            nodes_left -= 1;
            let reconnects = is_balanced && (error.status().is_none() || error.is_node_degraded());
            let has_alternative = nodes_left > 0 && (reconnects || self.health.has_alternative());
            if !error.is_node_failure() || !has_alternative || Instant::now() >= deadline {
                return Err(error);
            }
            failed = Some(error);
        }
    }

    /// Gives `call` the time that it may wait, and after a failure retries it for `retry_timeout`.
    ///
    /// A retry does not wait. So it succeeds also behind a proxy that ends every long request.
    pub(crate) async fn long_poll<T, E, F>(
        &self,
        wait: Duration,
        retry_timeout: Option<Duration>,
        call: impl Fn(Client, Duration) -> F,
    ) -> Result<T, LanewayError>
    where
        E: Into<LanewayError>,
        F: Future<Output = Result<T, E>>,
    {
        self.long_poll_at(self.choose(None), wait, retry_timeout, call)
            .await
    }

    /// Like [`Self::long_poll`], with the first attempt at `node`.
    pub(crate) async fn long_poll_at<T, E, F>(
        &self,
        node: usize,
        wait: Duration,
        retry_timeout: Option<Duration>,
        call: impl Fn(Client, Duration) -> F,
    ) -> Result<T, LanewayError>
    where
        E: Into<LanewayError>,
        F: Future<Output = Result<T, E>>,
    {
        let started = Instant::now();
        let error = match self.attempt(node, |client| call(client, wait)).await {
            Ok(output) => return Ok(output),
            Err(error) => error,
        };
        // A poll that was cut off needs neither a warning nor a pause.
        let was_cut =
            error.is_node_failure() && (one_address::LONG_POLL_LATE..wait).contains(&started.elapsed());
        let deadline = retry_timeout.map(|timeout| Instant::now() + timeout);
        let read = |client| call(client, Duration::ZERO);
        self.retry((!was_cut).then_some(error), deadline, read).await
    }

    pub(crate) fn waits(&self) -> &Waits {
        &self.waits
    }

    /// Whether this program has set the lane queue's retry delay to 0, through any of the cluster's clients.
    pub(crate) fn retries_at_once(&self, queue: &str) -> bool {
        self.health
            .clients
            .iter()
            .any(|client| client.zero_delays().contains(queue))
    }

    pub(crate) fn node_count(&self) -> usize {
        self.health.clients.len()
    }

    pub(crate) fn can_fail_over(&self) -> bool {
        self.node_count() > 1 || self.health.is_balanced()
    }

    /// `preferred` if that is up, and otherwise the current node.
    pub(crate) fn choose(&self, preferred: Option<usize>) -> usize {
        self.health.choose(preferred)
    }

    pub(crate) fn has_other_site(&self) -> bool {
        self.health.has_other_site()
    }

    pub(crate) fn choose_after_current(&self, offset: usize) -> usize {
        self.health.choose_after_current(offset)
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
        let mut client = self.health.clients[node]
            .clone()
            .with_answer_wait(self.request_timeout);
        client.in_cluster = true;
        client.tracker = Some(Tracker {
            health: Arc::clone(&self.health),
            node,
            may_abort: self.may_abort,
        });
        let result = call(client).await.map_err(Into::into);
        if let Err(error) = &result
            && error.is_transient()
        {
            if error.is_node_degraded() {
                self.health.mark_degraded(node);
            }
            if is_other_site(error.code()) {
                self.health.on_other_site();
            }
            self.health.rotate(node);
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
        let mut retries = Retries::default();
        loop {
            if let Some(error) = &failed {
                if !error.is_transient()
                    || deadline.is_some_and(|deadline| !retries.has_time(self, error, deadline))
                {
                    return Err(error.clone());
                }
                retries.wait(self, error).await;
            }
            match self.attempt(self.choose(None), &call).await {
                Ok(output) => return Ok(output),
                Err(error) => failed = Some(error.after(failed.as_ref())),
            }
        }
    }
}

/// Shows only the URLs, because the clients hold the token.
impl std::fmt::Debug for Cluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list()
            .entries(self.health.clients.iter().map(Client::base))
            .finish()
    }
}

/// With a CA it uses HTTPS only, so that a forgotten scheme cannot expose the token.
fn connect(url: &str, ca_file: Option<&str>, ca: Option<&str>) -> Result<Client, LanewayError> {
    let Some((path, ca)) = ca_file.zip(ca) else {
        return Ok(Client::new(url)?);
    };
    if url.to_ascii_lowercase().starts_with("http://") {
        return Err(LanewayError::invalid(format!(
            "LANEWAY_CA_FILE needs an https:// URL, not {url}"
        )));
    }
    let scheme = if url.contains("://") { "" } else { "https://" };
    Client::new(&format!("{scheme}{url}"))?
        .with_ca_file(Path::new(path), ca)
        .ok_or_else(|| LanewayError::invalid("LANEWAY_CA_FILE has no valid PEM certificates"))
}

/// When one call is repeated.
#[derive(Default)]
struct Retries {
    backoff: Backoff,
    has_failed_over: bool,
    failing_since: Option<Instant>,
    full_since: Option<Instant>,
}

impl Retries {
    fn has_time(&mut self, cluster: &Cluster, error: &LanewayError, deadline: Instant) -> bool {
        let now = Instant::now();
        if error.is_disk_full() && cluster.can_fail_over() {
            return now < deadline.min(*self.full_since.get_or_insert(now) + FAILOVER_TIMEOUT);
        }
        !error.is_full() && now < deadline
    }

    async fn wait(&mut self, cluster: &Cluster, error: &LanewayError) {
        tracing::warn!(%error, "request failed and will be retried");
        let pause = if error.is_moved() {
            Duration::ZERO
        } else if error.is_node_failure() {
            self.pause_after_node_failure(&cluster.health)
        } else {
            self.backoff.next_pause()
        };
        sleep(pause).await;
    }

    fn failing_for(&mut self) -> Duration {
        self.failing_since.get_or_insert_with(Instant::now).elapsed()
    }

    fn pause_after_node_failure(&mut self, health: &Health) -> Duration {
        if health.has_alternative() && !std::mem::replace(&mut self.has_failed_over, true) {
            Duration::ZERO
        } else if self.failing_for() < FAILOVER_TIMEOUT {
            self.backoff.next_pause().min(jittered(FAILOVER_BACKOFF_MAX))
        } else {
            self.backoff.next_pause()
        }
    }
}

/// Pauses that double, with jitter.
#[derive(Default)]
pub(crate) struct Backoff(Duration);

impl Backoff {
    pub(crate) fn next_pause(&mut self) -> Duration {
        self.0 = (self.0 * 2).clamp(BACKOFF_MIN, BACKOFF_MAX);
        jittered(self.0)
    }
}

/// Between half and all of `delay`.
pub(crate) fn jittered(delay: Duration) -> Duration {
    // A seeded test must replay.
    if cfg!(test) {
        return delay;
    }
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
