//! Feature levels and security warnings.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The state of a rolling upgrade.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FeaturesResponse {
    /// The cluster's feature level, as the responding node knows it.
    pub level: u16,
    pub nodes: Vec<NodeFeatures>,
}

/// What one member supports. If it did not respond, only `node` and `error` are set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct NodeFeatures {
    pub node: u16,
    pub version: Option<String>,
    /// The node cannot be rolled back below this level.
    pub level_min: Option<u16>,
    pub level_max: Option<u16>,
    pub error: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FinalizeResponse {
    /// The cluster's feature level now.
    pub level: u16,
}

/// Response of `POST /admin/v1/cluster/finalize`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "FinalizeResponse")]
#[non_exhaustive]
pub struct FinalizeDetails {
    /// The cluster's feature level now.
    pub level: u16,
    /// What the cluster keeps from before the upgrade, in sentences for an operator.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SecurityResponse {
    pub warnings: Vec<SecurityWarning>,
}

/// A port that other machines can use without authentication.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SecurityWarning {
    /// `http_unauthenticated`, `tyo_unauthenticated` or `peers_unauthenticated`.
    pub code: String,
    pub message: String,
}
