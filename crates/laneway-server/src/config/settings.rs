//! Keys that map to the extensible settings structs.
//!
//! They share their tables with [`super::RawNode`], which is public and cannot gain fields without breaking
//! callers. Add new keys here. Their comments go into docs/configuration.md. The suffix of a key's name
//! selects the units it accepts (see `values.rs`).

use laneway_node::NodeSettings;
use serde::{Deserialize, Serialize};

use super::values::one_or_many;

/// Further top-level keys of the cluster file.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct RawClusterSettings {
    /// Replicas of each partition, unless the cluster has a replication factor already. 0 puts every
    /// partition on every node.
    ///
    /// Unit: replicas, from 0 to 9. Default: `0`.
    pub replicas: u16,
    /// Begins the names of the attributes that a dead letter gains in a message queue. Senders cannot use it.
    ///
    /// Unit: text, 1 to 64 of `A-Z a-z 0-9 . _ -`. Default: `"laneway."`.
    pub attribute_prefix: String,
}

impl Default for RawClusterSettings {
    fn default() -> Self {
        Self {
            replicas: 0,
            attribute_prefix: NodeSettings::default().attribute_prefix,
        }
    }
}

/// Top-level keys.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct RawSettings {
    /// Log level or filter, such as `debug` or `info,laneway_node=debug`. Empty uses `LANEWAY_LOG`, or else
    /// `info`.
    ///
    /// Unit: text. Default: `""`.
    pub log_level: String,
    /// This node's failure domain, such as a rack. The replicas of a partition are spread over zones.
    ///
    /// Unit: text, up to 64 of `A-Z a-z 0-9 . _ -`. Default: `""`.
    pub zone: String,
    /// The key that API keys derive from and that protects webhook secrets: 64 hexadecimal digits
    /// (`openssl rand -hex 32`), the same on every node, outside `data_dir`. Replacing it invalidates every
    /// API key.
    ///
    /// Unit: path. Default: `""`.
    pub master_key_file: String,
    /// While the catalog's leader cannot be reached, accept the API keys that this node knows instead of
    /// responding with 503. Healthy partitions then keep serving, but a node that is cut off from the catalog
    /// can miss a revocation.
    ///
    /// Unit: boolean. Default: `false`.
    pub trust_local_keys: bool,
    /// Largest forward jump of the system clock, downtime included, that needs no confirmation. 0 accepts
    /// any.
    ///
    /// Unit: ms, from 0. Default: `259200000`.
    pub clock_jump_ms_max: u64,
    /// The highest feature level that this node offers, to hold a cluster back from new features. 0 offers
    /// the newest.
    ///
    /// Unit: level, from 0. Default: `0`.
    pub feature_level_max: u16,
    /// Memory for stored state, which may take half to three quarters, and for requests in flight. At the
    /// limit, writes that add get 429. 0 uses three fifths of the container's or the machine's memory. The
    /// default sizes of caches follow from it.
    ///
    /// Unit: bytes, 0 or from 4194304. Default: `0`.
    pub memory_bytes_max: u64,
    pub limits: RawLimitSettings,
    pub http: RawHttpSettings,
    pub tls: RawTls,
    pub sqs: RawSqs,
    pub tracing: RawTracing,
    pub tyo: RawTyo,
    pub webhooks: RawWebhooks,
    pub archive: RawArchive,
}

/// The [archive](backup.md) in object storage, for restoring to a time and for a standby. Use the same values
/// on every node.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct RawArchive {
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
pub(super) struct RawWebhooks {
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
pub(super) struct RawSqs {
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
pub(super) struct RawTracing {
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

/// Keys of `[limits]`.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct RawLimitSettings {
    /// Messages in flight per message queue, divided evenly among its partitions.
    ///
    /// Unit: messages, from 1. Default: `1000000`.
    pub messages_in_flight_max: u64,
    /// Log entries that a leader may replicate at once. It overlaps them only while commits take over 1 ms. 1
    /// turns pipelining off.
    ///
    /// Unit: entries per partition, from 1 to 8. Default: `4`.
    pub entries_in_flight_max: u16,
}

/// Keys of `[http]`.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct RawHttpSettings {
    /// Total size of responses and webhook requests in flight. Near the limit, batches shrink; at it, reads
    /// wait and then get 429.
    ///
    /// Unit: bytes, from 1048576. Default: `268435456`.
    pub responses_bytes_max: usize,
    /// PEM file of CA certificates to trust for `jwt_keys_url`, in addition to the system roots.
    ///
    /// Unit: path. Default: `""`.
    pub jwt_keys_ca_file: String,
    /// Claims that hold a token's roles, as a string or a list. Dots select nested claims
    /// (`realm_access.roles`). `scope` and `scp` are split at spaces.
    ///
    /// Unit: a claim or a list of claims. Default: `["role", "roles"]`.
    #[serde(deserialize_with = "one_or_many")]
    pub jwt_role_claims: Vec<String>,
    /// Turns on authentication with API keys, beside any JWTs. Requires `master_key_file`. Create the first
    /// key with `laneway ctl --master-key-file FILE keys create NAME --role admin`.
    ///
    /// Unit: boolean. Default: `false`.
    pub api_keys: bool,
    /// Web origins whose pages may call this node, such as `https://app.example.com`. Without authentication,
    /// also list every origin at which browsers open the node by host name. Clients other than browsers are
    /// not affected.
    ///
    /// Unit: an origin or a list of origins. Default: `[]`.
    #[serde(deserialize_with = "one_or_many")]
    pub allowed_origins: Vec<String>,
    /// Turn it on while `laneway ctl` or a Rust client of release 0.3 is in use, which cannot read a rate
    /// that has a `burst`. Responses then leave that out if the request has no `User-Agent`. Those of release
    /// 0.4 lose it too, also in `export`. It also lets `ctl schedules` of both releases show a scheduled job.
    ///
    /// Unit: boolean. Default: `false`.
    pub omit_burst_for_old_clients: bool,
}

impl Default for RawSettings {
    fn default() -> Self {
        Self {
            log_level: String::new(),
            zone: String::new(),
            master_key_file: String::new(),
            trust_local_keys: false,
            clock_jump_ms_max: NodeSettings::default().clock_jump_ms_max,
            feature_level_max: 0,
            memory_bytes_max: 0,
            limits: RawLimitSettings::default(),
            http: RawHttpSettings::default(),
            tls: RawTls::default(),
            sqs: RawSqs::default(),
            tracing: RawTracing::default(),
            tyo: RawTyo::default(),
            webhooks: RawWebhooks::default(),
            archive: RawArchive::default(),
        }
    }
}

impl Default for RawLimitSettings {
    fn default() -> Self {
        Self {
            messages_in_flight_max: NodeSettings::default().messages_in_flight_max,
            entries_in_flight_max: NodeSettings::default().entries_in_flight_max,
        }
    }
}

impl Default for RawHttpSettings {
    fn default() -> Self {
        Self {
            responses_bytes_max: laneway_http::HttpSettings::default().responses_bytes_max,
            jwt_keys_ca_file: String::new(),
            jwt_role_claims: laneway_http::ROLE_CLAIMS_DEFAULT.map(str::to_owned).into(),
            api_keys: false,
            allowed_origins: Vec::new(),
            omit_burst_for_old_clients: false,
        }
    }
}

/// Changed certificate files are loaded within two seconds. Changing these keys needs a restart.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct RawTls {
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
#[serde(default)]
pub(super) struct RawTyo {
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
