//! The node file's `[http]`.

use std::time::Duration;

use laneway_core::settings::GroupStart;
use laneway_http::{ClaimRules, HttpConfig};
use laneway_node::messages::DEFAULT_PROJECT;
use serde::{Deserialize, Serialize};

use crate::config::values::one_or_many;

/// The HTTP gateway.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct RawHttpSettings {
    /// Size of a request body. A larger one gets 413.
    ///
    /// Unit: bytes, from 1. Default: `67108864`.
    pub body_bytes_max: usize,
    /// Total size of request bodies in memory. Further requests get 429.
    ///
    /// Unit: bytes, at least `body_bytes_max`. Default: `536870912`.
    pub bodies_bytes_max: usize,
    /// Open connections. On further ones, probes and scrapes are served, and other requests wait up to 3 s
    /// for a free connection before they get 503.
    ///
    /// Unit: connections, from 1. Default: `10000`.
    pub connections_max: usize,
    /// Timeout for request headers and idle connections. Keep it above the clients' idle timeout (90 s in the
    /// Queen clients).
    ///
    /// Unit: ms, from 1. Default: `120000`.
    pub head_read_timeout_ms: u64,
    /// How long a request body may stall before 408.
    ///
    /// Unit: ms, from 1. Default: `30000`.
    pub body_read_timeout_ms: u64,
    /// Grace period for running requests and webhook deliveries at shutdown. Long polls return at once.
    ///
    /// Unit: ms, from 0. Default: `10000`.
    pub shutdown_timeout_ms: u64,
    /// Where a new consumer group starts by default: `new` at the next message pushed, `all` at the oldest
    /// one. Queue mode always starts at the oldest.
    ///
    /// Unit: `new` or `all`. Default: `"new"`.
    pub group_start_default: RawGroupStart,
    /// Turns on JWT authentication. The file holds RSA, P-256, P-384 or Ed25519 public keys (PEM, base64 DER,
    /// JWK or JWKS), or an HMAC secret of at least 32 bytes. `check-config` shows how it was read.
    ///
    /// Unit: path. Default: `""`.
    pub jwt_key_file: String,
    /// JWKS URL, instead of `jwt_key_file`. Fetched at startup, hourly, and when a token names an unknown key
    /// (at most every 3 s; the request waits). It needs `jwt_audience` or `jwt_client_id`.
    ///
    /// Unit: URL. Default: `""`.
    pub jwt_keys_url: String,
    /// Required `iss` claim. Empty accepts any. Without `jwt_key_file` and `jwt_keys_url`, it turns on JWT
    /// authentication, and OpenID Connect's discovery finds the JWKS URL.
    ///
    /// Unit: text. Default: `""`.
    pub jwt_issuer: String,
    /// Required `aud` claim. If it and `jwt_client_id` are empty, tokens that a public key verifies must have
    /// no `aud`.
    ///
    /// Unit: text. Default: `""`.
    pub jwt_audience: String,
    /// Clock skew allowed when checking `exp` and `nbf`.
    ///
    /// Unit: seconds, from 0 to 3600. Default: `30`.
    pub jwt_clock_skew_seconds: u64,
    /// Total size of responses and webhook requests in flight. Near the limit, batches shrink; at it, reads
    /// wait and then get 429.
    ///
    /// Unit: bytes, from 1048576. Default: `268435456`.
    pub responses_bytes_max: usize,
    /// PEM file of CA certificates to trust for `jwt_keys_url` or discovery, in addition to the system roots.
    ///
    /// Unit: path. Default: `""`.
    pub jwt_keys_ca_file: String,
    /// Claims that hold a token's roles, as a string or a list. Dots select nested claims
    /// (`realm_access.roles`). `scope` and `scp` are split at spaces. With `jwt_client_id`, or with keys that
    /// are found by discovery, the default is `[]`. Otherwise it must be set if there are `jwt_grants`.
    ///
    /// Unit: a claim or a list of claims. Default: `["role", "roles"]`.
    #[serde(deserialize_with = "one_or_many")]
    pub jwt_role_claims: Vec<String>,
    /// The public OpenID Connect client with which people sign in. It needs `jwt_issuer`. A token may have it
    /// as its `aud`, in place of `jwt_audience`, unless its `azp` names another client. If the provider's
    /// token endpoint is on another host than its issuer, leave out `jwt_keys_url` and `jwt_key_file`.
    ///
    /// Unit: text. Default: `""`.
    pub jwt_client_id: String,
    /// The scopes that a sign-in asks for.
    ///
    /// Unit: a scope or a list of scopes. Default: `["openid", "profile", "email"]`.
    #[serde(deserialize_with = "one_or_many")]
    pub jwt_scopes: Vec<String>,
    /// The claim that holds a token's groups, as a string or a list. Dots select nested claims.
    ///
    /// Unit: a claim. Default: `"groups"`.
    pub jwt_groups_claim: String,
    /// The first of these claims that a token has names the person in the audit trail.
    ///
    /// Unit: a claim or a list of claims. Default: `["email", "preferred_username"]`.
    #[serde(deserialize_with = "one_or_many")]
    pub jwt_name_claims: Vec<String>,
    /// [Rights by group](security.md#rights-by-group). A flag or variable gives the list as JSON.
    ///
    /// Unit: up to 1000 tables, described below. Default: `[]`.
    pub jwt_grants: Vec<RawGrant>,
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
}

impl Default for RawHttpSettings {
    fn default() -> Self {
        let (http, claims) = (HttpConfig::default(), ClaimRules::default());
        let group_start_default = match http.group_start_default {
            GroupStart::Beginning => RawGroupStart::All,
            GroupStart::Registration | GroupStart::At(_) => RawGroupStart::New,
        };
        Self {
            body_bytes_max: http.body_bytes_max,
            bodies_bytes_max: http.bodies_bytes_max,
            connections_max: http.connections_max,
            head_read_timeout_ms: millis(http.head_read_timeout),
            body_read_timeout_ms: millis(http.body_read_timeout),
            shutdown_timeout_ms: millis(http.shutdown_timeout),
            group_start_default,
            jwt_key_file: String::new(),
            jwt_keys_url: String::new(),
            jwt_issuer: String::new(),
            jwt_audience: String::new(),
            jwt_clock_skew_seconds: 30,
            responses_bytes_max: http.responses_bytes_max,
            jwt_keys_ca_file: String::new(),
            jwt_role_claims: claims.role_claims,
            jwt_client_id: String::new(),
            jwt_scopes: ["openid", "profile", "email"].map(str::to_owned).into(),
            jwt_groups_claim: claims.groups_claim,
            jwt_name_claims: claims.name_claims,
            jwt_grants: Vec::new(),
            api_keys: false,
            allowed_origins: Vec::new(),
        }
    }
}

/// What the members of one group may do.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RawGrant {
    /// The group, exactly as the token spells it.
    ///
    /// Unit: text. Required.
    pub group: String,
    /// Roles or single permissions, as for an API key.
    ///
    /// Unit: a name or a list of names. Required.
    #[serde(deserialize_with = "one_or_many")]
    pub role: Vec<String>,
    /// The project in which they apply.
    ///
    /// Unit: text. Default: `"default"`.
    #[serde(default = "default_project")]
    pub project: String,
    /// The queues to which they apply. `*` matches any text.
    ///
    /// Unit: a list of 1 to 32 patterns. Default: all queues of the project.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queues: Option<Vec<String>>,
}

fn default_project() -> String {
    DEFAULT_PROJECT.to_owned()
}

/// Where a consumer group starts.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum RawGroupStart {
    /// With what is pushed from then on.
    #[serde(alias = "NEW", alias = "New")]
    New,
    /// With the oldest message kept.
    #[serde(alias = "ALL", alias = "All")]
    All,
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
