//! Transactions: each part is first tried on a copy of its lane.

use laneway_core::command::{
    Ack, Bundle, FinishBundle, NackContext, PrepareBundle, Push, PushItem, RequestKey,
};
use laneway_core::ids::{BundleId, LaneId, LeaseId, QueueId};
use laneway_core::reply::{Acked, AckedItem, BundleEnd, Bundled, Refusal, Reply};
use laneway_core::time::LeaseTime;

use super::messages::Lockstep;
use super::push::plan_holds;
use super::{Answer, Lease, Model};

/// What a prepared part takes of its room beside its messages.
const PART_BYTES: u64 = 1024;

/// The deadline of what a transaction holds.
pub(super) const HELD: LeaseTime = LeaseTime(u64::MAX);

/// A transaction over several partitions that is not finished here.
#[derive(Clone, Debug)]
pub(super) struct Open {
    id: BundleId,
    /// `None` once this partition has decided for it.
    part: Option<Part>,
}

#[derive(Clone, Debug)]
struct Part {
    bundle: Bundle,
    contexts: Vec<NackContext>,
    payload_bytes: usize,
    held: Vec<Held>,
}

#[derive(Clone, Debug)]
struct Held {
    lane: LaneId,
    group: String,
    /// As it was.
    lease: Option<Lease>,
}

impl Model {
    pub(super) fn bundle(&mut self, bundle: Bundle, contexts: &[NackContext]) -> Answer {
        self.take_riders(&bundle);
        self.check_bundle(&bundle, false)?;
        Ok(Reply::Bundled(self.do_bundle(bundle, contexts, 0, &[])))
    }

    pub(super) fn prepare_bundle(&mut self, prepare: PrepareBundle, contexts: Vec<NackContext>) -> Answer {
        self.take_riders(&prepare.bundle);
        self.check_prepare(&prepare, false)?;
        self.hold_part(prepare, contexts);
        Ok(Reply::BundlePrepared)
    }

    pub(super) fn check_prepare(
        &self,
        prepare: &PrepareBundle,
        drops_duplicates: bool,
    ) -> Result<(), Refusal> {
        let parts = self.open.iter().filter_map(|open| open.part.as_ref());
        let taken: u64 = parts.map(|part| part.payload_bytes as u64 + PART_BYTES).sum();
        let wanted = taken + prepare.payload.len() as u64 + PART_BYTES;
        if taken > 0 && wanted > self.limits.prepared_bytes_max {
            return Err(Refusal::BundlesFull);
        }
        if self.open.iter().any(|open| open.id == prepare.id) {
            return Err(Refusal::PlanOutdated);
        }
        self.check_bundle(&prepare.bundle, drops_duplicates)
    }

    pub(super) fn hold_part(&mut self, prepare: PrepareBundle, contexts: Vec<NackContext>) {
        let mut wanted = self.under(&prepare.bundle.leases);
        let acked = prepare.bundle.acks.iter();
        wanted.extend(acked.map(|ack| (ack.lane, ack.group.clone())));
        let mut held = Vec::new();
        for (lane, group) in wanted {
            if !self.is_held(lane, &group) {
                held.push(self.hold(prepare.id, lane, group));
            }
        }
        self.open.push(Open {
            id: prepare.id,
            part: Some(Part {
                bundle: prepare.bundle,
                contexts,
                payload_bytes: prepare.payload.len(),
                held,
            }),
        });
    }

    pub(super) fn finish_bundle(&mut self, finish: &FinishBundle) -> Answer {
        self.finish_with(finish, None)
    }

    pub(super) fn finish_with(&mut self, finish: &FinishBundle, queues: Option<&mut Lockstep>) -> Answer {
        let key = RequestKey {
            id: format!("transaction {}", finish.id),
            part: 0,
            content: 0,
        };
        if let Some(reply) = self.answer_kept_for(Some(&key)) {
            return Ok(reply);
        }
        let Some(at) = self.open.iter().position(|open| open.id == finish.id) else {
            return Ok(Reply::BundleFinished(BundleEnd::Unknown));
        };
        let Some(part) = self.open[at].part.clone() else {
            return Ok(Reply::BundleFinished(BundleEnd::Committed(None)));
        };
        if finish.commit && finish.block.bytes as usize != part.payload_bytes {
            return Err(Refusal::PlanOutdated);
        }
        self.open.remove(at);
        let mut gone = Vec::new();
        for held in part.held {
            if !self.let_go(finish, &held) {
                gone.push((held.lane, held.group));
            }
        }
        let (sent, changes) = queues
            .map(|queues| queues.finish(finish.id, finish.commit))
            .unwrap_or_default();
        let end = if finish.commit {
            if !finish.others.is_empty() {
                let id = finish.id;
                self.open.push(Open { id, part: None });
            }
            let mut bundled = self.do_bundle(part.bundle, &part.contexts, finish.block.at, &gone);
            bundled.pushes.extend(sent);
            self.changes.extend(changes);
            BundleEnd::Committed(Some(bundled))
        } else {
            BundleEnd::Aborted
        };
        self.finish_state(finish);
        let reply = Reply::BundleFinished(end);
        self.keep_answer(Some(key), &reply);
        Ok(reply)
    }

    pub(super) fn forget_bundle(&mut self, id: BundleId) -> Reply {
        self.open.retain(|open| open.id != id || open.part.is_some());
        Reply::BundleForgotten
    }

    pub(super) fn has_prepared_part(&self) -> bool {
        self.open.iter().any(|open| open.part.is_some())
    }

    pub(super) fn has_prepared_push(&self, queue: QueueId, lane: &str) -> bool {
        let parts = self.open.iter().filter_map(|open| open.part.as_ref());
        parts
            .flat_map(|part| &part.bundle.pushes)
            .any(|push| push.queue == queue && push.lane == lane)
    }

    pub(super) fn take_riders(&mut self, bundle: &Bundle) {
        for push in &bundle.pushes {
            if let Some(row) = push.rider.clone() {
                self.take_row(row);
            }
        }
    }

    /// Every (lane, group) under one of the leases.
    pub(super) fn under(&self, leases: &[LeaseId]) -> Vec<(LaneId, String)> {
        let mut found = Vec::new();
        for lane in self.lanes.iter().filter(|lane| self.is_live(lane.queue)) {
            for group in &lane.groups {
                let live = group.live_lease(self.stamps.lease);
                if live.is_some_and(|lease| leases.contains(&lease.id)) {
                    found.push((lane.id, group.name.clone()));
                }
            }
        }
        found
    }

    pub(super) fn is_held(&self, lane: LaneId, group: &str) -> bool {
        let lane = self.lane_at(lane).map(|at| &self.lanes[at]);
        let group = lane.and_then(|lane| lane.groups.iter().find(|at| at.name == group));
        group.is_some_and(|group| group.lease.is_some_and(|lease| lease.deadline == HELD))
    }

    pub(super) fn check_bundle(&self, bundle: &Bundle, drops_duplicates: bool) -> Result<(), Refusal> {
        for (at, lease) in (0..).zip(&bundle.leases) {
            let under = self.under(&[*lease]);
            if under.is_empty() {
                return Err(Refusal::BundleLeaseEnded { lease: at });
            }
            if under.iter().any(|(lane, group)| self.is_held(*lane, group)) {
                return Err(Refusal::BundlePending);
            }
        }
        for (at, ack) in (0..).zip(&bundle.acks) {
            let refused = |item, why| Refusal::BundleAckRefused { ack: at, item, why };
            let mut earlier = bundle.acks[..at as usize].iter();
            if earlier.any(|one| one.lane == ack.lane && one.group == ack.group) {
                return Err(refused(0, AckedItem::LeaseInvalid));
            }
            if self.is_held(ack.lane, &ack.group) {
                return Err(Refusal::BundlePending);
            }
            let items = self.try_ack(ack).items;
            let accepted = |item: &AckedItem| {
                matches!(item, AckedItem::Done | AckedItem::DeadLettered | AckedItem::Noop)
            };
            if let Some((item, why)) = (0..).zip(items).find(|(_, item)| !accepted(item)) {
                return Err(refused(item, why));
            }
        }
        self.check_pushes(&bundle.pushes, drops_duplicates)
    }

    /// What an ack would be answered, by a machine that knows no more than its lane.
    fn try_ack(&self, ack: &Ack) -> Acked {
        let mut alone = Self::new(self.partition, self.limits);
        alone.stamps = self.stamps;
        if let Some(at) = self.lane_at(ack.lane) {
            let lane = self.lanes[at].clone();
            alone.queues = self.queue(lane.queue).cloned().into_iter().collect();
            alone.lanes = vec![lane];
        }
        alone.ack(ack.clone(), None)
    }

    fn check_pushes(&self, pushes: &[Push], drops_duplicates: bool) -> Result<(), Refusal> {
        let mut born = 0;
        for (at, push) in (0..).zip(pushes) {
            if !self.is_live(push.queue) {
                return Err(Refusal::QueueGone);
            }
            let lane = self.lane_named(push.queue, &push.lane);
            let tail = self.next_offset(push.queue, &push.lane);
            if push.items.is_empty() || !plan_holds(&push.items, tail) {
                return Err(Refusal::PlanOutdated);
            }
            let stored = |item: &PushItem| !drops_duplicates && matches!(item, PushItem::DuplicateOf { .. });
            if let Some((item, _)) = (0..).zip(&push.items).find(|(_, item)| stored(item)) {
                return Err(Refusal::BundleDuplicate { push: at, item });
            }
            born += usize::from(lane.is_none());
            if lane.is_none() && self.lanes.len() + born > self.limits.lanes_max {
                return Err(Refusal::LanesFull);
            }
        }
        Ok(())
    }

    pub(super) fn do_bundle(
        &mut self,
        bundle: Bundle,
        contexts: &[NackContext],
        payload_at: u32,
        gone: &[(LaneId, String)],
    ) -> Bundled {
        let mut acks = Vec::new();
        for (at, ack) in bundle.acks.into_iter().enumerate() {
            let is_gone = gone
                .iter()
                .any(|(lane, group)| *lane == ack.lane && *group == ack.group);
            acks.push(if is_gone {
                Acked {
                    items: ack.items.iter().map(|_| AckedItem::Done).collect(),
                    lease_released: true,
                }
            } else {
                self.ack(ack, contexts.get(at))
            });
        }
        // There was room when it was checked.
        let lanes_max = std::mem::replace(&mut self.limits.lanes_max, usize::MAX);
        let mut pushes = Vec::new();
        for mut push in bundle.pushes {
            push.rider = None;
            push.block.at += payload_at;
            pushes.push(match self.push(push) {
                Ok(Reply::Pushed(pushed)) => Some(pushed),
                _ => None,
            });
        }
        self.limits.lanes_max = lanes_max;
        Bundled { acks, pushes }
    }

    fn hold(&mut self, id: BundleId, lane: LaneId, group: String) -> Held {
        let now = self.stamps.lease;
        let lane_at = self.lane_at(lane).expect("it was checked");
        let row = &self.lanes[lane_at];
        let tail = row.tail();
        let named = |at: &super::Group| at.name == group;
        let group_at = row.groups.iter().position(named).expect("it was checked");
        let lease = row.groups[group_at].live_lease(now);
        if lease.is_none() {
            self.lapse(lane_at, group_at);
        }
        let state = &mut self.lanes[lane_at].groups[group_at];
        state.lease = Some(Lease {
            id: lease.map_or(LeaseId(id.0), |lease| lease.id),
            batch_end: lease.map_or(tail, |lease| lease.batch_end),
            deadline: HELD,
        });
        self.update_ready(lane_at, group_at);
        Held { lane, group, lease }
    }

    /// False when what was held is gone.
    fn let_go(&mut self, finish: &FinishBundle, held: &Held) -> bool {
        let ours = held.lease.map_or(LeaseId(finish.id.0), |lease| lease.id);
        let Some(lane_at) = self.lane_at(held.lane) else {
            return false;
        };
        let mut groups = self.lanes[lane_at].groups.iter();
        let is_ours = |group: &super::Group| {
            let lease = group
                .lease
                .filter(|lease| lease.deadline == HELD && lease.id == ours);
            group.name == held.group && lease.is_some()
        };
        let Some(group_at) = groups.position(is_ours) else {
            return false;
        };
        let mut lease = held.lease;
        if let Some(lease) = &mut lease
            && finish.commit
        {
            lease.deadline = lease.deadline.max(self.stamps.lease.plus_ms(1));
        }
        self.lanes[lane_at].groups[group_at].lease = lease;
        self.update_ready(lane_at, group_at);
        true
    }

    /// Lengthens what a held lease will be again if its transaction is dropped.
    pub(super) fn extend_held(&mut self, lane: LaneId, group: &str, wanted: LeaseTime) -> LeaseTime {
        let parts = self.open.iter_mut().filter_map(|open| open.part.as_mut());
        let mut held = parts.flat_map(|part| &mut part.held);
        let held = held.find(|held| held.lane == lane && held.group == group);
        let Some(lease) = held.and_then(|held| held.lease.as_mut()) else {
            return wanted;
        };
        lease.deadline = lease.deadline.max(wanted);
        lease.deadline
    }
}
