//! One partition's part of a transaction. The stored types call a part a `Bundle`, and its coordinator the
//! `decider`. `docs/internals/transactions.md` describes the protocol.
//!
//! A transaction's only part is checked and committed in one command. Otherwise each part is checked and
//! *holds* what it depends on, so that a later commit cannot fail. On a held lane and group, the lease does
//! not expire, other acks and seeks must retry, and retention stops. The pushes' transaction ids are
//! reserved. Deleting a queue or group does not wait: the part then counts as committed just before that.

use std::collections::BTreeSet;

use super::PartitionMachine;
use super::ack::Unjudged;
use super::index::GroupNumber;
use super::push::PlannedPush;
use crate::command::{Bundle, FinishBundle, ForgetBundle, NackContext, PrepareBundle, PushItem, RequestKey};
use crate::ids::{BundleId, LaneId, LeaseId};
use crate::reply::{Acked, AckedItem, BundleEnd, Bundled, Effect, Outcome, Refusal, Reply, StoreChange};
use crate::rows::{BundleRow, BundleState, Held, Lease, Prepared, RowKey};
use crate::settings::HIDDEN_QUEUE;
use crate::time::LeaseTime;

/// A prepare needs this many free lane numbers in a slot. That is more than all prepared parts can create, so
/// no commit runs out of them.
const SPARE_LANES: u32 = 1 << 20;

/// The estimated size of a prepared part without its messages.
const PREPARED_BYTES_GUESS: u64 = 1024;

/// What becomes of a transaction that pushes a duplicate.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Duplicates {
    Reject,
    /// It goes on without that message.
    Drop,
}

impl PartitionMachine {
    /// A transaction that concerns this partition alone.
    pub(super) fn bundle(&mut self, bundle: &Bundle, contexts: Option<&[NackContext]>) -> Outcome {
        let mut effects = Vec::new();
        self.apply_piggybacked_rows(bundle, &mut effects);
        let mut changes = Vec::new();
        let reply = match self.check_part(bundle, 0, Duplicates::Reject) {
            Ok(()) => Reply::Bundled(self.commit_part(
                bundle,
                contexts,
                0,
                &BTreeSet::new(),
                &mut changes,
                &mut effects,
            )),
            Err(refusal) => Reply::Refused(refusal),
        };
        Outcome {
            reply,
            changes,
            effects,
        }
    }

    pub(super) fn prepare_bundle(
        &mut self,
        prepare: PrepareBundle,
        contexts: Option<Vec<NackContext>>,
    ) -> Outcome {
        let mut effects = Vec::new();
        self.apply_piggybacked_rows(&prepare.bundle, &mut effects);
        let reply = match self.check_prepare(&prepare, Duplicates::Reject) {
            Ok(()) => {
                self.store_prepared(prepare, contexts, &[], &mut effects);
                Reply::BundlePrepared
            }
            Err(refusal) => Reply::Refused(refusal),
        };
        Outcome {
            reply,
            changes: Vec::new(),
            effects,
        }
    }

    pub(super) fn check_prepare(
        &self,
        prepare: &PrepareBundle,
        duplicates: Duplicates,
    ) -> Result<(), Refusal> {
        let bytes = self.index.prepared_bytes + weight(prepare.payload.len());
        let is_alone = self.index.prepared_bytes == 0;
        if bytes > self.limits.prepared_bytes_max && !is_alone {
            return Err(Refusal::BundlesFull);
        }
        if self.tables.bundles.contains_key(&prepare.id) {
            return Err(Refusal::PlanOutdated);
        }
        self.check_part(&prepare.bundle, SPARE_LANES, duplicates)
    }

    /// Checks that the whole part could be committed now.
    pub(super) fn check_part(
        &self,
        bundle: &Bundle,
        spare_lanes: u32,
        duplicates: Duplicates,
    ) -> Result<(), Refusal> {
        for (at, id) in (0..).zip(&bundle.leases) {
            let live = self.live_leases(*id, None);
            if live.is_empty() {
                return Err(Refusal::BundleLeaseEnded { lease: at });
            }
            if live.iter().any(|(_, _, lease)| lease.is_held()) {
                return Err(Refusal::BundlePending);
            }
        }
        self.check_acks(bundle)?;
        let mut new_lanes = 0;
        for (at, push) in (0..).zip(&bundle.pushes) {
            let planned = self.plan_push(push)?;
            let stored_before = |item: &PushItem| matches!(item, PushItem::DuplicateOf { .. });
            if let Some((item, _)) = (0..).zip(&push.items).find(|(_, item)| stored_before(item))
                && duplicates == Duplicates::Reject
            {
                return Err(Refusal::BundleDuplicate { push: at, item });
            }
            new_lanes += usize::from(planned.lane.is_none());
            if planned.lane.is_none() && !self.has_room_for_lane(push, new_lanes, spare_lanes) {
                return Err(Refusal::LanesFull);
            }
        }
        Ok(())
    }

    fn check_acks(&self, bundle: &Bundle) -> Result<(), Refusal> {
        let mut targets = BTreeSet::new();
        for (at, ack) in (0..).zip(&bundle.acks) {
            let refused = |item, why| Refusal::BundleAckRefused { ack: at, item, why };
            if !targets.insert((ack.lane, &ack.group)) {
                // Of two leases on one lane at most one can live; the first may end with its ack.
                return Err(refused(0, AckedItem::LeaseInvalid));
            }
            let judgement = match self.judge_target(ack) {
                Ok(judgement) => judgement,
                Err(Unjudged::Held) => return Err(Refusal::BundlePending),
                Err(Unjudged::All(why)) => return Err(refused(0, why)),
            };
            let mut items = (0..).zip(judgement.items);
            if let Some((item, why)) = items.find(|(_, item)| !item.is_success()) {
                return Err(refused(item, why));
            }
        }
        Ok(())
    }

    /// Applies a checked part. `gone` lists the lanes and groups that were deleted since the check.
    /// `contexts` is `None` for the first version of the commands.
    pub(super) fn commit_part(
        &mut self,
        bundle: &Bundle,
        contexts: Option<&[NackContext]>,
        payload_at: u32,
        gone: &BTreeSet<(LaneId, &str)>,
        changes: &mut Vec<StoreChange>,
        effects: &mut Vec<Effect>,
    ) -> Bundled {
        let mut acks = Vec::with_capacity(bundle.acks.len());
        for (at, ack) in bundle.acks.iter().enumerate() {
            if gone.contains(&(ack.lane, ack.group.as_str())) {
                acks.push(Acked {
                    items: vec![AckedItem::Done; ack.items.len()],
                    lease_released: true,
                });
                continue;
            }
            let outcome = self.ack_target(ack, contexts.and_then(|contexts| contexts.get(at)));
            changes.extend(outcome.changes);
            effects.extend(outcome.effects);
            let Reply::Acked(acked) = outcome.reply else {
                unreachable!("its lane is no longer held, and nothing else refuses an ack")
            };
            acks.push(acked);
        }
        let mut pushes = Vec::with_capacity(bundle.pushes.len());
        for push in &bundle.pushes {
            // This fails only if the queue was deleted since the check.
            let planned: Option<PlannedPush> = self.plan_push(push).ok();
            let mut block = push.block;
            block.at += payload_at;
            let is_hidden = self
                .queue(push.queue)
                .is_some_and(|row| row.name.starts_with(HIDDEN_QUEUE));
            let is_counted = !is_hidden || contexts.is_none();
            pushes
                .push(planned.map(|planned| self.store(push, planned, block, is_counted, changes, effects)));
        }
        Bundled { acks, pushes }
    }

    pub(super) fn apply_piggybacked_rows(&mut self, bundle: &Bundle, effects: &mut Vec<Effect>) {
        for rider in bundle.pushes.iter().filter_map(|push| push.rider.as_ref()) {
            self.take_row(rider, self.catalog_version(), effects);
        }
    }

    /// Keeps a checked part until it is decided. It also holds `cursors`, each a lane and a group.
    pub(super) fn store_prepared(
        &mut self,
        prepare: PrepareBundle,
        contexts: Option<Vec<NackContext>>,
        cursors: &[(LaneId, &str)],
        effects: &mut Vec<Effect>,
    ) {
        let id = prepare.id;
        if let Some(contexts) = contexts {
            self.touch(RowKey::NackContexts(id));
            self.tables.nack_contexts.insert(id, contexts);
        }
        let mut held = Vec::new();
        for lease in &prepare.bundle.leases {
            for (lane, group, _) in self.live_leases(*lease, None) {
                held.extend(self.hold(id, lane, group, effects));
            }
        }
        let acked = prepare
            .bundle
            .acks
            .iter()
            .map(|ack| (ack.lane, ack.group.as_str()));
        for (lane, group) in acked.chain(cursors.iter().copied()) {
            let queue = self.tables.lanes[&lane].queue;
            let group = self.index.queues[&queue].by_name[group];
            held.extend(self.hold(id, lane, group, effects));
        }
        let state = BundleState::Prepared(Prepared {
            decider: prepare.decider,
            bundle: prepare.bundle,
            payload: prepare.payload,
            keys: prepare.keys,
            held,
        });
        let since = self.now();
        self.touch(RowKey::Bundle(id));
        let row = BundleRow { since, state };
        self.index.add_bundle(&row);
        self.tables.bundles.insert(id, row);
    }

    /// Keeps the lease from expiring. Without a lease, it keeps consumers from taking one. Returns `None` if
    /// the lane and group are already held.
    fn hold(
        &mut self,
        id: BundleId,
        lane: LaneId,
        group: GroupNumber,
        effects: &mut Vec<Effect>,
    ) -> Option<Held> {
        let row = &self.tables.lanes[&lane];
        let tail = row.tail;
        let name = self.index.queues[&row.queue].groups[group.at()].name.clone();
        let live = row.groups[group.at()].live_lease(self.now());
        if live.is_some_and(|lease| lease.is_held()) {
            return None;
        }
        if live.is_none() {
            self.end_lapsed_lease(lane, group);
        }
        let held = Lease {
            id: live.map_or(LeaseId(id.0), |lease| lease.id),
            batch_end: live.map_or(tail, |lease| lease.batch_end),
            deadline: Lease::HELD,
        };
        self.set_lease(lane, group, held);
        self.refresh(lane, group, effects);
        Some(Held {
            lane,
            group: name,
            lease: live,
        })
    }

    /// Restores the deadlines of held leases. Returns the lanes and groups that were deleted meanwhile.
    fn release_holds<'a>(
        &mut self,
        id: BundleId,
        held: &'a [Held],
        commit: bool,
        effects: &mut Vec<Effect>,
    ) -> BTreeSet<(LaneId, &'a str)> {
        let mut gone = BTreeSet::new();
        for Held { lane, group, lease } in held {
            let Some(number) = self.held_group(id, *lane, group, *lease) else {
                gone.insert((*lane, group.as_str()));
                continue;
            };
            match *lease {
                Some(lease) => {
                    // The commit's acks need a live lease, even if its deadline has passed.
                    let at_least = if commit {
                        self.now().plus_ms(1)
                    } else {
                        LeaseTime(0)
                    };
                    let deadline = lease.deadline.max(at_least);
                    self.set_lease(*lane, number, Lease { deadline, ..lease });
                }
                None => self.end_lease(*lane, number),
            }
            self.refresh(*lane, number, effects);
        }
        gone
    }

    /// The held group, unless it was deleted. A new group may have the same name.
    fn held_group(
        &self,
        id: BundleId,
        lane: LaneId,
        group: &str,
        lease: Option<Lease>,
    ) -> Option<GroupNumber> {
        let row = self.live_lane(lane)?;
        let number = *self.index.queues[&row.queue].by_name.get(group)?;
        let now = row.groups[number.at()].lease.as_deref()?;
        let ours = lease.map_or(LeaseId(id.0), |lease| lease.id);
        (now.is_held() && now.id == ours).then_some(number)
    }

    pub(super) fn finish_bundle(&mut self, finish: &FinishBundle) -> Outcome {
        let key = reply_key(finish.id);
        if let Some(reply) = self.kept_reply(&key) {
            return Outcome::reply(reply);
        }
        let ended = |end| Outcome::reply(Reply::BundleFinished(end));
        let prepared = match self.tables.bundles.get(&finish.id).map(|row| &row.state) {
            None => return ended(BundleEnd::Unknown),
            Some(BundleState::Committed(_)) => return ended(BundleEnd::Committed(None)),
            Some(BundleState::Prepared(prepared)) => prepared.clone(),
        };
        let has_payload =
            usize::try_from(finish.block.bytes).is_ok_and(|bytes| bytes == prepared.payload.len());
        if finish.commit && !has_payload {
            return Outcome::refused(Refusal::PlanOutdated);
        }
        self.remove_bundle(finish.id);
        let contexts = self.tables.nack_contexts.get(&finish.id).cloned();
        if contexts.is_some() {
            self.remove_row(RowKey::NackContexts(finish.id));
        }
        let (mut changes, mut effects) = (Vec::new(), Vec::new());
        let gone = self.release_holds(finish.id, &prepared.held, finish.commit, &mut effects);
        let parts = self.finish_messages(finish, &mut effects);
        let end = if finish.commit {
            let payload_at = finish.block.at;
            let bundle = &prepared.bundle;
            let mut bundled = self.commit_part(
                bundle,
                contexts.as_deref(),
                payload_at,
                &gone,
                &mut changes,
                &mut effects,
            );
            bundled
                .pushes
                .extend(self.commit_messages(parts, &mut changes, &mut effects));
            self.record_decision(finish);
            BundleEnd::Committed(Some(bundled))
        } else {
            BundleEnd::Aborted
        };
        let payload_at = finish.commit.then_some(finish.block.at);
        self.finish_state(finish.id, payload_at, &gone, &mut effects);
        let reply = Reply::BundleFinished(end);
        self.keep_answer(&key, &reply);
        Outcome {
            reply,
            changes,
            effects,
        }
    }

    /// The coordinator keeps its decision until every participant has committed.
    fn record_decision(&mut self, finish: &FinishBundle) {
        if finish.others.is_empty() {
            return;
        }
        let since = self.now();
        let state = BundleState::Committed(finish.others.clone());
        self.touch(RowKey::Bundle(finish.id));
        self.tables.bundles.insert(finish.id, BundleRow { since, state });
    }

    pub(super) fn forget_bundle(&mut self, forget: ForgetBundle) -> Outcome {
        let state = self.tables.bundles.get(&forget.id).map(|row| &row.state);
        if matches!(state, Some(BundleState::Committed(_))) {
            self.remove_bundle(forget.id);
        }
        Outcome::reply(Reply::BundleForgotten)
    }

    fn remove_bundle(&mut self, id: BundleId) {
        self.index.remove_bundle(&self.tables.bundles[&id]);
        self.remove_row(RowKey::Bundle(id));
    }

    /// Extends a held lease, in case its transaction aborts. Returns the new deadline.
    pub(super) fn extend_held(&mut self, lane: LaneId, group: GroupNumber, wanted: LeaseTime) -> LeaseTime {
        let queue = self.tables.lanes[&lane].queue;
        let name = &self.index.queues[&queue].groups[group.at()].name;
        let found = self.tables.bundles.iter().find_map(|(id, row)| {
            let BundleState::Prepared(prepared) = &row.state else {
                return None;
            };
            let is_it = |held: &Held| held.lane == lane && held.group == *name;
            Some((*id, prepared.held.iter().position(is_it)?))
        });
        let Some((id, at)) = found else { return wanted };
        self.touch(RowKey::Bundle(id));
        let row = self.tables.bundles.get_mut(&id);
        let BundleState::Prepared(prepared) = &mut row.expect("found above").state else {
            return wanted;
        };
        let Some(lease) = &mut prepared.held[at].lease else {
            return wanted;
        };
        lease.deadline = lease.deadline.max(wanted);
        lease.deadline
    }

    /// A part that waits for the decision.
    pub fn prepared(&self, id: BundleId) -> Option<&Prepared> {
        match &self.tables.bundles.get(&id)?.state {
            BundleState::Prepared(prepared) => Some(prepared),
            BundleState::Committed(_) => None,
        }
    }

    /// Whether a message with this dedup key may yet be stored by an undecided transaction.
    pub fn is_reserved(&self, key: u128) -> bool {
        self.index.reserved.contains(&key)
    }

    /// Transactions that are not finished.
    pub fn bundles(&self) -> impl ExactSizeIterator<Item = (BundleId, &BundleRow)> + '_ {
        self.tables.bundles.iter().map(|(id, row)| (*id, row))
    }
}

/// What a prepared part with that many bytes of messages takes of [`super::Limits::prepared_bytes_max`].
pub(super) fn weight(payload_bytes: usize) -> u64 {
    u64::try_from(payload_bytes)
        .unwrap_or(u64::MAX)
        .saturating_add(PREPARED_BYTES_GUESS)
}

/// The key under which a part's final reply is kept for retries. No client can guess the id.
fn reply_key(id: BundleId) -> RequestKey {
    RequestKey {
        id: format!("transaction {id}"),
        part: 0,
        content: 0,
    }
}
