//! Turns the acks and pushes of a transaction's *part*, which is all that it does in one partition, into a
//! command for the log.
//!
//! A transaction with several parts uses two-phase commit, and one partition, the *coordinator*, records the
//! decision. The stored types call a part a `Bundle`, and the coordinator the `decider`. See
//! `docs/internals/transactions.md`.

use std::sync::Arc;

use bytes::BytesMut;
use laneway_core::command::{
    Ack, Block, Bundle, Command, FinishBundle, NackContext, PrepareBundle, Push, PushItem, WithNacks,
};
use laneway_core::ids::{BundleId, LeaseId, PartitionId, QueueId};
use laneway_core::reply::{Refusal, Reply};
use laneway_core::rows::BundleState;
use laneway_core::time::LeaseTime;

use super::PushAsk;
use super::plan::{Plan, dedup_full, dedup_window, stored_frames};
use super::running::{Draft, Running};

/// One partition's part of a transaction.
#[derive(Debug)]
pub struct BundleAsk {
    /// The transaction's id and its coordinator, if it spans several partitions.
    pub prepare: Option<(BundleId, PartitionId)>,
    pub leases: Vec<LeaseId>,
    pub acks: Vec<(Ack, NackContext)>,
    /// At most one for each lane.
    pub pushes: Vec<PushAsk>,
}

impl BundleAsk {
    /// Bytes of its messages and nack contexts.
    pub fn bytes(&self) -> usize {
        let contexts = self.acks.iter().map(|(_, context)| context.bytes());
        self.pushes
            .iter()
            .map(|push| push.block.len())
            .chain(contexts)
            .sum()
    }
}

impl Running {
    pub(super) fn plan_part(&mut self, ask: BundleAsk, draft: &mut Draft) -> Plan {
        if let Some(bound) = self.stores.dedup.full().filter(|_| !ask.pushes.is_empty()) {
            return Plan::Answer(Err(dedup_full(bound)));
        }
        if ask.pushes.iter().any(|push| self.lacks_encryption(&push.queue)) {
            return Plan::Answer(Ok(Reply::Refused(Refusal::PlanOutdated)));
        }
        let is_coordinator = ask.prepare.is_none_or(|(_, coordinator)| coordinator == self.id);
        let mut lanes = ask.pushes.iter().map(|push| (push.queue.id, &*push.lane));
        if is_coordinator && lanes.any(|lane| self.waits_for_prepared(lane, None)) {
            return Plan::Answer(Ok(Reply::Refused(Refusal::BundlePending)));
        }
        self.plan_admitted_part(ask, draft)
    }

    /// Marks the duplicates and places the other payloads. A prepared transaction carries its payloads in the
    /// command, because the machine must keep them until the commit.
    fn plan_admitted_part(&mut self, ask: BundleAsk, draft: &mut Draft) -> Plan {
        let mut planned = Vec::with_capacity(ask.pushes.len());
        for push in ask.pushes {
            let window = dedup_window(self.machine.queue(push.queue.id), &push.queue);
            match self.plan_items(&push.items, window, draft) {
                Ok(Some(items)) => planned.push((push, items, window > 0)),
                Ok(None) => return Plan::Answer(Ok(Reply::Refused(Refusal::BundlePending))),
                Err(error) => return Plan::Answer(Err(error)),
            }
        }
        let mut pushes = Vec::with_capacity(planned.len());
        let mut keys = Vec::new();
        let mut payload = BytesMut::new();
        for (push, items, keyed) in planned {
            let stored = push
                .items
                .iter()
                .zip(&items)
                .filter(|(_, item)| keyed && matches!(item, PushItem::Store));
            for key in stored.filter_map(|(asked, _)| asked.key) {
                self.overlay.add_key(key, None);
                keys.push(key.0);
            }
            let frames = stored_frames(&push.block, &push.items, &items);
            let block = if ask.prepare.is_some() {
                put_frames(&mut payload, &frames)
            } else {
                self.overlay
                    .set_tail((push.queue.id, Arc::clone(&push.lane)), None);
                draft.put_block(&frames)
            };
            pushes.push(Push {
                request: None,
                queue: push.queue.id,
                lane: push.lane.to_string(),
                rider: self.piggybacked_row(&push.queue),
                items,
                block,
            });
        }
        let (acks, contexts) = ask.acks.into_iter().unzip();
        let bundle = Bundle {
            leases: ask.leases,
            acks,
            pushes,
        };
        let Some((id, coordinator)) = ask.prepare else {
            return Plan::Propose(Command::BundleV2(WithNacks {
                command: bundle,
                contexts,
            }));
        };
        draft.bytes += payload.len();
        let command = PrepareBundle {
            id,
            decider: coordinator,
            bundle,
            payload: payload.freeze(),
            keys,
        };
        Plan::Propose(Command::PrepareBundleV2(WithNacks { command, contexts }))
    }

    /// Whether the lane or FIFO group must wait for a transaction that was prepared here, before `before`.
    ///
    /// If another partition coordinates it, it may have committed there, and consumers may have moved past
    /// its acks. Their later output must not overtake its messages. If this partition does, it has not
    /// committed.
    pub(super) fn waits_for_prepared(&self, lane: (QueueId, &str), before: Option<LeaseTime>) -> bool {
        self.machine.bundles().any(|(id, row)| {
            let BundleState::Prepared(prepared) = &row.state else {
                return false;
            };
            prepared.decider != self.id
                && before.is_none_or(|before| row.since < before)
                && self.machine.prepared_lanes(id).any(|other| other == lane)
        })
    }

    /// Whether a commit must wait, so that each lane gets messages in the order in which they were prepared.
    /// The coordinator never waits, which rules out a deadlock.
    pub(super) fn must_wait(&self, finish: &FinishBundle) -> bool {
        let mut parts = self
            .machine
            .bundles()
            .filter(|(id, _)| finish.commit && *id == finish.id);
        let Some((_, row)) = parts.next() else {
            return false;
        };
        let BundleState::Prepared(prepared) = &row.state else {
            return false;
        };
        let mut lanes = self.machine.prepared_lanes(finish.id);
        prepared.decider != self.id && lanes.any(|lane| self.waits_for_prepared(lane, Some(row.since)))
    }

    /// Copies the prepared payloads into the commit's entry, where the payload store will look for them.
    pub(super) fn plan_finish(&mut self, finish: &mut FinishBundle, draft: &mut Draft) {
        let Some(prepared) = self.machine.prepared(finish.id).filter(|_| finish.commit) else {
            return;
        };
        finish.block = draft.put_block(&prepared.payload);
        for push in &prepared.bundle.pushes {
            self.overlay
                .set_tail((push.queue, push.lane.as_str().into()), None);
        }
    }
}

pub(super) fn put_frames(payload: &mut BytesMut, frames: &[u8]) -> Block {
    let length = |bytes: usize| u32::try_from(bytes).expect("a request body is far below 4 GiB");
    let block = Block {
        at: length(payload.len()),
        bytes: length(frames.len()),
    };
    payload.extend_from_slice(frames);
    block
}
