//! An offset for each of many lanes, in about two bytes per lane.

use std::collections::BTreeMap;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};

use crate::column::Column;
use crate::ids::{LaneId, Offset};

const PAGE_LANES_MAX: usize = 256;

/// Lanes in ascending order, each with an offset. Clones share the columns.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct LaneOffsets(Vec<Page>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Page {
    len: usize,
    lanes: Column,
    offsets: Column,
}

impl Page {
    fn last(&self) -> LaneId {
        LaneId(self.lanes.get(self.len - 1))
    }

    fn is_sound(&self) -> bool {
        (1..=PAGE_LANES_MAX).contains(&self.len)
            && self.lanes.has_len(self.len)
            && self.offsets.has_len(self.len)
    }
}

impl LaneOffsets {
    /// Packs a list in any order. If a lane is listed twice, its last offset counts.
    pub fn of(list: &[(LaneId, Offset)]) -> Self {
        let mut packed = Self::default();
        if list.is_sorted_by(|one, next| one.0 < next.0) {
            packed.append(list.iter().copied());
        } else {
            packed.append(list.iter().copied().collect::<BTreeMap<_, _>>());
        }
        packed
    }

    /// Panics unless the lanes ascend, and follow all that are listed already.
    pub fn append(&mut self, list: impl IntoIterator<Item = (LaneId, Offset)>) {
        let mut list = list
            .into_iter()
            .map(|(lane, offset)| (lane.0, offset.0))
            .peekable();
        while list.peek().is_some() {
            let (lanes, offsets): (Vec<u64>, Vec<u64>) = list.by_ref().take(PAGE_LANES_MAX).unzip();
            let follows = self.0.last().is_none_or(|page| page.last().0 < lanes[0]);
            assert!(
                follows && lanes.is_sorted_by(|one, next| one < next),
                "lanes are out of order"
            );
            self.0.push(Page {
                len: lanes.len(),
                lanes: Column::of(&lanes),
                offsets: Column::of(&offsets),
            });
        }
    }

    /// The number of lanes.
    pub fn count(&self) -> usize {
        self.0.iter().map(|page| page.len).sum()
    }

    pub fn iter(&self) -> impl Iterator<Item = (LaneId, Offset)> {
        self.starting_at(LaneId(0))
    }

    /// A lane that is not listed has offset 0.
    pub(crate) fn get(&self, lane: LaneId) -> Offset {
        let found = self.starting_at(lane).next().filter(|found| found.0 == lane);
        found.map_or(Offset(0), |found| found.1)
    }

    pub(crate) fn starting_at(&self, first: LaneId) -> impl Iterator<Item = (LaneId, Offset)> {
        let pages = &self.0[self.0.partition_point(|page| page.last() < first)..];
        pages.iter().flat_map(move |page| {
            let positions = page.lanes.count_below(page.len, first.0)..page.len;
            positions.map(move |at| (LaneId(page.lanes.get(at)), Offset(page.offsets.get(at))))
        })
    }
}

impl<'de> Deserialize<'de> for LaneOffsets {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let list = Self(Vec::deserialize(deserializer)?);
        if list.0.iter().all(Page::is_sound) && list.iter().is_sorted_by(|one, next| one.0 < next.0) {
            Ok(list)
        } else {
            Err(D::Error::custom("a list of lanes is malformed"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packed_offsets_agree_with_a_map() {
        let list: Vec<_> = (0..900)
            .map(|at| (LaneId(at * 37 % 800 * 3), Offset(at * at)))
            .collect();
        let map: BTreeMap<_, _> = list.iter().copied().collect();
        let packed = LaneOffsets::of(&list);
        assert_eq!(packed.count(), 800);
        for lane in (0..2_410).map(LaneId) {
            assert_eq!(packed.get(lane), map.get(&lane).copied().unwrap_or(Offset(0)));
        }
        assert!(packed.iter().eq(map));
    }
}
