//! Starts the group of a partition that a split created, from the state of its parent.

use bytes::Bytes;

use super::{Group, OpenError};
use crate::format;
use crate::fsm::CheckpointName;
use crate::types::StoredMembership;

impl CheckpointName {
    /// The first checkpoint of a group that inherits its state and its `membership`.
    ///
    /// The log has no entry up to it, so an empty replica always gets a snapshot. Term 0 precedes all votes.
    pub fn forked(membership: &Bytes) -> Result<Self, OpenError> {
        let (index, term, leader) = (1, 0, 0);
        let members = format::decode_stored_membership(membership)?.membership().clone();
        let inherited = StoredMembership::new(Some(format::log_id((index, term, leader))), members);
        Ok(Self {
            index,
            term,
            leader,
            membership: format::encode_stored_membership(&inherited),
        })
    }
}

impl Group {
    /// Starts a pre-vote without waiting for the election timeout.
    pub async fn campaign(&self) {
        // A group that has stopped reports that itself, with `FsmMsg::Stopped`.
        drop(self.inner.raft.trigger().elect(true).await);
    }
}
