//! The part of the node's memory that the sockets of all listeners may take.
//!
//! Anybody can open a socket, so sockets never take the memory that requests need. They also have a small part that requests
//! cannot take, so that a consumer can connect and acknowledge while the memory is full.

use crate::memory::MemoryKind::Connections;
use crate::memory::{MemoryAccount, MemoryCharge};

/// The memory of one socket, with its buffers.
#[derive(Debug)]
pub struct ConnectionCharge {
    memory: MemoryAccount,
    charge: MemoryCharge,
}

impl ConnectionCharge {
    /// Charges a socket that is already open. Its listener then asks [`Self::fits`].
    pub fn new(memory: &MemoryAccount, bytes: u64) -> Self {
        Self {
            memory: memory.clone(),
            charge: memory.charge(Connections, bytes),
        }
    }

    /// Whether the sockets that are open now, with this one, are within three eighths of the total.
    pub fn fits(&self) -> bool {
        self.has_room(0, self.memory.total_bytes() / 8 * 3)
    }

    /// Charges for a larger buffer. Buffers stop growing at a quarter of the total, which leaves room for new sockets.
    pub fn try_grow(&mut self, bytes: u64) -> bool {
        let fits = self.has_room(bytes, self.memory.total_bytes() / 4);
        if fits {
            self.grow(bytes);
        }
        fits
    }

    /// Charges memory that is already in use.
    pub fn grow(&mut self, bytes: u64) {
        self.charge.resize(self.charge.bytes() + bytes);
    }

    fn has_room(&self, bytes: u64, limit: u64) -> bool {
        let used = self.memory.used_bytes(Connections) + bytes;
        used <= self.memory.total_bytes() / 16 || used <= limit && bytes < self.memory.free_bytes(Connections)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::MemoryKind::Responses;

    #[test]
    fn large_buffers_leave_room_for_sockets_and_sockets_for_requests() {
        let memory = MemoryAccount::new(1_600);
        let mut first = ConnectionCharge::new(&memory, 0);
        assert!(first.try_grow(400));
        assert!(!first.try_grow(1));
        assert!(ConnectionCharge::new(&memory, 200).fits());
        assert!(!ConnectionCharge::new(&memory, 201).fits());
    }

    #[test]
    fn some_sockets_fit_when_responses_have_taken_everything() {
        let memory = MemoryAccount::new(1_600);
        let _responses = memory.charge(Responses, 2_000);
        assert!(ConnectionCharge::new(&memory, 100).fits());
        assert!(!ConnectionCharge::new(&memory, 101).fits());
    }
}
