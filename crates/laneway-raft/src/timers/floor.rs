//! Keeps a replica whose log was deleted from electing a leader that lacks the deleted entries.
//!
//! A replica that moves away and later returns starts empty under the same Raft id, although its old entries
//! may have counted towards a commit. The *vote floor* is the last entry of the deleted log. The replica
//! votes as if it still held that entry; see [`Peers::set_vote_floor`](crate::Peers::set_vote_floor).

use openraft::errors::Fatal;
use openraft::raft::{VoteRequest, VoteResponse};

use super::{Status, Timers};
use crate::group::Raft;
use crate::types::Types;

impl Timers {
    /// False below the floor: while it catches up, the replica replays old memberships in which it voted.
    pub(crate) async fn may_campaign(&self, raft: &Raft) -> bool {
        self.floor.is_none()
            || Status::of(raft)
                .await
                .is_ok_and(|status| status.last_log_id >= self.floor)
    }

    /// The rejection for a candidate whose log ends before the floor.
    pub(super) async fn reject_below_floor(
        &self,
        raft: &Raft,
        request: &VoteRequest<Types>,
    ) -> Result<Option<VoteResponse<Types>>, Fatal<Types>> {
        if request.last_log_id >= self.floor {
            return Ok(None);
        }
        Ok(Some(VoteResponse::new(
            Status::of(raft).await?.vote,
            self.floor,
            false,
        )))
    }
}
