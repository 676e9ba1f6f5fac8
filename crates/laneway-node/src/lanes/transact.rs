//! Transactions: acks and pushes over any lanes, queues, groups and partitions, all or nothing.
//!
//! In one partition a transaction is one command. Over several, the lowest one decides: it prepares its part first, then the
//! others prepare theirs; it finishes first, which is the decision, then the others finish. Should this gateway die on the way,
//! the partitions end it by themselves ([`super::overdue`]).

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

/// A request, sorted.
struct Sorted<'a> {
    request: &'a TransactRequest,
    targets: Vec<Target>,
    lanes: Vec<LanePart>,
    /// Every lease that is named: an ack without one takes the one that its lane is under.
    leases: Vec<LeaseId>,
}

/// The acks of one (lane, group).
struct Target {
    lane: LaneId,
    group: Arc<str>,
    lease: Option<LeaseId>,
    /// Their places in the request.
    places: Vec<usize>,
}

/// What concerns one partition: places in [`Sorted`].
#[derive(Default)]
struct Share {
    /// In `request.leases`.
    leases: Vec<usize>,
    targets: Vec<usize>,
    lanes: Vec<usize>,
}

type Shares = BTreeMap<Route, Share>;
type Queues = HashMap<Arc<str>, Arc<QueueRow>>;

/// Why an attempt came to nothing.
enum Halt {
    /// What the machine of one partition said.
    Refused(Route, Refusal),
    /// It was dropped before it was decided.
    Dropped,
    Failed(RouteError),
}

impl From<RequestError> for Halt {
    fn from(error: RequestError) -> Self {
        Self::Failed(error.into())
    }
}

impl From<RouteError> for Halt {
    fn from(error: RouteError) -> Self {
        Self::Failed(error)
    }
}

impl Lanes {
    /// Acknowledges and pushes all that is asked for, or nothing.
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
        let sorted = match sort(request) {
            Ok(sorted) => sorted,
            Err(rollback) => return Ok(rolled_back(id, rollback)),
        };
        push::check_bytes(sorted.lanes.iter().map(LanePart::bytes).sum())?;
        let mut retry = RetryDeadline::new(&self.replicas.limits);
        let mut homes = Vec::new();
        let mut are_known = false;
        loop {
            if !are_known {
                homes = match self.homes(&table, &sorted).await? {
                    Ok(homes) => homes,
                    Err(place) => return Ok(rolled_back(id, Rollback::Lease { place })),
                };
            }
            let queues = self.queues_for_push(&request.pushes).await?;
            let shares = share_out(&table, &sorted, &homes, &queues);
            let (share, refusal) = match self.attempt(id, &sorted, &queues, &shares).await {
                Ok(bundled) => {
                    let outcome = put_together(&sorted, &shares, bundled);
                    return Ok(TransactReply { id, outcome });
                }
                Err(Halt::Failed(error)) => return Err(error),
                Err(Halt::Dropped) => (None, Refusal::BundlePending),
                Err(Halt::Refused(route, refusal)) => (shares.get(&route), refusal),
            };
            match share.and_then(|share| rollback(&sorted, share, refusal)) {
                // It may live on in another partition: the next look tells.
                Some(Rollback::Lease { place }) if is_spread(&table, request, place) => {}
                Some(rollback) => return Ok(rolled_back(id, rollback)),
                None => {}
            }
            let passes = matches!(
                refusal,
                Refusal::BundlePending
                    | Refusal::PlanOutdated
                    | Refusal::QueueGone
                    | Refusal::BundleLeaseEnded { .. }
            );
            if !passes || !retry.wait().await {
                return Err(refused(refusal).into());
            }
            are_known = !matches!(refusal, Refusal::BundleLeaseEnded { .. });
            if refusal == Refusal::QueueGone {
                // Deleted meanwhile: a push makes the queue anew.
                self.router.catalog_up_to_date().await?;
            }
            id = BundleId(rand::random());
        }
    }

    /// Where each required lease is to be checked and held, or the place of one that is over. One that spans partitions is looked up,
    /// unless an ack goes by it: that is checked with the ack.
    async fn homes(
        &self,
        table: &RouteTable,
        sorted: &Sorted<'_>,
    ) -> Result<Result<Vec<Option<Route>>, usize>, RouteError> {
        let mut homes = Vec::with_capacity(sorted.request.leases.len());
        for (place, lease) in sorted.request.leases.iter().enumerate() {
            let Ok(lease) = *lease else { return Ok(Err(place)) };
            let is_acked = || sorted.targets.iter().any(|target| target.lease == Some(lease));
            homes.push(match only_route_of(table, lease) {
                Some(route) => Some(route),
                None if is_acked() => None,
                None => match self.home_of(table, lease).await? {
                    Some(home) => Some(home),
                    None => return Ok(Err(place)),
                },
            });
        }
        Ok(Ok(homes))
    }

    async fn attempt(
        &self,
        id: BundleId,
        sorted: &Sorted<'_>,
        queues: &Queues,
        shares: &Shares,
    ) -> Result<Vec<Bundled>, Halt> {
        if let [(&route, share)] = shares.iter().collect::<Vec<_>>()[..] {
            let part = sorted.part(share, queues, &self.keyring, None)?;
            return match self.router.at_route(route, part).await?.noted() {
                Reply::Bundled(bundled) => Ok(vec![bundled]),
                Reply::Refused(refusal) => Err(Halt::Refused(route, refusal)),
                reply => Err(unexpected(&reply).into()),
            };
        }
        // Only the prepare step needs routes. A partition with a prepared part cannot be split, and the later steps name no slot.
        let partitions: Vec<PartitionId> = shares.keys().map(|route| route.partition()).collect();
        let Some(&decider) = partitions.first() else {
            return Ok(Vec::new());
        };
        if let Err(halt) = self.prepare(id, sorted, queues, shares).await {
            self.drop_bundle(id, partitions);
            return Err(halt);
        }
        let others: Vec<PartitionId> = partitions[1..].to_vec();
        let decided = match self.decide(id, decider, &others).await {
            Ok(bundled) => bundled,
            Err(halt) => {
                let is_open =
                    matches!(&halt, Halt::Failed(error) if error.error().class == ErrorClass::OutcomeUnknown);
                // The others go by what it says.
                let told = if is_open { vec![decider] } else { partitions };
                self.drop_bundle(id, told);
                return Err(halt);
            }
        };
        let finished = join_all(others.iter().map(|partition| self.finish(id, *partition))).await;
        let mut bundled = vec![decided];
        for part in finished {
            bundled.push(part?);
        }
        self.forget_bundle(id, decider);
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

/// Whether a required lease spans partitions.
fn is_spread(table: &RouteTable, request: &TransactRequest, place: usize) -> bool {
    let lease = request.leases[place].as_ref();
    lease.is_ok_and(|lease| only_route_of(table, *lease).is_none())
}

fn share_out(table: &RouteTable, sorted: &Sorted<'_>, homes: &[Option<Route>], queues: &Queues) -> Shares {
    let mut shares = Shares::new();
    for (place, home) in homes.iter().enumerate() {
        if let Some(route) = home {
            shares.entry(*route).or_default().leases.push(place);
        }
    }
    for (at, target) in sorted.targets.iter().enumerate() {
        let route = table.route(target.lane.slot());
        shares.entry(route).or_default().targets.push(at);
    }
    for (at, part) in sorted.lanes.iter().enumerate() {
        let route = table.route(Slot::of(queues[&part.queue].id, &part.lane));
        shares.entry(route).or_default().lanes.push(at);
    }
    shares
}

fn put_together(sorted: &Sorted<'_>, shares: &Shares, bundled: Vec<Bundled>) -> TransactOutcome {
    let mut acks = vec![AckedItem::Done; sorted.request.acks.len()];
    let mut pushes: Vec<Option<PushReply>> = vec![None; sorted.request.pushes.len()];
    for (share, bundled) in shares.values().zip(bundled) {
        for (target, acked) in share.targets.iter().zip(bundled.acks) {
            for (place, item) in sorted.targets[*target].places.iter().zip(acked.items) {
                acks[*place] = item;
            }
        }
        for (lane, pushed) in share.lanes.iter().zip(bundled.pushes) {
            for (at, place) in sorted.lanes[*lane].places.iter().enumerate() {
                pushes[*place] = Some(push_reply(pushed.as_ref(), at));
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

fn sort(request: &TransactRequest) -> Result<Sorted<'_>, Rollback> {
    let mut targets: Vec<Target> = Vec::new();
    let mut known: HashMap<(LaneId, &str), usize> = HashMap::new();
    for (place, item) in request.acks.iter().enumerate() {
        let refused = |outcome| Rollback::Ack { place, outcome };
        let lane = item.lane.map_err(|_| refused(AckOutcome::NotALaneId))?;
        let dead = || refused(AckOutcome::Applied(AckedItem::LeaseInvalid));
        let lease = item.lease_id.transpose().map_err(|_| dead())?;
        let at = *known.entry((lane, &item.group)).or_insert_with(|| {
            targets.push(Target {
                lane,
                group: Arc::clone(&item.group),
                lease,
                places: Vec::new(),
            });
            targets.len() - 1
        });
        let target = &mut targets[at];
        if lease.is_some() && target.lease.is_some() && lease != target.lease {
            // At most one of them can live.
            return Err(dead());
        }
        target.lease = target.lease.or(lease);
        target.places.push(place);
    }
    let named = request.leases.iter().filter_map(|lease| lease.as_ref().ok());
    let mut leases: Vec<LeaseId> = named
        .copied()
        .chain(targets.iter().filter_map(|target| target.lease))
        .collect();
    leases.sort_unstable();
    leases.dedup();
    Ok(Sorted {
        request,
        targets,
        lanes: push::split(&request.pushes),
        leases,
    })
}

impl Sorted<'_> {
    /// Payloads are encrypted by what the queue says now: that may have changed since the last attempt.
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
                .places
                .iter()
                .map(|place| &self.request.acks[*place])
                .collect();
            AckTarget::new(target.lane, &target.group, target.lease, &items, error)
        });
        let pushes = share.lanes.iter().map(|at| {
            let part = &self.lanes[*at];
            let row = &queues[&part.queue];
            let sealed = row.settings.encryption_enabled;
            let sealed = sealed.then(|| part.sealed(&self.request.pushes, keyring));
            let sealed = sealed.transpose()?;
            let ids = part
                .places
                .iter()
                .map(|place| &*self.request.pushes[*place].transaction_id);
            Ok(push::push_ask(
                sealed.as_ref().unwrap_or(part),
                None,
                Arc::clone(row),
                ids,
            ))
        });
        let leases = share
            .leases
            .iter()
            .filter_map(|place| self.request.leases[*place].ok());
        Ok(TransactPart {
            prepare,
            leases: leases.collect(),
            named_leases: self.leases.clone(),
            acks: acks.collect(),
            pushes: pushes.collect::<Result<_, RequestError>>()?,
        })
    }
}

/// What the client did wrong, if it is that.
fn rollback(sorted: &Sorted<'_>, share: &Share, refusal: Refusal) -> Option<Rollback> {
    let at = |place: u32| usize::try_from(place).expect("32 bits fit an index");
    Some(match refusal {
        Refusal::BundleAckRefused { ack, item, why } => Rollback::Ack {
            place: sorted.targets[share.targets[at(ack)]].places[at(item)],
            outcome: AckOutcome::Applied(why),
        },
        Refusal::BundleLeaseEnded { lease } => Rollback::Lease {
            place: share.leases[at(lease)],
        },
        Refusal::BundleDuplicate { push, item } => Rollback::Duplicate {
            place: sorted.lanes[share.lanes[at(push)]].places[at(item)],
        },
        _ => return None,
    })
}

/// What a transaction asks of one partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct TransactPart {
    /// Its id and who decides, when it concerns other partitions too.
    prepare: Option<(BundleId, PartitionId)>,
    leases: Vec<LeaseId>,
    /// Those of the whole transaction: an ack without one may go by any of them.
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
        // Before, it may not know messages that an earlier leader has handed out.
        partition.until_serving().await?;
        let mut acks = Vec::with_capacity(self.acks.len());
        for mut target in self.acks {
            if target.lease.is_none() {
                target.lease = lease_of(partition, &target, &self.named_leases).await?;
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

/// The lease that the target's lane is under, if the transaction names it; else any that it names, which the machine then refuses: it may
/// have ended on this lane alone, and whoever has the messages now must not find them settled.
async fn lease_of(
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
    fn each_attempt_encrypts_by_what_the_queue_says_then() {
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
        let sorted = sort(&request).unwrap_or_else(|_| panic!("it has pushes only"));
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
            let part = sorted.part(&share, &queues, &keyring, None).unwrap();
            let is_plain = part.pushes[0].block.windows(6).any(|bytes| bytes == b"secret");
            assert_eq!(is_plain, !encryption_enabled);
        }
    }
}
