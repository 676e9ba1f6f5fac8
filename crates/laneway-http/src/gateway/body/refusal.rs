//! The errors of requests that do not fit into the memory.

use laneway_node::memory::{MemoryPlan, Reservation, Size};
use laneway_node::{ErrorClass, RequestError};

use super::BodyReader;
use crate::error::ApiError;
use crate::gateway::peak;

const MIB: u64 = 1 << 20;

impl BodyReader {
    pub(super) fn check_size(&self, bytes: usize) -> Result<(), ApiError> {
        self.check_limit(bytes)?;
        self.check_fits(bytes)
    }

    /// For the first bytes of a chunked or compressed body, whose whole size is unknown.
    pub(super) fn check_part(&self, bytes: usize) -> Result<(), ApiError> {
        self.check_limit(bytes)?;
        self.check_fits(bytes).map_err(|error| {
            error.with_note(&format!(
                "these figures are for the first {bytes} bytes, and the whole body may need more"
            ))
        })
    }

    fn check_limit(&self, bytes: usize) -> Result<(), ApiError> {
        if bytes > self.body_bytes_max {
            return Err(ApiError::payload_too_large(self.body_bytes_max));
        }
        Ok(())
    }

    pub(super) fn check_peak(&self, peak: u64) -> Result<(), ApiError> {
        let plan = self.memory.plan();
        if peak > plan.small_peak && peak > plan.peak_max(self.memory.stored_bytes()) {
            return Err(self.refusal(peak, self.memory.stored_bytes()));
        }
        Ok(())
    }

    /// For a request that does not fit beside `stored` bytes: 429 if it would with fewer, and otherwise 413.
    pub(super) fn refusal(&self, peak: u64, stored: u64) -> ApiError {
        let size = MemoryPlan::limit_for(peak + stored);
        let need = format!(
            "the request needs {} MiB of memory, which with the stored state takes a node of {} MiB, and this one has {} MiB",
            peak.div_ceil(MIB),
            size.div_ceil(MIB),
            self.memory.plan().limit.bytes / MIB
        );
        if peak > self.memory.plan().peak_max(0) {
            return too_large(&need);
        }
        ApiError::overloaded(format!(
            "{need}; split it into several requests, or retry when the node stores less"
        ))
    }

    /// Fails if a body of `bytes` could not be parsed even alone.
    pub(super) fn check_fits(&self, bytes: usize) -> Result<(), ApiError> {
        if bytes as u64 > self.memory.total_bytes() {
            return Err(too_large(&format!(
                "a body of {bytes} bytes needs a memory_bytes_max above its own size"
            )));
        }
        self.check_peak(peak::parsing(bytes, 0))
    }

    /// Names the limit that keeps a body from growing to `size`.
    pub(super) fn no_room(&self, held: &Reservation, size: Size) -> ApiError {
        if size.payload.saturating_sub(held.size().payload) <= held.cap_room() {
            return self.full();
        }
        ApiError::overloaded(format!(
            "request bodies in progress would exceed {} bytes together (http.bodies_bytes_max); retry after a moment, or send smaller batches",
            self.cap.bytes_max
        ))
    }

    pub(super) fn full(&self) -> ApiError {
        ApiError::overloaded(format!(
            "the node's memory for requests in flight is full (memory_bytes_max is {}): retry later",
            self.memory.total_bytes()
        ))
    }
}

fn too_large(need: &str) -> ApiError {
    let message = format!("{need}; split it into several requests, or give the node more memory");
    RequestError::new(ErrorClass::TooLarge, "payload_too_large", message).into()
}
