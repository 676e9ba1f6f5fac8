//! The figures that show a queue is not making progress, whatever its kind.

use serde::{Deserialize, Serialize};

/// Covers a queue or one of its consumer groups. Nodes exchange it, so its fields are fixed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unsettled {
    /// Age of the oldest message that is not settled, whether it is ready, in flight or held back; 0 if there
    /// is none.
    pub oldest_age_ms: u64,
    /// Lanes or FIFO groups whose first unsettled message has failed or timed out. In a standard queue, such
    /// messages.
    pub stuck_lanes: u64,
}

impl Unsettled {
    pub(crate) fn add(&mut self, other: Self) {
        self.oldest_age_ms = self.oldest_age_ms.max(other.oldest_age_ms);
        self.stuck_lanes += other.stuck_lanes;
    }
}
