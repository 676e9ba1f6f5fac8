//! One memory budget for what a node's sockets have sent and the node has not yet stored.
//!
//! With authentication on, a socket is charged to its realm's share, which is a budget within the node's.
//!
//! Events that wait may take half of a budget, and chunked transfers seven eighths. The rest is kept for
//! frames, which the transfers need in order to finish.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use laneway_node::budget::REQUEST_COPIES;
use laneway_node::memory::{Class, MemoryAccount, MemoryKind, Reservation, Size};
use parking_lot::{Mutex, MutexGuard};

use crate::broker::lock;

/// Room for the largest frame, and for the largest transfer.
pub const BUFFERS_BYTES_MIN: usize = 64 << 20;
pub(crate) const FRAME_BYTES_MAX: usize = 50 << 20;
const LARGE_FRAME_BYTES: usize = 2 << 20;

#[derive(Debug)]
pub(crate) struct Budget {
    capacity: usize,
    /// Locked before the parent's.
    used: Mutex<usize>,
    admission: Mutex<()>,
    parent: Parent,
}

#[derive(Debug)]
enum Parent {
    Budget(Arc<Budget>),
    /// The node's budget is part of its memory account.
    Memory(MemoryAccount, Mutex<Reservation>),
}

impl Parent {
    fn replace(&self, old: usize, new: usize, limit: fn(usize) -> usize) -> bool {
        let (memory, charge) = match self {
            Self::Budget(budget) => return budget.replace(old, new, limit),
            Self::Memory(memory, charge) => (memory, charge),
        };
        let fits = new <= old || new - old <= limit(free_bytes(memory));
        if fits {
            lock(charge).resize(Size::small(new as u64 * REQUEST_COPIES));
        }
        fits
    }

    fn allows_read_ahead(&self) -> bool {
        match self {
            Self::Budget(budget) => budget.allows_read_ahead(),
            Self::Memory(memory, charge) => {
                lock(charge).size().bytes < memory.free_bytes(MemoryKind::Requests)
            }
        }
    }
}

/// How many more bytes may arrive.
fn free_bytes(memory: &MemoryAccount) -> usize {
    usize::try_from(memory.free_bytes(MemoryKind::Requests) / REQUEST_COPIES).unwrap_or(usize::MAX)
}

/// Whether a large message beside `used` bytes leaves half of the memory in flight free, or is nearly alone.
fn leaves_half_free(memory: &MemoryAccount, used: u64, bytes: usize) -> bool {
    let room = memory.in_flight_bytes_max();
    used <= room / 8 || used + bytes as u64 * REQUEST_COPIES <= room / 2
}

impl Budget {
    pub(crate) fn new(capacity: usize, memory: &MemoryAccount) -> Arc<Self> {
        Arc::new(Self {
            capacity: capacity.max(BUFFERS_BYTES_MIN),
            used: Mutex::new(0),
            admission: Mutex::new(()),
            parent: Parent::Memory(
                memory.clone(),
                Mutex::new(memory.reservation(Class::Body, MemoryKind::Requests, None)),
            ),
        })
    }

    fn share(self: &Arc<Self>, capacity: usize) -> Arc<Self> {
        Arc::new(Self {
            capacity: capacity.max(FRAME_BYTES_MAX),
            used: Mutex::new(0),
            admission: Mutex::new(()),
            parent: Parent::Budget(Arc::clone(self)),
        })
    }

    pub(crate) fn used(&self) -> usize {
        *lock(&self.used)
    }

    pub(crate) fn allows_read_ahead(&self) -> bool {
        self.used() < self.capacity / 2 && self.parent.allows_read_ahead()
    }

    /// Hold the guard until the frame is charged, or two sockets could be admitted to the same room.
    pub(crate) fn admit_frame(&self, bytes: usize) -> Option<MutexGuard<'_, ()>> {
        match &self.parent {
            Parent::Budget(budget) => budget.admit_frame(bytes),
            Parent::Memory(memory, charge) => {
                let guard = lock(&self.admission);
                let fits =
                    bytes < LARGE_FRAME_BYTES || leaves_half_free(memory, lock(charge).size().bytes, bytes);
                fits.then_some(guard)
            }
        }
    }

    /// Never fails, because the memory is already in use.
    pub(crate) fn charge(self: &Arc<Self>, bytes: usize) -> Charge {
        let mut charge = Charge {
            budget: Arc::clone(self),
            bytes: 0,
        };
        charge.resize(bytes);
        charge
    }

    /// Replaces `old` bytes with `new`, unless that grows this budget or a parent beyond `limit` of its
    /// capacity.
    fn replace(&self, old: usize, new: usize, limit: fn(usize) -> usize) -> bool {
        if old == new {
            return true;
        }
        let mut used = lock(&self.used);
        let total = *used - old + new;
        // Small events are never refused and can overfill a share. Other realms do not pay for that.
        let (before, after) = (self.capacity.min(*used), self.capacity.min(total));
        let fits = (new < old || total <= limit(self.capacity)) && self.parent.replace(before, after, limit);
        if fits {
            *used = total;
        }
        fits
    }
}

/// Gives each realm a third of the node's budget. Sockets without a token have separate shares, so that they
/// cannot delay a realm's token holders, and half of the budget in all.
#[derive(Debug)]
pub(crate) struct Shares {
    node: Arc<Budget>,
    tokenless: Arc<Budget>,
    realms: Mutex<HashMap<(String, bool), Weak<Budget>>>,
}

impl Shares {
    pub(crate) fn new(node: &Arc<Budget>) -> Self {
        Self {
            node: Arc::clone(node),
            tokenless: node.share(node.capacity / 2),
            realms: Mutex::default(),
        }
    }

    pub(crate) fn get(&self, realm: &str, has_token: bool) -> Arc<Budget> {
        let (mut realms, key) = (lock(&self.realms), (realm.to_owned(), has_token));
        realms.get(&key).and_then(Weak::upgrade).unwrap_or_else(|| {
            let parent = if has_token { &self.node } else { &self.tokenless };
            let share = parent.share(self.node.capacity / 3);
            realms.retain(|_, share| share.strong_count() > 0);
            realms.insert(key, Arc::downgrade(&share));
            share
        })
    }
}

/// Bytes that count against the budget until this is dropped.
#[derive(Debug)]
pub(crate) struct Charge {
    budget: Arc<Budget>,
    bytes: usize,
}

impl Charge {
    pub(crate) fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    pub(crate) fn resize(&mut self, bytes: usize) {
        self.try_resize(bytes, |_| usize::MAX);
    }

    pub(crate) fn try_resize_for_frame(&mut self, bytes: usize) -> bool {
        self.try_resize(bytes, |capacity| capacity)
    }

    pub(crate) fn try_resize_for_transfers(&mut self, bytes: usize) -> bool {
        self.try_resize(bytes, |capacity| capacity / 8 * 7)
    }

    fn try_resize(&mut self, bytes: usize, limit: fn(usize) -> usize) -> bool {
        let fits = self.budget.replace(self.bytes, bytes, limit);
        if fits {
            self.bytes = bytes;
        }
        fits
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.resize(0);
    }
}
