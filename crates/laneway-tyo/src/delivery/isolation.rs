//! Lets one subscription of a socket have a single message outstanding while the others wait.
//!
//! A consumer that crashes takes all of its unacknowledged messages with it. Only a message that was alone
//! can be blamed.

use std::collections::BTreeSet;

#[derive(Debug, Default)]
pub(crate) struct Isolation {
    /// The subscription that sends alone, or waits to.
    owner: Option<u128>,
    /// The subscriptions that await an ACK.
    busy: BTreeSet<u128>,
}

impl Isolation {
    pub(super) fn allows(&self, subscription: u128) -> bool {
        self.owner.is_none_or(|owner| owner == subscription)
    }

    pub(super) fn set_busy(&mut self, subscription: u128, is_busy: bool) {
        if is_busy {
            self.busy.insert(subscription);
        } else {
            self.busy.remove(&subscription);
        }
    }

    /// Stops the other subscriptions from sending. Returns whether the socket is now idle.
    pub(super) fn try_begin(&mut self, subscription: u128) -> bool {
        *self.owner.get_or_insert(subscription) == subscription && self.busy.is_empty()
    }

    pub(super) fn end(&mut self, subscription: u128) {
        self.owner.take_if(|owner| *owner == subscription);
    }
}
