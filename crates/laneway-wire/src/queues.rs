//! Bodies of the message queue API (`/v1`). Unlike the Queen API, it rejects unknown request fields.

use schemars::JsonSchema;
use serde::de::{Deserializer, Error};
use serde::{Deserialize, Serialize};

use crate::{Given, Int, Object, input};

/// Declares an enum of words that are parsed in any letter case.
macro_rules! words {
    ($(#[$doc:meta])* $name:ident { $($(#[$attribute:meta])* $variant:ident = $word:literal),* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
        pub enum $name {
            $($(#[$attribute])* #[serde(rename = $word)] $variant),*
        }

        impl $name {
            /// The word in JSON.
            pub fn as_str(self) -> &'static str {
                match self {
                    $(Self::$variant => $word),*
                }
            }
        }

        impl std::str::FromStr for $name {
            type Err = String;

            fn from_str(word: &str) -> Result<Self, String> {
                let word = word.trim().replace(['_', '-'], "");
                let mut all = [$(Self::$variant),*].into_iter();
                all.find(|variant| variant.as_str().eq_ignore_ascii_case(&word))
                    .ok_or_else(|| format!("must be one of {}", [$($word),*].join(", ")))
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
            }
        }
    };
}
pub(crate) use words;

mod append;
mod groups;
#[doc(hidden)]
pub mod job_defaults;
mod jobs;
mod limits;
mod log;
mod message;
mod queue;
mod redrive;
mod results;
mod settle;
mod subscription;
mod waits;

pub use append::{
    APPEND_BYTES_MAX, APPEND_ENTRIES_MAX, AppendRequest, JobAppend, Memo, MemoPage, MemosRequest, NewMemo,
    OutputEntry,
};
pub use groups::{
    GroupLimitRequest, GroupPauseRequest, GroupRequest, GroupSettings, PauseReason, PausedGroup, QueueGroup,
    QueueGroupPage,
};
pub use jobs::{
    JobBatch, JobMessage, OnDuplicate, PeekedJob, PeekedJobPage, Rate, RescheduleRequest, Rescheduled,
    WaitingFor,
};
pub use limits::{JobCounts, KeyLimits, PriorityCounts, QueueLimits};
pub use log::{DeliveryLog, DeliveryLogLine};
pub(crate) use message::attributes;
pub use message::{
    Attributes, MessageState, PeekedMessage, ReceiveRequest, ReceiveResponse, ReceivedMessage, SendResponse,
    SendResult, WorkerHints,
};
pub use queue::{
    Backoff, DedupScope, OnExhausted, PurgeResponse, QueueCounts, QueueInfo, QueueInfoPage, QueueSettings,
    QueueType, RedrivePolicy, RetryPolicy,
};
pub use redrive::{OnExpired, Redrive, RedriveOptions, RedrivePage, RedriveStatus};
pub use results::{
    Deliveries, Delivery, JobAck, JobAckRequest, JobBatchResponse, JobReceiveRequest, JobSendResult,
    JobSleep, ProgressChange, ProgressRequest, ReceivedJob, SleepRequest,
};
pub use settle::{
    DeadLetterRequest, DetailedNack, DetailedNackRequest, Nack, NackReason, NackRequest, ReceiptsRequest,
    Rejection, Release, ReleaseRequest, SettleResponse, SettleResult, VisibilityChange, VisibilityRequest,
    WatchRequest, WatchResponse,
};
pub use subscription::{
    Subscription, SubscriptionDetails, SubscriptionDetailsPage, SubscriptionPatch, SubscriptionSpec,
    SubscriptionState,
};
pub use waits::{NewWait, OpenWait, WaitKind, WaitOutcome};

/// Request header that makes a POST safe to retry for 10 minutes.
pub const IDEMPOTENCY_KEY_HEADER: &str = "idempotency-key";

/// Maximum length of an idempotency key.
pub const IDEMPOTENCY_KEY_BYTES_MAX: usize = 128;

/// Maximum number of messages or receipts in one request.
pub const BATCH_MAX: usize = 100;

/// Maximum number of attributes of a message.
pub const ATTRIBUTES_MAX: usize = 10;

/// Default `limit` of a list.
pub const PAGE_DEFAULT: usize = 20;

/// Maximum `limit` of a list.
pub const PAGE_MAX: usize = 100;

/// Body of every error response below `/v1`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ErrorResponse {
    /// What went wrong.
    pub error: ErrorDetail,
}

/// Why a request or one of its items failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ErrorDetail {
    /// Stable identifier of the cause.
    pub code: String,
    /// Human-readable explanation.
    pub message: String,
    /// Whether the same request may succeed later.
    pub retryable: bool,
}

/// Reads an optional duration in seconds: `30` or `"30s"`.
pub(crate) fn seconds<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u32>, D::Error> {
    let seconds = input::optional::<input::Seconds, Int, D>(deserializer)?;
    let checked = |Int(seconds)| {
        u32::try_from(seconds).map_err(|_| Error::custom(format_args!("{seconds} seconds is out of range")))
    };
    seconds.map(checked).transpose()
}

/// Reads an object that null removes.
pub(crate) fn policy<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<Given<T>, D::Error> {
    Ok(Option::deserialize(deserializer)?.map_or(Given::Null, |Object(policy)| Given::Value(policy)))
}

fn required_seconds<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u32, D::Error> {
    seconds(deserializer)?.ok_or_else(|| Error::custom("expected a number of seconds"))
}
