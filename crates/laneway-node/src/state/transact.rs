//! Transactions: acks and pushes over any lanes, queues, groups and partitions, applied atomically. The state
//! machine calls a transaction a bundle.
//!
//! Within one partition, a transaction is one command. Over several it is a two-phase commit, whose
//! coordinator is the partition with the lowest id. The coordinator prepares first, then the participants do.
//! The coordinator's commit is the decision, and the participants commit after it. If this gateway dies on
//! the way, the partitions finish the transaction themselves ([`super::overdue`]).

mod steps;
mod with_state;

pub(crate) use self::steps::end_bundle;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use futures_util::future::join_all;
use laneway_core::ids::{BundleId, LaneId, LeaseId, MessageId, PartitionId, Slot};
use laneway_core::reply::{AckedItem, Bundled, Pushed as LanePushed, Refusal, Reply};
use laneway_core::settings::QueueRow;

use super::part::TransactPart;
use super::{Aborted, Committed, StateRequest, StateResult, Transacted};
use crate::api::{
    AckItem, AckOutcome, ErrorClass, PushReply, Pushed, QUEUE_MODE_GROUP, RequestError, Rollback,
    TransactOutcome, TransactReply, TransactRequest,
};
use crate::encryption::Keyring;
use crate::lanes::ack::{AckTarget, NO_SUCH_LEASE};
use crate::lanes::nack::first_error;
use crate::lanes::push;
use crate::lanes::push::LanePart;
use crate::messages::transaction::{MessageError, MessagePlan};
use crate::routing::{RetryDeadline, Route, RouteError, RouteTable, refused, unexpected};
use crate::state::State;

/// A request with its acks grouped by lane and consumer group, and its pushes by lane.
struct Grouped<'a> {
    request: &'a TransactRequest,
    state: &'a StateRequest,
    targets: Vec<Target>,
    lanes: Vec<LanePart>,
    /// The acks and sends of message queues, as the current attempt has planned them.
    messages: MessagePlan,
    /// Every lease that the request names. An ack without a lease uses the one of these that holds its lane.
    leases: Vec<LeaseId>,
    has_acks: bool,
    /// After a conflict over keys, the parts are prepared one after another. Such transactions cannot
    /// deadlock, so they wait longer.
    in_order: bool,
}

/// The acks of one lane and group.
struct Target {
    lane: LaneId,
    group: Arc<str>,
    lease: Option<LeaseId>,
    /// The acks' indexes in the request.
    indexes: Vec<usize>,
}

/// One partition's share of a transaction, as indexes into [`Grouped`].
#[derive(Default)]
struct Share {
    /// Indexes into `request.leases`.
    leases: Vec<usize>,
    targets: Vec<usize>,
    lanes: Vec<usize>,
    operations: Vec<usize>,
    moves: Vec<usize>,
    /// No later partition has operations, so waiting for a key here cannot close a cycle.
    has_last_keys: bool,
}

/// A partition's response to its share.
#[derive(Default)]
struct PartReply {
    /// `None` while the share is only prepared, and if it only reads.
    bundled: Option<Bundled>,
    results: Vec<StateResult>,
    settled: Vec<u64>,
}

type Shares = BTreeMap<Route, Share>;
type Queues = HashMap<Arc<str>, Arc<QueueRow>>;

/// Why an attempt failed.
enum AttemptError {
    /// One partition's state machine rejected its part.
    Refused(Route, Refusal),
    /// The transaction was aborted before the coordinator could commit it.
    Aborted,
    /// One of its state operations, cursor moves or message operations was rejected.
    State(Aborted),
    Failed(RouteError),
}

impl From<RequestError> for AttemptError {
    fn from(error: RequestError) -> Self {
        Self::Failed(error.into())
    }
}

impl From<MessageError> for AttemptError {
    fn from(error: MessageError) -> Self {
        match error {
            MessageError::RolledBack(index, why) => Self::State(Aborted::Message(index, why)),
            MessageError::Failed(error) => error.into(),
        }
    }
}

impl From<RouteError> for AttemptError {
    fn from(error: RouteError) -> Self {
        Self::Failed(error)
    }
}

impl State {
    pub(crate) async fn traced_transact(
        &self,
        request: TransactRequest,
    ) -> Result<TransactReply, RequestError> {
        let acks = request.acks.clone();
        let reply = Box::pin(self.transact(request)).await?;
        if let TransactOutcome::Committed { acks: results, .. } = &reply.outcome {
            self.lanes
                .trace_dead_letters(&acks, |at| results[at] == AckedItem::DeadLettered)
                .await;
        }
        Ok(reply)
    }

    /// Applies all acks and pushes of the request, or none.
    pub(crate) async fn transact(&self, request: TransactRequest) -> Result<TransactReply, RequestError> {
        let Transacted { id, outcome } = self
            .transact_with_state(&request, &StateRequest::default())
            .await?;
        let outcome = match outcome {
            Ok(Committed { acks, pushes, .. }) => TransactOutcome::Committed { acks, pushes },
            Err(Aborted::Lanes(rollback)) => TransactOutcome::RolledBack(rollback),
            Err(other) => return Err(unexpected(&other)),
        };
        Ok(TransactReply { id, outcome })
    }

    /// The same, together with operations on the state store.
    pub(in crate::state) async fn transact_with_state(
        &self,
        request: &TransactRequest,
        state: &StateRequest,
    ) -> Result<Transacted, RequestError> {
        self.lanes.check_ack_items(request.acks.len())?;
        for item in &request.pushes {
            self.lanes
                .check_names(&item.queue, &[&item.lane, QUEUE_MODE_GROUP])?;
            self.lanes.check_transaction_id(&item.transaction_id)?;
        }
        if !request.pushes.is_empty() {
            self.lanes.router.check_gateway_disk()?;
        }
        let newest = request
            .leases
            .iter()
            .flatten()
            .map(|lease| lease.partition())
            .filter(|id| *id != PartitionId::CATALOG)
            .max();
        if let Some(partition) = newest {
            self.lanes.router.discover(partition).await?;
        }
        self.lanes
            .router
            .routed(|table| self.transact_routed(table, request, state))
            .await
    }

    async fn transact_routed(
        &self,
        table: RouteTable,
        request: &TransactRequest,
        state: &StateRequest,
    ) -> Result<Transacted, RouteError> {
        let mut id = self.new_transaction_id();
        let aborted = |id, why| Transacted {
            id,
            outcome: Err(why),
        };
        let rolled_back = |id, rollback| aborted(id, Aborted::Lanes(rollback));
        let mut grouped = match group_request(request, state) {
            Ok(grouped) => grouped,
            Err(rollback) => return Ok(rolled_back(id, rollback)),
        };
        push::check_bytes(grouped.lanes.iter().map(LanePart::bytes).sum())?;
        let mut retry = RetryDeadline::new(&self.lanes.replicas.limits);
        let mut lease_routes = Vec::new();
        let mut leases_are_routed = false;
        loop {
            if !leases_are_routed {
                lease_routes = match self.route_leases(&table, &grouped).await? {
                    Ok(lease_routes) => lease_routes,
                    Err(place) => return Ok(rolled_back(id, Rollback::Lease { place })),
                };
            }
            match self.plan_messages(&table, &mut grouped).await {
                Ok(()) => {}
                Err(MessageError::RolledBack(index, why)) => {
                    return Ok(aborted(id, Aborted::Message(index, why)));
                }
                Err(MessageError::Failed(error)) => return Err(error.into()),
            }
            let queues = self.lanes.queues_for_push(&request.pushes).await?;
            let shares = partition_shares(&table, &grouped, &lease_routes, &queues);
            let (share, refusal) = match self.attempt(id, &grouped, &queues, &shares).await {
                Ok(replies) => {
                    let outcome = Ok(merge_replies(&grouped, &shares, replies));
                    return Ok(Transacted { id, outcome });
                }
                Err(AttemptError::State(why)) => return Ok(aborted(id, why)),
                Err(AttemptError::Failed(error)) => return Err(error),
                Err(AttemptError::Aborted) => (None, Refusal::BundlePending),
                Err(AttemptError::Refused(route, refusal)) => (shares.get(&route), refusal),
            };
            match share.and_then(|share| rollback(&grouped, share, refusal)) {
                // The lease may still be live in another partition, so the retry looks it up again.
                Some(Rollback::Lease { place }) if spans_partitions(&table, request, place) => {}
                Some(rollback) => return Ok(rolled_back(id, rollback)),
                None => {}
            }
            if !is_transient(refusal) || !retry.wait().await {
                return Err(refused(refusal).into());
            }
            grouped.in_order |= refusal == Refusal::BundlePending && !state.is_empty();
            leases_are_routed = !matches!(refusal, Refusal::BundleLeaseEnded { .. });
            if refusal == Refusal::QueueGone {
                // The queue was deleted meanwhile, and a push creates it again.
                self.lanes.router.catalog_up_to_date().await?;
            }
            id = self.new_transaction_id();
        }
    }

    async fn plan_messages(&self, table: &RouteTable, grouped: &mut Grouped<'_>) -> Result<(), MessageError> {
        if !grouped.state.messages.is_empty() {
            // The last attempt's plan must give up its room in the quotas first.
            grouped.messages = MessagePlan::default();
            grouped.messages = Box::pin(self.messages.plan(table, &grouped.state.messages)).await?;
        }
        Ok(())
    }

    /// For each required lease, the route to the partition that will check and hold it. The inner error is
    /// the index of a lease that has ended.
    ///
    /// A lease that spans partitions is looked up. If an ack uses it, it needs no route, because it is
    /// checked with that ack.
    async fn route_leases(
        &self,
        table: &RouteTable,
        grouped: &Grouped<'_>,
    ) -> Result<Result<Vec<Option<Route>>, usize>, RouteError> {
        let mut lease_routes = Vec::with_capacity(grouped.request.leases.len());
        for (index, lease) in grouped.request.leases.iter().enumerate() {
            let Ok(lease) = *lease else { return Ok(Err(index)) };
            let is_acked = || grouped.targets.iter().any(|target| target.lease == Some(lease));
            lease_routes.push(match only_route_of(table, lease) {
                Some(route) => Some(route),
                None if is_acked() => None,
                None => match self.lanes.find_live_lease(table, lease).await? {
                    Some(route) => Some(route),
                    None => return Ok(Err(index)),
                },
            });
        }
        Ok(Ok(lease_routes))
    }

    /// Runs the transaction once. Returns one result per share, in the order of `shares`.
    async fn attempt(
        &self,
        id: BundleId,
        grouped: &Grouped<'_>,
        queues: &Queues,
        shares: &Shares,
    ) -> Result<Vec<PartReply>, AttemptError> {
        if let [(&route, share)] = shares.iter().collect::<Vec<_>>()[..] {
            let part = grouped.part(share, queues, &self.lanes.keyring, None)?;
            return Ok(vec![self.send_part(route, part, grouped, share).await?]);
        }
        // Only the prepare step needs routes. A partition with a prepared part cannot be split, and the later
        // steps name no slot.
        let partitions: Vec<PartitionId> = shares.keys().map(|route| route.partition()).collect();
        let Some(&coordinator) = partitions.first() else {
            return Ok(Vec::new());
        };
        let _running = self.running.enter(id);
        let prepared = self.prepare(id, grouped, queues, shares).await;
        let mut replies = prepared.inspect_err(|_| self.abort_in_background(id, partitions.clone()))?;
        let participants: Vec<PartitionId> = partitions[1..].to_vec();
        let decided = match self.commit_coordinator(id, coordinator, &participants).await {
            Ok(bundled) => bundled,
            Err(error) => {
                let may_be_committed = matches!(&error, AttemptError::Failed(failed) if failed.error().class == ErrorClass::OutcomeUnknown);
                // After an unknown outcome only the coordinator may be told to abort. The participants follow
                // its decision.
                let to_abort = if may_be_committed {
                    vec![coordinator]
                } else {
                    partitions
                };
                self.abort_in_background(id, to_abort);
                return Err(error);
            }
        };
        let finished = join_all(
            participants
                .iter()
                .map(|partition| self.commit_participant(id, *partition)),
        )
        .await;
        for (reply, bundled) in replies.iter_mut().zip([Ok(decided)].into_iter().chain(finished)) {
            reply.bundled = Some(bundled?);
        }
        self.forget_in_background(id, coordinator);
        Ok(replies)
    }

    /// Has one partition apply or prepare its share.
    async fn send_part(
        &self,
        route: Route,
        part: TransactPart,
        grouped: &Grouped<'_>,
        share: &Share,
    ) -> Result<PartReply, AttemptError> {
        if !grouped.state.is_empty() {
            return Box::pin(self.send_with_state(route, part, grouped, share)).await;
        }
        let bundled = match self.lanes.router.at_route(route, part).await?.noted() {
            Reply::Bundled(bundled) => Some(bundled),
            Reply::BundlePrepared => None,
            Reply::Refused(refusal) => return Err(AttemptError::Refused(route, refusal)),
            reply => return Err(unexpected(&reply).into()),
        };
        Ok(PartReply {
            bundled,
            ..PartReply::default()
        })
    }
}

fn is_transient(refusal: Refusal) -> bool {
    matches!(
        refusal,
        Refusal::BundlePending
            | Refusal::PlanOutdated
            | Refusal::QueueGone
            | Refusal::BundleLeaseEnded { .. }
    )
}

/// The route to the partition that the lease names, unless that partition has been split.
fn only_route_of(table: &RouteTable, lease: LeaseId) -> Option<Route> {
    match table.family_routes(lease.partition())[..] {
        [only] => Some(only),
        _ => None,
    }
}

/// Whether the required lease at `index` may have lanes in several partitions.
fn spans_partitions(table: &RouteTable, request: &TransactRequest, index: usize) -> bool {
    let lease = request.leases[index].as_ref();
    lease.is_ok_and(|lease| only_route_of(table, *lease).is_none())
}

fn partition_shares(
    table: &RouteTable,
    grouped: &Grouped<'_>,
    lease_routes: &[Option<Route>],
    queues: &Queues,
) -> Shares {
    let of_messages = grouped.messages.shares.keys();
    let mut shares: Shares = of_messages.map(|route| (*route, Share::default())).collect();
    for (index, route) in lease_routes.iter().enumerate() {
        if let Some(route) = route {
            shares.entry(*route).or_default().leases.push(index);
        }
    }
    for (at, target) in grouped.targets.iter().enumerate() {
        let route = table.route(target.lane.slot());
        shares.entry(route).or_default().targets.push(at);
    }
    for (at, part) in grouped.lanes.iter().enumerate() {
        let route = table.route(Slot::of(queues[&part.queue].id, &part.lane));
        shares.entry(route).or_default().lanes.push(at);
    }
    for (at, op) in grouped.state.operations.iter().enumerate() {
        shares
            .entry(table.route(op.operation.key.slot()))
            .or_default()
            .operations
            .push(at);
    }
    if let Some(last) = shares.values_mut().rfind(|share| !share.operations.is_empty()) {
        last.has_last_keys = true;
    }
    for (at, (cursor_move, _)) in grouped.state.moves.iter().enumerate() {
        shares
            .entry(table.route(cursor_move.slot()))
            .or_default()
            .moves
            .push(at);
    }
    shares
}

/// Puts the partitions' results into request order.
fn merge_replies(grouped: &Grouped<'_>, shares: &Shares, replies: Vec<PartReply>) -> Committed {
    let mut acks = vec![AckedItem::Done; grouped.request.acks.len()];
    let mut pushes: Vec<Option<PushReply>> = vec![None; grouped.request.pushes.len()];
    let (mut results, mut settled, mut sent) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
    for ((route, share), reply) in shares.iter().zip(replies) {
        results.extend(share.operations.iter().zip(reply.results));
        settled.extend(share.moves.iter().zip(reply.settled));
        let Some(bundled) = reply.bundled else { continue };
        if let Some(messages) = grouped.messages.shares.get(route) {
            messages.collect(
                bundled.pushes.get(share.lanes.len()..).unwrap_or_default(),
                &mut sent,
            );
        }
        for (target, acked) in share.targets.iter().zip(bundled.acks) {
            for (index, item) in grouped.targets[*target].indexes.iter().zip(acked.items) {
                acks[*index] = item;
            }
        }
        for (lane, pushed) in share.lanes.iter().zip(bundled.pushes) {
            for (at, index) in grouped.lanes[*lane].indexes.iter().enumerate() {
                pushes[*index] = Some(push_reply(pushed.as_ref(), at));
            }
        }
    }
    let pushes = pushes.into_iter();
    Committed {
        results: results.into_values().collect(),
        settled: settled.into_values().collect(),
        sent,
        acks,
        pushes: pushes
            .map(|reply| reply.expect("each item is in one part"))
            .collect(),
    }
}

fn push_reply(pushed: Option<&LanePushed>, at: usize) -> PushReply {
    let Some(pushed) = pushed else {
        return PushReply::Refused(refused(Refusal::QueueGone));
    };
    let item = pushed.items[at];
    let position = Pushed {
        message_id: MessageId::new(item.wall, pushed.lane, item.offset),
        lane: pushed.lane,
        offset: item.offset,
    };
    if item.duplicate {
        PushReply::Duplicate(position)
    } else {
        PushReply::Queued(position)
    }
}

fn group_request<'a>(request: &'a TransactRequest, state: &'a StateRequest) -> Result<Grouped<'a>, Rollback> {
    let mut targets: Vec<Target> = Vec::new();
    let mut known: HashMap<(LaneId, &str), usize> = HashMap::new();
    for (place, item) in request.acks.iter().enumerate() {
        let refused = |outcome| Rollback::Ack { place, outcome };
        let lane = item.lane.map_err(|_| refused(AckOutcome::NotALaneId))?;
        let invalid_lease = || refused(AckOutcome::Applied(AckedItem::LeaseInvalid));
        let lease = item.lease_id.transpose().map_err(|_| invalid_lease())?;
        let at = *known.entry((lane, &item.group)).or_insert_with(|| {
            targets.push(Target {
                lane,
                group: Arc::clone(&item.group),
                lease,
                indexes: Vec::new(),
            });
            targets.len() - 1
        });
        let target = &mut targets[at];
        if lease.is_some() && target.lease.is_some() && lease != target.lease {
            // At most one lease on a lane and group is live.
            return Err(invalid_lease());
        }
        target.lease = target.lease.or(lease);
        target.indexes.push(place);
    }
    let named = request.leases.iter().filter_map(|lease| lease.as_ref().ok());
    let mut leases: Vec<LeaseId> = named
        .copied()
        .chain(targets.iter().filter_map(|target| target.lease))
        .collect();
    leases.sort_unstable();
    leases.dedup();
    Ok(Grouped {
        request,
        state,
        targets,
        lanes: push::group_by_lane(&request.pushes),
        messages: MessagePlan::default(),
        leases,
        has_acks: !request.acks.is_empty() || state.has_acks() || state.is_draining,
        in_order: false,
    })
}

impl Grouped<'_> {
    /// Builds the request for one partition. Payloads are encrypted by the queue's current settings, which
    /// may have changed since the last attempt.
    fn part(
        &self,
        share: &Share,
        queues: &Queues,
        keyring: &Keyring,
        prepare: Option<(BundleId, PartitionId)>,
    ) -> Result<TransactPart, RequestError> {
        let error = first_error(&self.request.acks);
        let acks = share.targets.iter().map(|at| {
            let target = &self.targets[*at];
            let items: Vec<&AckItem> = target
                .indexes
                .iter()
                .map(|index| &self.request.acks[*index])
                .collect();
            AckTarget::new(target.lane, &target.group, target.lease, &items, error)
        });
        let pushes = share.lanes.iter().map(|at| {
            let part = &self.lanes[*at];
            let row = &queues[&part.queue];
            let encrypted = row.settings.encryption_enabled || self.state.encrypts;
            let encrypted = encrypted.then(|| part.encrypted(&self.request.pushes, keyring));
            let encrypted = encrypted.transpose()?;
            let ids = part
                .indexes
                .iter()
                .map(|index| &*self.request.pushes[*index].transaction_id);
            Ok(push::push_ask(
                encrypted.as_ref().unwrap_or(part),
                None,
                Arc::clone(row),
                ids,
            ))
        });
        let leases = share
            .leases
            .iter()
            .filter_map(|index| self.request.leases[*index].ok());
        let named_leases = if share.targets.is_empty() {
            Vec::from_iter(self.has_acks.then_some(NO_SUCH_LEASE))
        } else {
            self.leases.clone()
        };
        Ok(TransactPart {
            prepare,
            leases: leases.collect(),
            named_leases,
            acks: acks.collect(),
            pushes: pushes.collect::<Result<_, RequestError>>()?,
        })
    }
}

/// The rollback to report if the request itself caused the refusal. Translates indexes in the share to those
/// in the request.
fn rollback(grouped: &Grouped<'_>, share: &Share, refusal: Refusal) -> Option<Rollback> {
    let at = |index: u32| usize::try_from(index).expect("32 bits fit an index");
    Some(match refusal {
        Refusal::BundleAckRefused { ack, item, why } => Rollback::Ack {
            place: grouped.targets[share.targets[at(ack)]].indexes[at(item)],
            outcome: AckOutcome::Applied(why),
        },
        Refusal::BundleLeaseEnded { lease } => Rollback::Lease {
            place: share.leases[at(lease)],
        },
        Refusal::BundleDuplicate { push, item } => Rollback::Duplicate {
            place: grouped.lanes[share.lanes[at(push)]].indexes[at(item)],
        },
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use laneway_core::ids::{CatalogVersion, QueueId};
    use laneway_core::settings::QueueSettings;
    use laneway_core::time::WallTime;

    use super::*;
    use crate::api::PushItem;
    use crate::options::EncryptionKey;

    #[test]
    fn each_attempt_encrypts_by_the_current_settings() {
        let request = TransactRequest {
            pushes: vec![PushItem {
                queue: "q".into(),
                lane: "a".into(),
                transaction_id: "".into(),
                trace_id: None,
                producer: None,
                payload: Bytes::from_static(b"\"secret\""),
            }],
            ..TransactRequest::default()
        };
        let state = StateRequest::default();
        let grouped = group_request(&request, &state).unwrap_or_else(|_| panic!("it has pushes only"));
        let share = Share {
            lanes: vec![0],
            ..Share::default()
        };
        let keyring = Keyring::new(&[EncryptionKey([7; 32])]);
        for encryption_enabled in [false, true] {
            let settings = QueueSettings {
                encryption_enabled,
                ..QueueSettings::implicit("q")
            };
            let row = QueueRow {
                id: QueueId(1),
                name: "q".to_owned(),
                version: CatalogVersion(1),
                settings,
                created: WallTime(1),
                listed: true,
            };
            let queues = Queues::from([("q".into(), Arc::new(row))]);
            let part = grouped.part(&share, &queues, &keyring, None).unwrap();
            let is_plain = part.pushes[0].block.windows(6).any(|bytes| bytes == b"secret");
            assert_eq!(is_plain, !encryption_enabled);
        }
    }
}
