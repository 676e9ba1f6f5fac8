//! How a leader treats a damaged frame of a value lane.
//!
//! If the partition has another replica, the read fails: this node then gives up its leadership, and is
//! repaired. The only replica skips the frame in listings, counts and deletions, and the gateway names it.

use laneway_core::ids::{Offset, Slot};
use laneway_core::state::value_lane;
use laneway_raft::{FeatureLevel, Group};

use crate::api::{ErrorClass, ErrorCode, RequestError};
use crate::messages::leader::Leader;
use crate::routing::features::feature_level;

pub(crate) fn has_one_replica(group: &Group) -> bool {
    let members = group.members();
    members.voters.len() == 1 && members.learners.is_empty()
}

impl Leader<'_> {
    pub(crate) fn is_only_replica(&self) -> bool {
        self.partition.group().as_ref().is_some_and(has_one_replica)
    }

    /// Below level 10, a gateway would not name what was skipped.
    pub(crate) fn skips_damage(&self) -> bool {
        feature_level(self.replicas) >= FeatureLevel::RELEASE_0_10 && self.is_only_replica()
    }

    /// Whether a read has found one of these frames damaged.
    pub(crate) fn has_damage(&self, slot: Slot, frames: impl IntoIterator<Item = Offset>) -> bool {
        let is_damaged = |frame| self.stores.payloads.is_damaged(value_lane(slot), frame);
        frames.into_iter().any(is_damaged)
    }

    /// Names the cause if the read of a job with these frames has failed on damage.
    pub(crate) fn explain_damage(
        &self,
        slot: Slot,
        frames: impl IntoIterator<Item = Offset>,
        error: RequestError,
    ) -> RequestError {
        if !self.has_damage(slot, frames) {
            return error;
        }
        let message = "the job's data on disk is damaged; another replica takes over within seconds, and if \
                       there is none, laneway ctl job delete --damaged drops the job once it has finished";
        RequestError::of(ErrorClass::Internal, ErrorCode::Internal, message)
    }
}
