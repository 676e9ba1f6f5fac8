//! Counts a replica's work, and finds the queues and lanes that get most of its messages. Followers count
//! too, so a new leader has the figures at once.

use std::cmp::Reverse;
use std::time::Duration;

use laneway_core::ids::QueueId;

/// A lane or queue with more than one in this many messages is sure to be counted.
const COUNTERS_MAX: usize = 16;

/// Longer lane names are cut.
const NAME_BYTES_MAX: usize = 128;

/// What a replica has done since the process started.
#[derive(Clone, Copy, Debug, Default)]
pub struct Work {
    /// Applied commands, without ticks.
    pub commands: u64,
    /// Those of standard queues, which use whichever partition suits their gateway.
    pub spread_commands: u64,
    /// The size of the applied entries.
    pub bytes: u64,
    pub actor_time: Duration,
}

/// A lane, or a whole queue if `lane` is empty.
#[derive(Clone, Debug)]
pub struct Count {
    pub queue: QueueId,
    pub lane: String,
    /// A lower bound.
    pub messages: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Meter {
    pub(crate) work: Work,
    queues: HeavyHitters,
    lanes: HeavyHitters,
    messages: u64,
}

impl Meter {
    pub(crate) fn record_messages(&mut self, queue: QueueId, lane: &str, messages: u64) {
        self.messages += messages;
        self.queues.add(queue, "", messages);
        if !lane.is_empty() {
            let lane = &lane[..lane.floor_char_boundary(NAME_BYTES_MAX)];
            self.lanes.add(queue, lane, messages);
        }
    }

    pub(crate) fn take_hottest(&mut self) -> Vec<Count> {
        let total = std::mem::take(&mut self.messages);
        let top = self.queues.take_top(1).chain(self.lanes.take_top(3));
        top.filter(|count| count.messages * 10 >= total).collect()
    }
}

/// The Misra-Gries summary: when there are too many counters, all lose as much as the smallest has.
#[derive(Debug, Default)]
struct HeavyHitters(Vec<Count>);

impl HeavyHitters {
    fn add(&mut self, queue: QueueId, lane: &str, messages: u64) {
        if let Some(count) = self.0.iter_mut().find(|it| it.queue == queue && it.lane == lane) {
            count.messages += messages;
            return;
        }
        let lane = lane.to_owned();
        self.0.push(Count {
            queue,
            lane,
            messages,
        });
        if self.0.len() == COUNTERS_MAX {
            let least = self.0.iter().map(|count| count.messages).min().unwrap_or(0);
            self.0.retain_mut(|count| {
                count.messages -= least;
                count.messages > 0
            });
        }
    }

    fn take_top(&mut self, limit: usize) -> impl Iterator<Item = Count> {
        self.0.sort_by_key(|count| Reverse(count.messages));
        std::mem::take(&mut self.0).into_iter().take(limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hot_lane_is_found_among_many_in_bounded_memory() {
        let mut meter = Meter::default();
        for cold in 0..1_200 {
            meter.record_messages(QueueId(1), &cold.to_string(), 1);
            if cold >= 800 {
                meter.record_messages(QueueId(1), &"€".repeat(100), 1);
            }
            assert!(meter.lanes.0.len() < COUNTERS_MAX);
        }
        let [queue, lane] = meter.take_hottest().try_into().unwrap();
        assert_eq!((&*queue.lane, queue.messages), ("", 1_600));
        assert_eq!(lane.lane, "€".repeat(42));
        assert!((300..=400).contains(&lane.messages), "{lane:?}");
        assert!(meter.take_hottest().is_empty());
    }
}
