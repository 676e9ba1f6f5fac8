//! Ack and extend: one command per (lane, group, lease), answers in request order.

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
use laneway_raft::FeatureLevel;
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
use super::whole::whole_refusal;
use crate::api::{
    AckItem, AckOutcome, AckReply, AckRequest, ErrorClass, ErrorCode, ExtendReply, RequestError, RequestId,
};
use crate::hash::content_hash;
use crate::routing::features::feature_level;
use crate::routing::{AtLeader, RetryDeadline, Route, RouteError, RouteTable, refused, unexpected};

/// Stands for a text that is no lease id: never live, so the machine refuses it like any lease that has ended.
pub(super) const NO_SUCH_LEASE: LeaseId = LeaseId(u128::MAX);

/// Targets of one request that are worked on at one time: enough to fill a log entry, and none of its memory goes by the
/// length of the request.
const TARGETS_AT_ONCE_MAX: usize = 4_096;

/// Items of one request with the same lane, group and lease, in order.
struct Target {
    lane: LaneId,
    group: Arc<str>,
    lease: Option<LeaseId>,
    places: Vec<usize>,
}

/// What became of a target.
struct Done {
    acked: Acked,
    /// Older messages that were settled along with the newest, which alone was delivered.
    conflated: Option<u64>,
}

impl Lanes {
    /// Settles or fails messages; each (lane, group, lease) atomically, none affecting another.
    pub(crate) async fn ack(&self, request: AckRequest) -> Result<Vec<AckReply>, RequestError> {
        check_request_id(request.request_id.as_ref())?;
        self.check_ack_items(request.items.len())?;
        let targets = split(&request.items);
        let error = first_error(&request.items);
        let mut waiting = (0u32..).zip(&targets);
        let mut running = FuturesOrdered::new();
        let mut outcomes = Vec::with_capacity(targets.len());
        loop {
            while running.len() < TARGETS_AT_ONCE_MAX
                && let Some((part, target)) = waiting.next()
            {
                running.push_back(self.ack_target(target, part, &request, error));
            }
            let Some(outcome) = running.next().await else {
                break;
            };
            outcomes.push(outcome);
        }
        put_together(request.items.len(), &targets, outcomes)
    }

    pub(super) fn check_ack_items(&self, items: usize) -> Result<(), RequestError> {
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
    ) -> Result<Done, RequestError> {
        let items: Vec<&AckItem> = target.places.iter().map(|place| &request.items[*place]).collect();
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
                Reply::Acked(mut acked) if acked.items.len() == target.places.len() => {
                    if target.lease.is_none() && !acked.lease_released {
                        reject_ignored_failures(&items, &mut acked);
                    }
                    let completes = items.iter().all(|item| item.status == AckStatus::Completed);
                    let conflated = conflated.filter(|_| acked.lease_released && completes);
                    Ok(Done { acked, conflated })
                }
                Reply::Refused(refusal) => Err(refused(refusal)),
                reply => Err(unexpected(&reply)),
            };
        }
    }

    /// Lengthens every live lease with this id; never shortens one.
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

    /// `None`: the lease has no lane there.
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
    pub(super) async fn home_of(
        &self,
        table: &RouteTable,
        lease: LeaseId,
    ) -> Result<Option<Route>, RouteError> {
        for route in routes_of_lease(table, lease) {
            // Never shortens: an extension by nothing only tells.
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

/// The acknowledgments of one (lane, group, lease).
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct AckTarget {
    request: Option<RequestKey>,
    pub(super) lane: LaneId,
    pub(super) group: Arc<str>,
    pub(super) lease: Option<LeaseId>,
    items_hash: u128,
    items: Vec<AckPart>,
    /// See [`NackContext::request_error`].
    request_error: Option<Arc<str>>,
}

impl AckTarget {
    pub(super) fn new(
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
            request_error: request_error.filter(|_| lacks_reason).cloned(),
        }
    }

    /// Whether it fails a message, or retries one and completes another. Its effect then depends on a lease.
    pub(super) fn is_nack(&self) -> bool {
        let all = |status| self.items.iter().all(|item| item.status == status);
        !all(AckStatus::Completed) && !all(AckStatus::Retry)
    }

    /// Finds the messages by their transaction ids. Also returns the context of its failures, if any, and [`Resolved::conflated`].
    pub(super) async fn resolve(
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

/// One of them.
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
        // Before, it may not know messages that an earlier leader has handed out.
        partition.until_serving().await?;
        let (lane, lease) = (self.lane, self.lease);
        let needs_v2 =
            lease.is_none() && self.is_nack() && feature_level(replicas) >= FeatureLevel::RELEASE_0_3;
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

/// Below feature level 3, a lane without a lease ignores failures and reports them as done.
fn reject_ignored_failures(items: &[&AckItem], acked: &mut Acked) {
    for (item, result) in items.iter().zip(&mut acked.items) {
        if is_failure(item.status) && *result == AckedItem::Done {
            *result = AckedItem::LeaseInvalid;
        }
    }
}

/// Groups items by (lane, group, lease), keeping their order; items without a lane stay out.
fn split(items: &[AckItem]) -> Vec<Target> {
    let mut targets: Vec<Target> = Vec::new();
    let mut known: HashMap<(LaneId, &str, Option<LeaseId>), usize> = HashMap::new();
    for (place, item) in items.iter().enumerate() {
        let Ok(lane) = item.lane else { continue };
        let lease = item.lease_id.map(|lease| lease.unwrap_or(NO_SUCH_LEASE));
        let at = *known.entry((lane, &item.group, lease)).or_insert_with(|| {
            targets.push(Target {
                lane,
                group: Arc::clone(&item.group),
                lease,
                places: Vec::new(),
            });
            targets.len() - 1
        });
        targets[at].places.push(place);
    }
    targets
}

fn put_together(
    count: usize,
    targets: &[Target],
    outcomes: Vec<Result<Done, RequestError>>,
) -> Result<Vec<AckReply>, RequestError> {
    if let Some(error) = whole_refusal(&outcomes).filter(|_| !targets.is_empty()) {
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
            Ok(Done { acked, conflated }) => {
                for (place, item) in target.places.iter().zip(acked.items) {
                    replies[*place] = AckReply {
                        outcome: AckOutcome::Applied(item),
                        lease_released: acked.lease_released,
                        conflated: conflated.filter(|_| item == AckedItem::Done),
                    };
                }
            }
            Err(error) => {
                let error = with_ack_remedy(error);
                for place in &target.places {
                    replies[*place].outcome = AckOutcome::Refused(error.clone());
                }
            }
        }
    }
    Ok(replies)
}

/// What to do about one item of a call that was done in part.
fn with_ack_remedy(mut error: RequestError) -> RequestError {
    error.message.push_str(match error.class {
        ErrorClass::OutcomeUnknown => ", or retry the ack: it may have been applied",
        ErrorClass::Conflict => "; this ack was not applied: retry it with a new request id",
        ErrorClass::Internal => "; the ack may have been applied and is safe to retry",
        ErrorClass::Invalid
        | ErrorClass::NotFound
        | ErrorClass::TooLarge
        | ErrorClass::StorageFull
        | ErrorClass::Overloaded
        | ErrorClass::Unavailable => "; this ack was not applied: retry it",
    });
    error
}

/// Hash of the items as the client sent them: a repeat has the same one.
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

    fn target(places: &[usize]) -> Target {
        Target {
            lane: LaneId(1),
            group: Arc::from("g"),
            lease: None,
            places: places.to_vec(),
        }
    }

    fn refusal(class: ErrorClass) -> RequestError {
        RequestError::of(class, ErrorCode::Retry, "why")
    }

    #[test]
    fn items_of_refused_targets_say_what_to_do_when_others_are_done() {
        let targets = [target(&[0, 2]), target(&[3]), target(&[4]), target(&[5])];
        let acked = Acked {
            items: vec![AckedItem::Done, AckedItem::Noop],
            lease_released: true,
        };
        let done = Done {
            acked,
            conflated: None,
        };
        let outcomes = vec![
            Ok(done),
            Err(refusal(ErrorClass::Overloaded)),
            Err(refusal(ErrorClass::OutcomeUnknown)),
            Err(refusal(ErrorClass::Conflict)),
        ];
        let replies = put_together(6, &targets, outcomes).unwrap();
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
    }

    #[test]
    fn call_is_refused_when_no_target_is_done() {
        let targets = [target(&[0]), target(&[2])];
        let outcomes = vec![
            Err(refusal(ErrorClass::Overloaded)),
            Err(refusal(ErrorClass::OutcomeUnknown)),
        ];
        let error = put_together(3, &targets, outcomes).unwrap_err();
        assert_eq!(error, refusal(ErrorClass::OutcomeUnknown));
        let replies = put_together(1, &[], Vec::new()).unwrap();
        assert_eq!(replies[0].outcome, AckOutcome::NotALaneId);
    }
}
