//! The part of the node's memory that the sockets of all listeners may take.
//!
//! Anybody can open a socket, so sockets never take the memory that requests need. They also have a small
//! part that requests cannot take, so that a consumer can connect and acknowledge while the memory is full.

use crate::memory::MemoryKind::{Connections, Readers};
use crate::memory::{MemoryAccount, MemoryCharge};

/// The memory of one socket, with its buffers.
#[derive(Debug)]
pub struct ConnectionCharge {
    memory: MemoryAccount,
    /// For the bytes that are not `covered`.
    charge: MemoryCharge,
    bytes: u64,
    /// What another share pays for.
    covered: u64,
}

impl ConnectionCharge {
    /// Charges a socket that is already open. Its listener then asks [`Self::fits`].
    pub fn new(memory: &MemoryAccount, bytes: u64) -> Self {
        Self {
            memory: memory.clone(),
            charge: memory.charge(Connections, bytes),
            bytes,
            covered: 0,
        }
    }

    /// Whether the sockets that are open now, with this one, are within three quarters of their share.
    pub fn fits(&self) -> bool {
        self.has_room(0, 6)
    }

    /// Whether the sockets, with the requests that they serve, are within seven eighths of their share. So
    /// sockets that were admitted can still be used when no further one fits.
    pub fn fits_with_request(&self) -> bool {
        self.memory.used_bytes(Connections) <= self.share() / 8 * 7
    }

    /// Charges for a larger buffer. Buffers stop growing at half of the share, which leaves room for new
    /// sockets.
    pub fn try_grow(&mut self, bytes: u64) -> bool {
        let fits = self.has_room(bytes, 4);
        if fits {
            self.grow(bytes);
        }
        fits
    }

    /// Frees what [`Self::grow`] has charged.
    pub fn shrink(&mut self, bytes: u64) {
        self.bytes -= bytes;
        self.update();
    }

    /// Charges memory that is already in use.
    pub fn grow(&mut self, bytes: u64) {
        self.bytes += bytes;
        self.update();
    }

    /// What the share of sockets pays for this one.
    pub fn charged_bytes(&self) -> u64 {
        self.charge.bytes()
    }

    /// Stops charging for `bytes` that the caller has charged elsewhere, until [`Self::uncover`].
    pub fn cover(&mut self, bytes: u64) {
        self.covered += bytes;
        self.update();
    }

    pub fn uncover(&mut self, bytes: u64) {
        self.covered -= bytes;
        self.update();
    }

    fn update(&mut self) {
        self.charge.resize(self.bytes.saturating_sub(self.covered));
    }

    fn has_room(&self, bytes: u64, eighths_of_share: u64) -> bool {
        let used = self.memory.used_bytes(Connections) + bytes;
        used <= self.memory.plan().connections_floor
            || used <= self.share() / 8 * eighths_of_share && bytes < self.memory.free_bytes(Connections)
    }

    /// Half of the total, or what stored state and waiting readers leave if that is less.
    fn share(&self) -> u64 {
        let pool = self.memory.in_flight_bytes_max();
        // Readers that stored state has displaced are about to leave.
        let readers = self
            .memory
            .used_bytes(Readers)
            .min(self.memory.readers_bytes_max());
        pool.saturating_sub(readers).min(self.memory.plan().connections)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::MemoryKind::{Partitions, Responses};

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
    fn sockets_leave_room_for_requests_on_a_full_node() {
        let memory = MemoryAccount::new(1_600 << 20);
        let _stored = memory.charge(Partitions, memory.stored_bytes_max());
        assert!(ConnectionCharge::new(&memory, 300 << 20).fits());
        let socket = ConnectionCharge::new(&memory, 301 << 20);
        assert!(!socket.fits() && socket.fits_with_request());
    }

    #[test]
    fn some_sockets_fit_when_responses_have_taken_everything() {
        let memory = MemoryAccount::new(1_600);
        let _responses = memory.charge(Responses, 2_000);
        assert!(ConnectionCharge::new(&memory, 100).fits());
        assert!(!ConnectionCharge::new(&memory, 101).fits());
    }
}
