//! Body of every answer that is not a success, but for those of the pop routes ([`crate::PopFailure`]).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What went wrong.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ErrorBody {
    /// Human-readable message.
    pub error: String,
    /// Machine-readable code.
    #[serde(default)]
    pub code: String,
    /// The path asked for, when there is no such route.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// `false` on the routes whose responses have this key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub success: Option<bool>,
}
