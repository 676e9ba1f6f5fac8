//! The replies that have a packed form.

use super::{KeptRow, Words};
use crate::command::RequestKey;
use crate::ids::{LaneId, LeaseId, Offset};
use crate::memory::count;
use crate::reply::{Acked, AckedItem, Pushed, PushedItem, Reply};
use crate::rows::{RequestRow, RowKey, SettledRow};
use crate::time::{LeaseTime, WallTime};

/// Packs a push that stored all of its items.
impl KeptRow for RequestRow {
    fn row_key(number: u64) -> RowKey {
        RowKey::Request(number)
    }

    fn kept(&self) -> LeaseTime {
        self.kept
    }

    fn pack(&self) -> Option<(Words, &str)> {
        let Reply::Pushed(Pushed { lane, items }) = &self.reply else {
            return None;
        };
        let RequestKey { id, part, content } = &self.request;
        let PushedItem { offset, wall, .. } = *items.first()?;
        let len = count(items.len());
        let words = [
            self.kept.0,
            u64::from(*part),
            *content,
            lane.0,
            offset.0,
            wall.0,
            len,
        ];
        let is_usual = stored_items(offset, wall, len).eq(items.iter().copied());
        is_usual.then_some((words, id.as_str()))
    }

    fn unpack([kept, part, content, lane, offset, wall, len]: Words, id: &str) -> Self {
        Self {
            request: RequestKey {
                id: id.to_owned(),
                part: u32::try_from(part).expect("it had 32 bits"),
                content,
            },
            kept: LeaseTime(kept),
            reply: Reply::Pushed(Pushed {
                lane: LaneId(lane),
                items: stored_items(Offset(offset), WallTime(wall), len).collect(),
            }),
        }
    }
}

/// Packs an ack whose items were all accepted.
impl KeptRow for SettledRow {
    fn row_key(number: u64) -> RowKey {
        RowKey::Settled(number)
    }

    fn kept(&self) -> LeaseTime {
        self.kept
    }

    fn pack(&self) -> Option<(Words, &str)> {
        let Reply::Acked(Acked {
            items,
            lease_released: true,
        }) = &self.reply
        else {
            return None;
        };
        let lease = halves(self.lease.0);
        let hash = halves(self.items_hash);
        let len = count(items.len());
        let words = [
            self.kept.0,
            self.lane.0,
            len,
            lease[0],
            lease[1],
            hash[0],
            hash[1],
        ];
        let is_usual = items.iter().all(|item| *item == AckedItem::Done);
        is_usual.then_some((words, ""))
    }

    fn unpack([kept, lane, len, lease_high, lease_low, hash @ ..]: Words, _: &str) -> Self {
        Self {
            lease: LeaseId(from_halves([lease_high, lease_low])),
            lane: LaneId(lane),
            items_hash: from_halves(hash),
            kept: LeaseTime(kept),
            reply: Reply::Acked(Acked {
                items: (0..len).map(|_| AckedItem::Done).collect(),
                lease_released: true,
            }),
        }
    }
}

fn stored_items(first: Offset, wall: WallTime, len: u64) -> impl Iterator<Item = PushedItem> {
    (0..len).map(move |at| PushedItem {
        offset: Offset(first.0.wrapping_add(at)),
        wall,
        duplicate: false,
    })
}

fn halves(value: u128) -> [u64; 2] {
    [value >> 64, value & u128::from(u64::MAX)].map(|half| u64::try_from(half).expect("it has 64 bits"))
}

fn from_halves([high, low]: [u64; 2]) -> u128 {
    (u128::from(high) << 64) | u128::from(low)
}
