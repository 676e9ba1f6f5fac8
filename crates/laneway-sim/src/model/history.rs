//! The histories of failures. The model keeps every failure, and the machine must have the last five.
//!
//! Not modelled: attempt numbers, classes and stack traces, the truncation of errors, and the limit for a
//! queue.

use laneway_core::history::{Cause, HistoryKey};
use laneway_core::ids::{DeadLetterId, Offset};
use laneway_core::messages::SettleAction;
use laneway_core::partition::PartitionMachine;
use laneway_core::time::WallTime;

use super::Model;

/// When a delivery failed, and its error unless it expired.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Ended(WallTime, Option<String>);

impl Ended {
    pub(super) fn expired(at: WallTime) -> Self {
        Self(at, None)
    }

    pub(super) fn by(action: &SettleAction, at: WallTime) -> Option<Self> {
        match action {
            SettleAction::Nack { error, .. } => Some(Self(at, Some(error.clone().unwrap_or_default()))),
            SettleAction::Visibility { seconds: 0 } => Some(Self(at, Some(String::new()))),
            _ => None,
        }
    }
}

pub(super) fn check_history<'a>(
    machine: &PartitionMachine,
    key: HistoryKey,
    all: impl Iterator<Item = &'a Ended>,
) -> Result<(), String> {
    let all: Vec<Ended> = all.cloned().collect();
    let expected = &all[all.len().saturating_sub(5)..];
    let actual = machine.history(key).iter().map(|failure| match &failure.cause {
        Cause::Expired => Ended(failure.at, None),
        Cause::Reported { error, .. } => Ended(failure.at, Some(error.clone())),
    });
    let actual: Vec<Ended> = actual.collect();
    if actual == expected {
        return Ok(());
    }
    Err(format!(
        "{key:?}: the machine has {actual:?}, the model {expected:?}"
    ))
}

impl Model {
    /// Compares the failures of every unsettled message and dead letter with the machine's.
    pub fn check_histories(&self, machine: &PartitionMachine) -> Result<(), String> {
        for lane in self.lanes.iter().filter(|lane| self.is_live(lane.queue)) {
            for group in &lane.groups {
                for offset in (group.cursor.max(lane.head).0..lane.tail().0).map(Offset) {
                    let own = group.history.iter().filter(|(at, _)| *at == offset);
                    let key = HistoryKey::in_lane(lane.id, &group.name, offset);
                    check_history(machine, key, own.map(|(_, ended)| ended))?;
                }
            }
        }
        for row in self.dead_letters.iter().filter(|row| self.is_live(row.queue)) {
            let own = self.filed_history.iter().filter(|(id, _)| *id == row.id);
            let key = HistoryKey::DeadLetter(row.lane, row.id);
            check_history(machine, key, own.map(|(_, ended)| ended))?;
        }
        Ok(())
    }

    pub(super) fn note_nack(
        &mut self,
        lane_at: usize,
        group_at: usize,
        offset: Offset,
        error: Option<String>,
    ) {
        if self.keeps_histories {
            let ended = Ended(self.stamps.wall, Some(error.unwrap_or_default()));
            self.lanes[lane_at].groups[group_at].history.push((offset, ended));
        }
    }

    pub(super) fn file_history(&mut self, lane_at: usize, group_at: usize, offset: Offset, id: DeadLetterId) {
        let history = &mut self.lanes[lane_at].groups[group_at].history;
        let own = history.extract_if(.., |(at, _)| *at == offset);
        self.filed_history.extend(own.map(|(_, ended)| (id, ended)));
    }
}
