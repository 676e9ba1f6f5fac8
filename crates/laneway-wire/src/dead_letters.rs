//! Replaying and discarding dead letters of every kind. Times are RFC 3339.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::controls::DeadLetterTask;
use crate::queues::Redrive;
use crate::{Int, Text, input};

/// Starts a bulk task on the dead letters that match every condition given.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
#[non_exhaustive]
pub struct BulkRequest {
    /// The consumer group, source queue or tyo-mq consumer that failed them.
    #[serde(
        alias = "consumerGroup",
        deserialize_with = "input::optional::<input::Id, _, _>"
    )]
    pub origin: Option<String>,
    /// The lane or FIFO group.
    #[serde(alias = "partition", deserialize_with = "input::optional::<input::Id, _, _>")]
    pub ordering_key: Option<String>,
    /// The whole error text.
    #[serde(deserialize_with = "input::optional::<input::FreeText, _, _>")]
    pub error: Option<String>,
    /// Part of the error text, in any letter case.
    #[serde(deserialize_with = "input::optional::<input::FreeText, _, _>")]
    pub error_contains: Option<String>,
    /// The id of an error group, by error or by pattern.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error_group: Option<String>,
    /// Failed at or after this time.
    pub from: Option<String>,
    /// Failed at or before this time.
    pub to: Option<String>,
    /// Up to 100 dead letter ids.
    #[serde(deserialize_with = "input::optional_list")]
    pub ids: Option<Vec<String>>,
    /// 1 to 100,000. Default 500.
    pub max_messages_per_second: Option<Int>,
    /// Only count.
    #[serde(deserialize_with = "input::optional::<input::Flag, _, _>")]
    pub dry_run: Option<bool>,
    /// Respond with 409 unless exactly this many match.
    pub expect_count: Option<u64>,
    /// In a replay on a lane queue, deliver each message only to the consumer group that failed it. Default
    /// true. With false, every group receives it.
    #[serde(deserialize_with = "input::optional::<input::Flag, _, _>")]
    pub only_failed_group: Option<bool>,
}

/// A bulk replay or discard on a queue of any kind.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct BulkTask {
    /// Its progress. Here `failure` is set only once it has failed.
    #[serde(flatten)]
    pub task: DeadLetterTask,
    /// `lane`, `message` or `realm`.
    pub kind: String,
    pub only_failed_group: bool,
    /// The partitions that it is waiting for, and why.
    pub waiting_for: Option<String>,
}

impl BulkTask {
    /// A task that waits for nothing and replays to all groups.
    pub fn new(task: DeadLetterTask, kind: String) -> Self {
        Self {
            task,
            kind,
            only_failed_group: false,
            waiting_for: None,
        }
    }
}

/// Bulk tasks, newest first.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct BulkTasks {
    pub tasks: Vec<BulkTask>,
}

/// Replays one dead letter of any kind.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
#[non_exhaustive]
pub struct LetterReplay {
    /// The text of a new payload, in the form of a dead letter's `preview`. Lane queues and realms need JSON
    /// text.
    pub payload: Option<String>,
    /// In a lane queue, deliver the message only to the consumer group that failed it. Default true. With
    /// false, every group receives it.
    #[serde(deserialize_with = "input::optional::<input::Flag, _, _>")]
    pub only_failed_group: Option<bool>,
}

/// A dead letter that was replayed.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct ReplayedLetter {
    pub id: String,
    /// `lane`, `message` or `realm`.
    pub kind: String,
    /// The lane queue, dead-letter queue or realm that held it.
    pub queue: String,
}

/// Replays one dead letter of a lane queue. The body may be empty, and what is left out is the message's own.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "ReplayDestination")]
#[non_exhaustive]
pub struct ReplayOptions<'a> {
    /// Another queue.
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "input::optional::<input::Name, _, _>")]
    pub queue: Option<Text<'a>>,
    /// Another lane.
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "input::optional::<input::Id, _, _>")]
    pub partition: Option<Text<'a>>,
    /// Another payload, any JSON value; `data` means the same.
    #[serde(borrow, default, alias = "data", skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "crate::transaction::given")]
    pub payload: Option<&'a RawValue>,
    /// Deliver the message only to the consumer group that failed it. Default false, as in Queen. Excludes
    /// `queue` and `partition`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "input::optional::<input::Flag, _, _>")]
    pub only_failed_group: Option<bool>,
}

/// A redrive and its progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "Redrive")]
#[non_exhaustive]
pub struct RedriveDetails {
    #[serde(flatten)]
    pub redrive: Redrive,
    /// The partitions that it is waiting for, and why.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting_for: Option<String>,
}

impl RedriveDetails {
    /// A redrive with what it is waiting for.
    pub fn new(redrive: Redrive, waiting_for: Option<String>) -> Self {
        Self { redrive, waiting_for }
    }
}

/// A page of redrives.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "RedrivePage")]
#[non_exhaustive]
pub struct RedriveDetailsPage {
    /// Newest first.
    pub redrives: Vec<RedriveDetails>,
    /// The `cursor` of the next page; null on the last page.
    pub next_cursor: Option<String>,
}
