//! Finds memory for a message that exceeds a receive's size, of which each subscription holds its own copy.
//!
//! Its size is known only once it is received. Without room it is released, and received again when there is.

use laneway_node::budget::REQUEST_COPIES;
use laneway_node::memory::{MemoryAccount, MemoryCharge, MemoryKind};

use super::BATCH_BYTES;
use crate::budget::leaves_half_free;

#[derive(Default)]
pub(super) struct LargeMessages {
    /// The size of the message that was released, or 0.
    released_bytes: usize,
    reserved: Option<MemoryCharge>,
}

impl LargeMessages {
    /// Reserves the memory of a released message, so that not all subscriptions read theirs at once.
    pub(super) fn may_receive(&mut self, memory: &MemoryAccount) -> bool {
        if self.released_bytes > 0 && self.reserved.is_none() {
            self.reserved = reserve(memory, self.released_bytes);
            return self.reserved.is_some();
        }
        true
    }

    /// The charge to hold while a batch with a message of `bytes` is sent, or `None` if it must be released.
    pub(super) fn admit(&mut self, memory: &MemoryAccount, bytes: usize) -> Option<MemoryCharge> {
        let charge = self.reserved.take().or_else(|| reserve(memory, bytes));
        self.released_bytes = if charge.is_some() { 0 } else { bytes };
        charge
    }
}

fn reserve(memory: &MemoryAccount, bytes: usize) -> Option<MemoryCharge> {
    let used = memory.used_bytes(MemoryKind::Deliveries);
    (bytes <= BATCH_BYTES || leaves_half_free(memory, used, bytes))
        .then(|| memory.charge(MemoryKind::Deliveries, bytes as u64 * REQUEST_COPIES))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subscriptions_take_turns_at_a_large_message() {
        let (memory, large) = (MemoryAccount::new(100 << 20), 10 << 20);
        let [mut first, mut second, mut third] = std::array::from_fn(|_| LargeMessages::default());
        let sending = first.admit(&memory, large).unwrap();
        assert!(second.admit(&memory, large).is_none() && third.admit(&memory, large).is_none());
        assert!(!second.may_receive(&memory));
        assert!(first.admit(&memory, BATCH_BYTES).is_some());
        drop(sending);
        assert!(second.may_receive(&memory) && !third.may_receive(&memory));
        assert!(second.admit(&memory, large).is_some());
        assert!(third.may_receive(&memory));
    }
}
