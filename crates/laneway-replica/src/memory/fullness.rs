//! How full stored state is, and what it still admits.

use laneway_core::internal::Growth;

use super::{MemoryAccount, MemoryCharge, MemoryKind};
use crate::error::RequestError;

/// The reserve is this fraction of the total.
const RESERVE_DIVISOR: u64 = 16;

/// Memory is short when less than this fraction of the total is left for stored state.
const SHORT_DIVISOR: u64 = 8;

impl MemoryAccount {
    /// Whether stored state is so far above its limit that not even [`Growth::Draining`] is admitted.
    pub fn is_overfull(&self) -> bool {
        self.stored_bytes() >= self.stored_bytes_max() + self.draining_reserve()
    }

    /// Whether data that a request can do without should be left out.
    #[doc(hidden)]
    pub fn is_short(&self) -> bool {
        self.free_bytes(MemoryKind::Partitions) < self.total_bytes() / SHORT_DIVISOR
    }

    /// How far [`Growth::Urgent`] may exceed the limit of stored state.
    pub(crate) fn reserve(&self) -> u64 {
        self.total_bytes() / RESERVE_DIVISOR
    }

    pub(super) fn draining_reserve(&self) -> u64 {
        (self.total_bytes() - self.stored_bytes_max()) / 2
    }

    /// Charges what a command may add, until its replica has applied it and measured itself again.
    pub fn admit(&self, kind: MemoryKind, growth: Growth) -> Result<Option<MemoryCharge>, RequestError> {
        let reserve = match growth {
            Growth::None => return Ok(None),
            Growth::Draining(_) => self.draining_reserve(),
            Growth::Urgent(_) => self.reserve(),
            Growth::Temporary(_) => self.reserve() / 2,
            Growth::New(_) => 0,
        };
        self.charge_within(kind, growth.bytes(), reserve).map(Some)
    }
}

#[cfg(test)]
mod tests {
    use super::MemoryKind::{Catalog, Partitions};
    use super::*;

    #[test]
    fn draining_goes_beyond_the_reserve_but_has_a_limit() {
        let account = MemoryAccount::new(160);
        let _stored = account.charge(Partitions, 100);
        assert!(!account.is_overfull());
        let _forwarded = account.admit(Partitions, Growth::Draining(20)).unwrap();
        assert!(account.is_overfull());
        assert!(account.admit(Partitions, Growth::Draining(1)).is_err());
    }

    #[test]
    fn only_urgent_growth_uses_the_reserve() {
        let account = MemoryAccount::new(160);
        let _stored = account.charge(Partitions, 80);
        assert!(account.admit(Partitions, Growth::New(1)).is_err());
        let _edit = account.admit(Catalog, Growth::Urgent(10)).unwrap();
        assert!(account.admit(Partitions, Growth::Urgent(1)).is_err());
        assert!(account.admit(Partitions, Growth::None).is_ok());
    }
}
