//! Parked FIFO groups. See [`crate::parking`].
//!
//! **Invariant.** Between commands, a group is parked exactly if its queue parks and its first message is
//! exhausted.

use super::{Engine, MessageTables, MessageView};
use crate::ids::{LaneId, QueueId};
use crate::messages::{BATCH_MESSAGES_MAX, DeliveryState, LaneName, MessageKey, Position, Queue};
use crate::parking::{Parked, ParkedLane, Parking};
use crate::partition::LoadError;

/// The error of a message whose consumers gave none.
const ERROR_DEFAULT: &str = "max receives exceeded";

impl MessageTables {
    pub fn parking(&self, lane: LaneId) -> Option<&Parking> {
        self.parking.get(&lane)
    }

    pub fn lane_named(&self, queue: QueueId, name: &LaneName) -> Option<LaneId> {
        self.index.queues.get(&queue)?.names.get(name).copied()
    }

    pub(crate) fn parked_lanes(&self, first: LaneId) -> impl Iterator<Item = ParkedLane<'_>> {
        self.parking.range(first..).filter_map(|(&lane, parking)| {
            let row = self.live_lane(lane)?;
            Some(ParkedLane {
                queue: row.queue,
                lane,
                name: &row.name.group,
                group: None,
                parked: parking.parked.as_ref()?,
            })
        })
    }

    pub(crate) fn has_corrections(&self) -> bool {
        self.correction_bytes > 0
    }

    /// Stores or removes a row.
    pub(super) fn put_parking(&mut self, lane: LaneId, parking: Option<Parking>) {
        self.correction_bytes += parking.as_ref().map_or(0, Parking::correction_weight);
        let old = match parking {
            Some(parking) => self.parking.insert(lane, parking),
            None => self.parking.remove(&lane),
        };
        self.correction_bytes -= old.as_ref().map_or(0, Parking::correction_weight);
    }

    /// Checks and indexes the rows that were loaded.
    pub(super) fn index_parking(&mut self) -> Result<(), LoadError> {
        for id in self.parking.keys().copied().collect::<Vec<_>>() {
            let wrong = LoadError::Lane { lane: id };
            self.lanes.get(&id).ok_or(wrong)?;
            if self.live_lane(id).is_some() {
                let parked = self.parking[&id].parked.as_ref().map(|parked| parked.offset);
                if parked != self.parked_head(id).map(|head| head.position.offset) {
                    return Err(wrong);
                }
                self.set_kept(id, true);
            }
        }
        Ok(())
    }

    /// The first message of a live lane, if it parks the lane.
    pub(super) fn parked_head(&self, id: LaneId) -> Option<MessageView<'_>> {
        let head = self.messages_from(Position::start_of(id)).next()?;
        let parks = self.queues[&self.lanes[&id].queue].queue.parks();
        (parks && head.state() == DeliveryState::Exhausted).then_some(head)
    }
}

impl Engine<'_> {
    /// Brings the rows of the changed lanes up to date. It comes last, because a command passes through other
    /// states.
    pub(super) fn update_parking(&mut self) {
        let mut lanes = std::mem::take(&mut self.may_park);
        lanes.dedup();
        for id in lanes {
            if self.tables.live_lane(id).is_some() {
                self.set_parking(id, self.current_parking(id));
            }
        }
    }

    fn current_parking(&self, id: LaneId) -> Option<Parking> {
        let tail = self.tables.lanes[&id].tail;
        let head = self.tables.parked_head(id);
        let mut parking = self.tables.parking(id).cloned().unwrap_or_default();
        if parking.parked.as_ref().map(|parked| parked.offset) != head.map(|head| head.position.offset) {
            parking.unpark(tail);
            parking.parked = head.map(|head| Parked {
                offset: head.position.offset,
                error: head
                    .last_error()
                    .filter(|error| !error.is_empty())
                    .unwrap_or(ERROR_DEFAULT)
                    .to_owned(),
                attempts: head.receive_count(),
                at: self.now.wall,
            });
        }
        let first = self.tables.messages_from(Position::start_of(id)).next();
        parking.pruned(first.map_or(tail, |first| first.position.offset), tail)
    }

    pub(super) fn set_parking(&mut self, id: LaneId, parking: Option<Parking>) {
        let old = self.tables.parking(id);
        if old == parking.as_ref() {
            return;
        }
        if old.is_some() != parking.is_some() {
            self.tables.set_kept(id, parking.is_some());
        }
        if parking.is_some() {
            self.touch(MessageKey::Parking(id));
            self.tables.put_parking(id, parking);
        } else {
            self.remove_row(MessageKey::Parking(id));
        }
    }

    /// Switching parking on parks the groups that wait for a move. Switching it off resumes the parked ones.
    pub(super) fn switch_parking(&mut self, queue: &Queue) {
        for lane in self.tables.index.queues[&queue.queue_id()].movable.clone() {
            if queue.parks() {
                self.may_park.push(lane);
                self.tables.classify_stuck(lane);
            } else {
                self.reset_receives(lane);
            }
        }
    }

    /// Gives a FIFO group's received messages fresh retries. Those behind the head failed only because they
    /// came in its batch.
    pub(super) fn reset_receives(&mut self, lane: LaneId) {
        self.reset_receives_from(Position::start_of(lane));
    }

    pub(super) fn reset_receives_from(&mut self, first: Position) {
        let batch = self.tables.messages_from(first);
        let received = batch
            .take(BATCH_MESSAGES_MAX as usize)
            // An expired message can be exhausted without a receive.
            .filter(|message| message.receive_count() > 0 || message.state() == DeliveryState::Exhausted)
            .filter(|message| message.state() != DeliveryState::Held);
        let positions: Vec<_> = received.map(|message| message.position).collect();
        self.edit_messages(&positions, |_, record| {
            record.last_error = None;
            if matches!(record.state, DeliveryState::InFlight(_)) {
                record.receive_count = 1;
            } else {
                (record.state, record.receive_count) = (DeliveryState::Visible, 0);
            }
        });
    }
}
