//! Lists what is known while partitions are down, and says what is missing.

use anyhow::Result;
use laneway_client::{Client, MissingPartitions};

use super::fail_after_printing;

/// A command that changes something needs complete listings, or it would act on a part and report success.
pub(super) fn allow(client: Client, only_reads: bool) -> (Client, MissingPartitions) {
    let missing = MissingPartitions::default();
    let client = if only_reads {
        client.with_partial_listings(&missing)
    } else {
        client
    };
    (client, missing)
}

/// Prints a partial output and fails, so that a script cannot take it for a complete one.
pub(super) fn check(output: String, missing: &MissingPartitions) -> Result<String> {
    let missing = missing.take();
    if missing.is_empty() {
        return Ok(output);
    }
    let problem = format!(
        "the output is incomplete, because these partitions are down: {}; see laneway ctl cluster status",
        missing.join(", ")
    );
    fail_after_printing(&output, &problem)
}
