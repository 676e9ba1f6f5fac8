//! `/api/v1/timers`

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Json;

pub const TIMER_OPERATIONS_MAX: usize = 256;
pub const TIMER_PAYLOAD_BYTES_MAX: usize = 1 << 20;
/// 90 days.
pub const TIMER_DELAY_SECONDS_MAX: u64 = 90 * 86_400;

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct TimerOperation {
    /// `schedule`, `reschedule` (which is the same) or `cancel`.
    pub op: Option<String>,
    /// The lane queue that gets the message.
    pub queue: Option<String>,
    /// Names the timer within its queue.
    pub timer_key: Option<String>,
    /// The lane of the message. Default: `Default`.
    pub partition: Option<String>,
    /// A negative delay means now.
    pub delay_ms: Option<f64>,
    /// The transaction id of the message.
    pub txn: Option<String>,
    /// JSON text in base64.
    pub payload: Option<String>,
    /// The text was compressed with zstd before it was encoded.
    pub payload_zstd: Option<bool>,
    /// The message's headers.
    #[schemars(with = "Option<std::collections::BTreeMap<String, String>>")]
    pub headers: Option<Json>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct TimerResult {
    /// False if there was nothing to cancel.
    pub ok: bool,
    /// `scheduled`, `rescheduled`, `cancelled` or `absent`.
    pub status: String,
    /// The lane queue that gets the message.
    pub queue: String,
    /// Names the timer within its queue.
    pub timer_key: String,
    /// The transaction id of the message.
    pub txn: Option<String>,
    /// The id that the message will have.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_id: Option<String>,
    /// When the timer fires; absent for a cancel.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deliver_at: Option<String>,
}

/// A pending timer.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct TimerRow {
    /// The lane queue that gets the message.
    pub queue: String,
    /// Names the timer within its queue.
    pub timer_key: String,
    /// The lane of the message.
    pub partition: String,
    /// When the timer is due.
    pub deliver_at: String,
    /// The transaction id of the message.
    pub txn: String,
    /// The id that the message will have.
    pub message_id: String,
    /// JSON text in base64. A listing leaves it out.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload: Option<String>,
    /// Always false.
    pub payload_zstd: bool,
    /// Always false.
    pub encrypted: bool,
    /// Always false.
    pub claimed: bool,
    /// The message's headers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub headers: Option<std::collections::BTreeMap<String, String>>,
    /// The authenticated caller that scheduled it.
    pub producer_sub: Option<String>,
    /// Failed attempts to fire it.
    pub attempts: u32,
    /// Why the last attempt to fire it failed.
    pub last_error: Option<String>,
    /// When it was first scheduled.
    pub created_at: String,
    /// When it was last scheduled.
    pub updated_at: String,
}

/// A timer that was not found has only its queue and key.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TimerPeek {
    /// Whether the timer is pending.
    pub found: bool,
    #[serde(flatten)]
    pub timer: TimerRow,
}
