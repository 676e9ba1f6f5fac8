//! Requests and responses, independent of the transport.

use std::time::Duration;

use super::payload::payload_hash;
use super::{GroupPlan, QUEUE_LEASE_SECONDS, QueuePlan};
use crate::oracle::history::{AckItem, AckStatus, Delivery, Op, PushItem};

/// A message before it is pushed.
#[derive(Clone, Debug)]
pub struct Draft {
    pub transaction_id: Option<String>,
    pub payload: String,
}

/// The messages of one lane in a push.
#[derive(Clone, Debug)]
pub struct LaneDrafts {
    pub lane: String,
    pub drafts: Vec<Draft>,
}

impl LaneDrafts {
    pub(super) fn op(&self, queue: &str) -> Op {
        let items = self.drafts.iter().map(|draft| PushItem {
            transaction_id: draft.transaction_id.clone(),
            payload_hash: payload_hash(&draft.payload),
        });
        Op::Push {
            queue: queue.to_owned(),
            lane: self.lane.clone(),
            items: items.collect(),
        }
    }
}

/// A pop from one queue.
#[derive(Clone, Debug)]
pub struct Pop<'a> {
    pub queue: &'a str,
    pub group: &'a str,
    /// An unregistered group starts with the next message instead of the first.
    pub only_new: bool,
    pub lane: Option<&'a str>,
    pub batch: u32,
    pub lanes_max: u16,
    pub wait_ms: Option<u64>,
    pub lease_seconds: Option<u64>,
    pub auto_ack: bool,
    /// The client stops waiting for the response after this time, which may leave a lease behind.
    pub abandon_after: Option<Duration>,
}

impl Pop<'_> {
    /// Leases one message without waiting.
    pub fn of(plan: &QueuePlan, group: &GroupPlan) -> Self {
        Self {
            queue: plan.name,
            group: group.name,
            only_new: group.late,
            lane: None,
            batch: 1,
            lanes_max: 1,
            wait_ms: None,
            lease_seconds: None,
            auto_ack: false,
            abandon_after: None,
        }
    }

    pub(super) fn lease_ms(&self) -> u64 {
        self.lease_seconds.unwrap_or(QUEUE_LEASE_SECONDS) * 1000
    }
}

/// What a pop delivered.
#[derive(Clone, Debug)]
pub struct Claim {
    /// Empty with auto-ack, and when nothing was delivered.
    pub lease_id: String,
    pub lanes: Vec<ClaimedLane>,
}

/// One lane of a claim.
#[derive(Clone, Debug)]
pub struct ClaimedLane {
    pub lane: String,
    pub lane_id: String,
    pub messages: Vec<ClaimedMessage>,
}

/// One message of a claim.
#[derive(Clone, Debug)]
pub struct ClaimedMessage {
    pub delivery: Delivery,
    pub created_at_ms: u64,
    pub poison: bool,
}

impl Claim {
    /// Groups the messages of a response by lane.
    pub fn new(lease_id: String, messages: impl Iterator<Item = ClaimedMessage>) -> Self {
        let mut lanes: Vec<ClaimedLane> = Vec::new();
        for message in messages {
            match lanes.last_mut() {
                Some(lane) if lane.lane_id == message.delivery.lane_id => lane.messages.push(message),
                _ => lanes.push(ClaimedLane {
                    lane: message.delivery.lane.clone(),
                    lane_id: message.delivery.lane_id.clone(),
                    messages: vec![message],
                }),
            }
        }
        Self { lease_id, lanes }
    }

    /// An ack that completes these messages of one lane.
    pub fn complete(&self, lane: &ClaimedLane, messages: &[ClaimedMessage]) -> AckTarget {
        let items = messages.iter().map(|message| AckItem {
            transaction_id: message.delivery.transaction_id.clone(),
            status: AckStatus::Completed,
            error: None,
        });
        AckTarget {
            lane: lane.lane.clone(),
            lane_id: lane.lane_id.clone(),
            lease_id: Some(self.lease_id.clone()),
            items: items.collect(),
        }
    }

    /// Acks that complete everything, one per lane.
    pub fn complete_all(&self) -> Vec<AckTarget> {
        let lanes = self.lanes.iter();
        lanes.map(|lane| self.complete(lane, &lane.messages)).collect()
    }
}

/// The items of one lane in an ack.
#[derive(Clone, Debug)]
pub struct AckTarget {
    pub lane: String,
    pub lane_id: String,
    pub lease_id: Option<String>,
    pub items: Vec<AckItem>,
}

impl AckTarget {
    pub(super) fn op(&self, queue: &str, group: &str) -> Op {
        Op::Ack {
            queue: queue.to_owned(),
            lane: self.lane.clone(),
            lane_id: self.lane_id.clone(),
            group: group.to_owned(),
            lease_id: self.lease_id.clone(),
            items: self.items.clone(),
        }
    }
}

/// A transaction that completes a claim from `queue` and pushes `lanes` to the queue `to`.
#[derive(Debug)]
pub struct Transfer {
    pub queue: &'static str,
    pub group: &'static str,
    pub acks: Vec<AckTarget>,
    pub to: &'static str,
    pub lanes: Vec<LaneDrafts>,
}
