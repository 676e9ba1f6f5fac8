//! Transactions: acks and pushes over any lanes, queues, groups and partitions, applied atomically. The state machine calls
//! a transaction a bundle.
//!
//! Within one partition, a transaction is one command. Over several it is a two-phase commit, whose coordinator is the
//! partition with the lowest id. The coordinator prepares first, then the participants do. The coordinator's commit is the
//! decision, and the participants commit after it. If this gateway dies on the way, the partitions finish the transaction
//! themselves ([`super::overdue`]).

mod steps;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use laneway_core::ids::{BundleId, LaneId, LeaseId, MessageId, PartitionId, Slot};
use laneway_core::reply::{AckedItem, Bundled, Pushed as LanePushed, Refusal, Reply};
use laneway_core::settings::QueueRow;
use laneway_replica::Replicas;
use laneway_replica::partition::{Ask, BundleAsk, PartitionHandle, PushAsk};
use laneway_replica::position::At;
use serde::{Deserialize, Serialize};

use super::Lanes;
use super::ack::{AckTarget, NO_SUCH_LEASE};
use super::nack::first_error;
use super::push::{self, LanePart};
use crate::api::{
    AckItem, AckOutcome, ErrorClass, PushReply, Pushed, QUEUE_MODE_GROUP, RequestError, Rollback,
    TransactOutcome, TransactReply, TransactRequest,
};
use crate::encryption::Keyring;
use crate::routing::{AtLeader, RetryDeadline, Route, RouteError, RouteTable, refused, unexpected};

/// A request with its acks grouped by lane and consumer group, and its pushes by lane.
struct Grouped<'a> {
    request: &'a TransactRequest,
    targets: Vec<Target>,
    lanes: Vec<LanePart>,
    /// Every lease that the request names. An ack without a lease uses the one of these that holds its lane.
    leases: Vec<LeaseId>,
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
}

type Shares = BTreeMap<Route, Share>;
type Queues = HashMap<Arc<str>, Arc<QueueRow>>;

/// Why an attempt failed.
enum AttemptError {
    /// One partition's state machine rejected its part.
    Refused(Route, Refusal),
    /// The transaction was aborted before the coordinator could commit it.
    Aborted,
    Failed(RouteError),
}

impl From<RequestError> for AttemptError {
    fn from(error: RequestError) -> Self {
        Self::Failed(error.into())
    }
}

impl From<RouteError> for AttemptError {
    fn from(error: RouteError) -> Self {
        Self::Failed(error)
    }
}

impl Lanes {
    /// Applies all acks and pushes of the request, or none.
    pub(crate) async fn transact(&self, request: TransactRequest) -> Result<TransactReply, RequestError> {
        self.check_ack_items(request.acks.len())?;
        for item in &request.pushes {
            self.check_names(&item.queue, &[&item.lane, QUEUE_MODE_GROUP])?;
            self.check_transaction_id(&item.transaction_id)?;
        }
        if !request.pushes.is_empty() {
            self.router.check_gateway_disk()?;
        }
        let newest = request
            .leases
            .iter()
            .flatten()
            .map(|lease| lease.partition())
            .filter(|id| *id != PartitionId::CATALOG)
            .max();
        if let Some(partition) = newest {
            self.router.discover(partition).await?;
        }
        self.router
            .routed(|table| self.transact_routed(table, &request))
            .await
    }

    async fn transact_routed(
        &self,
        table: RouteTable,
        request: &TransactRequest,
    ) -> Result<TransactReply, RouteError> {
        let mut id = BundleId(rand::random());
        let rolled_back = |id, rollback| TransactReply {
            id,
            outcome: TransactOutcome::RolledBack(rollback),
        };
        let grouped = match group_request(request) {
            Ok(grouped) => grouped,
            Err(rollback) => return Ok(rolled_back(id, rollback)),
        };
        push::check_bytes(grouped.lanes.iter().map(LanePart::bytes).sum())?;
        let mut retry = RetryDeadline::new(&self.replicas.limits);
        let mut lease_routes = Vec::new();
        let mut leases_are_routed = false;
        loop {
            if !leases_are_routed {
                lease_routes = match self.route_leases(&table, &grouped).await? {
                    Ok(lease_routes) => lease_routes,
                    Err(place) => return Ok(rolled_back(id, Rollback::Lease { place })),
                };
            }
            let queues = self.queues_for_push(&request.pushes).await?;
            let shares = partition_shares(&table, &grouped, &lease_routes, &queues);
            let (share, refusal) = match self.attempt(id, &grouped, &queues, &shares).await {
                Ok(bundled) => {
                    let outcome = merge_replies(&grouped, &shares, bundled);
                    return Ok(TransactReply { id, outcome });
                }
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
            let is_transient = matches!(
                refusal,
                Refusal::BundlePending
                    | Refusal::PlanOutdated
                    | Refusal::QueueGone
                    | Refusal::BundleLeaseEnded { .. }
            );
            if !is_transient || !retry.wait().await {
                return Err(refused(refusal).into());
            }
            leases_are_routed = !matches!(refusal, Refusal::BundleLeaseEnded { .. });
            if refusal == Refusal::QueueGone {
                // The queue was deleted meanwhile, and a push creates it again.
                self.router.catalog_up_to_date().await?;
            }
            id = BundleId(rand::random());
        }
    }

    /// For each required lease, the route to the partition that will check and hold it. The inner error is the index of a
    /// lease that has ended.
    ///
    /// A lease that spans partitions is looked up. If an ack uses it, it needs no route, because it is checked with that
    /// ack.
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
                None => match self.find_live_lease(table, lease).await? {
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
    ) -> Result<Vec<Bundled>, AttemptError> {
        if let [(&route, share)] = shares.iter().collect::<Vec<_>>()[..] {
            let part = grouped.part(share, queues, &self.keyring, None)?;
            return match self.router.at_route(route, part).await?.noted() {
                Reply::Bundled(bundled) => Ok(vec![bundled]),
                Reply::Refused(refusal) => Err(AttemptError::Refused(route, refusal)),
                reply => Err(unexpected(&reply).into()),
            };
        }
        // Only the prepare step needs routes. A partition with a prepared part cannot be split, and the later steps name no slot.
        let partitions: Vec<PartitionId> = shares.keys().map(|route| route.partition()).collect();
        let Some(&coordinator) = partitions.first() else {
            return Ok(Vec::new());
        };
        if let Err(error) = self.prepare(id, grouped, queues, shares).await {
            self.abort_in_background(id, partitions);
            return Err(error);
        }
        let participants: Vec<PartitionId> = partitions[1..].to_vec();
        let decided = match self.commit_coordinator(id, coordinator, &participants).await {
            Ok(bundled) => bundled,
            Err(error) => {
                let may_be_committed = matches!(&error, AttemptError::Failed(failed) if failed.error().class == ErrorClass::OutcomeUnknown);
                // After an unknown outcome only the coordinator may be told to abort. The participants follow its decision.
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
        let mut bundled = vec![decided];
        for part in finished {
            bundled.push(part?);
        }
        self.forget_in_background(id, coordinator);
        Ok(bundled)
    }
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
    let mut shares = Shares::new();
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
    shares
}

/// Puts the partitions' results into request order.
fn merge_replies(grouped: &Grouped<'_>, shares: &Shares, bundled: Vec<Bundled>) -> TransactOutcome {
    let mut acks = vec![AckedItem::Done; grouped.request.acks.len()];
    let mut pushes: Vec<Option<PushReply>> = vec![None; grouped.request.pushes.len()];
    for (share, bundled) in shares.values().zip(bundled) {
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
    TransactOutcome::Committed {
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

fn group_request(request: &TransactRequest) -> Result<Grouped<'_>, Rollback> {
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
        targets,
        lanes: push::group_by_lane(&request.pushes),
        leases,
    })
}

impl Grouped<'_> {
    /// Builds the request for one partition. Payloads are encrypted by the queue's current settings, which may have changed
    /// since the last attempt.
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
            let encrypted = row.settings.encryption_enabled;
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
        Ok(TransactPart {
            prepare,
            leases: leases.collect(),
            named_leases: self.leases.clone(),
            acks: acks.collect(),
            pushes: pushes.collect::<Result<_, RequestError>>()?,
        })
    }
}

/// The rollback to report if the request itself caused the refusal. Translates indexes in the share to those in the
/// request.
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

/// What a transaction asks of one partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct TransactPart {
    /// The transaction's id and coordinator, if it spans partitions. The part is then only prepared.
    prepare: Option<(BundleId, PartitionId)>,
    leases: Vec<LeaseId>,
    /// The leases of the whole transaction. An ack without a lease may use any of them.
    named_leases: Vec<LeaseId>,
    acks: Vec<AckTarget>,
    pushes: Vec<PushAsk>,
}

impl AtLeader for TransactPart {
    const WRITES: bool = true;
    type Answer = At<Reply>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<At<Reply>, RequestError> {
        if !self.pushes.is_empty() {
            replicas.check_disk()?;
        }
        let partition = replicas.own_partition(group)?;
        // Until a new leader is serving, it may not know messages that the previous leader delivered.
        partition.until_serving().await?;
        let mut acks = Vec::with_capacity(self.acks.len());
        for mut target in self.acks {
            if target.lease.is_none() {
                target.lease = implied_lease(partition, &target, &self.named_leases).await?;
            }
            let (ack, context, _) = target.resolve(replicas, partition).await?;
            acks.push((ack, context.unwrap_or_default()));
        }
        let ask = BundleAsk {
            prepare: self.prepare,
            leases: self.leases,
            acks,
            pushes: self.pushes,
        };
        let bytes = ask.bytes();
        push::check_bytes(bytes)?;
        partition.ask(Ask::Bundle(ask), bytes).await
    }

    fn take_payload(&mut self) -> Vec<Bytes> {
        self.pushes.iter_mut().flat_map(AtLeader::take_payload).collect()
    }

    fn set_payload(&mut self, mut payload: Bytes) -> bool {
        self.pushes.iter_mut().all(|push| {
            let bytes: usize = push.items.iter().map(|item| item.frame_bytes as usize).sum();
            bytes <= payload.len() && push.set_payload(payload.split_to(bytes))
        }) && payload.is_empty()
    }
}

/// Chooses the lease for acks that name none: the one that holds their lane, if the transaction names it. Otherwise it
/// returns another named lease, which the state machine rejects. That lease may have ended on this lane alone, and the ack
/// must not settle messages that another consumer now holds.
async fn implied_lease(
    partition: &Arc<PartitionHandle>,
    target: &AckTarget,
    named: &[LeaseId],
) -> Result<Option<LeaseId>, RequestError> {
    match named {
        [] if !target.is_nack() => return Ok(None),
        [only] => return Ok(Some(*only)),
        _ => {}
    }
    let (lane, group) = (target.lane, Arc::clone(&target.group));
    let lease = partition
        .look(move |running| running.machine.group(lane, &group)?.lease)
        .await?;
    let lease = lease.map(|lease| lease.id);
    Ok(Some(match named.first() {
        Some(first) => lease.filter(|id| named.contains(id)).unwrap_or(*first),
        // Without a live lease, the transaction would commit and ignore the failure.
        None => lease.unwrap_or(NO_SUCH_LEASE),
    }))
}

#[cfg(test)]
mod tests {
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
        let grouped = group_request(&request).unwrap_or_else(|_| panic!("it has pushes only"));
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
