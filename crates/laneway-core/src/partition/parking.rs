//! Parked lanes of lane queues. See [`crate::parking`].
//!
//! **Invariants.** A lane is parked only in a queue that parks, and only on a message that the group has not
//! settled. It is then not deliverable, so it is in no index and costs no work.

use std::collections::BTreeMap;

use super::failures::truncate_error;
use super::index::GroupNumber;
use super::{LoadError, PartitionMachine};
use crate::controls::{ControlKey, ControlRow};
use crate::ids::{CatalogVersion, LaneId, Offset, QueueId};
use crate::parking::{Correction, Parked, ParkedLane, Parking, ParkingRow};
use crate::reply::{Effect, Outcome, Reply};
use crate::rows::RowKey;
use crate::settings::QueueRow;

impl PartitionMachine {
    /// Whether a message of this lane queue that spends its retries parks its lane.
    pub fn parks(&self, queue: QueueId) -> bool {
        self.tables.controls.get(ControlKey::Parks(queue)).is_some()
    }

    pub fn parking(&self, lane: LaneId, group: &str) -> Option<&Parking> {
        self.lane_parking(lane)?.get(group)
    }

    /// The parked lanes of both kinds of queue from `first` on, by lane and consumer group.
    pub fn parked_lanes(&self, first: LaneId) -> impl Iterator<Item = ParkedLane<'_>> {
        let rows = self.tables.controls.parking_from(first);
        let of_lane_queues = rows.filter_map(|(lane, group, parking)| {
            let row = self.live_lane(lane)?;
            Some(ParkedLane {
                queue: row.queue,
                lane,
                name: &row.name,
                group: Some(group),
                parked: parking.parked.as_ref()?,
            })
        });
        // The lanes of message queues have higher ids.
        of_lane_queues.chain(self.messages().parked_lanes(first))
    }

    /// The first message that retention must keep, for a group that is parked or has not caught up since.
    pub fn kept_from(&self, lane: LaneId) -> Option<Offset> {
        let groups = self.lane_parking(lane)?.keys();
        let cursor = groups
            .filter_map(|group| Some(self.group(lane, group)?.cursor))
            .min()?;
        Some(cursor.max(self.tables.lanes[&lane].head))
    }

    /// Whether any message of either kind of queue has a corrected payload.
    pub fn has_corrections(&self) -> bool {
        self.tables.controls.correction_bytes > 0 || self.messages().has_corrections()
    }

    pub(super) fn is_parked(&self, lane: LaneId, group: GroupNumber) -> bool {
        self.parking_of(lane, group)
            .is_some_and(|parking| parking.parked.is_some())
    }

    pub(super) fn put_parking(&mut self, queue: &QueueRow, row: ParkingRow) -> Outcome {
        let mut outcome = Outcome::reply(Reply::CatalogTaken);
        if !self.advance(row.version) {
            return outcome;
        }
        self.take_row(queue, CatalogVersion(0), &mut outcome.effects);
        let key = ControlKey::Parks(queue.id);
        if row.parks {
            self.touch(RowKey::Controls(key));
            self.tables.controls.put(key, ControlRow::Parks);
            return outcome;
        }
        self.remove_control_row(key);
        let parked = self.parked_lanes(LaneId(0)).filter(|lane| lane.queue == queue.id);
        let parked: Vec<_> = parked
            .filter_map(|lane| Some((lane.lane, self.index.queues[&queue.id].by_name[lane.group?])))
            .collect();
        for (lane, group) in parked {
            self.resume(lane, group, None, &mut outcome.effects);
        }
        outcome
    }

    /// Handles a failure that exceeds the retry budget. The caller refreshes the standing.
    pub(super) fn park_failed(
        &mut self,
        id: LaneId,
        group: GroupNumber,
        offset: Offset,
        error: &str,
        conflated: bool,
    ) {
        let first = self.first_unsettled(id, group);
        if offset == first || conflated {
            let retries_used = self.tables.lanes[&id].groups[group.at()].retries_used;
            self.park(id, group, offset, error, retries_used.saturating_add(1));
        } else {
            // The earlier messages of its batch were not acknowledged. They go first, so that it parks at the
            // head.
            self.isolate(id, group, first..offset.plus(1));
            self.lane_mut(id).groups[group.at()].retries_used = 0;
        }
    }

    /// The caller ends the lease and refreshes the standing.
    pub(super) fn park(
        &mut self,
        id: LaneId,
        group: GroupNumber,
        offset: Offset,
        error: &str,
        attempts: u32,
    ) {
        let unsettled = self.first_unsettled(id, group)..self.tables.lanes[&id].tail;
        assert!(
            unsettled.contains(&offset),
            "lane {id}: parks on {offset}, outside the unsettled messages {unsettled:?}"
        );
        let mut parking = self.parking_of(id, group).cloned().unwrap_or_default();
        parking.parked = Some(Parked {
            offset,
            error: truncate_error(error),
            attempts,
            at: self.wall(),
        });
        self.set_parking(id, group, Some(parking));
    }

    /// Unparks a parked lane with fresh retries. Without a new correction, an earlier one stays.
    pub(super) fn resume(
        &mut self,
        id: LaneId,
        group: GroupNumber,
        correction: Option<Correction>,
        effects: &mut Vec<Effect>,
    ) {
        let mut parking = self.parking_of(id, group).expect("the lane is parked").clone();
        parking.unpark(self.tables.lanes[&id].tail);
        parking.correction = correction.or(parking.correction);
        self.set_parking(id, group, Some(parking));
        self.clear_failures(id, group);
        let state = &mut self.lane_mut(id).groups[group.at()];
        (state.retries_used, state.attempt) = (0, 0);
        self.refresh(id, group, effects);
    }

    /// After a seek the group gets the stored payloads. Its backlog stays safe from retention.
    pub(super) fn unpark_for_seek(&mut self, id: LaneId, group: GroupNumber) {
        if let Some(mut parking) = self.parking_of(id, group).cloned() {
            parking.unpark(self.tables.lanes[&id].tail);
            parking.correction = None;
            self.set_parking(id, group, Some(parking));
        }
    }

    /// Forgets what concerns messages that have been settled or deleted.
    pub(super) fn prune_parking(&mut self, id: LaneId, group: GroupNumber) {
        if let Some(parking) = self.parking_of(id, group).cloned() {
            let pruned = parking.pruned(self.first_unsettled(id, group), self.tables.lanes[&id].tail);
            self.set_parking(id, group, pruned);
        }
    }

    pub(super) fn set_parking(&mut self, lane: LaneId, group: GroupNumber, parking: Option<Parking>) {
        if self.parking_of(lane, group) == parking.as_ref() {
            return;
        }
        self.uncount_lane(lane);
        let (key, name) = (ControlKey::Parking(lane), self.name_of_group(lane, group));
        let mut groups = self.lane_parking(lane).cloned().unwrap_or_default();
        match parking {
            Some(parking) => groups.insert(name.to_owned(), parking),
            None => groups.remove(name),
        };
        if groups.is_empty() {
            self.remove_control_row(key);
        } else {
            self.touch(RowKey::Controls(key));
            self.tables.controls.put(key, ControlRow::Parking(groups));
        }
    }

    /// Checks the invariants of rows that were loaded.
    pub(super) fn check_parking(&self) -> Result<(), LoadError> {
        for (id, group, parking) in self.tables.controls.parking_from(LaneId(0)) {
            let wrong = LoadError::Lane { lane: id };
            let lane = self.tables.lanes.get(&id).ok_or(wrong)?;
            let Some(queue) = self.index.queues.get(&lane.queue) else {
                continue;
            };
            let first = self.first_unsettled(id, *queue.by_name.get(group).ok_or(wrong)?);
            let is_sound = match &parking.parked {
                Some(parked) => self.parks(lane.queue) && (first..lane.tail).contains(&parked.offset),
                None => first < parking.backlog_end && parking.backlog_end <= lane.tail,
            };
            if !is_sound {
                return Err(wrong);
            }
        }
        Ok(())
    }

    pub(super) fn first_unsettled(&self, id: LaneId, group: GroupNumber) -> Offset {
        let lane = &self.tables.lanes[&id];
        lane.groups[group.at()].cursor.max(lane.head)
    }

    fn lane_parking(&self, lane: LaneId) -> Option<&BTreeMap<String, Parking>> {
        let ControlRow::Parking(groups) = self.tables.controls.get(ControlKey::Parking(lane))? else {
            return None;
        };
        Some(groups)
    }

    fn parking_of(&self, lane: LaneId, group: GroupNumber) -> Option<&Parking> {
        self.lane_parking(lane)?.get(self.name_of_group(lane, group))
    }
}
