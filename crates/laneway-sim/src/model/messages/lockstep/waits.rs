//! Comparing a job's waits, and the values that the store keeps for them.

use laneway_core::messages::Position;
use laneway_core::messages::jobs::{JobId, WaitState};
use laneway_core::state::value_lane;

use super::{Lockstep, same};
use crate::model::messages::waits::{Outcome, Waits, name};

impl Lockstep {
    pub(super) fn compare_waits(&self, id: JobId) -> Result<(), String> {
        let (lane, mut found) = (value_lane(id.slot()), Waits::new());
        let job = self.machine.messages().stored_job(id).ok_or("no record")?;
        for wait in job.waits() {
            let outcome = match wait.state {
                WaitState::Open(deadline) => Outcome::Pending(deadline),
                WaitState::TimedOut => Outcome::Timeout,
                WaitState::Woken(signal) => {
                    let offset = signal.frame;
                    let span = self.machine.payload_span(lane);
                    let is_kept = span.is_some_and(|(head, _)| head <= offset)
                        || self.machine.pins().any(|pin| pin == (lane, offset));
                    let block = self.values.get(&Position { lane, offset }).filter(|_| is_kept);
                    Outcome::Value(*block.ok_or("the value of a wait is lost")?)
                }
            };
            let twice = found.insert(name(wait.kind, &wait.key), (outcome, wait.is_awaited));
            same("a second wait with one key", twice, None)?;
        }
        same("waits", &found, &self.model.records[&id].waits)
    }
}
