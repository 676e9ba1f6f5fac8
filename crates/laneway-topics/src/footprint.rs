//! The memory that a parsed topic or subscription takes on each node, estimated from above.

use crate::directory::Row;
use crate::validate;

/// The struct, and its entries in the directory's maps.
const ROW_BYTES: usize = 1_024;

/// The first node of a map.
const MAP_BYTES: usize = 640;

/// A map entry in a half-full node, and the rounding of its two allocations.
const MAP_ENTRY_BYTES: usize = 128;

impl Row {
    pub(crate) fn project(&self) -> &str {
        match self {
            Self::Topic(topic) => &topic.project,
            Self::Subscription(one) => &one.topic.project,
        }
    }

    /// Includes the compiled filter, although only a publish builds it: by then the subscription cannot be
    /// refused.
    pub(crate) fn memory_bytes(&self, json_bytes: usize) -> u64 {
        let of_map = |entries: usize| entries.min(1) * MAP_BYTES + entries * MAP_ENTRY_BYTES;
        let parsed = match self {
            Self::Topic(topic) => of_map(topic.settings.tags.len()) + of_map(topic.settings.metadata.len()),
            Self::Subscription(one) => {
                let filter = validate::filter(&one.settings).ok().flatten();
                of_map(one.settings.metadata.len()) + filter.map_or(0, |filter| filter.memory_bytes())
            }
        };
        (ROW_BYTES + json_bytes + parsed) as u64
    }
}
