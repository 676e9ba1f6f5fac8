//! Tells the state machine (`fsm`) when one of its proposals fails, and whether it may still be applied.
//!
//! The proposer gives openraft one responder with each write, and openraft calls it with the outcome.

use std::fmt;

use openraft::errors::ClientWriteError;
use openraft::raft::ClientWriteResult;
use openraft::raft::responder::Responder;

use crate::fsm::{Fsm, FsmMsg};
use crate::types::Types;

/// The outcome of a write, as openraft reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteOutcome {
    Applied,
    /// Rejected before it was appended.
    Rejected,
    Unknown,
}

/// Turns a failed write into [`FsmMsg::ProposalFailed`]. Success sends nothing, because the state machine has
/// seen the entry. If the core stops and drops this responder, the outcome is reported as unknown.
pub(crate) struct ProposalResponder<T> {
    proposal: u64,
    fsm: Fsm,
    /// openraft requires a responder for any result type `T`, although it only ever uses one.
    outcome_of: fn(&T) -> WriteOutcome,
    completed: bool,
}

impl ProposalResponder<ClientWriteResult<Types>> {
    pub(crate) fn new(proposal: u64, fsm: Fsm) -> Self {
        Self {
            proposal,
            fsm,
            outcome_of: write_outcome,
            completed: false,
        }
    }
}

impl<T> ProposalResponder<T> {
    fn fail(&mut self, definite: bool) {
        self.completed = true;
        self.fsm.send(FsmMsg::ProposalFailed {
            proposal: self.proposal,
            definite,
        });
    }
}

impl<T: Send + 'static> Responder<Types, T> for ProposalResponder<T> {
    fn on_complete(mut self, result: T) {
        match (self.outcome_of)(&result) {
            WriteOutcome::Applied => self.completed = true,
            WriteOutcome::Rejected => self.fail(true),
            WriteOutcome::Unknown => self.fail(false),
        }
    }
}

impl<T> Drop for ProposalResponder<T> {
    fn drop(&mut self) {
        if !self.completed {
            self.fail(false);
        }
    }
}

impl<T> fmt::Debug for ProposalResponder<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ProposalResponder")
            .field("proposal", &self.proposal)
            .finish_non_exhaustive()
    }
}

/// Only a write that was never appended gets `ForwardToLeader`. One that was appended and then truncated gets
/// `LogEntryDiscarded`, and another leader may still commit it.
fn write_outcome(result: &ClientWriteResult<Types>) -> WriteOutcome {
    match result {
        Ok(_) => WriteOutcome::Applied,
        Err(ClientWriteError::ForwardToLeader(_)) => WriteOutcome::Rejected,
        Err(_) => WriteOutcome::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use openraft::errors::ForwardToLeader;
    use tokio::sync::mpsc;

    use super::*;

    fn complete(result: Option<ClientWriteResult<Types>>) -> Option<bool> {
        let (fsm, mut received) = mpsc::unbounded_channel();
        let responder = ProposalResponder::new(9, fsm.into());
        match result {
            Some(result) => responder.on_complete(result),
            None => drop(responder),
        }
        match received.try_recv() {
            Ok(FsmMsg::ProposalFailed {
                proposal: 9,
                definite,
            }) => Some(definite),
            Ok(other) => panic!("unexpected {other:?}"),
            Err(_) => None,
        }
    }

    #[test]
    fn refused_write_is_a_definite_failure() {
        assert_eq!(complete(Some(Err(ForwardToLeader::empty().into()))), Some(true));
    }

    #[test]
    fn discarded_entry_is_an_unknown_outcome() {
        let discarded = ClientWriteError::LogEntryDiscarded(ForwardToLeader::empty());
        assert_eq!(complete(Some(Err(discarded))), Some(false));
    }

    #[test]
    fn dropped_responder_is_an_unknown_outcome() {
        assert_eq!(complete(None), Some(false));
    }
}
