//! What a running job stores, and reads again: its output and its memos.

use schemars::JsonSchema;
use serde::de::{Deserializer, Error};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::WaitOutcome;
use crate::input;

/// The most entries in one item of an append.
pub const APPEND_ENTRIES_MAX: usize = 1_000;

/// The largest body of an append.
pub const APPEND_BYTES_MAX: usize = 4 << 20;

/// Body of an append. It has at most 4 MiB.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct AppendRequest {
    /// 1 to 100 items. Those of one job are stored in their order, with one commit.
    #[serde(deserialize_with = "input::objects")]
    pub receipts: Vec<JobAppend>,
}

/// Entries for either the output or the memos of a running job. All are stored, or none.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct JobAppend {
    /// The receipt of the delivery.
    pub receipt: String,
    /// The place of the first entry. A run begins at its delivery's `outputs` or `memos`. An item that is
    /// already stored succeeds without effect.
    pub at: u32,
    /// 1 to 1,000 entries. A job's output has at most 64 MiB.
    #[serde(default, skip_serializing_if = "Vec::is_empty", deserialize_with = "entries")]
    pub output: Vec<OutputEntry>,
    /// 1 to 1,000 memos. A job has at most 10,000 memos and waits.
    #[serde(default, skip_serializing_if = "Vec::is_empty", deserialize_with = "entries")]
    pub memos: Vec<NewMemo>,
}

/// A value that a job emits, or earlier output that it repeats.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct OutputEntry {
    /// Any JSON value of up to 256 KiB. Default null.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<Box<RawValue>>,
    /// In place of `value`: the `output` of a memo that this run has used. Followers get it again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub repeat: Vec<[u32; 2]>,
    /// In place of `value`: takes back all output of this run. Followers get `start` again, so a `repeat` of
    /// what is to stay comes next. Default false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reset: bool,
}

/// The value of a call that later runs need not make.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct NewMemo {
    /// 1 to 256 bytes.
    pub key: String,
    /// Any JSON value of up to 1 MiB. Default null.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<Box<RawValue>>,
    /// What the call has emitted, as up to 32,768 spans of places. A span excludes its second place.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub output: Vec<[u32; 2]>,
}

/// Body of a request for the memos of a running job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct MemosRequest {
    /// The receipt of the delivery.
    pub receipt: String,
    /// `nextCursor` of the previous page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
    /// Reads the `outcomes` of the job's waits in place of its memos. Default false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub waits: bool,
}

/// A page of memos with their values.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct MemoPage {
    /// Oldest first.
    pub memos: Vec<Memo>,
    /// Only in the response to a request with `waits`. Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub outcomes: Vec<WaitOutcome>,
    /// The `cursor` of the next page; null on the last page.
    pub next_cursor: Option<String>,
}

/// A memo as it was stored.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Memo {
    /// The name that the job gave the call.
    pub key: String,
    /// What the call returned.
    pub value: Option<Box<RawValue>>,
    /// A run that uses the memo appends this to its output as `repeat`. Absent if the call emitted nothing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub output: Vec<[u32; 2]>,
}

/// Entries have their own limit, and do not count as items of the request.
pub(super) fn entries<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<Vec<T>, D::Error> {
    input::with_item_limit(APPEND_ENTRIES_MAX, || input::objects(deserializer)).unwrap_or_else(|| {
        Err(Error::custom(format!(
            "an item can have at most {APPEND_ENTRIES_MAX} entries; split it"
        )))
    })
}
