//! The log that a worker sends with a job's progress or outcome.

use schemars::JsonSchema;
use serde::de::{Deserializer, Error};
use serde::{Deserialize, Serialize};

use crate::input;

/// As many empty lines fill a log.
const LINES_MAX: usize = 1_024;

/// All that one delivery of a job has logged so far. It replaces what the delivery sent before. It is ignored
/// unless the message is a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct DeliveryLog {
    /// Up to 1,024 lines, oldest first.
    #[serde(deserialize_with = "lines")]
    pub lines: Vec<DeliveryLogLine>,
    /// How many older lines of this delivery the worker has dropped. Default 0.
    #[serde(default)]
    pub dropped: u64,
}

/// A line that a job has logged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[non_exhaustive]
pub struct DeliveryLogLine {
    /// When it was logged, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The first 4 KiB are kept.
    #[serde(deserialize_with = "input::required::<input::FreeText, _, _>")]
    pub text: String,
}

/// Lines have their own limit, and do not count as items of the request.
fn lines<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<DeliveryLogLine>, D::Error> {
    input::with_item_limit(LINES_MAX, || input::list(deserializer)).unwrap_or_else(|| {
        Err(Error::custom(format!(
            "a log can have at most {LINES_MAX} lines; send the last ones"
        )))
    })
}
