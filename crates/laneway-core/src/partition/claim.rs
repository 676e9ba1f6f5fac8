//! Claims: leases on batches, or consumption without one.

use super::PartitionMachine;
use super::index::GroupNumber;
use crate::command::Claim;
use crate::ids::{LaneId, LeaseId};
use crate::reply::{Claimed, ClaimedLane, Effect, Outcome, Refusal, Reply};
use crate::rows::{Lease, Standing};
use crate::time::LeaseTime;

/// How a claim takes its lanes.
struct Terms {
    lease_id: LeaseId,
    deadline: LeaseTime,
    auto_ack: bool,
    /// Conflating groups claim whole lanes, and deliver only the last message.
    whole_lanes: bool,
}

impl PartitionMachine {
    pub(super) fn claim(&mut self, claim: &Claim) -> Outcome {
        let Some(queue) = self.index.queues.get(&claim.queue) else {
            return Outcome::refused(Refusal::QueueGone);
        };
        let Some(&group) = queue.by_name.get(&claim.group) else {
            return Outcome::refused(Refusal::GroupUnknown);
        };
        let lanes_max = usize::from(claim.lanes_max);
        let lanes: Vec<LaneId> = match claim.lane {
            None => queue.groups[group.at()]
                .ready
                .iter()
                .take(lanes_max)
                .map(|(_, lane)| *lane)
                .collect(),
            Some(lane) => Some(lane)
                .into_iter()
                .take(lanes_max)
                .filter(|_| queue.lanes.contains(&lane))
                .collect(),
        };
        let lease_seconds = self.tables.queues[&claim.queue].settings.lease_seconds;
        let lease_ms = claim
            .lease_ms
            .unwrap_or_else(|| lease_seconds.saturating_mul(1000));
        let terms = Terms {
            lease_id: claim.lease_id,
            deadline: self.deadline(lease_ms),
            auto_ack: claim.auto_ack,
            whole_lanes: claim.messages_max == u32::MAX,
        };
        let mut left = u64::from(claim.messages_max);
        let mut effects = Vec::new();
        let mut claimed = Vec::with_capacity(lanes.len());
        for lane in lanes {
            if let Some(batch) = self.claim_lane(lane, group, &terms, left, &mut effects) {
                left -= batch.batch_end.0 - batch.offset_first.0;
                claimed.push(batch);
            }
        }
        let reply = Reply::Claimed(Claimed {
            lease_id: claim.lease_id,
            lanes: claimed,
        });
        Outcome {
            reply,
            changes: Vec::new(),
            effects,
        }
    }

    /// Takes at most `messages_max` of a lane.
    fn claim_lane(
        &mut self,
        id: LaneId,
        group: GroupNumber,
        terms: &Terms,
        messages_max: u64,
        effects: &mut Vec<Effect>,
    ) -> Option<ClaimedLane> {
        let (from, end) = self.deliverable(id, &self.tables.lanes[&id], group, self.stamps())?;
        let mut batch_end = self.end_of_own(id, group, from..end.min(from.plus(messages_max)));
        if from >= batch_end {
            return None;
        }
        self.end_lapsed_lease(id, group);
        self.set_standing(id, group, Standing::Idle);
        if self.is_suspect(id, group) {
            // The expiry just recorded may have exceeded the limit.
            self.allowed_from(id, &self.tables.lanes[&id], group)?;
            if !terms.whole_lanes {
                batch_end = from.plus(1);
            }
        }
        let lane = self.lane_mut(id);
        let name = lane.name.to_string();
        let (head, tail) = (lane.head, lane.tail);
        let state = &mut lane.groups[group.at()];
        assert!(
            head.max(state.cursor) <= from && from < batch_end && batch_end <= tail,
            "lane {id}: batch {from}..{batch_end} is not within {head}..{tail} from cursor {}",
            state.cursor
        );
        if from != state.cursor {
            // Retention has deleted what had failed.
            state.retries_used = 0;
        }
        let again = state.attempt > 0 && state.attempt_at == from;
        let attempt = if again { state.attempt.saturating_add(1) } else { 1 };
        state.cursor = from;
        state.attempt = attempt;
        state.attempt_at = from;
        let count = batch_end.0 - from.0;
        assert!(
            count <= messages_max,
            "lane {id}: {count} messages are claimed, but only {messages_max} were asked for"
        );
        if terms.auto_ack {
            state.cursor = batch_end;
            state.consumed += count;
            state.retries_used = 0;
            state.attempt = 0;
            self.meta_mut().settled += count;
            self.refresh(id, group, effects);
        } else {
            let lease = Lease {
                id: terms.lease_id,
                batch_end,
                deadline: terms.deadline,
            };
            self.set_lease(id, group, lease);
        }
        self.meta_mut().delivered += count;
        Some(ClaimedLane {
            lane: id,
            name,
            offset_first: from,
            batch_end,
            attempt,
        })
    }
}
