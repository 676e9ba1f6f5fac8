//! Admits new stored state by the rules of `policy.rs`.

use laneway_core::memory::{Growth, RowKind};

use super::policy::{Capacity, Fullness, Level, Report};
use super::{MemoryAccount, MemoryCharge, MemoryKind};
use crate::error::{ErrorClass, ErrorCode, RequestError};

type Admitted = Result<Option<MemoryCharge>, RequestError>;

impl MemoryAccount {
    pub(crate) fn capacity(&self) -> Capacity {
        Capacity {
            total: self.total_bytes(),
            limit: self.stored_bytes_max(),
        }
    }

    pub fn fullness(&self, follower: Option<Report>) -> Fullness {
        self.capacity().fullness(self.stored_bytes(), follower)
    }

    /// Whether stored state is so far above its limit that not even [`Growth::Draining`] is admitted.
    pub fn is_overfull(&self) -> bool {
        self.fullness(None).level == Level::Overfull
    }

    /// Charges what a command may add, until its replica has applied it and measured itself again.
    pub fn admit(&self, kind: MemoryKind, growth: Growth) -> Result<Option<MemoryCharge>, RequestError> {
        self.admit_replicated(kind, growth, None)
    }

    /// Like [`Self::admit`], and also rejects what the follower has no room for.
    pub(crate) fn admit_replicated(
        &self,
        kind: MemoryKind,
        growth: Growth,
        follower: Option<Report>,
    ) -> Admitted {
        let objection = match growth {
            Growth::None => return Ok(None),
            Growth::Urgent(_) | Growth::Finishing(_) => None,
            Growth::Draining(_) | Growth::Temporary(_) => follower.filter(|it| it.excess_percent >= 100),
            Growth::New(_) => follower,
        };
        if let Some(Report { node, .. }) = objection {
            let message = format!(
                "the memory for stored state is full on node {node}, which holds a replica: {}; or raise memory_bytes_max there",
                self.advice()
            );
            return Err(RequestError::of(
                ErrorClass::Overloaded,
                ErrorCode::LimitReached,
                message,
            ));
        }
        let reserve = self.capacity().reserve(growth);
        self.charge_within(kind, growth.bytes(), reserve).map(Some)
    }

    /// Like [`Self::admit`], for definitions. They have one share together.
    pub fn admit_definition(&self, kind: MemoryKind, growth: Growth, follower: Option<Report>) -> Admitted {
        self.admit_replicated(kind, growth, follower).or_else(|error| {
            let bytes = self.stored_bytes_of(RowKind::Definitions) + growth.bytes();
            let share = self.fullness(follower).share(self.filling_bytes());
            share.filter(|share| bytes <= *share).ok_or(error)?;
            self.admit_replicated(kind, Growth::Draining(growth.bytes()), follower)
        })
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
