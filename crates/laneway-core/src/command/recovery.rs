//! What a partition needs after a recovery has taken it back in time.

use serde::{Deserialize, Serialize};

use crate::slots::Split;

/// Variants are numbered by their order and only ever appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecoveryCommand {
    /// Skips the dead-letter ids that the lost entries may have issued. Other partitions and bulk tasks still
    /// refer to them.
    SkipIds,
    /// Aborts the transactions and releases the redrive batches that would make the partition reject this
    /// split.
    UnblockSplit(Split),
    /// Gives the split's slots away without creating the child, which has survived on other nodes.
    AdoptSplit(Split),
}
