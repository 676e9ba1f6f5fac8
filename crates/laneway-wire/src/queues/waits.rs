//! The named waits of a job, and their outcomes.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

words! {
    /// What ends a wait: a `wake` with its name, only its timeout, or the end of the job's `children` with
    /// its key.
    #[derive(Default)]
    #[non_exhaustive]
    WaitKind { #[default] Wake = "wake", Sleep = "sleep", Children = "children" }
}

/// A wait that a run has reached, and found without an outcome.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct NewWait {
    /// 1 to 256 bytes.
    pub key: String,
    /// Default `wake`.
    #[serde(default)]
    pub kind: WaitKind,
    /// Seconds, up to 366 days. Only the first sleep that names the wait sets its deadline. A `sleep` needs
    /// one, and `children` cannot have one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "super::seconds")]
    pub timeout: Option<u32>,
}

/// How a wait has ended. It never changes.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct WaitOutcome {
    /// The name that the job or a wake gave the wait.
    pub key: String,
    pub kind: WaitKind,
    /// Whether its deadline passed without a value. Absent if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub timed_out: bool,
    /// The value of its wake. Absent after a timeout.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<Box<RawValue>>,
}

/// A wait on which a job sleeps.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct OpenWait {
    /// The name that the job gave the wait.
    pub key: String,
    pub kind: WaitKind,
    /// RFC 3339; null if it has no timeout.
    pub timeout_at: Option<String>,
}
