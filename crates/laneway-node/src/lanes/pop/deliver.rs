//! From a claim to its messages: cut to what the answer has room for, and read.

use std::sync::Arc;

use bytes::Bytes;
use laneway_core::command::{Command, ReleaseClaim};
use laneway_core::ids::{CatalogVersion, LaneId, LeaseId, MessageId, Offset, PartitionId};
use laneway_core::journal::Position;
use laneway_core::reply::{Claimed, ClaimedLane, Refusal, Reply};
use laneway_raft::run_blocking;
use laneway_replica::partition::{Ask, ClaimAsk, PartitionHandle, Stores};
use laneway_replica::position::At;
use laneway_replica::span_cache::SpanCache;
use laneway_storage::payload::StoredMessage;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::super::payloads;
use crate::api::{Conflation, ErrorClass, ErrorCode, PoppedLane, PoppedMessage, RequestError};
use crate::budget;
use crate::lanes::claim_guard::ClaimGuard;
use crate::lanes::{Lanes, PopReply};
use crate::routing::{AtLeader, RouteError, Target, refused, unexpected, unreadable};

/// A claim with its messages.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Claim {
    pub(super) ask: ClaimAsk,
    pub(super) queue_name: Arc<str>,
    /// Bytes of messages in the answer; what has no room is given back.
    pub(super) bytes_max: u64,
    /// Even the first message must fit into `bytes_max`.
    pub(super) strict: bool,
    /// By the client, who names transaction ids.
    pub(super) will_be_acked: bool,
    /// Only the last message of each lane is answered, and the lease covers those before it as well: so the group wants it by the
    /// catalog of this version.
    pub(super) newest_only: Option<CatalogVersion>,
    /// A quorum is asked first.
    pub(super) confirmed: bool,
}

/// What was claimed and read.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Delivered {
    /// Where the claim stands.
    position: Position,
    lease_id: LeaseId,
    pub(crate) lanes: Vec<PoppedLane>,
    /// Of each message in order, while the payloads travel by themselves.
    payload_bytes: Vec<u32>,
}

impl AtLeader<Lanes> for Claim {
    const WRITES: bool = true;
    type Answer = Option<Delivered>;

    async fn run(self, gateway: &Lanes, group: PartitionId) -> Result<Option<Delivered>, RequestError> {
        let partition = gateway.replicas.own_partition(group)?;
        if self.confirmed {
            partition.read_index().await?;
        }
        let mut reply = partition.ask(Ask::Claim(self.ask.clone()), 0).await?;
        if matches!(
            reply.answer,
            Reply::Refused(Refusal::GroupUnknown | Refusal::QueueGone)
        ) && !self.confirmed
        {
            // The gateway's replica may have applied what a quorum without this node has committed.
            partition.read_index().await?;
            reply = partition.ask(Ask::Claim(self.ask.clone()), 0).await?;
        }
        let At { position, answer } = reply;
        match answer {
            Reply::Claimed(claimed) if claimed.lanes.is_empty() => Ok(None),
            Reply::Claimed(claimed) => {
                let guard = ClaimGuard::of(gateway, group, &claimed);
                let lease_id = claimed.lease_id;
                self.check_registration(partition).await?;
                let lanes = self.deliver(partition, guard, claimed).await?;
                Ok((!lanes.is_empty()).then(|| Delivered::new(position, lease_id, lanes)))
            }
            // The gateway does not know yet: as it does of a group, it is to look the queue up anew.
            Reply::Refused(Refusal::QueueGone) => Err(RequestError::of(
                ErrorClass::Unavailable,
                ErrorCode::QueueDeleted,
                "the queue was deleted a moment ago; retry after a moment",
            )),
            Reply::Refused(refusal) => Err(refused(refusal)),
            reply => Err(unexpected(&reply)),
        }
    }

    fn take_answer_payload(answer: &mut Option<Delivered>) -> Vec<Bytes> {
        let Some(delivered) = answer else {
            return Vec::new();
        };
        let (taken, payload_bytes) = payloads::take(delivered.messages());
        delivered.payload_bytes = payload_bytes;
        taken
    }

    fn set_answer_payload(answer: &mut Option<Delivered>, payload: Bytes) -> bool {
        let Some(delivered) = answer else {
            return payload.is_empty();
        };
        let payload_bytes = std::mem::take(&mut delivered.payload_bytes);
        payloads::put_back(delivered.messages(), payload_bytes, payload)
    }
}

#[cfg(test)]
impl Claim {
    /// One that wants the newest message of each lane, by the catalog of `known`.
    pub(in crate::lanes) fn of_newest(ask: ClaimAsk, known: Option<CatalogVersion>) -> Self {
        Self {
            ask,
            queue_name: "q".into(),
            bytes_max: u64::MAX,
            strict: false,
            will_be_acked: true,
            newest_only: known,
            confirmed: false,
        }
    }
}

impl Delivered {
    pub(crate) fn new(position: Position, lease_id: LeaseId, lanes: Vec<PoppedLane>) -> Self {
        Self {
            position,
            lease_id,
            lanes,
            payload_bytes: Vec::new(),
        }
    }

    fn messages(&mut self) -> impl Iterator<Item = &mut PoppedMessage> {
        self.lanes.iter_mut().flat_map(|lane| &mut lane.messages)
    }
}

impl Lanes {
    /// Claims at the leader, which is looked for until `leader_by`. The claim of a pop that nobody waits for any more by the time of the answer is given
    /// back, and so is one that the leader may have made and nobody heard of.
    pub(in crate::lanes) async fn claim_at_leader(
        &self,
        target: Target,
        claim: Claim,
        leader_by: Instant,
    ) -> Result<Option<PopReply>, RouteError> {
        let attempt = |bytes_max, strict| {
            self.claim_once(
                target,
                Claim {
                    bytes_max,
                    strict,
                    ..claim.clone()
                },
                leader_by,
            )
        };
        let (reply, grant) = budget::read(claim.bytes_max, attempt).await?;
        let messages = reply
            .iter()
            .flat_map(|reply| &reply.lanes)
            .flat_map(|lane| &lane.messages);
        grant.keep(messages.map(|message| message.payload.len() as u64).sum());
        Ok(reply)
    }

    async fn claim_once(
        &self,
        target: Target,
        claim: Claim,
        leader_by: Instant,
    ) -> Result<Option<PopReply>, RouteError> {
        let (gateway, partition) = (self.clone(), target.partition());
        // The task outlives a cancelled pop, so that its claim is dropped and thereby released.
        let claiming = tokio::spawn(async move {
            let lease_id = claim.ask.lease_id;
            let delivered = gateway.router.at_target(&gateway, leader_by, target, claim).await;
            if matches!(&delivered, Err(RouteError::Failed(error)) if error.class == ErrorClass::OutcomeUnknown)
            {
                tokio::spawn(gateway.clone().take_back(partition, lease_id));
            }
            let delivered = delivered?;
            Ok(delivered.map(|delivered| {
                let Delivered {
                    position,
                    lease_id,
                    lanes,
                    ..
                } = delivered;
                let claimed = lanes.iter().map(|lane| lane.lane).collect();
                let answer = PopReply {
                    guards: vec![ClaimGuard::new(&gateway, partition, lease_id, claimed)],
                    lease_id: Some(lease_id),
                    lanes,
                    conflation: Conflation::default(),
                };
                At { position, answer }
            }))
        });
        let claimed = claiming
            .await
            .unwrap_or_else(|error| Err(RouteError::Failed(unreadable(&error))))?;
        Ok(claimed.map(At::noted))
    }
}

impl Claim {
    /// Whether the group is still the one that wants only the newest messages. One that was deleted and made anew may want all, and
    /// would lose those that are passed over. Checked after the claim, as registrations only ever get newer.
    async fn check_registration(&self, partition: &PartitionHandle) -> Result<(), RequestError> {
        let Some(known) = self.newest_only else {
            return Ok(());
        };
        let (queue, group) = (self.ask.queue, Arc::clone(&self.ask.group));
        let same = partition.look(move |running| {
            let registered = running.machine.registration(queue, &group);
            registered.is_some_and(|row| row.version <= known)
        });
        if same.await? {
            return Ok(());
        }
        Err(refused(Refusal::GroupUnknown))
    }

    /// Reads what was claimed; no lane when all of it was deleted meanwhile. What has no room in the answer or cannot be read is
    /// given back; it is an error when nothing can be read. What is answered is for the gateway to give back.
    async fn deliver(
        &self,
        partition: &Arc<PartitionHandle>,
        mut guard: ClaimGuard,
        mut claimed: Claimed,
    ) -> Result<Vec<PoppedLane>, RequestError> {
        let lease_id = claimed.lease_id;
        let stores = partition.stores()?;
        self.cut_to_fit(partition, &stores, &mut claimed).await?;
        if claimed.lanes.is_empty() {
            // Everything is released already, and the retry uses the same lease id.
            guard.keep();
            return Err(budget::message_over_grant());
        }
        let mut lanes = Vec::with_capacity(claimed.lanes.len());
        let mut damage = None;
        for lane in claimed.lanes {
            let from = self.first_answered(&lane);
            let stored = match read_lane(&stores, &lane, from).await {
                Ok(stored) => stored,
                // One damaged lane must not keep the others of its claim from being read.
                Err(error) => {
                    damage = Some(error);
                    Vec::new()
                }
            };
            if stored.is_empty() {
                partition.release(lease_id, vec![lane.lane]);
                guard.keep_lane(lane.lane);
                continue;
            }
            if self.will_be_acked {
                let conflated = self.newest_only.map(|_| from.0 - lane.offset_first.0);
                remember_span(&stores, lease_id, lane.lane, &stored, conflated);
            }
            lanes.push(PoppedLane {
                queue: Arc::clone(&self.queue_name),
                name: lane.name.as_str().into(),
                lane: lane.lane,
                attempt: lane.attempt,
                messages: stored
                    .into_iter()
                    .map(|message| to_message(lane.lane, message))
                    .collect(),
            });
        }
        if lanes.is_empty() {
            return damage.map_or(Ok(lanes), Err);
        }
        guard.keep();
        Ok(lanes)
    }

    /// The first message of a claimed lane that the answer has.
    fn first_answered(&self, lane: &ClaimedLane) -> Offset {
        if self.newest_only.is_some() {
            Offset(lane.batch_end.0 - 1)
        } else {
            lane.offset_first
        }
    }

    /// Shortens or drops lanes so that what is left fits, except for a larger first message if the claim is not strict.
    async fn cut_to_fit(
        &self,
        partition: &Arc<PartitionHandle>,
        stores: &Stores,
        claimed: &mut Claimed,
    ) -> Result<(), RequestError> {
        let mut room = self.bytes_max;
        let mut cuts: Vec<(_, Option<Offset>)> = Vec::new();
        let mut kept = Vec::with_capacity(claimed.lanes.len());
        for mut lane in std::mem::take(&mut claimed.lanes) {
            let from = self.first_answered(&lane);
            let too_large = stores.payloads.bytes(lane.lane, from, from.plus(1)) > room;
            if too_large && (self.strict || !kept.is_empty()) {
                // Later lanes go back too, or small messages could starve a large one.
                room = 0;
                cuts.push((lane.lane, None));
                continue;
            }
            let end = stores.payloads.fits(lane.lane, from, lane.batch_end, room);
            if end < lane.batch_end {
                cuts.push((lane.lane, Some(end)));
                lane.batch_end = end;
                room = 0;
            } else {
                room = room.saturating_sub(stores.payloads.bytes(lane.lane, from, end));
            }
            kept.push(lane);
        }
        claimed.lanes = kept;
        if cuts.is_empty() {
            return Ok(());
        }
        let release = ReleaseClaim {
            lease_id: claimed.lease_id,
            lanes: cuts,
        };
        match partition
            .ask(Ask::Command(Command::ReleaseClaim(release), Bytes::new()), 0)
            .await?
            .answer
        {
            Reply::Released(_) => Ok(()),
            reply => Err(unexpected(&reply)),
        }
    }
}

/// From memory at once; what must come from disk is read on a thread that may wait for it.
async fn read_lane(
    stores: &Arc<Stores>,
    lane: &ClaimedLane,
    from: Offset,
) -> Result<Vec<StoredMessage>, RequestError> {
    let (id, to) = (lane.lane, lane.batch_end);
    if let Some(messages) = stores.payloads.read_cached(id, from, to, u64::MAX) {
        return Ok(messages);
    }
    let reading = Arc::clone(stores);
    run_blocking(&*stores.vfs, move || {
        reading.payloads.read(id, from, to, u64::MAX)
    })
    .await
    .map_err(|error| unreadable(&error))?
    .map_err(|error| unreadable(&error))
}

/// Hashes of the transaction ids, as an ack will name them. A hole (deleted meanwhile) ends the span.
fn remember_span(
    stores: &Stores,
    lease: LeaseId,
    lane: LaneId,
    stored: &[StoredMessage],
    conflated: Option<u64>,
) {
    let Some(first) = stored.first().map(|message| message.offset) else {
        return;
    };
    let mut hashes = Vec::with_capacity(stored.len());
    for (message, next) in stored.iter().zip(first.0..) {
        if message.offset.0 != next {
            break;
        }
        hashes.push(match message.transaction_id.as_str() {
            "" => SpanCache::hash(&MessageId::new(message.wall, lane, message.offset).text()),
            id => SpanCache::hash(id),
        });
    }
    stores.spans.put(lease, lane, first, hashes, conflated);
}

/// The transaction id that clients see: the given one, else the message id's text.
pub(in crate::lanes) fn transaction_id(lane: LaneId, message: &StoredMessage) -> String {
    if message.transaction_id.is_empty() {
        String::from(&*MessageId::new(message.wall, lane, message.offset).text())
    } else {
        message.transaction_id.clone()
    }
}

/// A stored message as clients see it.
pub(in crate::lanes) fn to_message(lane: LaneId, message: StoredMessage) -> PoppedMessage {
    PoppedMessage {
        id: MessageId::new(message.wall, lane, message.offset),
        offset: message.offset,
        transaction_id: transaction_id(lane, &message),
        trace_id: message.trace_id,
        producer: message.producer,
        created: message.wall,
        payload: message.payload,
    }
}
