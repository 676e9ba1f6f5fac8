//! A compact map from lanes to their retention heads. Lane ids are dense within a slot, and most heads are 0,
//! so a lane takes under two bytes, and eight more once it is trimmed.

use std::collections::BTreeMap;

use laneway_core::ids::{LaneId, Offset};

const CHUNK_LANES: u64 = 64;

#[derive(Debug, Default)]
pub(crate) struct Heads {
    chunks: BTreeMap<u64, Chunk>,
}

/// Consecutive lane ids, with one bit for each in both masks.
#[derive(Debug, Default)]
struct Chunk {
    present: u64,
    trimmed: u64,
    /// The heads of the trimmed lanes, in order.
    heads: Vec<Offset>,
}

fn bit(lane: LaneId) -> u64 {
    1 << (lane.0 % CHUNK_LANES)
}

impl Chunk {
    fn rank(&self, lane: LaneId) -> usize {
        (self.trimmed & (bit(lane) - 1)).count_ones() as usize
    }

    fn set(&mut self, lane: LaneId, head: Offset) {
        self.present |= bit(lane);
        if self.trimmed & bit(lane) != 0 {
            let rank = self.rank(lane);
            self.heads[rank] = head;
        } else if head.0 > 0 {
            self.trimmed |= bit(lane);
            self.heads.insert(self.rank(lane), head);
        }
    }
}

impl Heads {
    pub(crate) fn get(&self, lane: LaneId) -> Option<Offset> {
        let chunk = self.chunks.get(&(lane.0 / CHUNK_LANES))?;
        (chunk.present & bit(lane) != 0).then(|| match chunk.trimmed & bit(lane) {
            0 => Offset(0),
            _ => chunk.heads[chunk.rank(lane)],
        })
    }

    pub(crate) fn set(&mut self, lane: LaneId, head: Offset) {
        self.chunks
            .entry(lane.0 / CHUNK_LANES)
            .or_default()
            .set(lane, head);
    }

    pub(crate) fn remove(&mut self, lane: LaneId) {
        let key = lane.0 / CHUNK_LANES;
        if let Some(chunk) = self.chunks.get_mut(&key) {
            chunk.present &= !bit(lane);
            if chunk.present == 0 {
                self.chunks.remove(&key);
            }
        }
    }
}

impl FromIterator<(LaneId, Offset)> for Heads {
    fn from_iter<I: IntoIterator<Item = (LaneId, Offset)>>(lanes: I) -> Self {
        let mut heads = Self::default();
        let mut lanes = lanes.into_iter().peekable();
        // One search of the map serves all neighbouring lanes.
        while let Some(key) = lanes.peek().map(|(lane, _)| lane.0 / CHUNK_LANES) {
            let chunk = heads.chunks.entry(key).or_default();
            while let Some((lane, head)) = lanes.next_if(|(lane, _)| lane.0 / CHUNK_LANES == key) {
                chunk.set(lane, head);
            }
        }
        heads
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heads_agree_with_a_map() {
        let mut map: BTreeMap<_, _> = (30..150).map(|id| (LaneId(id), Offset(id % 3 * id))).collect();
        let mut heads: Heads = map.clone().into_iter().collect();
        for step in 0..800 {
            let lane = LaneId(step * 37 % 200);
            if step % 7 < 2 || step >= 600 {
                map.remove(&lane);
                heads.remove(lane);
            } else {
                map.insert(lane, Offset(step % 3 * step));
                heads.set(lane, map[&lane]);
            }
            assert!(
                (0..200)
                    .map(LaneId)
                    .all(|lane| heads.get(lane) == map.get(&lane).copied())
            );
        }
        assert!(heads.chunks.is_empty());
    }
}
