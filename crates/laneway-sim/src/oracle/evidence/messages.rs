//! What a history tells of the messages of one lane: when there were how many, and from which time each is.

use std::collections::BTreeMap;

use laneway_core::ids::MessageId;

use super::super::history::SeekTo;
use super::{Earliest, Greatest};

/// One message.
#[derive(Clone, Copy, Debug)]
struct Known {
    /// Its push had not begun before.
    begun: u64,
    /// Somebody had seen it by then.
    seen: u64,
    /// Its stamp as its id tells it, in ms.
    stamp_ms: Option<u64>,
}

/// Gathers them.
#[derive(Clone, Debug)]
pub(super) struct Gathered {
    known: BTreeMap<u64, Known>,
    /// The first push to the lane that may have been stored began then.
    first_push: u64,
}

impl Default for Gathered {
    fn default() -> Self {
        Self {
            known: BTreeMap::new(),
            first_push: u64::MAX,
        }
    }
}

impl Gathered {
    pub(super) fn push_begun(&mut self, at: u64) {
        self.first_push = at.min(self.first_push);
    }

    pub(super) fn seen(&mut self, offset: u64, message_id: &str, begun: u64, seen: u64) {
        let known = self.known.entry(offset).or_insert(Known {
            begun,
            seen,
            stamp_ms: None,
        });
        known.begun = begun.max(known.begun);
        known.seen = seen.min(known.seen);
        if known.stamp_ms.is_none() {
            known.stamp_ms = stamp_ms(message_id);
        }
    }
}

/// The time that a message id begins with.
fn stamp_ms(message_id: &str) -> Option<u64> {
    let id: MessageId = message_id.parse().ok()?;
    u64::try_from(id.0 >> 80).ok()
}

/// The messages of a lane, for questions. Offsets, stamps and the order in which they were stored rise
/// together.
#[derive(Clone, Debug)]
pub(super) struct Messages {
    first_push: u64,
    /// How many there surely were, by moment.
    seen: Greatest,
    /// The lowest offset of those whose push began at or after a moment.
    begun: Earliest,
    /// Stamp in ms and offset.
    stamps: Vec<(u64, u64)>,
}

impl Messages {
    pub(super) fn new(gathered: &Gathered) -> Self {
        let known = gathered.known.iter();
        let seen = known.clone().map(|(offset, known)| (known.seen, offset + 1));
        let begun = known.clone().map(|(offset, known)| (known.begun, (*offset, 0)));
        Self {
            first_push: gathered.first_push,
            seen: Greatest::new(seen.collect()),
            begun: Earliest::new(begun.collect()),
            stamps: known
                .filter_map(|(offset, known)| Some((known.stamp_ms?, *offset)))
                .collect(),
        }
    }

    /// Whether the lane was surely there before `from`, and whether it may have been there at `until`.
    pub(super) fn lane_there(&self, from: u64, until: u64) -> (bool, bool) {
        (self.tail(from, until).0 > 0, self.first_push <= until)
    }

    /// Between what the lane's tail was, at some moment from `from` to `until`.
    fn tail(&self, from: u64, until: u64) -> (u64, u64) {
        let least = from.checked_sub(1).and_then(|before| self.seen.at(before));
        let most = self.begun.at_or_after(until.saturating_add(1));
        (least.unwrap_or(0), most.map_or(u64::MAX, |(offset, _)| offset))
    }

    /// Between which offsets a seek ends that is done at some moment from `from` to `until`.
    pub(super) fn target(&self, to: SeekTo, from: u64, until: u64) -> (u64, u64) {
        let tail = self.tail(from, until);
        let SeekTo::Time(at) = to else { return tail };
        // An id has whole milliseconds of a stamp that is finer.
        let older = self.stamps.partition_point(|(ms, _)| (ms + 1) * 1000 <= at);
        let least = self.stamps[..older].last().map_or(0, |(_, offset)| offset + 1);
        let newer = self.stamps.partition_point(|(ms, _)| ms * 1000 < at);
        let most = self.stamps.get(newer).map_or(u64::MAX, |(_, offset)| *offset);
        (least.min(tail.0), most.min(tail.1))
    }
}

#[cfg(test)]
mod tests {
    use laneway_core::ids::{LaneId, Offset};
    use laneway_core::time::WallTime;

    use super::*;

    /// Message n is stamped with second n; its push took from 100 n to 100 n + 50.
    fn messages(count: u64) -> Messages {
        let mut gathered = Gathered::default();
        for offset in 0..count {
            let id = MessageId::new(WallTime(offset * 1_000_000), LaneId(5), Offset(offset));
            gathered.push_begun(offset * 100);
            gathered.seen(offset, &id.to_string(), offset * 100, offset * 100 + 50);
        }
        Messages::new(&gathered)
    }

    #[test]
    fn the_end_lies_between_what_was_there_before_and_what_came_later() {
        let messages = messages(5);
        assert_eq!(messages.target(SeekTo::End, 160, 180), (2, 2));
        assert_eq!(messages.target(SeekTo::End, 120, 260), (1, 3));
        assert_eq!(messages.target(SeekTo::End, 900, u64::MAX), (5, u64::MAX));
        assert_eq!(messages.lane_there(0, 0), (false, true));
        assert_eq!(messages.lane_there(60, 70), (true, true));
    }

    #[test]
    fn a_time_is_the_first_message_from_then_on() {
        let messages = messages(5);
        let target = |at| messages.target(SeekTo::Time(at), 900, 901);
        assert_eq!(target(0), (0, 0));
        assert_eq!(target(2_000_000), (2, 2));
        assert_eq!(target(2_000_500), (2, 3), "the id does not tell");
        assert_eq!(target(2_001_000), (3, 3));
        assert_eq!(target(9_000_000), (5, u64::MAX));
        // Not beyond what was there.
        assert_eq!(messages.target(SeekTo::Time(4_000_000), 160, 180), (2, 2));
    }
}
