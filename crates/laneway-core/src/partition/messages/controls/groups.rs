//! Reading the messages of a standard queue by group. A scheduled message is in no group until it is due.

use std::collections::BTreeMap;

use crate::ids::{LaneId, QueueId, Slot};
use crate::messages::{Age, LaneName, MessageState, Position};
use crate::partition::messages::{MessageTables, MessageView};

/// The messages of one group in one slot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupShare {
    pub waiting: u64,
    pub in_flight: u64,
    pub delayed: u64,
    /// Whether the group's rate, and whether its messages in flight, hold it back.
    pub is_held: [bool; 2],
    /// The first waiting message of each lane.
    pub heads: Vec<(Position, Option<Age>)>,
}

impl MessageTables {
    /// The queue's first slot with a lane, from `from` on, and the wanted groups that have messages there.
    pub fn group_shares(
        &self,
        queue: QueueId,
        from: Slot,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Option<(Slot, BTreeMap<&str, GroupShare>)> {
        let first = LaneName {
            slot: from,
            source: None,
            group: String::new(),
        };
        let mut lanes = self.index.queues.get(&queue)?.names.range(first..).peekable();
        let slot = lanes.peek()?.0.slot;
        let mut shares = BTreeMap::new();
        for (name, lane) in lanes.take_while(|(name, _)| name.slot == slot) {
            let (_, group) = name.priority_and_key();
            if !group.is_empty() && is_wanted(group) {
                self.add_to_share(*lane, shares.entry(group).or_default());
            }
        }
        shares.retain(|_, share| *share != GroupShare::default());
        Some((slot, shares))
    }

    fn add_to_share(&self, id: LaneId, share: &mut GroupShare) {
        let lane = &self.lanes[&id];
        let next = Position {
            lane: id,
            offset: lane.next,
        };
        let mut head = (lane.unread > 0).then_some((next, None));
        share.waiting += lane.unread;
        for message in self.tracked_from(Position::start_of(id)) {
            match message.state().public() {
                Some(MessageState::Visible) => {
                    share.waiting += 1;
                    if head.is_none_or(|(position, _)| message.position < position) {
                        head = Some((message.position, message.age()));
                    }
                }
                Some(MessageState::InFlight) => share.in_flight += 1,
                Some(MessageState::Delayed) => share.delayed += 1,
                None => {}
            }
        }
        share.heads.extend(head);
        let [by_rate, by_in_flight] = self.held_by_key(lane.queue, Some(id));
        share.is_held[0] |= by_rate;
        share.is_held[1] |= by_in_flight;
    }

    /// Whether a lane has a message to deliver, but its group is paused.
    pub fn is_held_by_pause(&self, queue: QueueId, lane: LaneId) -> bool {
        let keys = self
            .index
            .queues
            .get(&queue)
            .and_then(|index| index.keys.as_ref());
        keys.is_some_and(|keys| keys.held_by_pause.contains(&lane))
    }

    /// Like [`Self::queue_messages_from`], but only those of `group` if one is given.
    pub(in crate::partition::messages) fn group_messages_from<'a>(
        &'a self,
        queue: QueueId,
        group: Option<&'a str>,
        from: Position,
    ) -> impl Iterator<Item = MessageView<'a>> {
        let index = &self.index.queues[&queue];
        let keys = index.keys.as_ref().zip(group.filter(|group| !group.is_empty()));
        let lanes: Box<dyn Iterator<Item = LaneId>> = match keys {
            Some((keys, group)) => Box::new(keys.group_lanes(queue, group).split_off(&from.lane).into_iter()),
            None => Box::new(index.lanes.range(from.lane..).copied()),
        };
        lanes
            .filter(move |lane| {
                #[cfg(test)]
                crate::partition::messages::tests::count_lane_visit();
                group.is_none_or(|group| self.lanes[lane].name.priority_and_key().1 == group)
            })
            .flat_map(move |lane| self.messages_from(from.max(Position::start_of(lane))))
    }
}
