//! The logs that come with the progress and the outcomes of jobs.

use laneway_node::internal::jobs::{DeliveryLog, LogLine};
use laneway_node::messages::QueueRef;
use laneway_wire::queues as wire;

use super::call::Call;

pub(super) struct Logs(Vec<DeliveryLog>);

impl Logs {
    /// Takes the logs out of a request's entries. `fields` returns an entry's receipt and log.
    pub(super) fn take<T>(
        entries: &mut [T],
        fields: fn(&mut T) -> (&str, &mut Option<wire::DeliveryLog>),
    ) -> Self {
        let logs = entries.iter_mut().map(fields).filter_map(|(receipt, log)| {
            let wire::DeliveryLog { lines, dropped, .. } = log.take()?;
            let lines = lines.into_iter().map(|it| LogLine::new(it.at_ms, it.text));
            Some(DeliveryLog {
                receipt: receipt.parse().ok()?,
                dropped,
                lines: lines.collect(),
            })
        });
        Self(logs.collect())
    }

    /// It must come before an outcome, which ends the receipt.
    pub(super) async fn store(self, call: &Call, queue: &QueueRef) {
        if !self.0.is_empty() {
            call.messages().store_logs(queue, self.0).await;
        }
    }
}
