//! Bodies of `/v1/keys` and `/v1/audit`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Body of `POST /v1/keys`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateKey {
    /// A label of 1 to 80 bytes.
    pub name: String,
    /// One or more of admin, operator, producer, consumer, queues-read-only, read-only, read-write and write-only.
    pub roles: Vec<String>,
    /// Default: the caller's project.
    pub project: Option<String>,
    /// 1 to 32 queue name patterns, in which `*` matches any text. Default: all queues of the project.
    pub queues: Option<Vec<String>>,
}

/// An API key, without its secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ApiKey {
    pub id: String,
    pub name: String,
    pub project: String,
    pub roles: Vec<String>,
    /// Queue name patterns, or null for all queues of the project.
    pub queues: Option<Vec<String>>,
    pub created_at: String,
}

/// Response of `POST /v1/keys`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CreatedKey {
    #[serde(flatten)]
    pub key: ApiKey,
    /// The bearer token. No other route returns it.
    pub token: String,
}

/// Response of `GET /v1/keys`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct KeyList {
    pub keys: Vec<ApiKey>,
    /// Null on the last page.
    pub next_cursor: Option<String>,
}

/// An entry of the audit trail.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AuditEvent {
    /// Counts all events of the cluster, from 1.
    pub seq: u64,
    pub at: String,
    /// `key:<id> (<name>)`, `jwt:<sub>`, `master-key` or `anonymous`.
    pub actor: String,
    pub project: String,
    /// peek, redrive, redrive.cancel, purge, delete, subscribe, key.create or key.revoke.
    pub action: String,
    /// A queue name or a key id. Empty if the action spans queues.
    pub target: String,
    /// The response status and the request line, or the key's name and roles.
    pub detail: String,
}

/// Response of `GET /v1/audit`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct AuditList {
    /// Newest first.
    pub events: Vec<AuditEvent>,
    /// Null on the last page.
    pub next_cursor: Option<String>,
}
