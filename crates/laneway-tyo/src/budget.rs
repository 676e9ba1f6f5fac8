//! One memory budget for what a node's sockets have sent and the node has not yet stored.
//!
//! Events that wait may take half of it, and chunked transfers three quarters. The rest is kept for frames, which the
//! transfers need in order to finish.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

/// Room for the largest frame, and for the largest transfer.
pub const BUFFERS_BYTES_MIN: usize = 64 << 20;

#[derive(Debug)]
pub(crate) struct Budget {
    capacity: usize,
    used: AtomicUsize,
}

impl Budget {
    pub(crate) fn new(capacity: usize) -> Arc<Self> {
        Arc::new(Self {
            capacity: capacity.max(BUFFERS_BYTES_MIN),
            used: AtomicUsize::new(0),
        })
    }

    pub(crate) fn used(&self) -> usize {
        self.used.load(Relaxed)
    }

    pub(crate) fn allows_read_ahead(&self) -> bool {
        self.used() < self.capacity / 2
    }

    /// Never fails, because the memory is already in use.
    pub(crate) fn charge(self: &Arc<Self>, bytes: usize) -> Charge {
        self.used.fetch_add(bytes, Relaxed);
        Charge {
            budget: Arc::clone(self),
            bytes,
        }
    }
}

/// Bytes that count against the budget until this is dropped.
#[derive(Debug)]
pub(crate) struct Charge {
    budget: Arc<Budget>,
    bytes: usize,
}

impl Charge {
    pub(crate) fn resize(&mut self, bytes: usize) {
        if bytes > self.bytes {
            self.budget.used.fetch_add(bytes - self.bytes, Relaxed);
        } else if bytes < self.bytes {
            self.budget.used.fetch_sub(self.bytes - bytes, Relaxed);
        }
        self.bytes = bytes;
    }

    pub(crate) fn try_resize_for_frame(&mut self, bytes: usize) -> bool {
        self.try_resize(bytes, self.budget.capacity)
    }

    pub(crate) fn try_resize_for_transfers(&mut self, bytes: usize) -> bool {
        self.try_resize(bytes, self.budget.capacity / 4 * 3)
    }

    fn try_resize(&mut self, bytes: usize, used_max: usize) -> bool {
        if bytes <= self.bytes {
            self.resize(bytes);
            return true;
        }
        let grow = |used: usize| {
            used.checked_add(bytes - self.bytes)
                .filter(|sum| *sum <= used_max)
        };
        let fits = self.budget.used.fetch_update(Relaxed, Relaxed, grow).is_ok();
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
