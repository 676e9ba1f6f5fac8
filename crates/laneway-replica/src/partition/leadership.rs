//! How a partition reacts to the events of its driver (`crate::driver`), mostly changes of leadership. It
//! starts or stops the leader's timers, and tells long polls again which queues have messages.

use super::running::Running;
use crate::driver::Event;

impl Running {
    pub(super) fn handle_event(&mut self, event: Event<'_>) {
        match event {
            Event::ActorStarted => self.publish_loaded(),
            Event::GroupOpened => self.arm_timer(),
            Event::Applied(position) => {
                self.applied = Some(position);
                if let Some(journal) = &mut self.journal {
                    journal.entry(position.in_partition(self.id), self.machine.stamps());
                }
            }
            Event::StartedServing { term } => {
                self.republish_ready();
                tracing::info!(partition = %self.id, term, index = self.applied.map(|applied| applied.index), "partition serves");
                self.arm_timer();
                self.publish_next_timer();
            }
            Event::StoppedServing => {
                self.handle.next_timer.send_replace(None);
                self.handle.next_message_due.send_replace(None);
                tracing::info!(partition = %self.id, "partition no longer leads here");
            }
            Event::Following => self.republish_ready(),
            Event::ProposalsFailed => {
                self.overlay.clear();
                self.end_early_turns(u64::MAX);
                self.publish_ready();
            }
            Event::GroupStopped { reason } => {
                tracing::error!(partition = %self.id, error = reason, "raft group stopped");
            }
        }
    }
}
