//! The logs that come with the progress and the outcomes of jobs.

use std::sync::Arc;

use laneway_node::messages::{DeliveryLog, Extras, LogLine};
use laneway_wire::queues as wire;

/// Extras that have only the log of this receipt.
pub(super) fn with_log(receipt: &str, log: Option<wire::DeliveryLog>) -> Extras {
    let log = log.and_then(|wire::DeliveryLog { lines, dropped, .. }| {
        let lines = lines.into_iter().map(|it| LogLine::new(it.at_ms, it.text));
        Some(Arc::new(DeliveryLog {
            receipt: receipt.parse().ok()?,
            dropped,
            lines: lines.collect(),
        }))
    });
    Extras {
        log,
        ..Extras::default()
    }
}
