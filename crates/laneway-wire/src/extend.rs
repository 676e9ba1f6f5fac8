//! `POST /api/v1/lease/:leaseId/extend`

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::input;
use crate::value::Int;

/// Body of an extension; may be empty.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ExtendRequest {
    /// New length from now; absent means 60.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "input::optional::<input::RoundedSeconds, _, _>")]
    pub seconds: Option<Int>,
}

/// Response to an extension. The three times are the same: the earliest expiry among the leases renewed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ExtendResponse {
    /// As in the path.
    #[serde(rename = "leaseId")]
    pub lease_id: String,
    /// A live lease had this id.
    pub success: bool,
    /// Lanes whose lease was extended.
    pub renewed: u32,
    /// Expiry.
    #[serde(rename = "newExpiresAt")]
    pub new_expires_at: Option<String>,
    /// Expiry.
    #[serde(rename = "expiresAt")]
    pub expires_at: Option<String>,
    /// Expiry.
    pub lease_expires_at: Option<String>,
}
