//! Records failures in the histories of [`crate::history`].
//!
//! **Invariants.** A history belongs to an unsettled message, to a dead letter of a lane queue, or to a lane
//! that awaits its sweep. Nothing else in the machine depends on one.

use std::ops::Range;

use super::PartitionMachine;
use super::controls::ControlTable;
use super::index::GroupNumber;
use super::memory::control_weight;
use crate::controls::{ControlKey, ControlRow};
use crate::history::{
    Attempt, Cause, Details, FAILURE_TEXT_BYTES_MAX, Failure, HISTORIES_BYTES_MAX, History, HistoryCommand,
    HistoryKey,
};
use crate::ids::{LaneId, Offset, QueueId};
use crate::messages::DeliveryState;
use crate::reply::{Outcome, Reply};
use crate::rows::{Row, RowKey};
use crate::time::WallTime;
use crate::tracker::Tracker;

/// How a delivery failed.
#[derive(Clone, Copy)]
pub(super) enum Ending<'a> {
    Expired,
    /// With the lease id or receipt nonce, and the error.
    Reported(u128, Option<&'a str>),
}

/// Write access to the histories, for both kinds of queue.
pub(super) struct Histories<'a> {
    pub(super) table: &'a mut ControlTable,
    pub(super) tracker: &'a mut Tracker<RowKey, Row>,
    pub(super) now: WallTime,
}

impl Histories<'_> {
    pub(super) fn record(&mut self, queue: QueueId, key: HistoryKey, attempt: u32, ending: Ending<'_>) {
        let at = self.now;
        self.edit(queue, key, |history| {
            let pending = history.pending.take();
            let cause = match ending {
                Ending::Expired => Cause::Expired,
                Ending::Reported(delivery, error) => {
                    let error = error.unwrap_or_default();
                    let own = pending.filter(|(described, _)| *described == delivery);
                    Cause::Reported {
                        error: error[..error.floor_char_boundary(FAILURE_TEXT_BYTES_MAX)].to_owned(),
                        details: own.map(|(_, details)| details).unwrap_or_default(),
                    }
                }
            };
            Failure { at, attempt, cause }.append_to(&mut history.failures);
        });
    }

    /// Keeps the details of a delivery's failure until [`Self::record`] gets its error.
    pub(super) fn describe(&mut self, queue: QueueId, key: HistoryKey, delivery: u128, details: Details) {
        self.edit(queue, key, |history| history.pending = Some((delivery, details)));
    }

    pub(super) fn take(&mut self, key: HistoryKey) -> Option<History> {
        self.table.history(key)?;
        let key = ControlKey::History(key);
        self.touch(key);
        self.tracker.removed(RowKey::Controls(key));
        let ControlRow::History(history) = self.table.remove(key)? else {
            return None;
        };
        Some(*history)
    }

    pub(super) fn put(&mut self, key: HistoryKey, history: History) {
        let key = ControlKey::History(key);
        self.touch(key);
        self.table.put(key, ControlRow::History(Box::new(history)));
    }

    /// Forgets the failures of the unsettled messages of a lane that is dropped.
    pub(super) fn forget_lane(&mut self, lane: LaneId) {
        let all = HistoryKey::Unsettled(lane, 0, Offset(0))
            ..HistoryKey::Unsettled(lane, u64::MAX, Offset(u64::MAX));
        self.forget(&all);
    }

    fn forget(&mut self, keys: &Range<HistoryKey>) {
        while let Some(key) = self.table.first_history(keys) {
            self.take(key);
        }
    }

    fn edit(&mut self, queue: QueueId, key: HistoryKey, edit: impl FnOnce(&mut History)) {
        if self.table.get(ControlKey::KeepsHistories).is_none() {
            return;
        }
        let mut history = self.table.history(key).cloned().unwrap_or(History {
            queue,
            changed: self.now,
            failures: Vec::new(),
            pending: None,
        });
        history.changed = self.now;
        edit(&mut history);
        self.put(key, history);
        while let Some(oldest) = self.table.oldest_history_beyond(queue, HISTORIES_BYTES_MAX) {
            self.take(oldest);
        }
    }

    fn touch(&mut self, key: ControlKey) {
        let row = self.table.get(key);
        self.tracker
            .gauge
            .touch(RowKey::Controls(key), || control_weight(row));
        self.tracker.touch(
            RowKey::Controls(key),
            || row.is_some(),
            || row.cloned().map(Row::Controls),
        );
    }
}

impl PartitionMachine {
    pub fn keeps_histories(&self) -> bool {
        self.tables.controls.get(ControlKey::KeepsHistories).is_some()
    }

    /// A message's recent failures, oldest first.
    pub fn history(&self, key: HistoryKey) -> &[Failure] {
        let history = self.tables.controls.history(key);
        history.map_or(&[], |history| history.failures.as_slice())
    }

    pub(super) fn histories(&mut self) -> Histories<'_> {
        Histories {
            now: self.tables.meta.stamps.wall,
            table: &mut self.tables.controls,
            tracker: &mut self.tracker,
        }
    }

    pub(super) fn apply_history(&mut self, command: HistoryCommand) -> Outcome {
        match command {
            HistoryCommand::Enable => {
                let key = ControlKey::KeepsHistories;
                self.touch(RowKey::Controls(key));
                self.tables.controls.put(key, ControlRow::KeepsHistories);
            }
            HistoryCommand::Describe(attempt, details) => self.describe_failure(&attempt, details),
        }
        Outcome::reply(Reply::Ticked)
    }

    fn describe_failure(&mut self, attempt: &Attempt, details: Details) {
        if let Some((queue, key, delivery)) = self.attempt_in_flight(attempt) {
            self.histories().describe(queue, key, delivery, details);
        }
    }

    fn attempt_in_flight(&self, attempt: &Attempt) -> Option<(QueueId, HistoryKey, u128)> {
        match attempt {
            Attempt::Message(queue, receipt) => {
                let message = self.messages().message_at(*queue, receipt.position)?;
                let is_in_flight = matches!(message.state(), DeliveryState::InFlight(_));
                let key = HistoryKey::of_message(receipt.position);
                (is_in_flight && message.receipt() == *receipt).then_some((*queue, key, receipt.nonce.into()))
            }
            Attempt::Lane {
                lane,
                group,
                lease,
                offset,
            } => {
                let row = self.live_lane(*lane)?;
                let number = *self.index.queues[&row.queue].by_name.get(group)?;
                let live = row.groups[number.at()].live_lease(self.now())?;
                let batch = self.first_unsettled(*lane, number)..live.batch_end;
                let key = HistoryKey::in_lane(*lane, group, *offset);
                (live.id == *lease && batch.contains(offset)).then_some((row.queue, key, lease.0))
            }
        }
    }

    /// Records that a leased message of a lane queue failed. Call while the lease is still in place.
    pub(super) fn record_failure(
        &mut self,
        id: LaneId,
        group: GroupNumber,
        offset: Offset,
        error: Option<&str>,
    ) {
        if let Some(lease) = self.tables.lanes[&id].groups[group.at()].live_lease(self.now()) {
            let ending = Ending::Reported(lease.id.0, error);
            self.record_ending(id, group, offset, ending);
        }
    }

    /// An expired lease counts against the first message of its batch that was not acknowledged.
    pub(super) fn record_lapse(&mut self, id: LaneId, group: GroupNumber) {
        let first = self.first_unsettled(id, group);
        let lease = self.tables.lanes[&id].groups[group.at()].lease.as_deref();
        if lease.is_some_and(|lease| first < lease.batch_end) {
            self.record_ending(id, group, first, Ending::Expired);
        }
    }

    fn record_ending(&mut self, id: LaneId, group: GroupNumber, offset: Offset, ending: Ending<'_>) {
        let lane = &self.tables.lanes[&id];
        let (queue, attempt) = (lane.queue, lane.groups[group.at()].attempt);
        let key = HistoryKey::in_lane(id, self.name_of_group(id, group), offset);
        self.histories().record(queue, key, attempt, ending);
    }

    /// Forgets the failures of messages that the group has settled, or that have been deleted.
    pub(super) fn prune_histories(&mut self, id: LaneId, group: GroupNumber) {
        if self.tables.controls.has_histories() {
            self.forget_histories(id, group, self.first_unsettled(id, group));
        }
    }

    pub(super) fn forget_histories(&mut self, id: LaneId, group: GroupNumber, end: Offset) {
        let name = self.name_of_group(id, group);
        let keys = HistoryKey::in_lane(id, name, Offset(0))..HistoryKey::in_lane(id, name, end);
        self.histories().forget(&keys);
    }
}
