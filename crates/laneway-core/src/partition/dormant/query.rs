//! Reads dormant lanes without waking them.

use std::borrow::Cow;

use super::LanePackKey;
use crate::ids::{LANE_SEQUENCE_MAX, LaneId, Offset, QueueId, Slot};
use crate::lane_pack::LanePack;
use crate::partition::query::view;
use crate::partition::{LaneView, PartitionMachine};
use crate::rows::LaneRow;

/// A pack of fewer lanes saves little or nothing.
const PACK_LANES_MIN: usize = 4;

/// A lane in its pack.
#[derive(Clone, Copy)]
pub(in crate::partition) struct Dormant<'a> {
    pub(in crate::partition) key: LanePackKey,
    pub(in crate::partition) pack: &'a LanePack,
    pub(in crate::partition) at: usize,
}

impl<'a> Dormant<'a> {
    pub(in crate::partition) fn view(self) -> LaneView<'a> {
        let Self { key, pack, at } = self;
        LaneView {
            queue: key.0,
            name: pack.name(at),
            head: pack.head(at),
            tail: pack.tail(at),
            newest: pack.newest(at),
        }
    }

    pub(super) fn row(self) -> LaneRow {
        self.pack.row(self.key.0, self.at)
    }
}

impl PartitionMachine {
    pub fn dormant_lanes(&self) -> usize {
        self.index.dormant.lanes
    }

    pub fn awake_lanes(&self) -> usize {
        self.tables.lanes.len()
    }

    /// Whether the queue has enough lanes in this slot to share a pack.
    pub fn is_worth_packing(&self, queue: QueueId, slot: Slot) -> bool {
        let awake = self
            .index
            .queues
            .get(&queue)
            .into_iter()
            .flat_map(|index| index.lanes.range(ids_of(slot)));
        self.index.dormant.lanes_in(slot, queue) + awake.take(PACK_LANES_MIN).count() >= PACK_LANES_MIN
    }
}

impl PartitionMachine {
    /// All lanes, also those of deleted queues.
    pub(in crate::partition) fn lane_count(&self) -> usize {
        self.awake_lanes() + self.dormant_lanes()
    }

    /// A dormant lane, also of a deleted queue.
    pub(in crate::partition) fn dormant(&self, id: LaneId) -> Option<Dormant<'_>> {
        let queue = self.index.dormant.queue_of(id)?;
        let (key, pack) = self.pack_for(queue, id).expect("a dormant lane has a pack");
        let at = pack.position(id);
        assert!(
            pack.positions().contains(&at) && pack.id(at) == id,
            "lane {id} is not in pack {key:?}"
        );
        Some(Dormant { key, pack, at })
    }

    pub(in crate::partition) fn live_dormant(&self, id: LaneId) -> Option<Dormant<'_>> {
        self.dormant(id)
            .filter(|lane| self.index.queues.contains_key(&lane.key.0))
    }

    /// A lane of a live queue, awake or dormant.
    pub(in crate::partition) fn lane_row(&self, id: LaneId) -> Option<Cow<'_, LaneRow>> {
        let awake = self.live_lane(id).map(Cow::Borrowed);
        awake.or_else(|| Some(Cow::Owned(self.live_dormant(id)?.row())))
    }

    /// A lane, awake or dormant, also of a deleted queue.
    pub(in crate::partition) fn any_lane(&self, id: LaneId) -> Option<LaneView<'_>> {
        self.tables
            .lanes
            .get(&id)
            .map(view)
            .or_else(|| Some(self.dormant(id)?.view()))
    }

    pub(in crate::partition) fn dormant_id(&self, queue: QueueId, name: &str) -> Option<LaneId> {
        if self.tables.packs.is_empty() {
            return None;
        }
        let is_named = |id: &LaneId| {
            self.dormant(*id)
                .is_some_and(|lane| lane.pack.name(lane.at) == name)
        };
        self.index.dormant.candidates(queue, name).find(is_named)
    }

    /// The pack whose range includes `id`.
    pub(super) fn pack_for(&self, queue: QueueId, id: LaneId) -> Option<(LanePackKey, &LanePack)> {
        let (key, pack) = self.tables.packs.range(..=(queue, id)).next_back()?;
        (key.0 == queue && key.1.slot() == id.slot()).then_some((*key, pack))
    }

    /// The queue's packs that may hold lanes from `first` on.
    pub(in crate::partition) fn packs_from(
        &self,
        queue: QueueId,
        first: LaneId,
    ) -> impl Iterator<Item = (LanePackKey, &LanePack)> {
        let from = self.pack_for(queue, first).map_or((queue, first), |(key, _)| key);
        self.tables
            .packs
            .range(from..=(queue, LaneId(u64::MAX)))
            .map(|(key, pack)| (*key, &**pack))
    }

    /// A live queue's lanes from `first` on, ascending: the awake ones, and those in the wanted packs.
    pub(in crate::partition) fn merged_lanes(
        &self,
        queue: QueueId,
        first: LaneId,
        is_wanted: impl Fn(&LanePack) -> bool,
    ) -> impl Iterator<Item = (LaneId, LaneView<'_>)> {
        let index = self.index.queues.get(&queue);
        let mut awake = index
            .into_iter()
            .flat_map(move |index| index.lanes.range(first..))
            .peekable();
        let packs = index.into_iter().flat_map(move |_| self.packs_from(queue, first));
        let mut dormant = packs
            .filter(move |(_, pack)| is_wanted(pack))
            .flat_map(move |(key, pack)| {
                let positions = pack.positions().skip(pack.position(first));
                positions.map(move |at| (pack.id(at), Dormant { key, pack, at }))
            })
            .peekable();
        std::iter::from_fn(move || {
            match dormant.next_if(|(id, _)| awake.peek().is_none_or(|awake| id < *awake)) {
                Some((id, lane)) => Some((id, lane.view())),
                None => awake.next().map(|id| (*id, view(&self.tables.lanes[id]))),
            }
        })
    }

    /// Every lane of a lane queue with its head, ascending, also those of deleted queues.
    pub(in crate::partition) fn lane_heads(&self) -> impl Iterator<Item = (LaneId, Offset)> {
        self.tables.slots.keys().flat_map(|&slot| {
            let awake = self.tables.lanes.range(ids_of(slot));
            let mut heads: Vec<_> = awake.map(|(id, lane)| (*id, lane.head)).collect();
            for queue in self.index.dormant.queues_in(slot) {
                let packs = self.packs_from(queue, LaneId::new(slot, 0));
                for (_, pack) in packs.take_while(|(key, _)| key.1.slot() == slot) {
                    heads.extend(pack.positions().map(|at| (pack.id(at), pack.head(at))));
                }
            }
            heads.sort();
            heads
        })
    }

    /// The awake lanes of a deleted queue, and the first lane of each of its packs.
    pub(in crate::partition) fn unswept(&self, queue: QueueId) -> impl Iterator<Item = LaneId> {
        let awake = self
            .index
            .dead
            .get(&queue)
            .into_iter()
            .flat_map(|index| &index.lanes);
        awake
            .copied()
            .chain(self.packs_from(queue, LaneId(0)).map(|(_, pack)| pack.id(0)))
    }
}

fn ids_of(slot: Slot) -> std::ops::RangeInclusive<LaneId> {
    LaneId::new(slot, 0)..=LaneId::new(slot, LANE_SEQUENCE_MAX)
}
