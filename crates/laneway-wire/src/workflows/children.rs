//! Bodies of the routes for a job's children.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Job, WorkflowJob};
use crate::input;

/// Sends some or all of the children of one key, all or none. It is safe to repeat.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[non_exhaustive]
pub struct SendChildrenRequest {
    /// The receipt of the running parent.
    pub receipt: String,
    /// 1 to 256 bytes, which name these children among the parent's waits.
    pub key: String,
    /// All children of the key, over all requests: 1 to 100,000.
    pub count: u32,
    /// The index of the first of `jobs` among those. Default 0.
    #[serde(default)]
    pub at: u32,
    /// 1 to 1,000 jobs without a `key`, at most 16 MiB together.
    #[serde(deserialize_with = "input::objects")]
    pub jobs: Vec<WorkflowJob>,
}

/// Asks what the children of a running job have come to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[non_exhaustive]
pub struct ChildResultsRequest {
    /// The receipt of the running parent.
    pub receipt: String,
    /// The `nextCursor` of the previous page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// A page of results. A key that no page has must be sent.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct ChildResultPage {
    /// The children of the keys whose children have all ended. Those of one key come in their order.
    pub children: Vec<ChildResult>,
    /// The keys whose children are all sent, and have not all ended.
    pub pending: Vec<String>,
    /// The `cursor` of the next page; null on the last page.
    pub next_cursor: Option<String>,
}

/// A child that has ended.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct ChildResult {
    /// The key under which it was sent.
    pub key: String,
    /// Its place among the children of that key, from 0.
    pub index: u32,
    /// All children of that key.
    pub count: u32,
    /// Its record with its result, and without its arguments, progress, log and timeline.
    pub job: Job,
}

/// The job that sent a child.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct JobParent {
    /// The parent's id.
    pub id: String,
    /// The key under which it sent the child.
    pub key: String,
    /// The child's place among those of that key, from 0.
    pub index: u32,
}

/// A page of a job's children.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct ChildPage {
    /// In the order sent, without their values. It leaves out those whose record has expired, so any page may
    /// be short or empty.
    pub jobs: Vec<Job>,
    /// Up to 100 keys whose children have not all ended.
    pub waits: Vec<ChildWait>,
    /// The `cursor` of the next page; null on the last page.
    pub next_cursor: Option<String>,
}

/// The children of one key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct ChildWait {
    /// The key under which they were sent.
    pub key: String,
    /// All of them.
    pub count: u32,
    /// Those that have succeeded, failed or been cancelled.
    pub ended: u32,
}
