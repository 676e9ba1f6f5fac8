//! The gateway's configuration. Every bound has a documented default.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use laneway_core::settings::GroupStart;
use laneway_node::budget::ResponseBudget;
use laneway_tls::{Acceptor, Certificates};
use laneway_topics::Topics;
use laneway_webhook::AddressPolicy;
use laneway_wire::SecurityWarning;

use crate::auth::Auth;
use crate::browser::Origin;

/// What the gateway is started with.
#[derive(Clone, Debug)]
pub struct HttpConfig {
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
    /// Bytes of all responses that are being built or sent at one time. Default 256 MiB.
    pub responses_bytes_max: usize,
    /// A budget that is shared with webhooks. It replaces `responses_bytes_max`.
    pub shared_responses: Option<ResponseBudget>,
    /// Sockets beyond `connections_max`, for probes and for requests that wait. Default 64.
    pub overflow_connections_max: usize,
    /// Origins whose pages may call the node from a browser. Default: none.
    pub allowed_origins: Vec<Origin>,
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

impl HttpConfig {
    /// Whether JWTs or API keys are on.
    pub fn requires_credentials(&self) -> bool {
        self.api_keys || self.auth.is_some()
    }
}

impl Default for HttpConfig {
    fn default() -> Self {
        Self {
            body_bytes_max: 64 * 1024 * 1024,
            bodies_bytes_max: 512 * 1024 * 1024,
            connections_max: 10_000,
            head_read_timeout: Duration::from_secs(120),
            body_read_timeout: Duration::from_secs(30),
            shutdown_timeout: Duration::from_secs(10),
            group_start_default: GroupStart::Registration,
            auth: None,
            responses_bytes_max: 256 * 1024 * 1024,
            shared_responses: None,
            overflow_connections_max: 64,
            allowed_origins: Vec::new(),
            api_keys: false,
            tls: Acceptor::default(),
            certificates: None,
            dropped_log_lines: || 0,
            not_ready_while: None,
            security_warnings: Vec::new(),
            webhook_addresses: AddressPolicy::default(),
            sqs: SqsSettings::default(),
            topics: None,
        }
    }
}

/// How the SQS API writes queue URLs and ARNs.
#[derive(Clone, Debug)]
pub struct SqsSettings {
    /// Default `us-east-1`.
    pub region: String,
    /// Digits only. Default `000000000000`.
    pub account_id: String,
    /// The start of queue URLs. Default: the request's scheme and host.
    pub public_url: Option<String>,
}

impl Default for SqsSettings {
    fn default() -> Self {
        Self {
            region: "us-east-1".to_owned(),
            account_id: "000000000000".to_owned(),
            public_url: None,
        }
    }
}
