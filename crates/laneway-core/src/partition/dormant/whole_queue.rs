//! Changes all lanes of a queue, as a new group, a seek or a pause does, without waking the dormant ones.

use super::LanePackKey;
use crate::ids::{LaneId, Offset, QueueId};
use crate::lane_offsets::LaneOffsets;
use crate::lane_pack::{Cursors, LanePack};
use crate::partition::index::QueueIndex;
use crate::partition::{PartitionMachine, QueueCounts};
use crate::reply::Effect;
use crate::time::WallTime;

/// The packs of a queue, while they are out of its sums and its ready order.
#[must_use]
pub(in crate::partition) struct QueueChange {
    queue: QueueId,
    packs: Vec<LanePackKey>,
}

impl PartitionMachine {
    /// Call it before the queue's groups or awake lanes change. Until [`Self::finish_queue_change`], all
    /// lanes that become ready share one sequence. They then go by id, whether they are awake or dormant.
    pub(in crate::partition) fn begin_queue_change(&mut self, queue: QueueId) -> QueueChange {
        let mut packs = Vec::new();
        if let Some(index) = self.index.queues.get_mut(&queue) {
            for (key, pack) in self
                .tables
                .packs
                .range((queue, LaneId(0))..=(queue, LaneId(u64::MAX)))
            {
                let share = share(pack, index);
                index.sums.subtract(&share);
                packs.push(*key);
            }
            for group in &mut index.groups {
                group.dormant = super::DormantReady::default();
            }
        }
        // Without packs, the rows must stay the same as on a replica of release 0.5.
        self.shared_ready = (!packs.is_empty()).then(|| self.next_ready());
        QueueChange { queue, packs }
    }

    /// Applies `edit` to each pack, and then decides again which of its lanes are ready.
    pub(in crate::partition) fn finish_queue_change(
        &mut self,
        QueueChange { queue, packs }: QueueChange,
        effects: &mut Vec<Effect>,
        edit: impl Fn(&mut LanePack),
    ) {
        let Some(sequence) = self.shared_ready.take() else {
            return;
        };
        let sequence = (!self.controls(queue).paused).then_some(sequence);
        let (window, now) = (self.holds(queue).window, self.wall());
        let mut held = Vec::new();
        for key in packs {
            let pack = self.pack_mut(key);
            edit(pack);
            pack.groups().for_each(|group| pack.refresh(group, sequence));
            if window > 0 && pack.ready_lanes(pack.groups()) > 0 {
                let is_held = |at: &usize| {
                    pack.newest(*at).plus_seconds(window) > now
                        && pack.groups().any(|group| pack.unsettled(*at, group) > 0)
                };
                held.extend(pack.positions().filter(is_held).map(|at| pack.id(at)));
            }
            self.count_pack(key);
        }
        for lane in held {
            self.wake(lane);
            self.refresh_all(lane, queue, effects);
        }
        let ready = self.index.queues[&queue]
            .groups
            .iter()
            .filter(|group| group.dormant.lanes > 0);
        effects.extend(ready.map(|group| Effect::DormantReady {
            queue,
            group: group.name.clone(),
        }));
    }

    /// Adds a pack to the sums and the ready order of its queue, unless that is deleted.
    pub(super) fn count_pack(&mut self, key: LanePackKey) {
        self.index_ready(key);
        if let Some(index) = self.index.queues.get_mut(&key.0) {
            let share = share(&self.tables.packs[&key], index);
            index.sums.add(&share);
        }
    }
}

/// The tail of each lane whose messages are all older than `since`, and otherwise its listed offset.
pub(in crate::partition) fn listed_cursors(list: &LaneOffsets, pack: &LanePack, since: WallTime) -> Cursors {
    let (first, last) = (pack.id(0), pack.id(pack.positions().len() - 1));
    let mut listed = list.starting_at(first).peekable();
    if listed.peek().is_none_or(|it| it.0 > last) && since == WallTime(0) {
        return Cursors::Zero;
    }
    let cursor = |at| {
        if since > WallTime(0) && pack.newest(at) < since {
            return pack.tail(at);
        }
        let id = pack.id(at);
        while listed.next_if(|it| it.0 < id).is_some() {}
        listed.next_if(|it| it.0 == id).map_or(Offset(0), |it| it.1)
    };
    Cursors::Each(pack.positions().map(cursor).collect())
}

/// What the pack's lanes would add to the sums of their queue if they were awake.
fn share(pack: &LanePack, queue: &QueueIndex) -> QueueCounts {
    // Queue mode counts only while it is the only group.
    let ignored = queue.queue_mode.filter(|_| pack.groups().len() > 1);
    let pending = pack.pending(
        pack.groups()
            .filter(|group| ignored.is_none_or(|it| it.at() != *group)),
    );
    let total = pack.messages();
    QueueCounts {
        lanes: pack.positions().len() as u64,
        total,
        pending,
        completed: total - pending,
        ready_messages: pending,
        ready_lanes: pack.ready_lanes(pack.groups()) as u64,
        ..QueueCounts::default()
    }
}
