//! Ack and extend. An ack request becomes one command per lane, group and lease, and its replies keep the
//! request's order.

mod call;

use std::collections::HashMap;
use std::sync::Arc;

use laneway_core::command::{AckStatus, Extend, RequestKey};
use laneway_core::ids::{LaneId, LeaseId, PartitionId};
use laneway_core::reply::{Acked, AckedItem, Extended, Refusal, Reply};
use laneway_replica::position::{At, note};

use super::Lanes;
use super::nack::first_error;
use super::names::check_request_id;
use super::plain::PlainCommand;
use super::whole::error_if_all_failed;
use crate::api::{
    AckItem, AckOutcome, AckReply, AckRequest, ErrorClass, ErrorCode, ExtendReply, RequestError, RequestId,
};
use crate::hash::content_hash;
use crate::routing::parts::PartResult;
use crate::routing::{RetryDeadline, Route, RouteError, RouteTable, advises_retry, refused, unexpected};

pub(crate) use call::{AckTarget, AckTargets};

/// Replaces a lease id that does not parse. It is never live, so the state machine rejects it like an expired
/// lease.
pub(crate) const NO_SUCH_LEASE: LeaseId = LeaseId(u128::MAX);

/// The most targets of one request that are in flight. This is enough to fill a log entry, and bounds the
/// memory that a long request uses for them.
const TARGETS_IN_FLIGHT_MAX: usize = 4_096;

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
        let ack_for = |part: usize| ack_for(&targets[part], part, &request, error);
        let mut outcomes = Vec::with_capacity(targets.len());
        while outcomes.len() < targets.len() {
            let parts = outcomes.len()..targets.len().min(outcomes.len() + TARGETS_IN_FLIGHT_MAX);
            let mut replies = self.router.at_slots(parts.clone().map(ack_for).collect()).await;
            let mut retry = RetryDeadline::new(&self.replicas.limits);
            // A transaction holds these lanes for a moment.
            while replies.iter().any(is_held) && retry.wait().await {
                let held = parts.clone().zip(&replies).filter(|(_, reply)| is_held(reply));
                let acks = held.map(|(part, _)| ack_for(part)).collect();
                let again = Box::pin(self.router.at_slots(acks)).await;
                for (reply, again) in replies.iter_mut().filter(|reply| is_held(reply)).zip(again) {
                    *reply = again;
                }
            }
            let replies = targets[parts].iter().zip(replies);
            outcomes.extend(replies.map(|(target, reply)| applied(target, &request.items, reply)));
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

/// The request to the leader for the target with the number `part`.
fn ack_for(
    target: &Target,
    part: usize,
    request: &AckRequest,
    request_error: Option<&Arc<str>>,
) -> AckTarget {
    let items: Vec<&AckItem> = target
        .indexes
        .iter()
        .map(|index| &request.items[*index])
        .collect();
    let mut ack = AckTarget::new(target.lane, &target.group, target.lease, &items, request_error);
    ack.request = request.request_id.as_ref().map(|id| RequestKey {
        id: id.0.to_string(),
        part: u32::try_from(part).expect("ack_items_max is a u32"),
        content: content_hash(&[
            &target.lane.0.to_le_bytes(),
            &target.lease.map_or(0, |lease| lease.0).to_le_bytes(),
            &ack.items_hash.to_le_bytes(),
        ]),
    });
    ack
}

fn is_held(reply: &PartResult<AckTarget>) -> bool {
    reply
        .as_ref()
        .is_ok_and(|reply| reply.answer.0 == Reply::Refused(Refusal::BundlePending))
}

fn applied(
    target: &Target,
    items: &[AckItem],
    reply: PartResult<AckTarget>,
) -> Result<Applied, RequestError> {
    match reply?.noted() {
        (Reply::Acked(acked), conflated) if acked.items.len() == target.indexes.len() => {
            let completes = || {
                target
                    .indexes
                    .iter()
                    .all(|index| items[*index].status == AckStatus::Completed)
            };
            let conflated = conflated.filter(|_| acked.lease_released && completes());
            Ok(Applied { acked, conflated })
        }
        (Reply::Refused(refusal), _) => Err(refused(refusal)),
        (reply, _) => Err(unexpected(&reply)),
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

/// Groups items by lane, group and lease, keeping their order. Items with an invalid lane id are left out.
fn group_by_target(items: &[AckItem]) -> Vec<Target> {
    let mut targets: Vec<Target> = Vec::new();
    let mut known: HashMap<(LaneId, &str, Option<LeaseId>), usize> = HashMap::new();
    for (index, item) in items.iter().enumerate() {
        let Ok(lane) = item.lane else { continue };
        let lease = item.lease_id.map(|lease| lease.unwrap_or(NO_SUCH_LEASE));
        // The items of a lane usually follow each other.
        if let Some(last) = targets.last_mut()
            && (last.lane, last.lease, &last.group) == (lane, lease, &item.group)
        {
            last.indexes.push(index);
            continue;
        }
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
