//! The task that passes proposals from [`Group::propose`](super::Group::propose) to openraft, in order.
//!
//! It does not wait for commits: the state machine (`fsm`) later gets the entry, or a failure. A leadership
//! transfer pauses it, so that the target can catch up with a log that no longer grows.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot, watch};

use super::Raft;
use crate::fsm::{Fsm, FsmMsg, Leadership};
use crate::responder::ProposalResponder;
use crate::timers::Timers;
use crate::types::{EntryBody, LeaderId};

/// An entry body that may be appended only in `term`.
pub(super) struct Proposal {
    pub(super) term: u64,
    /// The state machine's number for it, by which a failure is reported.
    pub(super) proposal: u64,
    pub(super) body: Bytes,
}

/// A message to the proposer task.
pub(super) enum ProposerMsg {
    Proposal(Proposal),
    /// Rejects proposals until the matching `Resume`. Replies once openraft has all earlier proposals.
    Pause(oneshot::Sender<()>),
    Resume,
}

/// While this guard exists, the group's proposals fail definitely.
pub(super) struct Pause {
    proposals: mpsc::UnboundedSender<ProposerMsg>,
}

#[derive(Debug)]
pub(super) struct GroupStopped;

impl Pause {
    /// Returns once openraft has all earlier proposals. Cancel safety: the pause ends.
    pub(super) async fn new(proposals: &mpsc::UnboundedSender<ProposerMsg>) -> Result<Self, GroupStopped> {
        let (reply, paused) = oneshot::channel();
        proposals
            .send(ProposerMsg::Pause(reply))
            .map_err(|_| GroupStopped)?;
        let pause = Self {
            proposals: proposals.clone(),
        };
        paused.await.map_err(|_| GroupStopped)?;
        Ok(pause)
    }
}

impl Drop for Pause {
    fn drop(&mut self) {
        // Without a proposer there is nothing to resume.
        let _ = self.proposals.send(ProposerMsg::Resume);
    }
}

pub(super) struct Proposer {
    raft: Raft,
    fsm: Fsm,
    leadership: watch::Receiver<Leadership>,
}

impl Proposer {
    pub(super) fn new(raft: Raft, fsm: Fsm, leadership: watch::Receiver<Leadership>) -> Self {
        Self {
            raft,
            fsm,
            leadership,
        }
    }

    /// Runs until the last handle of the group is dropped.
    pub(super) async fn run(self, mut inbox: mpsc::UnboundedReceiver<ProposerMsg>, timers: Arc<Timers>) {
        let mut pauses: usize = 0;
        while let Some(next) = inbox.recv().await {
            match next {
                ProposerMsg::Proposal(proposal) if pauses > 0 || timers.is_cut_off(&self.raft) => {
                    self.reject(proposal.proposal);
                }
                ProposerMsg::Proposal(proposal) => self.propose(proposal).await,
                ProposerMsg::Pause(reply) => {
                    pauses += 1;
                    // If the caller has gone, dropping its guard has queued a `Resume`.
                    let _ = reply.send(());
                }
                ProposerMsg::Resume => pauses = pauses.checked_sub(1).expect("each resume follows its pause"),
            }
        }
    }

    /// Tells the state machine that the proposal is not in the log and never will be.
    fn reject(&self, proposal: u64) {
        self.fsm.send(FsmMsg::ProposalFailed {
            proposal,
            definite: true,
        });
    }

    async fn propose(&self, Proposal { term, proposal, body }: Proposal) {
        let leadership = *self.leadership.borrow();
        if !leadership.is_self || leadership.term != term {
            // This also covers a stopped group, which has no leader.
            return self.reject(proposal);
        }
        // Leadership may be lost before openraft gets the write, so openraft checks the leader again.
        let leader = LeaderId {
            term,
            node_id: *self.raft.node_id(),
        };
        let responder = ProposalResponder::new(proposal, self.fsm.clone());
        let write = self
            .raft
            .write(EntryBody(body))
            .with_leader(leader)
            .responder(responder);
        if let Err(fatal) = write.await {
            // The responder was dropped with the write and has reported an unknown outcome.
            tracing::debug!(%fatal, proposal, "proposal met a raft group that ended");
        }
    }
}
