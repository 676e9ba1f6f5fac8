//! Helps to start the Raft group of a partition that a split created.
//!
//! Each replica of the parent partition *forks* the same first checkpoint for the new one, so the group needs
//! no [`Group::initialize`]. One replica then campaigns, to get a leader sooner.

use bytes::Bytes;

use super::{Group, OpenError};
use crate::format;
use crate::fsm::CheckpointName;
use crate::types::StoredMembership;

impl CheckpointName {
    /// The first checkpoint of a group that inherits its state and its `membership`.
    ///
    /// It claims index 1, although the log has no such entry. So a replica that joins empty gets a snapshot,
    /// which has the inherited state. Term 0 precedes every election.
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
