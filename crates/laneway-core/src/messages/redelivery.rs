//! Counts a message's redeliveries, for the order of delivery. The receive count cannot serve, because a
//! release undoes it.
//!
//! [`Delivery`] cannot gain a field, so the counts are in the highest four bits of `last_received`. Only
//! `ReceiveFair` sets them.

use super::{Delivery, DeliveryState};
use crate::time::LeaseTime;

/// A message keeps its place for this many redeliveries. After those it is a *repeater*.
pub const REDELIVERIES_MAX: u8 = 2;

/// How often a repeater lets other messages go first.
pub const YIELDS_MAX: u8 = 3;

const REDELIVERIES_SHIFT: u32 = 60;
const YIELDS_SHIFT: u32 = 62;
const COUNT_MASK: u8 = 0b11;

const _: () = assert!(REDELIVERIES_MAX <= COUNT_MASK && YIELDS_MAX <= COUNT_MASK);

/// Sorts repeaters: the least recently received comes first, and of one batch the one that failed least.
pub(crate) type RepeaterRank = (LeaseTime, u32);

impl Delivery {
    /// The time of the latest receive.
    pub fn received_at(&self) -> LeaseTime {
        LeaseTime(self.last_received.0 % (1 << REDELIVERIES_SHIFT))
    }

    /// `None` unless the message is a visible repeater.
    pub(crate) fn repeater_rank(&self) -> Option<RepeaterRank> {
        (self.state == DeliveryState::Visible && self.count(REDELIVERIES_SHIFT) >= REDELIVERIES_MAX)
            .then(|| (self.received_at(), self.receive_count))
    }

    /// How often it has let others go first since its latest receive.
    pub(crate) fn yields(&self) -> u8 {
        self.count(YIELDS_SHIFT)
    }

    pub(crate) fn count_yield(&mut self) {
        assert!(
            self.yields() < YIELDS_MAX,
            "a message yields after its turn has come"
        );
        self.last_received.0 += 1 << YIELDS_SHIFT;
    }

    /// Call before the receive sets the nonce, which tells whether there was an earlier one.
    pub(crate) fn count_delivery(&mut self, now: LeaseTime) {
        let redeliveries = self.count(REDELIVERIES_SHIFT) + u8::from(self.nonce != 0);
        let bits = u64::from(redeliveries.min(REDELIVERIES_MAX)) << REDELIVERIES_SHIFT;
        self.last_received = LeaseTime(now.0 | bits);
    }

    fn count(&self, shift: u32) -> u8 {
        (self.last_received.0 >> shift).to_le_bytes()[0] & COUNT_MASK
    }
}
