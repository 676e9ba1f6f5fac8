//! Remembers the stored bytes of a pack's lanes, because the payload store may have to read them from disk.
//! They differ between replicas, so they are no part of the machine.

use super::{Column, LanePack};
use crate::ids::LaneId;

#[derive(Debug, Default)]
pub(crate) struct LanePackSizes {
    len: usize,
    /// The ids, heads and message counts that `bytes` was measured for.
    lanes: [Column; 3],
    bytes: Column,
}

impl LanePackSizes {
    /// Measures the lanes that have changed since the last call.
    pub(crate) fn update(&mut self, pack: &LanePack, mut measure: impl FnMut(LaneId) -> u64) {
        let (old, new) = (self.lanes.each_ref(), [&pack.id, &pack.head, &pack.messages]);
        if self.len == pack.len && old == new {
            return;
        }
        let lane_at = |columns: [&Column; 3], at| columns.map(|column| column.get(at));
        let mut known = (0..self.len).peekable();
        let bytes = pack.positions().map(|at| {
            let lane = lane_at(new, at);
            while known.next_if(|at| lane_at(old, *at) < lane).is_some() {}
            match known.next_if(|at| lane_at(old, *at) == lane) {
                Some(at) => self.bytes.get(at),
                None => measure(pack.id(at)),
            }
        });
        *self = Self {
            len: pack.len,
            bytes: Column::of(&bytes.collect::<Vec<_>>()),
            lanes: new.map(Column::clone),
        };
    }

    /// The bytes of the lanes before position `at`.
    pub(crate) fn before(&self, at: usize) -> u64 {
        self.bytes.sum(at)
    }
}
