//! Ack and extend. An ack request becomes one command per lane, group and lease, and its replies keep the
//! request's order.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use laneway_core::command::{
    Ack, AckItem as CoreItem, AckStatus, Command, Extend, Nack, NackContext, RequestKey,
};
use laneway_core::ids::{LaneId, LeaseId, PartitionId};
use laneway_core::reply::{Acked, AckedItem, Extended, Refusal, Reply};
use laneway_replica::Replicas;
use laneway_replica::partition::{Ask, PartitionHandle};
use laneway_replica::position::{At, note};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3;

use super::Lanes;
use super::nack::{self, first_error, is_failure};
use super::names::check_request_id;
use super::plain::PlainCommand;
use super::resolve::{Resolved, resolve};
use super::whole::error_if_all_failed;
use crate::api::{
    AckItem, AckOutcome, AckReply, AckRequest, ErrorClass, ErrorCode, ExtendReply, RequestError, RequestId,
};
use crate::hash::content_hash;
use crate::routing::{
    AtLeader, RetryDeadline, Route, RouteError, RouteTable, advises_retry, refused, unexpected,
};

/// Replaces a lease id that does not parse. It is never live, so the state machine rejects it like an expired
/// lease.
pub(crate) const NO_SUCH_LEASE: LeaseId = LeaseId(u128::MAX);

/// The most targets of one request that are in flight. This is enough to fill a log entry, and bounds the
/// memory that a long request uses for them.
const TARGETS_IN_FLIGHT_MAX: usize = 4_096;

/// One item's error is copied for each other lane that fails without one, and a request may have thousands of
/// lanes.
const REQUEST_ERROR_BYTES_MAX: usize = 1_024;

/// The items of one request that have the same lane, group and lease.
struct Target {
    lane: LaneId,
    group: Arc<str>,
    lease: Option<LeaseId>,
    /// The items' indexes in the request, in order.
    indexes: Vec<usize>,
}

/// The result of a target that the partition applied.
struct Applied {
    acked: Acked,
    /// For a conflating group: how many older messages were settled with the newest one, which alone was
    /// delivered.
    conflated: Option<u64>,
}

impl Lanes {
    /// Settles or fails messages. The items of each lane, group and lease are applied atomically, and
    /// independently of the others.
    pub(crate) async fn ack(&self, request: AckRequest) -> Result<Vec<AckReply>, RequestError> {
        check_request_id(request.request_id.as_ref())?;
        self.check_ack_items(request.items.len())?;
        let targets = group_by_target(&request.items);
        let error = first_error(&request.items);
        let mut waiting = (0u32..).zip(&targets);
        let mut running = FuturesOrdered::new();
        let mut outcomes = Vec::with_capacity(targets.len());
        loop {
            while running.len() < TARGETS_IN_FLIGHT_MAX
                && let Some((part, target)) = waiting.next()
            {
                running.push_back(self.ack_target(target, part, &request, error));
            }
            let Some(outcome) = running.next().await else {
                break;
            };
            outcomes.push(outcome);
        }
        merge_replies(request.items.len(), &targets, outcomes)
    }

    pub(crate) fn check_ack_items(&self, items: usize) -> Result<(), RequestError> {
        let items_max = self.replicas.limits.ack_items_max;
        if u32::try_from(items).is_ok_and(|items| items <= items_max) {
            return Ok(());
        }
        let message = format!(
            "{items} acknowledgments exceed ack_items_max ({items_max}); nothing was done: split them into several requests"
        );
        Err(RequestError::of(
            ErrorClass::Invalid,
            ErrorCode::BadRequest,
            message,
        ))
    }

    async fn ack_target(
        &self,
        target: &Target,
        part: u32,
        request: &AckRequest,
        request_error: Option<&Arc<str>>,
    ) -> Result<Applied, RequestError> {
        let items: Vec<&AckItem> = target
            .indexes
            .iter()
            .map(|index| &request.items[*index])
            .collect();
        let mut ack = AckTarget::new(target.lane, &target.group, target.lease, &items, request_error);
        ack.request = request.request_id.as_ref().map(|id| RequestKey {
            id: id.0.to_string(),
            part,
            content: content_hash(&[
                &target.lane.0.to_le_bytes(),
                &target.lease.map_or(0, |lease| lease.0).to_le_bytes(),
                &ack.items_hash.to_le_bytes(),
            ]),
        });

        let mut retry = RetryDeadline::new(&self.replicas.limits);
        loop {
            let At { position, answer } = self.router.at_slot(target.lane.slot(), ack.clone()).await?;
            let (answer, conflated) = answer;
            if answer == Reply::Refused(Refusal::BundlePending) && retry.wait().await {
                continue;
            }
            note(position);
            return match answer {
                Reply::Acked(acked) if acked.items.len() == target.indexes.len() => {
                    let completes = items.iter().all(|item| item.status == AckStatus::Completed);
                    let conflated = conflated.filter(|_| acked.lease_released && completes);
                    Ok(Applied { acked, conflated })
                }
                Reply::Refused(refusal) => Err(refused(refusal)),
                reply => Err(unexpected(&reply)),
            };
        }
    }

    /// Extends the lease on every lane where it is live. A lease is never shortened.
    pub(crate) async fn extend(
        &self,
        request_id: Option<RequestId>,
        lease: LeaseId,
        lease_ms: u64,
    ) -> Result<ExtendReply, RequestError> {
        check_request_id(request_id.as_ref())?;
        self.router.discover(lease.partition()).await?;
        let request = request_id.map(|id| RequestKey {
            id: id.0.to_string(),
            part: 0,
            content: content_hash(&[&lease.0.to_le_bytes(), &lease_ms.to_le_bytes()]),
        });
        let extend = Extend {
            request,
            lease_id: lease,
            lease_ms,
        };
        self.router
            .routed(|table| self.extend_everywhere(table, &extend))
            .await
    }

    async fn extend_everywhere(&self, table: RouteTable, extend: &Extend) -> Result<ExtendReply, RouteError> {
        let mut sum = ExtendReply {
            renewed: 0,
            expires: None,
        };
        for route in routes_of_lease(&table, extend.lease_id) {
            if let Some(extended) = self.extend_in(route, extend.clone()).await? {
                sum.renewed += extended.renewed;
                sum.expires = sum.expires.into_iter().chain([extended.expires]).min();
            }
        }
        Ok(sum)
    }

    /// Extends the lease in one partition. `None` if it has no lane there.
    async fn extend_in(&self, route: Route, extend: Extend) -> Result<Option<Extended>, RouteError> {
        let send = |request| {
            let command = PlainCommand::Extend(Extend {
                request,
                ..extend.clone()
            });
            async move {
                let At { position, answer } = self.router.at_route(route, command).await?;
                match answer {
                    Reply::Extended(answer) => Ok(At { position, answer }),
                    Reply::Refused(refusal) => {
                        note(position);
                        Err(refused(refusal).into())
                    }
                    reply => Err(unexpected(&reply).into()),
                }
            }
        };
        let extended = self.once_per_partition(route.partition(), extend.request.as_ref(), send);
        Ok(extended.await?.flatten())
    }

    /// The route to the first partition in which the lease is live, if any.
    pub(crate) async fn find_live_lease(
        &self,
        table: &RouteTable,
        lease: LeaseId,
    ) -> Result<Option<Route>, RouteError> {
        for route in routes_of_lease(table, lease) {
            // A lease is never shortened, so extending it by zero only checks that it is live.
            let extend = Extend {
                request: None,
                lease_id: lease,
                lease_ms: 0,
            };
            if self.extend_in(route, extend).await?.is_some() {
                return Ok(Some(route));
            }
        }
        Ok(None)
    }
}

/// The routes to the partitions in which a lease can have lanes.
fn routes_of_lease(table: &RouteTable, lease: LeaseId) -> Vec<Route> {
    match lease.partition() {
        // The id of a lease that spans partitions names none of them.
        PartitionId::CATALOG => table.routes().collect(),
        origin => table.family_routes(origin),
    }
}

/// Asks a partition's leader to apply the acks of one lane, group and lease.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct AckTarget {
    request: Option<RequestKey>,
    pub(crate) lane: LaneId,
    pub(crate) group: Arc<str>,
    pub(crate) lease: Option<LeaseId>,
    items_hash: u128,
    items: Vec<AckPart>,
    /// See [`NackContext::request_error`].
    request_error: Option<Arc<str>>,
}

impl AckTarget {
    pub(crate) fn new(
        lane: LaneId,
        group: &Arc<str>,
        lease: Option<LeaseId>,
        items: &[&AckItem],
        request_error: Option<&Arc<str>>,
    ) -> Self {
        let lacks_reason = items
            .iter()
            .any(|item| is_failure(item.status) && item.error.is_none());
        let parts = items.iter().map(|item| AckPart {
            transaction_id: Arc::clone(&item.transaction_id),
            status: item.status,
            error: item.error.clone(),
        });
        Self {
            request: None,
            lane,
            group: Arc::clone(group),
            lease,
            items_hash: hash_items(group, items),
            items: parts.collect(),
            request_error: request_error
                .filter(|_| lacks_reason)
                .map(|error| error[..error.floor_char_boundary(REQUEST_ERROR_BYTES_MAX)].into()),
        }
    }

    /// Whether it fails a message, or retries one and completes another. Its effect then depends on a lease.
    pub(crate) fn is_nack(&self) -> bool {
        let all = |status| self.items.iter().all(|item| item.status == status);
        !all(AckStatus::Completed) && !all(AckStatus::Retry)
    }

    /// Finds the messages by their transaction ids. Also returns the context of its failures, if any, and
    /// [`Resolved::conflated`].
    pub(crate) async fn resolve(
        self,
        replicas: &Replicas,
        partition: &Arc<PartitionHandle>,
    ) -> Result<(Ack, Option<NackContext>, Option<u64>), RequestError> {
        let ids: Vec<Arc<str>> = self
            .items
            .iter()
            .map(|item| Arc::clone(&item.transaction_id))
            .collect();
        let Resolved {
            candidates,
            conflated,
        } = resolve(replicas, partition, self.lane, &self.group, self.lease, &ids).await?;
        let items = self
            .items
            .iter()
            .zip(candidates)
            .map(|(item, candidates)| CoreItem {
                status: item.status,
                candidates,
                transaction_id: is_failure(item.status).then(|| item.transaction_id.to_string()),
                error: item.error.as_deref().map(str::to_owned),
            });
        let ack = Ack {
            request: self.request,
            lane: self.lane,
            group: self.group.to_string(),
            lease_id: self.lease,
            items_hash: self.items_hash,
            items: items.collect(),
        };
        let context = nack::context(replicas, partition, &ack, self.request_error.as_deref()).await?;
        Ok((ack, context, conflated))
    }
}

/// One ack of an [`AckTarget`].
#[derive(Clone, Debug, Serialize, Deserialize)]
struct AckPart {
    transaction_id: Arc<str>,
    status: AckStatus,
    error: Option<Arc<str>>,
}

impl AtLeader for AckTarget {
    const WRITES: bool = true;
    /// The reply, and [`Resolved::conflated`].
    type Answer = At<(Reply, Option<u64>)>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let partition = replicas.own_partition(group)?;
        // Until a new leader is serving, it may not know messages that the previous leader delivered.
        partition.until_serving().await?;
        let (lane, lease) = (self.lane, self.lease);
        let needs_v2 = lease.is_none() && self.is_nack();
        let (ack, context, conflated) = self.resolve(replicas, partition).await?;
        let bytes = context.as_ref().map_or(0, NackContext::bytes);
        let command = match context {
            context if needs_v2 => Command::NackV2(Nack {
                ack,
                context: context.unwrap_or_default(),
            }),
            Some(context) => Command::Nack(Nack { ack, context }),
            None => Command::Ack(ack),
        };
        let reply = partition.ask(Ask::Command(command, Bytes::new()), bytes).await?;
        // A retry needs the span to report the same conflated count.
        if let (Reply::Acked(acked), Some(lease), None) = (&reply.answer, lease, conflated)
            && acked.lease_released
            && let Ok(stores) = partition.stores()
        {
            stores.spans.remove(lease, lane);
        }
        Ok(reply.map(|reply| (reply, conflated)))
    }
}

/// Groups items by lane, group and lease, keeping their order. Items with an invalid lane id are left out.
fn group_by_target(items: &[AckItem]) -> Vec<Target> {
    let mut targets: Vec<Target> = Vec::new();
    let mut known: HashMap<(LaneId, &str, Option<LeaseId>), usize> = HashMap::new();
    for (index, item) in items.iter().enumerate() {
        let Ok(lane) = item.lane else { continue };
        let lease = item.lease_id.map(|lease| lease.unwrap_or(NO_SUCH_LEASE));
        let at = *known.entry((lane, &item.group, lease)).or_insert_with(|| {
            targets.push(Target {
                lane,
                group: Arc::clone(&item.group),
                lease,
                indexes: Vec::new(),
            });
            targets.len() - 1
        });
        targets[at].indexes.push(index);
    }
    targets
}

/// Returns one reply per item in request order, or an error if every target failed.
fn merge_replies(
    count: usize,
    targets: &[Target],
    outcomes: Vec<Result<Applied, RequestError>>,
) -> Result<Vec<AckReply>, RequestError> {
    if let Some(error) = error_if_all_failed(&outcomes).filter(|_| !targets.is_empty()) {
        return Err(error.clone());
    }
    let not_a_lane_id = AckReply {
        outcome: AckOutcome::NotALaneId,
        lease_released: false,
        conflated: None,
    };
    let mut replies = vec![not_a_lane_id; count];
    for (target, outcome) in targets.iter().zip(outcomes) {
        match outcome {
            Ok(Applied { acked, conflated }) => {
                for (index, item) in target.indexes.iter().zip(acked.items) {
                    replies[*index] = AckReply {
                        outcome: AckOutcome::Applied(item),
                        lease_released: acked.lease_released,
                        conflated: conflated.filter(|_| item == AckedItem::Done),
                    };
                }
            }
            Err(error) => {
                let error = with_retry_advice(error);
                for index in &target.indexes {
                    replies[*index].outcome = AckOutcome::Refused(error.clone());
                }
            }
        }
    }
    Ok(replies)
}

/// Tells the client what to do about a failed item of a request whose other items succeeded.
fn with_retry_advice(mut error: RequestError) -> RequestError {
    let is_advised = advises_retry(&error);
    error.message.push_str(match error.class {
        ErrorClass::OutcomeUnknown if is_advised => "; the ack may have been applied",
        ErrorClass::OutcomeUnknown => ", or retry the ack: it may have been applied",
        ErrorClass::Conflict => "; this ack was not applied: retry it with a new request id",
        ErrorClass::Internal => "; the ack may have been applied and is safe to retry",
        _ if is_advised => "; this ack was not applied",
        ErrorClass::Invalid
        | ErrorClass::NotFound
        | ErrorClass::TooLarge
        | ErrorClass::StorageFull
        | ErrorClass::Overloaded
        | ErrorClass::Unavailable => "; this ack was not applied: retry it",
    });
    error
}

/// The hash of the items as the client sent them. A retry has the same hash.
fn hash_items(group: &str, items: &[&AckItem]) -> u128 {
    let mut hash = Xxh3::new();
    let mut put = |text: &str| {
        hash.update(&(text.len() as u64).to_le_bytes());
        hash.update(text.as_bytes());
    };
    put(group);
    for item in items {
        put(&item.transaction_id);
        put(match item.status {
            AckStatus::Completed => "completed",
            AckStatus::Retry => "retry",
            AckStatus::Failed => "failed",
            AckStatus::DeadLetter => "dlq",
        });
        put(item.error.as_deref().unwrap_or_default());
    }
    hash.digest128()
}

impl AckOutcome {
    /// True when the acknowledgment was accepted.
    pub fn is_success(&self) -> bool {
        matches!(self, Self::Applied(item) if item.is_success())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(indexes: &[usize]) -> Target {
        Target {
            lane: LaneId(1),
            group: Arc::from("g"),
            lease: None,
            indexes: indexes.to_vec(),
        }
    }

    fn refusal(class: ErrorClass) -> RequestError {
        RequestError::of(class, ErrorCode::Retry, "why")
    }

    #[test]
    fn failed_items_get_retry_advice_when_others_succeed() {
        let targets = [target(&[0, 2]), target(&[3]), target(&[4]), target(&[5])];
        let acked = Acked {
            items: vec![AckedItem::Done, AckedItem::Noop],
            lease_released: true,
        };
        let applied_target = Applied {
            acked,
            conflated: None,
        };
        let outcomes = vec![
            Ok(applied_target),
            Err(refusal(ErrorClass::Overloaded)),
            Err(refusal(ErrorClass::OutcomeUnknown)),
            Err(refusal(ErrorClass::Conflict)),
        ];
        let replies = merge_replies(6, &targets, outcomes).unwrap();
        let applied = |item| AckReply {
            outcome: AckOutcome::Applied(item),
            lease_released: true,
            conflated: None,
        };
        assert_eq!(replies[0], applied(AckedItem::Done));
        assert_eq!(replies[1].outcome, AckOutcome::NotALaneId);
        assert_eq!(replies[2], applied(AckedItem::Noop));
        let message = |at: usize| match &replies[at].outcome {
            AckOutcome::Refused(error) => error.message.as_str(),
            outcome => panic!("{outcome:?}"),
        };
        assert_eq!(message(3), "why; this ack was not applied: retry it");
        assert!(message(4).contains("may have been applied"), "{}", message(4));
        assert!(message(5).contains("new request id"), "{}", message(5));
        assert!(replies.iter().skip(3).all(|reply| !reply.lease_released));
        let advised = |class| with_retry_advice(RequestError::of(class, ErrorCode::Retry, "why; retry"));
        assert_eq!(
            advised(ErrorClass::Overloaded).message,
            "why; retry; this ack was not applied"
        );
        assert_eq!(
            advised(ErrorClass::OutcomeUnknown).message,
            "why; retry; the ack may have been applied"
        );
    }

    #[test]
    fn request_fails_when_every_target_fails() {
        let targets = [target(&[0]), target(&[2])];
        let outcomes = vec![
            Err(refusal(ErrorClass::Overloaded)),
            Err(refusal(ErrorClass::OutcomeUnknown)),
        ];
        let error = merge_replies(3, &targets, outcomes).unwrap_err();
        assert_eq!(error, refusal(ErrorClass::OutcomeUnknown));
        let replies = merge_replies(1, &[], Vec::new()).unwrap();
        assert_eq!(replies[0].outcome, AckOutcome::NotALaneId);
    }
}
