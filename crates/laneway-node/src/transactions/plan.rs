//! Divides a transaction into parts, and maps the parts' replies back to the request. Every function here is
//! pure: it reads no clock, disk or network.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use laneway_core::ids::{LaneId, LeaseId, MessageId, Slot};
use laneway_core::reply::{AckedItem, Bundled, Pushed as LanePushed, Refusal};
use laneway_core::settings::QueueRow;

use super::request::{Committed, StateRequest, StateResult};
use crate::api::{AckOutcome, PushReply, Pushed, Rollback, TransactRequest};
use crate::lanes::push::{self, LanePart};
use crate::messages::transaction::MessagePlan;
use crate::routing::{Route, RouteTable, refused};

/// A request with its acks plan by lane and consumer group, and its pushes by lane.
pub(super) struct Plan<'a> {
    pub(super) request: &'a TransactRequest,
    pub(super) state: &'a StateRequest,
    pub(super) acks: Vec<LaneAcks>,
    pub(super) pushes: Vec<LanePart>,
    /// The acks and sends of message queues, as the current attempt has planned them.
    pub(super) messages: MessagePlan,
    /// Every lease that the request names. An ack without a lease uses the one of these that holds its lane.
    pub(super) leases: Vec<LeaseId>,
    /// It frees memory somewhere, so a full node admits all its parts.
    pub(super) has_acks: bool,
    /// After a conflict over keys, the parts are prepared one after another. Such transactions cannot
    /// deadlock, so they wait longer.
    pub(super) in_order: bool,
}

/// The acks of one lane and group.
pub(super) struct LaneAcks {
    pub(super) lane: LaneId,
    pub(super) group: Arc<str>,
    pub(super) lease: Option<LeaseId>,
    /// The acks' indexes in the request.
    pub(super) indexes: Vec<usize>,
}

/// All that a transaction does in one partition, as indexes into [`Plan`].
#[derive(Default)]
pub(super) struct Part {
    /// Indexes into `request.leases`.
    pub(super) leases: Vec<usize>,
    pub(super) acks: Vec<usize>,
    pub(super) pushes: Vec<usize>,
    /// Indexes into `state.operations`.
    pub(super) operations: Vec<usize>,
    /// Indexes into `state.moves`.
    pub(super) moves: Vec<usize>,
    /// No later partition has operations, so waiting for a key here cannot close a cycle.
    pub(super) has_last_keys: bool,
}

/// A partition's response to its part.
#[derive(Default)]
pub(super) struct PartReply {
    /// The results of its acks, pushes and sends. `None` if the part is only prepared, or only reads.
    pub(super) bundled: Option<Bundled>,
    /// One for each state operation.
    pub(super) results: Vec<StateResult>,
    /// How many messages each cursor move settled.
    pub(super) settled: Vec<u64>,
}

/// Sorted by partition, so the coordinator's part is the first.
pub(super) type Parts = BTreeMap<Route, Part>;

/// The lane queues that the transaction pushes to, by name.
pub(super) type Queues = HashMap<Arc<str>, Arc<QueueRow>>;

/// Groups the acks and pushes. Fails if an ack is malformed, or if two name different leases for one cursor.
pub(super) fn group_request<'a>(
    request: &'a TransactRequest,
    state: &'a StateRequest,
) -> Result<Plan<'a>, Rollback> {
    let mut acks: Vec<LaneAcks> = Vec::new();
    let mut known: HashMap<(LaneId, &str), usize> = HashMap::new();
    for (place, item) in request.acks.iter().enumerate() {
        let refused = |outcome| Rollback::Ack { place, outcome };
        let lane = item.lane.map_err(|_| refused(AckOutcome::NotALaneId))?;
        let invalid_lease = || refused(AckOutcome::Applied(AckedItem::LeaseInvalid));
        let lease = item.lease_id.transpose().map_err(|_| invalid_lease())?;
        let at = *known.entry((lane, &item.group)).or_insert_with(|| {
            acks.push(LaneAcks {
                lane,
                group: Arc::clone(&item.group),
                lease,
                indexes: Vec::new(),
            });
            acks.len() - 1
        });
        let target = &mut acks[at];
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
        .chain(acks.iter().filter_map(|target| target.lease))
        .collect();
    leases.sort_unstable();
    leases.dedup();
    Ok(Plan {
        request,
        state,
        acks,
        pushes: push::group_by_lane(&request.pushes),
        messages: MessagePlan::default(),
        leases,
        has_acks: !request.acks.is_empty() || state.has_acks() || state.is_draining,
        in_order: false,
    })
}

/// Divides the plan among the partitions. `lease_routes` has one item for each required lease.
pub(super) fn divide(
    table: &RouteTable,
    plan: &Plan<'_>,
    lease_routes: &[Option<Route>],
    queues: &Queues,
) -> Parts {
    let of_messages = plan.messages.by_route.keys();
    let mut parts: Parts = of_messages.map(|route| (*route, Part::default())).collect();
    for (index, route) in lease_routes.iter().enumerate() {
        if let Some(route) = route {
            parts.entry(*route).or_default().leases.push(index);
        }
    }
    for (at, target) in plan.acks.iter().enumerate() {
        let route = table.route(target.lane.slot());
        parts.entry(route).or_default().acks.push(at);
    }
    for (at, pushes) in plan.pushes.iter().enumerate() {
        let route = table.route(Slot::of(queues[&pushes.queue].id, &pushes.lane));
        parts.entry(route).or_default().pushes.push(at);
    }
    for (at, op) in plan.state.operations.iter().enumerate() {
        parts
            .entry(table.route(op.operation.key.slot()))
            .or_default()
            .operations
            .push(at);
    }
    if let Some(last) = parts.values_mut().rfind(|part| !part.operations.is_empty()) {
        last.has_last_keys = true;
    }
    for (at, (cursor_move, _)) in plan.state.moves.iter().enumerate() {
        parts
            .entry(table.route(cursor_move.slot()))
            .or_default()
            .moves
            .push(at);
    }
    parts
}

/// Puts the partitions' results into request order.
pub(super) fn merge_replies(plan: &Plan<'_>, parts: &Parts, replies: Vec<PartReply>) -> Committed {
    let mut acks = vec![AckedItem::Done; plan.request.acks.len()];
    let mut pushes: Vec<Option<PushReply>> = vec![None; plan.request.pushes.len()];
    let (mut results, mut settled, mut sent) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
    for ((route, part), reply) in parts.iter().zip(replies) {
        results.extend(part.operations.iter().zip(reply.results));
        settled.extend(part.moves.iter().zip(reply.settled));
        let Some(bundled) = reply.bundled else { continue };
        if let Some(messages) = plan.messages.by_route.get(route) {
            // The results of message queues follow those of the lanes.
            messages.collect(
                bundled.pushes.get(part.pushes.len()..).unwrap_or_default(),
                &mut sent,
            );
        }
        for (target, acked) in part.acks.iter().zip(bundled.acks) {
            for (index, item) in plan.acks[*target].indexes.iter().zip(acked.items) {
                acks[*index] = item;
            }
        }
        for (lane, pushed) in part.pushes.iter().zip(bundled.pushes) {
            for (at, index) in plan.pushes[*lane].indexes.iter().enumerate() {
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

/// The rollback to report if the request itself caused the refusal. Translates indexes in the part to those
/// in the request.
pub(super) fn rollback(plan: &Plan<'_>, part: &Part, refusal: Refusal) -> Option<Rollback> {
    let at = |index: u32| usize::try_from(index).expect("32 bits fit an index");
    Some(match refusal {
        Refusal::BundleAckRefused { ack, item, why } => Rollback::Ack {
            place: plan.acks[part.acks[at(ack)]].indexes[at(item)],
            outcome: AckOutcome::Applied(why),
        },
        Refusal::BundleLeaseEnded { lease } => Rollback::Lease {
            place: part.leases[at(lease)],
        },
        Refusal::BundleDuplicate { push, item } => Rollback::Duplicate {
            place: plan.pushes[part.pushes[at(push)]].indexes[at(item)],
        },
        _ => return None,
    })
}

/// Whether another attempt may succeed.
pub(super) fn is_transient(refusal: Refusal) -> bool {
    matches!(
        refusal,
        Refusal::BundlePending
            | Refusal::PlanOutdated
            | Refusal::QueueGone
            | Refusal::BundleLeaseEnded { .. }
    )
}

/// The route to the partition that the lease names, unless that partition has been split.
pub(super) fn only_route_of(table: &RouteTable, lease: LeaseId) -> Option<Route> {
    match table.family_routes(lease.partition())[..] {
        [only] => Some(only),
        _ => None,
    }
}

/// Whether the required lease at `index` may have lanes in several partitions.
pub(super) fn spans_partitions(table: &RouteTable, request: &TransactRequest, index: usize) -> bool {
    let lease = request.leases[index].as_ref();
    lease.is_ok_and(|lease| only_route_of(table, *lease).is_none())
}
