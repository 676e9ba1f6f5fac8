//! The form in which a replica holds the reply to an ack that ended a lease. A busy partition holds a
//! minute's worth.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::ids::{LaneId, LeaseId};
use crate::reply::{Acked, AckedItem, Reply};
use crate::rows::SettledRow;
use crate::time::LeaseTime;

/// What a repeated ack must match.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct AckKey {
    pub(super) lease: LeaseId,
    pub(super) lane: LaneId,
    pub(super) items_hash: u128,
}

impl AckKey {
    /// For the index, which is smaller with hashes than with whole keys.
    pub(super) fn short_hash(&self) -> u64 {
        xxh3_64_with_seed(&self.lease.0.to_le_bytes(), self.lane.0)
    }
}

/// A [`SettledRow`] in a third of its size.
#[derive(Debug, Hash)]
pub(super) struct Settled {
    lease: LeaseId,
    items_hash: u128,
    pub(super) lane: LaneId,
    pub(super) kept: LeaseTime,
    reply: ShortReply,
}

#[derive(Debug, Hash)]
enum ShortReply {
    /// The usual reply: this many items were accepted, and the lease ended.
    Done(usize),
    Other(Box<Reply>),
}

impl Settled {
    pub(super) fn new(key: AckKey, kept: LeaseTime, reply: &Reply) -> Self {
        let is_done = |item: &AckedItem| *item == AckedItem::Done;
        let reply = if let Reply::Acked(acked) = reply
            && acked.lease_released
            && acked.items.iter().all(is_done)
        {
            ShortReply::Done(acked.items.len())
        } else {
            ShortReply::Other(Box::new(reply.clone()))
        };
        Self {
            lease: key.lease,
            items_hash: key.items_hash,
            lane: key.lane,
            kept,
            reply,
        }
    }

    pub(super) fn from_row(row: &SettledRow) -> Self {
        let key = AckKey {
            lease: row.lease,
            lane: row.lane,
            items_hash: row.items_hash,
        };
        Self::new(key, row.kept, &row.reply)
    }

    pub(super) fn to_row(&self) -> SettledRow {
        SettledRow {
            lease: self.lease,
            lane: self.lane,
            items_hash: self.items_hash,
            kept: self.kept,
            reply: self.reply(),
        }
    }

    pub(super) fn key(&self) -> AckKey {
        AckKey {
            lease: self.lease,
            lane: self.lane,
            items_hash: self.items_hash,
        }
    }

    pub(super) fn reply(&self) -> Reply {
        match &self.reply {
            ShortReply::Done(count) => Reply::Acked(Acked {
                items: vec![AckedItem::Done; *count],
                lease_released: true,
            }),
            ShortReply::Other(reply) => (**reply).clone(),
        }
    }

    /// What the row's size leaves out.
    pub(super) fn boxed_bytes(&self) -> usize {
        match self.reply {
            ShortReply::Done(_) => 0,
            ShortReply::Other(_) => size_of::<Reply>(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_row_comes_back_unchanged() {
        let acked = |items: &[AckedItem], lease_released| {
            let items = items.to_vec();
            Reply::Acked(Acked {
                items,
                lease_released,
            })
        };
        for (reply, is_short) in [
            (acked(&[AckedItem::Done; 300], true), true),
            (acked(&[], true), true),
            (acked(&[AckedItem::Done], false), false),
            (acked(&[AckedItem::Done, AckedItem::DeadLettered], true), false),
            (Reply::Ticked, false),
        ] {
            let row = SettledRow {
                lease: LeaseId(1),
                lane: LaneId(2),
                items_hash: 3,
                kept: LeaseTime(4),
                reply,
            };
            let settled = Settled::from_row(&row);
            assert_eq!(settled.to_row(), row);
            assert_eq!(settled.boxed_bytes() == 0, is_short, "{row:?}");
        }
    }

    #[test]
    fn usual_row_takes_64_bytes() {
        assert_eq!(size_of::<Settled>(), 64);
    }
}
