//! A redrive's policy for old messages.

use serde::{Deserialize, Serialize};

/// What a redrive does with a dead letter that is older than its destination's retention.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum OnExpired {
    Drop,
    /// Leaves it in the dead-letter queue.
    Skip,
    /// Moves it and restarts its retention.
    Renew,
}
