//! The types and entry points of earlier releases that [`HttpConfig`] supersedes. Programs still use them, so
//! they never change.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use laneway_core::settings::GroupStart;
use laneway_node::Node;
use laneway_node::budget::ResponseBudget;
use laneway_tls::{Acceptor, Certificates};
use laneway_topics::internal::Topics;
use laneway_webhook::AddressPolicy;
use laneway_wire::SecurityWarning;
use tokio::net::TcpListener;

use crate::auth::Auth;
use crate::browser::Origin;
use crate::config::{HttpConfig, SqsSettings};
use crate::server::listener::{Listener, serve_gateway};

/// Serves the API of `node` on `listener` until `shutdown` resolves.
///
/// Then it accepts no more, answers waiting pops with 204 at once, lets running requests finish for
/// [`HttpOptions::shutdown_timeout`], and returns. The node is not shut down. Cancel safety: dropping the
/// future cuts every connection. Errors: none for now; a failed accept is logged and tried again.
pub async fn serve(
    listener: TcpListener,
    node: Node,
    options: HttpOptions,
    shutdown: impl Future<Output = ()>,
) -> io::Result<()> {
    serve_with(listener, node, options, HttpSettings::default(), shutdown).await
}

/// As [`serve`], with further settings.
pub async fn serve_with(
    listener: TcpListener,
    node: Node,
    options: HttpOptions,
    settings: HttpSettings,
    shutdown: impl Future<Output = ()>,
) -> io::Result<()> {
    let config = (options, settings).into();
    serve_gateway(Listener::Tcp(listener), node, config, shutdown).await;
    Ok(())
}

/// What the gateway is started with.
#[derive(Clone, Debug)]
pub struct HttpOptions {
    /// Bytes of one request body; a larger one is refused with 413. Default 64 MiB.
    pub body_bytes_max: usize,
    /// Bytes of all request bodies held at one time; beyond it requests are refused with 429. Default 512
    /// MiB.
    pub bodies_bytes_max: usize,
    /// Open connections; on further ones, probes and scrapes are served, and other requests wait for 3 s.
    /// Default 10 000.
    pub connections_max: usize,
    /// A connection that sends no complete request head for so long is closed, idle ones too. It should be
    /// longer than the time for which clients keep idle connections (90 s for the published ones). Default
    /// 120 s.
    pub head_read_timeout: Duration,
    /// A request whose body makes no progress for so long is refused with 408. Default 30 s.
    pub body_read_timeout: Duration,
    /// How long running requests may take to finish at shutdown; waiting pops are answered at once. Default
    /// 10 s.
    pub shutdown_timeout: Duration,
    /// Where a consumer group starts when its first pop does not say. Default: at its registration (`new`).
    pub group_start_default: GroupStart,
    /// Tokens that requests must carry. Default: none, and whoever reaches the address may do everything.
    pub auth: Option<Auth>,
}

/// Further settings of the gateway, for [`crate::serve_with`]. Start from the default and set fields.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct HttpSettings {
    /// Bytes of all responses that are being built or sent at one time. Default 256 MiB.
    pub responses_bytes_max: usize,
    /// A budget that is shared with webhooks. It replaces `responses_bytes_max`.
    pub shared_responses: Option<ResponseBudget>,
    /// Sockets beyond `connections_max`, for probes and for requests that wait. Default 64.
    pub overflow_connections_max: usize,
    /// Origins whose pages may call the node from a browser. Default: none.
    pub allowed_origins: Vec<Origin>,
    /// Leaves a rate's `burst` out of responses to the Rust clients of releases before 0.5. Default: off.
    pub omit_burst_for_old_clients: bool,
    /// Requires credentials and accepts API keys, which need the node's master key. Default: off.
    pub api_keys: bool,
    /// Default: plain text only.
    pub tls: Acceptor,
    /// The certificates whose expiry the metrics report.
    pub certificates: Option<Arc<Certificates>>,
    /// Counts the log lines that the process could not write, for the metrics.
    pub dropped_log_lines: fn() -> u64,
    /// `/readyz` fails while this file exists, which is while `laneway dev --apply` is at work.
    pub not_ready_while: Option<PathBuf>,
    /// What `/api/v1/security` reports.
    pub security_warnings: Vec<SecurityWarning>,
    /// The addresses that a new webhook may name. Default: all but loopback, link-local and the like.
    pub webhook_addresses: AddressPolicy,
    pub sqs: SqsSettings,
    /// Serves `/v1/topics` and the SNS API. Default: those are refused.
    pub topics: Option<Topics>,
}

impl Default for HttpOptions {
    fn default() -> Self {
        HttpConfig::default().into()
    }
}

impl Default for HttpSettings {
    fn default() -> Self {
        let config = HttpConfig::default();
        Self {
            responses_bytes_max: config.responses_bytes_max,
            shared_responses: config.shared_responses,
            overflow_connections_max: config.overflow_connections_max,
            allowed_origins: config.allowed_origins,
            omit_burst_for_old_clients: config.omit_burst_for_old_clients,
            api_keys: config.api_keys,
            tls: config.tls,
            certificates: config.certificates,
            dropped_log_lines: config.dropped_log_lines,
            not_ready_while: config.not_ready_while,
            security_warnings: config.security_warnings,
            webhook_addresses: config.webhook_addresses,
            sqs: config.sqs,
            topics: config.topics,
        }
    }
}

impl From<HttpConfig> for HttpOptions {
    fn from(config: HttpConfig) -> Self {
        Self {
            body_bytes_max: config.body_bytes_max,
            bodies_bytes_max: config.bodies_bytes_max,
            connections_max: config.connections_max,
            head_read_timeout: config.head_read_timeout,
            body_read_timeout: config.body_read_timeout,
            shutdown_timeout: config.shutdown_timeout,
            group_start_default: config.group_start_default,
            auth: config.auth,
        }
    }
}

impl From<(HttpOptions, HttpSettings)> for HttpConfig {
    fn from((options, settings): (HttpOptions, HttpSettings)) -> Self {
        Self {
            body_bytes_max: options.body_bytes_max,
            bodies_bytes_max: options.bodies_bytes_max,
            connections_max: options.connections_max,
            head_read_timeout: options.head_read_timeout,
            body_read_timeout: options.body_read_timeout,
            shutdown_timeout: options.shutdown_timeout,
            group_start_default: options.group_start_default,
            auth: options.auth,
            responses_bytes_max: settings.responses_bytes_max,
            shared_responses: settings.shared_responses,
            overflow_connections_max: settings.overflow_connections_max,
            allowed_origins: settings.allowed_origins,
            omit_burst_for_old_clients: settings.omit_burst_for_old_clients,
            api_keys: settings.api_keys,
            tls: settings.tls,
            certificates: settings.certificates,
            dropped_log_lines: settings.dropped_log_lines,
            not_ready_while: settings.not_ready_while,
            security_warnings: settings.security_warnings,
            webhook_addresses: settings.webhook_addresses,
            sqs: settings.sqs,
            topics: settings.topics,
        }
    }
}
