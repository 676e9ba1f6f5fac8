//! The task that tells the state machine about leadership changes, which it finds in openraft's metrics.

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::{RaftMetrics, RaftServerMetrics};
use tokio::sync::watch;

use super::Raft;
use crate::fsm::{Fsm, FsmMsg, Leadership};
use crate::runtime::watch::Receiver as Latest;
use crate::types::Types;

/// Holds no handle of the group, so that it does not keep the group alive.
pub(super) struct LeadershipWatcher {
    node_id: u64,
    server: Latest<RaftServerMetrics<Types>>,
    metrics: Latest<RaftMetrics<Types>>,
    fsm: Fsm,
    /// What was announced last. The group's handle and its other tasks read it.
    current: watch::Sender<Leadership>,
}

impl LeadershipWatcher {
    /// Announces the initial state: no leader, in the stored `term`.
    pub(super) fn new(node_id: u64, term: u64, raft: &Raft, fsm: Fsm) -> (Self, watch::Receiver<Leadership>) {
        let first = Leadership {
            term,
            leader: None,
            is_self: false,
        };
        let (current, seen) = watch::channel(first);
        fsm.send(FsmMsg::LeadershipChanged(first));
        (
            Self {
                node_id,
                server: raft.server_metrics(),
                metrics: raft.metrics(),
                fsm,
                current,
            },
            seen,
        )
    }

    /// Runs until openraft's task has ended, and returns the reason.
    pub(super) async fn run(mut self) -> String {
        while self.server.changed().await.is_ok() {
            let next = leadership(&self.server.borrow_watched(), self.node_id);
            self.announce(next);
        }
        let Leadership { term, .. } = *self.current.borrow();
        self.announce(Leadership {
            term,
            leader: None,
            is_self: false,
        });
        match &self.metrics.borrow_watched().running_state {
            Err(fatal) => fatal.to_string(),
            Ok(()) => "the raft core panicked".to_owned(),
        }
    }

    fn announce(&self, next: Leadership) {
        let last = *self.current.borrow();
        if next == last {
            return;
        }
        // The watch keeps only the newest value, so it can miss the gap between two terms of this leader.
        // The state machine must see that gap, to drop what it planned in the old term.
        if last.is_self && next.is_self {
            self.fsm.send(FsmMsg::LeadershipChanged(Leadership {
                is_self: false,
                leader: None,
                ..last
            }));
        }
        self.current.send_replace(next);
        self.fsm.send(FsmMsg::LeadershipChanged(next));
    }
}

/// Derives leadership from the last vote on disk. While a newer vote is being written, there is no leader.
fn leadership(metrics: &RaftServerMetrics<Types>, node_id: u64) -> Leadership {
    let stored = &metrics.vote;
    let leader = metrics
        .current_leader
        .filter(|leader| stored.committed && stored.leader_id.node_id == *leader);
    let is_self = leader == Some(node_id) && metrics.state == ServerState::Leader;
    let leader = leader.filter(|leader| is_self || *leader != node_id);
    Leadership {
        term: stored.leader_id.term,
        leader,
        is_self,
    }
}
