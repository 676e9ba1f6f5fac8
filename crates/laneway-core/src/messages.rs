//! Data of message queues, whose messages are received and settled one by one.
//!
//! The machines that use it are `partition::messages` and `catalog::messages`. Every serializable type here
//! is stored: structs never gain a field, and enums only gain variants at the end.

mod catalog;
mod command;
pub mod controls;
pub mod costs;
pub(crate) mod exceptions;
pub(crate) mod forms;
pub mod jobs;
pub mod limits;
pub(crate) mod metadata;
pub(crate) mod on_expired;
pub(crate) mod queue;
pub(crate) mod redelivery;
mod redrive;
mod reply;
mod rows;
pub mod settlement;
mod stored_group;
pub mod workflows;

pub use catalog::*;
pub use command::*;
pub use exceptions::{EXCEPTIONS_MAX, UNTIL_RESUMED};
pub use forms::ReceivePlan;
pub use metadata::{Flag, Park, Setting, SettingValue};
pub use on_expired::OnExpired;
pub use queue::*;
pub use redelivery::{REDELIVERIES_MAX, YIELDS_MAX};
pub use redrive::*;
pub use reply::*;
pub use rows::*;

/// How long a dedup id suppresses later messages.
pub const DEDUP_WINDOW_SECONDS: u64 = 300;

/// How long an idempotency key, or a successful ack, is remembered.
pub const IDEMPOTENCY_WINDOW_SECONDS: u64 = 600;

/// The longest a message can stay in flight after one receive.
pub const VISIBILITY_SECONDS_MAX: u32 = 43_200;

/// Messages in one send, receive or settle.
pub const BATCH_MESSAGES_MAX: u32 = 100;

/// Messages with a [`Delivery`] record, per queue and partition. At this limit the queue rejects delayed
/// sends, stops delivering unread messages and accepts no dead letters.
pub const TRACKED_MESSAGES_MAX: u64 = 2_000_000;
