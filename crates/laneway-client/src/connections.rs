//! The connections to one address. A balancer or a DNS name can lead each new one to another node.

mod resolver;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use reqwest::Certificate;
use tokio::time::Instant;

use self::resolver::Resolver;
use crate::pem::normalize_pem;

/// Longest wait for a connection.
const CONNECT_WAIT: Duration = Duration::from_secs(5);

/// An idle connection is not reused after this time, because a load balancer may have dropped it silently.
const IDLE_MAX: Duration = Duration::from_secs(15);

/// Limits the handshakes while requests fail.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(500);

/// The same while a node only asks to be avoided, which one with a low disk may do for hours.
const ADVISED_RENEWAL_INTERVAL: Duration = Duration::from_secs(10);

/// An address at which no broker has responded yet counts as wrong after this time.
pub(crate) const MISROUTED_MAX: Duration = Duration::from_secs(10);

pub(crate) struct Connections {
    pub(crate) resolver: Resolver,
    is_https: bool,
    ca_file: Option<PathBuf>,
    state: Mutex<State>,
}

struct State {
    pool: reqwest::Client,
    roots: Vec<Certificate>,
    renewed_at: Option<Instant>,
    /// `None` until a broker has responded.
    is_cluster: Option<bool>,
    /// Since when only something other than a broker has responded.
    misrouted_since: Option<Instant>,
}

impl Connections {
    /// Trusts the system's CAs unless `pem` is given. Returns `None` if that is invalid.
    pub(crate) fn new(base: &str, pem: Option<&str>, ca_file: Option<&Path>) -> Option<Self> {
        let is_https = base.to_ascii_lowercase().starts_with("https:");
        let roots = match pem {
            Some(pem) => parse_roots(pem.as_bytes())?,
            None => Vec::new(),
        };
        // A pipe can be read only once.
        let ca_file = ca_file.filter(|path| path.is_file());
        let resolver = Resolver::default();
        Some(Self {
            is_https,
            ca_file: ca_file.and_then(|path| std::path::absolute(path).ok()),
            state: Mutex::new(State {
                pool: builder(is_https, &roots, &resolver).build().ok()?,
                roots,
                renewed_at: None,
                is_cluster: None,
                misrouted_since: None,
            }),
            resolver,
        })
    }

    pub(crate) fn pool(&self) -> reqwest::Client {
        self.state().pool.clone()
    }

    pub(crate) fn builder(&self) -> reqwest::ClientBuilder {
        builder(self.is_https, &self.state().roots, &self.resolver)
    }

    pub(crate) fn is_cluster(&self) -> Option<bool> {
        self.state().is_cluster
    }

    pub(crate) fn is_misrouted(&self) -> bool {
        self.state().misrouted_since.is_some()
    }

    pub(crate) fn on_broker_response(&self, is_cluster: bool) {
        let mut state = self.state();
        state.is_cluster = Some(is_cluster);
        state.misrouted_since = None;
    }

    /// Returns whether a retry may reach a broker.
    pub(crate) fn on_misrouted(&self) -> bool {
        self.renew();
        let mut state = self.state();
        let since = *state.misrouted_since.get_or_insert_with(Instant::now);
        state.is_cluster.is_some() || since.elapsed() < MISROUTED_MAX
    }

    /// The cause may be a certificate from a new CA.
    pub(crate) fn on_connect_failure(&self) {
        if self.ca_file.is_some() {
            self.renew();
        }
    }

    /// Later requests resolve the name and connect again, with the current CA file. Those in flight go on.
    pub(crate) fn renew(&self) {
        self.renew_every(RENEWAL_INTERVAL);
    }

    pub(crate) fn on_avoid(&self) {
        self.renew_every(ADVISED_RENEWAL_INTERVAL);
    }

    fn renew_every(&self, interval: Duration) {
        self.resolver.demote();
        let mut state = self.state();
        if state.renewed_at.is_some_and(|at| at.elapsed() < interval) {
            return;
        }
        state.renewed_at = Some(Instant::now());
        // A file that is being replaced may be missing or incomplete.
        let pem = self.ca_file.as_ref().and_then(|path| std::fs::read(path).ok());
        let roots = pem.and_then(|pem| parse_roots(&pem));
        let roots = roots.unwrap_or_else(|| state.roots.clone());
        if let Ok(pool) = builder(self.is_https, &roots, &self.resolver).build() {
            state.pool = pool;
            state.roots = roots;
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn parse_roots(pem: &[u8]) -> Option<Vec<Certificate>> {
    let roots = Certificate::from_pem_bundle(normalize_pem(pem).as_bytes()).ok()?;
    (!roots.is_empty()).then_some(roots)
}

fn builder(is_https: bool, roots: &[Certificate], resolver: &Resolver) -> reqwest::ClientBuilder {
    let builder = reqwest::Client::builder()
        .user_agent(concat!("laneway-rust/", env!("CARGO_PKG_VERSION")))
        .dns_resolver(Arc::new(resolver.clone()))
        .connect_timeout(CONNECT_WAIT)
        .pool_idle_timeout(IDLE_MAX)
        .https_only(is_https)
        .tls_built_in_root_certs(is_https && roots.is_empty())
        .no_proxy();
    roots
        .iter()
        .cloned()
        .fold(builder, reqwest::ClientBuilder::add_root_certificate)
}
