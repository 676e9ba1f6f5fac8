//! What retention will delete, for the warnings about it. A message whose own time to live ends first is left
//! out, because its sender asked for that. So is a job, which becomes a dead letter.

use crate::ids::{LaneId, QueueId};
use crate::messages::{DeliveryState, Position};
use crate::partition::messages::MessageTables;
use crate::time::WallTime;

/// Messages with a time to live that a search passes over in one lane.
const SKIPPED_MAX: usize = 256;

impl MessageTables {
    /// Whether retention deletes the queue's messages, instead of making them dead letters.
    pub fn retention_deletes(&self, queue: QueueId) -> bool {
        self.queues.contains_key(&queue) && !self.dead_letters_expired(queue)
    }

    /// The queue's messages, without those whose time to live has ended.
    pub fn count_within_ttl(&self, queue: QueueId, now: WallTime) -> u64 {
        let Some(index) = self.index.queues.get(&queue) else {
            return 0;
        };
        // An overdue message that is in flight has its next check within a second.
        let checks = index.controls.checks.iter();
        let overdue = checks.take_while(|(check, _)| *check <= now.plus_seconds(1));
        index.counts.total().saturating_sub(overdue.count() as u64)
    }

    /// The lane's first message that would live for longer than `seconds` without retention.
    pub fn first_outliving(&self, lane: LaneId, seconds: u64) -> Option<Position> {
        let messages = self.messages_from(Position::start_of(lane)).take(SKIPPED_MAX);
        messages
            .map(|message| message.position)
            .find(|position| self.outlives(*position, seconds))
    }

    /// When retention began for the oldest message that was moved here, such as a dead letter.
    pub fn oldest_moved(&self, queue: QueueId, seconds: u64) -> Option<WallTime> {
        let pages = self.index.queues.get(&queue)?.expiring_pages.iter();
        pages.take(SKIPPED_MAX).find_map(|(_, page)| {
            let position = |offset| Position { offset, ..*page };
            let records = self.pages[page].iter();
            let kept = records.filter(|record| {
                record.state != DeliveryState::Done && self.outlives(position(record.offset), seconds)
            });
            kept.filter_map(|record| Some(record.age?.since)).min()
        })
    }

    fn outlives(&self, position: Position, seconds: u64) -> bool {
        let ttl_ms = self.controls_at(position).and_then(|controls| controls.ttl_ms);
        ttl_ms.is_none_or(|ttl_ms| ttl_ms > seconds * 1000)
            && !self.is_protected_job(self.lanes[&position.lane].queue, position)
    }
}
