//! What listings, counts and deletions of jobs say about damaged data.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Damaged data in partitions that have no other replica. The figures cover the whole project, whatever the
/// request's filter.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Damage {
    /// The partitions that have it, in order.
    pub partitions: Vec<u16>,
    /// At most this many records of finished jobs and workflows cannot be read.
    pub records: u64,
    /// The other payloads that cannot be read, such as a job's arguments, result or attempts.
    pub payloads: u64,
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let partitions = Vec::from_iter(self.partitions.iter().map(u16::to_string)).join(", ");
        write!(
            f,
            "damaged data in partition(s) {partitions}: up to {} finished record(s) and {} other payload(s) \
             cannot be read",
            self.records, self.payloads
        )
    }
}
