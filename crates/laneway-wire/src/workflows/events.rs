//! What a job shows to those who watch it: its events, and the keys of its memos.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::{JobFailure, JobState};
use crate::queues::{OpenWait, words};

words! {
    /// At `start`, a reader discards the output so far. The output of a stored memo's call then comes again.
    /// At `resume`, a run continues the attempt after a `wait` or a release, and the reader keeps the output.
    #[derive(Default)]
    #[non_exhaustive]
    JobEventKind {
        #[default] Start = "start", Output = "output", Progress = "progress", Log = "log", End = "end",
        Wait = "wait", Resume = "resume"
    }
}

/// The `data` of a server-sent event. The fields that its kind lacks are absent.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct JobEvent {
    /// As `Last-Event-ID` or `after`, it continues the stream behind this event.
    pub id: String,
    pub kind: JobEventKind,
    /// Of `start`, `resume` and `log`: the attempt, counted from 1. A run after a sleep has the same
    /// number again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempt: Option<u32>,
    /// Of `start`, `resume` and `log`, RFC 3339. Of `wait`: when the job is ready at the latest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<String>,
    /// Of `output` and `progress`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<Box<RawValue>>,
    /// Of `output`: whether an earlier run emitted it, in the call of a memo that this run has used.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub repeated: bool,
    /// Of `wait`: the first 20 waits on which the job sleeps. Absent for a plain sleep.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waits: Vec<OpenWait>,
    /// Of `log`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
    /// Of `end`: the state in which the job has ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<JobState>,
    /// Of `end`: the result of a job that has succeeded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result: Option<Box<RawValue>>,
    /// Of `end`: the last error of a job that has not succeeded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<JobFailure>,
}

/// A page of a job's memos, without their values.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct JobMemoPage {
    /// Oldest first.
    pub memos: Vec<JobMemo>,
    /// The `cursor` of the next page; null on the last page.
    pub next_cursor: Option<String>,
}

/// A call whose value a job has stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct JobMemo {
    /// The name that the job gave the call.
    pub key: String,
    /// RFC 3339.
    pub stored_at: String,
    /// The attempt that stored it, counted from 1.
    pub attempt: u32,
    /// The size of its value as JSON.
    pub bytes: u64,
}
