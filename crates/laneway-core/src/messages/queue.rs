//! A message queue and its settings.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::ActiveRedrive;
use super::metadata::{Park, Setting};
use crate::ids::{CatalogVersion, ParseIdError, QueueId, SLOTS, Slot, UuidText, parse_uuid};
use crate::time::WallTime;

/// Lanes of a standard queue.
const STANDARD_LANES: u64 = 64;

/// Distance between their slots. It is prime, so they fall evenly on the partitions.
const STANDARD_SLOT_STRIDE: u64 = 79;

/// Public id of a message queue, redrive or subscription: a UUIDv7 that ends in the catalog version of its
/// creation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ResourceId(pub u128);

impl ResourceId {
    pub fn new(created: WallTime, version: CatalogVersion) -> Self {
        Self(uuid_v7(created, u128::from(version.0)))
    }

    /// The engine's id of the queue with this public id.
    pub fn queue_id(self) -> QueueId {
        QueueId(u64::try_from(self.0 & ((1 << 62) - 1)).expect("masked to 62 bits"))
    }
}

impl fmt::Display for ResourceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&UuidText::new(self.0))
    }
}

impl FromStr for ResourceId {
    type Err = ParseIdError;

    fn from_str(text: &str) -> Result<Self, ParseIdError> {
        parse_uuid(text).map(Self)
    }
}

/// A UUIDv7 of `time` whose 74 free bits come from `seed`.
pub fn uuid_v7(time: WallTime, seed: u128) -> u128 {
    const FREE_BITS: u128 = 0xfff << 64 | ((1 << 62) - 1);
    u128::from(time.0 / 1000) << 80 | 0x7 << 76 | 0x2 << 62 | seed & FREE_BITS
}

/// Names a queue within a project.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum QueueKey {
    Id(ResourceId),
    Name(String),
}

impl QueueKey {
    /// Reads `name:<name>` or an id. Any other text is taken as a name.
    pub fn parse(text: &str) -> Self {
        let name = || Self::Name(text.strip_prefix("name:").unwrap_or(text).to_owned());
        text.parse().map_or_else(|_| name(), Self::Id)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum QueueType {
    /// No order.
    #[default]
    Standard,
    /// Ordered within each group.
    Fifo,
}

/// Which messages of a FIFO queue a dedup id is compared with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum DedupScope {
    Group,
    Queue,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Backoff {
    Fixed,
    Exponential,
}

/// How long a message stays hidden after a failed or expired receive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RetryPolicy {
    pub delay_seconds: u32,
    pub backoff: Backoff,
    pub delay_seconds_max: u32,
}

impl Default for RetryPolicy {
    fn default() -> Self {
        Self {
            delay_seconds: 1,
            backoff: Backoff::Fixed,
            delay_seconds_max: 900,
        }
    }
}

impl RetryPolicy {
    /// The delay in seconds after the receive with this number, counted from 1.
    pub fn delay_after(self, receive_count: u32) -> u32 {
        let factor = match self.backoff {
            Backoff::Fixed => 1,
            Backoff::Exponential => 2u32.saturating_pow(receive_count.saturating_sub(1)),
        };
        self.delay_seconds
            .saturating_mul(factor)
            .min(self.delay_seconds_max)
    }
}

/// Where a message goes after `receives_max` receives.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct DeadLetterPolicy {
    pub queue: ResourceId,
    /// If the target is deleted by force, a new queue with this name replaces it.
    pub queue_name: String,
    pub receives_max: u32,
}

impl DeadLetterPolicy {
    /// The `receives_max` of a policy that the broker has added. No client can set it.
    pub const UNLIMITED: u32 = u32::MAX;

    /// Whether the broker added it, only to keep the jobs that fail at their own limit.
    pub fn is_implicit(&self) -> bool {
        self.receives_max == Self::UNLIMITED
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Settings {
    pub visibility_seconds: u32,
    pub retention_seconds: u32,
    pub delay_seconds: u32,
    /// Body and attributes together.
    pub message_bytes_max: u32,
    /// Long poll time of a receive that gives none.
    pub wait_seconds: u32,
    pub content_based_dedup: bool,
    pub dedup_scope: DedupScope,
    pub paused: bool,
    pub dead_letter: Option<DeadLetterPolicy>,
    pub retry: Option<RetryPolicy>,
    /// Retention in the dead-letter queue counts from the move instead of the send.
    pub dead_letter_resets_age: bool,
    /// Tags and policies that protocol adapters store. The engine reads only the entries that begin with
    /// `laneway.`.
    pub metadata: BTreeMap<String, String>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            visibility_seconds: 30,
            retention_seconds: 345_600,
            delay_seconds: 0,
            message_bytes_max: 262_144,
            wait_seconds: 0,
            content_based_dedup: false,
            dedup_scope: DedupScope::Group,
            paused: false,
            dead_letter: None,
            retry: None,
            dead_letter_resets_age: false,
            metadata: BTreeMap::new(),
        }
    }
}

impl Settings {
    /// The policy that a user has set. [`Self::dead_letter`] also says where failed jobs go without one.
    pub fn dead_letter_policy(&self) -> Option<&DeadLetterPolicy> {
        self.dead_letter.as_ref().filter(|policy| !policy.is_implicit())
    }

    /// Whether a message received this often must not be delivered again.
    pub fn is_exhausted(&self, receive_count: u32) -> bool {
        self.dead_letter_policy()
            .is_some_and(|policy| receive_count >= policy.receives_max)
    }

    /// Messages older than this have expired at `now`.
    pub fn retention_cutoff(&self, now: WallTime) -> WallTime {
        WallTime(
            now.0
                .saturating_sub(u64::from(self.retention_seconds) * 1_000_000),
        )
    }
}

/// Changes to [`Settings`]. `None` keeps a value, and `Some(None)` removes one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueuePatch {
    pub visibility_seconds: Option<u32>,
    pub retention_seconds: Option<u32>,
    pub delay_seconds: Option<u32>,
    pub message_bytes_max: Option<u32>,
    pub wait_seconds: Option<u32>,
    pub content_based_dedup: Option<bool>,
    pub dedup_scope: Option<DedupScope>,
    pub paused: Option<bool>,
    /// The dead-letter queue and the maximum receive count.
    pub dead_letter: Option<Option<(QueueKey, u32)>>,
    pub retry: Option<Option<RetryPolicy>>,
    pub dead_letter_resets_age: Option<bool>,
    /// Entries to set, or with `None` to remove.
    pub metadata: BTreeMap<String, Option<String>>,
}

impl QueuePatch {
    /// Switches parking on or off.
    pub fn set_parks(&mut self, parks: bool) {
        self.set(Setting::ON_EXHAUSTED, parks.then_some(Park));
    }

    /// `None` if the patch leaves parking as it is.
    pub fn parks(&self) -> Option<bool> {
        Some(self.get(Setting::ON_EXHAUSTED)?.is_some())
    }
}

/// A message queue, as the catalog and every partition store it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Queue {
    pub id: ResourceId,
    pub project: String,
    pub name: String,
    pub queue_type: QueueType,
    pub settings: Settings,
    /// All sends go to the home slot, so one log orders and deduplicates them.
    pub single_slot: bool,
    /// The redrive that is moving messages out of this queue.
    pub redrive: Option<ActiveRedrive>,
    pub created: WallTime,
    pub updated: WallTime,
    /// Last change of this row, or of its subscriptions or redrives.
    pub version: CatalogVersion,
}

impl Queue {
    pub fn queue_id(&self) -> QueueId {
        self.id.queue_id()
    }

    pub fn is_fifo(&self) -> bool {
        self.queue_type == QueueType::Fifo
    }

    /// Whether an exhausted message stays at the head of its group, instead of moving to the dead-letter
    /// queue.
    pub fn parks(&self) -> bool {
        self.is_fifo() && self.get(Setting::ON_EXHAUSTED).is_some()
    }

    pub fn home_slot(&self) -> Slot {
        Slot::of(self.queue_id(), "")
    }

    /// The slot of a FIFO group.
    pub fn group_slot(&self, group: &str) -> Slot {
        if self.single_slot {
            self.home_slot()
        } else {
            Slot::of(self.queue_id(), group)
        }
    }

    /// The slot of the standard lane that `hash` selects.
    pub fn hashed_slot(&self, hash: u64) -> Slot {
        standard_slot(self.queue_id(), if self.single_slot { 0 } else { hash })
    }
}

/// [`Queue::hashed_slot`] of a queue that is spread over all partitions.
pub fn standard_slot(queue: QueueId, hash: u64) -> Slot {
    let home = u64::from(Slot::of(queue, "").0);
    let slot = (home + hash % STANDARD_LANES * STANDARD_SLOT_STRIDE) % u64::from(SLOTS);
    Slot(u16::try_from(slot).expect("below SLOTS"))
}
