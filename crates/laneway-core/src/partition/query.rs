//! What planners and the gateway may ask. Lanes and dead letters of deleted queues do not show.

use super::PartitionMachine;
use super::index::{GroupNumber, name_hash};
use crate::dump::{GroupDump, LaneDump, LeaseDump, QueueDump, StateDump};
use crate::ids::{CatalogVersion, DeadLetterId, LaneId, LeaseId, Offset, QueueId};
use crate::reply::DeadLetter;
use crate::rows::{GroupState, LaneRow, Lease};
use crate::settings::{GroupRow, QueueRow};
use crate::time::{LeaseTime, Stamps, WallTime};

/// A lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LaneView<'a> {
    /// Its queue.
    pub queue: QueueId,
    /// Its name.
    pub name: &'a str,
    /// First retained offset.
    pub head: Offset,
    /// Next offset to be written.
    pub tail: Offset,
    /// Wall stamp of the newest message.
    pub newest: WallTime,
}

/// A group on a lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupView {
    /// First offset that it has not settled.
    pub cursor: Offset,
    /// Its lease, if that lives at the last stamps.
    pub lease: Option<Lease>,
    /// Charged failures since the last completed batch or dead letter.
    pub retries_used: u32,
    /// Deliveries of the batch that starts at `attempt_at`.
    pub attempt: u32,
    /// Start of the last delivered batch.
    pub attempt_at: Offset,
    /// Messages settled in all.
    pub consumed: u64,
}

impl PartitionMachine {
    /// All catalog changes up to this one were taken.
    pub fn catalog_version(&self) -> CatalogVersion {
        self.tables.meta.catalog_version
    }

    /// A live queue.
    pub fn queue(&self, id: QueueId) -> Option<&QueueRow> {
        self.tables.queues.get(&id)
    }

    /// Live queues, ascending.
    pub fn queue_ids(&self) -> impl Iterator<Item = QueueId> + '_ {
        self.tables.queues.keys().copied()
    }

    /// Whether the group is registered on a live queue here.
    pub fn has_group(&self, queue: QueueId, group: &str) -> bool {
        self.group_number(queue, group).is_some()
    }

    /// A group's registration on a live queue. Its version is that of the first one since the group was last
    /// deleted.
    pub fn registration(&self, queue: QueueId, group: &str) -> Option<&GroupRow> {
        let number = self.group_number(queue, group)?;
        self.tables.groups.get(&(queue, number.0))
    }

    /// Groups of a live queue, by name.
    pub fn groups_of(&self, queue: QueueId) -> impl Iterator<Item = &GroupRow> + '_ {
        let index = self.index.queues.get(&queue);
        index.into_iter().flat_map(move |index| {
            index
                .order
                .iter()
                .filter_map(move |number| self.tables.groups.get(&(queue, number.0)))
        })
    }

    /// The lane of a live queue with that name.
    pub fn lane_id(&self, queue: QueueId, name: &str) -> Option<LaneId> {
        if !self.index.queues.contains_key(&queue) {
            return None;
        }
        self.awake_id(queue, name)
            .or_else(|| self.dormant_id(queue, name))
    }

    pub(super) fn awake_id(&self, queue: QueueId, name: &str) -> Option<LaneId> {
        let hash = name_hash(queue, name);
        let same_hash = self
            .index
            .names
            .range((hash, LaneId(0))..)
            .take_while(|entry| entry.0 == hash);
        let mut ids = same_hash.map(|(_, id)| *id);
        ids.find(|id| {
            let lane = &self.tables.lanes[id];
            lane.queue == queue && *lane.name == *name
        })
    }

    /// A lane of a live queue.
    pub fn lane(&self, id: LaneId) -> Option<LaneView<'_>> {
        self.any_lane(id)
            .filter(|lane| self.index.queues.contains_key(&lane.queue))
    }

    /// The lanes of a live queue, ascending.
    pub fn lanes_of(&self, queue: QueueId) -> impl Iterator<Item = (LaneId, LaneView<'_>)> + '_ {
        self.lanes_from(queue, LaneId(0))
    }

    /// Those from `first` on.
    pub fn lanes_from(
        &self,
        queue: QueueId,
        first: LaneId,
    ) -> impl Iterator<Item = (LaneId, LaneView<'_>)> + '_ {
        self.merged_lanes(queue, first, |_| true)
    }

    /// A registered group on a lane.
    pub fn group(&self, lane: LaneId, group: &str) -> Option<GroupView> {
        let Some(lane) = self.live_lane(lane) else {
            let lane = self.dormant(lane)?;
            let number = self.group_number(lane.key.0, group)?;
            return Some(self.view_group(&lane.pack.group(lane.at, number.at())));
        };
        let number = self.group_number(lane.queue, group)?;
        Some(self.view_group(&lane.groups[number.at()]))
    }

    /// All groups on a lane, in order of registration.
    pub fn groups_on(&self, lane: LaneId) -> impl Iterator<Item = (&str, GroupView)> + '_ {
        let lane = self.lane_row(lane);
        lane.into_iter().flat_map(move |lane| {
            let names = self.index.queues[&lane.queue].groups.iter();
            names
                .enumerate()
                .map(move |(at, group)| (group.name.as_str(), self.view_group(&lane.groups[at])))
        })
    }

    pub(super) fn view_group(&self, state: &GroupState) -> GroupView {
        GroupView {
            cursor: state.cursor,
            lease: state.live_lease(self.now()),
            retries_used: state.retries_used,
            attempt: state.attempt,
            attempt_at: state.attempt_at,
            consumed: state.consumed,
        }
    }

    /// Whether a claim in an entry stamped `now` would find something.
    ///
    /// Costs up to [`super::Limits::expire_max`] steps when leases have lapsed or lanes have ripened since
    /// the last entry.
    pub fn claimable(&self, queue: QueueId, group: &str, lane: Option<LaneId>, now: Stamps) -> bool {
        let Some(number) = self.group_number(queue, group) else {
            return false;
        };
        let last = self.stamps();
        let now = Stamps {
            lease: now.lease.max(last.lease),
            wall: now.wall.max(WallTime(last.wall.0.saturating_add(1))),
        };
        let finds = |lane: LaneId| {
            let row = self.lane_row(lane).filter(|row| row.queue == queue);
            row.is_some_and(|row| self.deliverable(lane, &row, number, now).is_some())
        };
        if let Some(lane) = lane {
            return finds(lane);
        }
        let sweep_max = usize::try_from(self.limits.expire_max).unwrap_or(usize::MAX);
        let lapsed = self
            .index
            .deadlines
            .iter()
            .take_while(|entry| entry.0 <= now.lease)
            .take(sweep_max);
        let ripe = self
            .index
            .ripenings
            .iter()
            .take_while(|entry| entry.0 <= now.wall)
            .take(sweep_max);
        self.index.queues[&queue].groups[number.at()].ready_lanes() > 0
            || lapsed
                .filter(|entry| entry.2 == number)
                .any(|entry| finds(entry.1))
            || ripe.filter(|entry| entry.2 == number).any(|entry| finds(entry.1))
    }

    /// Lanes under live leases with this id.
    pub fn lanes_under(&self, lease: LeaseId) -> Vec<LaneId> {
        let leases = self.live_leases(lease, None);
        leases.into_iter().map(|(lane, _, _)| lane).collect()
    }

    /// The queue's leased lanes, in the order of their lease ids.
    pub fn leased_lanes(&self, queue: QueueId) -> impl Iterator<Item = (LeaseId, LaneId)> {
        let all = self.index.leases.iter().map(|&(lease, lane, _)| (lease, lane));
        all.filter(move |(_, lane)| self.live_lane(*lane).is_some_and(|lane| lane.queue == queue))
    }

    /// Lanes that the group could claim at the last stamps.
    pub fn ready_lanes(&self, queue: QueueId, group: &str) -> usize {
        let index = self.index.queues.get(&queue);
        let number = self.group_number(queue, group);
        index
            .zip(number)
            .map_or(0, |(index, number)| index.groups[number.at()].ready_lanes())
    }

    /// How many messages a claim by `group` could take of all lanes at the last stamps, counted up to `max`.
    /// It is `max` if a dormant lane is ready.
    pub fn ready_messages(&self, queue: QueueId, group: &str, max: u32) -> u32 {
        let Some((index, number)) = self.index.queues.get(&queue).zip(self.group_number(queue, group)) else {
            return 0;
        };
        let index = &index.groups[number.at()];
        if index.ready.len() < index.ready_lanes() {
            return max;
        }
        let add = |sum: u32, lane: LaneId| {
            let sum = u64::from(sum) + self.deliverable_messages(lane, group);
            u32::try_from(sum).ok().filter(|sum| *sum < max)
        };
        index
            .ready
            .iter()
            .map(|(_, lane)| *lane)
            .try_fold(0, add)
            .unwrap_or(max)
    }

    /// How many messages a claim by `group` could take of a lane at the last stamps.
    pub fn deliverable_messages(&self, lane: LaneId, group: &str) -> u64 {
        let Some(row) = self.lane_row(lane) else { return 0 };
        let Some(number) = self.group_number(row.queue, group) else {
            return 0;
        };
        self.deliverable(lane, &row, number, self.stamps())
            .map_or(0, |(from, end)| end.0 - from.0)
    }

    /// The end of a lane's messages that no delay or window holds back at the last stamps.
    pub fn deliverable_end(&self, lane: LaneId) -> Offset {
        self.lane_row(lane)
            .map_or(Offset(0), |row| self.holds(row.queue).ripe_end(&row, self.wall()))
    }

    /// The earliest deadline of a lease, lapsed or not: while there is one, entries must keep coming.
    pub fn next_lease_deadline(&self) -> Option<LeaseTime> {
        self.index
            .deadlines
            .iter()
            .find(|entry| self.live_lane(entry.1).is_some())
            .map(|entry| entry.0)
    }

    /// When the next lane that is held back ripens; may have passed already.
    pub fn next_ripening(&self) -> Option<WallTime> {
        self.index
            .ripenings
            .iter()
            .find(|entry| self.live_lane(entry.1).is_some())
            .map(|entry| entry.0)
    }

    /// A dead letter of a live queue.
    pub fn dead_letter(&self, id: DeadLetterId) -> Option<&DeadLetter> {
        self.tables
            .dead_letters
            .get(&id)
            .filter(|row| self.index.queues.contains_key(&row.queue))
    }

    /// Dead letters, of one live queue or of all, by id, which is the order of their filing.
    pub fn dead_letters(&self, queue: Option<QueueId>) -> impl DoubleEndedIterator<Item = &DeadLetter> + '_ {
        let all = queue.is_none().then(|| self.tables.dead_letters.values());
        let all = all
            .into_iter()
            .flatten()
            .filter(|row| self.index.queues.contains_key(&row.queue));
        let index = queue.and_then(|queue| self.index.queues.get(&queue));
        let of_queue = index.into_iter().flat_map(|index| &index.dead_letters);
        all.chain(of_queue.map(|id| &self.tables.dead_letters[id]))
    }

    /// Dead letters of a live queue by id, from `first` on.
    pub fn dead_letters_starting_at(
        &self,
        queue: QueueId,
        first: DeadLetterId,
    ) -> impl Iterator<Item = &DeadLetter> {
        let index = self.index.queues.get(&queue);
        let ids = index
            .into_iter()
            .flat_map(move |index| index.dead_letters.range(first..));
        ids.map(|id| &self.tables.dead_letters[id])
    }

    /// Dead letters of a lane of a live queue, by offset, then id.
    pub fn dead_letters_of_lane(&self, lane: LaneId) -> impl Iterator<Item = &DeadLetter> + '_ {
        self.dead_letters_within(lane, Offset(0), Offset(u64::MAX))
    }

    /// Dead letters of one message of a live queue, by id.
    pub fn dead_letters_of_message(
        &self,
        lane: LaneId,
        offset: Offset,
    ) -> impl Iterator<Item = &DeadLetter> + '_ {
        self.dead_letters_within(lane, offset, offset)
    }

    fn dead_letters_within(
        &self,
        lane: LaneId,
        first: Offset,
        last: Offset,
    ) -> impl Iterator<Item = &DeadLetter> + '_ {
        let live = self.lane(lane).map(|_| {
            let first = (lane, first, DeadLetterId(0));
            self.index
                .pins
                .range(first..=(lane, last, DeadLetterId(u64::MAX)))
        });
        live.into_iter()
            .flatten()
            .map(|pin| &self.tables.dead_letters[&pin.2])
    }

    /// Offsets of live lanes that dead letters or message queues hold; one that several hold comes several
    /// times.
    pub fn pins(&self) -> impl Iterator<Item = (LaneId, Offset)> + '_ {
        self.index
            .pins
            .iter()
            .map(|pin| (pin.0, pin.1))
            .chain(self.messages().pins())
            .chain(self.tables.state.pins(self.messages().values()))
    }

    /// Every lane with its head, ascending, those that await a sweep included: what stores must still know
    /// of.
    pub fn heads(&self) -> impl Iterator<Item = (LaneId, Offset)> + '_ {
        self.lane_heads()
            .chain(self.messages().heads())
            .chain(self.messages().list_heads())
            .chain(self.tables.state.heads())
    }

    /// Head and tail of a live lane of either kind of queue. Every payload between them must exist.
    pub fn retained_span(&self, lane: LaneId) -> Option<(Offset, Offset)> {
        let of_messages = || self.messages().live_lane(lane).map(|lane| (lane.head, lane.tail));
        self.lane(lane)
            .map(|lane| (lane.head, lane.tail))
            .or_else(of_messages)
    }

    /// Everything that a client can observe.
    pub fn dump(&self) -> StateDump {
        let queues = self.tables.queues.values().map(|row| QueueDump {
            row: row.clone(),
            groups: self.groups_of(row.id).cloned().collect(),
        });
        let live = self
            .lane_heads()
            .filter_map(|(id, _)| Some((id, self.lane_row(id)?)));
        StateDump {
            stamps: self.stamps(),
            catalog_version: self.catalog_version(),
            queues: queues.collect(),
            lanes: live.map(|(id, lane)| self.dump_lane(id, &lane)).collect(),
            dead_letters: self.dead_letters(None).cloned().collect(),
        }
    }

    fn dump_lane(&self, id: LaneId, lane: &LaneRow) -> LaneDump {
        let groups = self.index.queues[&lane.queue]
            .by_name
            .iter()
            .map(|(name, number)| {
                let state = &lane.groups[number.at()];
                GroupDump {
                    name: name.clone(),
                    cursor: state.cursor,
                    lease: state.live_lease(self.now()).map(|lease| LeaseDump {
                        id: lease.id,
                        batch_end: lease.batch_end,
                        deadline: lease.deadline,
                    }),
                    retries_used: state.retries_used,
                    attempt: state.attempt,
                    attempt_at: state.attempt_at,
                    consumed: state.consumed,
                }
            });
        LaneDump {
            id,
            queue: lane.queue,
            name: lane.name.to_string(),
            head: lane.head,
            tail: lane.tail,
            groups: groups.collect(),
        }
    }

    pub(super) fn group_number(&self, queue: QueueId, group: &str) -> Option<GroupNumber> {
        self.index.queues.get(&queue)?.by_name.get(group).copied()
    }
}

pub(super) fn view(lane: &LaneRow) -> LaneView<'_> {
    LaneView {
        queue: lane.queue,
        name: &lane.name,
        head: lane.head,
        tail: lane.tail,
        newest: lane.newest,
    }
}
