//! The node file's tables for optional services.

use serde::{Deserialize, Serialize};

use crate::config::values::one_or_many;

/// The [archive](backup.md) in object storage, for restoring to a time and for a standby. Use the same values
/// on every node.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct RawArchive {
    /// `s3://bucket/prefix`, or `file:///path` with a parent directory that exists and that all nodes share.
    /// Empty turns the archive off.
    ///
    /// Unit: URL. Default: `""`.
    pub url: String,
    /// An S3-compatible server, addressed in path style. Empty uses `AWS_ENDPOINT_URL_S3`,
    /// `AWS_ENDPOINT_URL`, or else AWS.
    ///
    /// Unit: URL. Default: `""`.
    pub endpoint: String,
    /// The bucket's region. Empty uses `AWS_REGION`, `AWS_DEFAULT_REGION`, or else `us-east-1`.
    ///
    /// Unit: text. Default: `""`.
    pub region: String,
    /// PEM file of CA certificates to trust for the endpoint, in addition to the system roots.
    ///
    /// Unit: path. Default: `""`.
    pub ca_file: String,
    /// A file with `aws_access_key_id = ...`, `aws_secret_access_key = ...` and optionally
    /// `aws_session_token = ...`. Changes apply at once. Empty uses the variables of those names in upper
    /// case, or else a [role](archive-stores.md#credentials).
    ///
    /// Unit: path. Default: `""`.
    pub credentials_file: String,
    /// A secret of at least 32 bytes (`openssl rand -hex 32`) that encrypts every object. Adding, changing or
    /// removing it needs a new prefix.
    ///
    /// Unit: path. Default: `""`.
    pub key_file: String,
    /// Time between points.
    ///
    /// Unit: duration with a unit, from 1 s to 1 h. Default: `"5s"`.
    pub interval: String,
    /// Time between bases. A restore replays the log since the last one.
    ///
    /// Unit: duration with a unit, from 1 s to 365 days. Default: `"24h"`.
    pub base_every: String,
    /// How far back times stay restorable. `forever` deletes nothing, for buckets with object lock.
    ///
    /// Unit: duration with a unit, from 1 s, or `forever`. Default: `"7d"`.
    pub retain: String,
    /// Log that a node keeps while uploads fail. Beyond it the archive gets a gap, and then a new base.
    ///
    /// Unit: bytes, from 1. Default: `4294967296`.
    pub hold_bytes_max: u64,
}

impl Default for RawArchive {
    fn default() -> Self {
        Self {
            url: String::new(),
            endpoint: String::new(),
            region: String::new(),
            ca_file: String::new(),
            credentials_file: String::new(),
            key_file: String::new(),
            interval: "5s".to_owned(),
            base_every: "24h".to_owned(),
            retain: "7d".to_owned(),
            hold_bytes_max: 4 << 30,
        }
    }
}

/// Where webhooks may connect. Loopback, link-local, multicast and cloud metadata addresses are blocked by
/// default. Use the same values on every node.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct RawWebhooks {
    /// Addresses to permit even if they are blocked or denied. The node's own listeners stay blocked.
    ///
    /// Unit: IP addresses or CIDR ranges. Default: `[]`.
    #[serde(deserialize_with = "one_or_many")]
    pub allow: Vec<String>,
    /// Further addresses to block, such as your private network.
    ///
    /// Unit: IP addresses or CIDR ranges. Default: `[]`.
    #[serde(deserialize_with = "one_or_many")]
    pub deny: Vec<String>,
}

/// How the SQS API writes queue URLs and ARNs. Use the same values on every node.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct RawSqs {
    /// The region in ARNs. Clients may sign for any region.
    ///
    /// Unit: text. Default: `"us-east-1"`.
    pub region: String,
    /// The account in URLs and ARNs.
    ///
    /// Unit: text of 12 digits. Default: `"000000000000"`.
    pub account_id: String,
    /// The start of queue URLs, such as `https://queues.example.com`. Empty uses each request's scheme and
    /// host.
    ///
    /// Unit: URL. Default: `""`.
    pub public_url: String,
}

impl Default for RawSqs {
    fn default() -> Self {
        let defaults = laneway_http::SqsSettings::default();
        Self {
            region: defaults.region,
            account_id: defaults.account_id,
            public_url: String::new(),
        }
    }
}

/// OpenTelemetry tracing of messages. Turn it on for all nodes or none.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct RawTracing {
    /// An OTLP/HTTP collector, such as `http://127.0.0.1:4318`. Empty turns tracing off.
    ///
    /// Unit: URL. Default: `""`.
    pub endpoint: String,
    /// The `service.name` of the spans.
    ///
    /// Unit: text. Default: `"laneway"`.
    pub service_name: String,
}

impl Default for RawTracing {
    fn default() -> Self {
        Self {
            endpoint: String::new(),
            service_name: "laneway".to_owned(),
        }
    }
}

/// Changed certificate files are loaded within two seconds. Changing these keys needs a restart.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct RawTls {
    /// PEM certificate chain of this node.
    ///
    /// Unit: path. Default: `""`.
    pub cert_file: String,
    /// Its PEM private key: PKCS#8, PKCS#1 or SEC1, without a passphrase.
    ///
    /// Unit: path. Default: `""`.
    pub key_file: String,
    /// PEM certificates of the CAs that sign the nodes' certificates.
    ///
    /// Unit: path. Default: `""`.
    pub ca_file: String,
    /// A separate chain for connections between nodes. Empty uses `cert_file`.
    ///
    /// Unit: path. Default: `""`.
    pub peer_cert_file: String,
    /// The private key of `peer_cert_file`.
    ///
    /// Unit: path. Default: `""`.
    pub peer_key_file: String,
    /// TLS on the HTTP port. `accept` serves plain text too. Empty means `require` if `cert_file` is set.
    ///
    /// Unit: `off`, `accept` or `require`. Default: `""`.
    pub http: String,
    /// The same for the tyo-mq port.
    ///
    /// Unit: `off`, `accept` or `require`. Default: `""`.
    pub tyo: String,
    /// Mutual TLS between nodes. Nodes at adjacent stages can connect. Empty means `require` if `ca_file` is
    /// set.
    ///
    /// Unit: `off`, `accept`, `dial` or `require`. Default: `""`.
    pub peers: String,
    /// The DNS name that identifies a node in its certificate. `{node}` is its number, and `{ordinal}` one
    /// less.
    ///
    /// Unit: text. Default: `"node-{node}.laneway.internal"`.
    pub peer_name: String,
}

impl Default for RawTls {
    fn default() -> Self {
        Self {
            cert_file: String::new(),
            key_file: String::new(),
            ca_file: String::new(),
            peer_cert_file: String::new(),
            peer_key_file: String::new(),
            http: String::new(),
            tyo: String::new(),
            peers: String::new(),
            peer_name: laneway_tls::PEER_NAME_DEFAULT.to_owned(),
        }
    }
}

/// The port for tyo-mq clients.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct RawTyo {
    /// Address for tyo-mq clients, such as `127.0.0.1:17352`. Empty turns the protocol off.
    ///
    /// Unit: address. Default: `""`.
    pub listen: String,
    /// ACK timeout of subscriptions that set none.
    ///
    /// Unit: ms, 1 to 21600000. Default: `30000`.
    pub ack_timeout_ms: u64,
    /// Connections on this port. Further ones are closed at once.
    ///
    /// Unit: connections, from 1. Default: `20000`.
    pub connections_max: usize,
    /// JSON file whose `auth` block holds realms and tokens, the same on every node. Empty uses
    /// `TYO_MQ_SETTINGS_FILE`. Without one this port has no authentication, whatever `[http]` says.
    ///
    /// Unit: path. Default: `""`.
    pub settings_file: String,
    /// Memory for large frames, chunks and events that have arrived and are not yet stored. When it is full,
    /// reading pauses.
    ///
    /// Unit: bytes, from 67108864. Default: `268435456`.
    pub buffers_bytes_max: usize,
}

impl Default for RawTyo {
    fn default() -> Self {
        Self {
            listen: String::new(),
            ack_timeout_ms: 30_000,
            connections_max: laneway_tyo::Options::default().connections_max,
            settings_file: String::new(),
            buffers_bytes_max: laneway_tyo::Options::default().buffers_bytes_max,
        }
    }
}
