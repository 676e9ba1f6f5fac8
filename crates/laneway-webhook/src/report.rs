//! Makes a subscription's attempts visible: in its status, the node's counters and the log.

use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant, UNIX_EPOCH};

use laneway_node::Node;
use laneway_node::messages::{Queue, ResourceId, WallTime};
use tracing::{info, warn};

use crate::sender::{Cause, SendError};

/// The least time between two warnings about one subscription.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(crate) struct Reporter {
    last_warning: Option<Instant>,
    /// Whether the subscription's last log line says that it fails.
    is_logged_as_failing: bool,
}

impl Reporter {
    pub(crate) fn record(
        &mut self,
        node: &Node,
        queue: &Queue,
        subscription: ResourceId,
        result: Result<u16, &SendError>,
    ) {
        let deliveries = node.message_queues().deliveries();
        let since_epoch = UNIX_EPOCH.elapsed().unwrap_or_default();
        let now = WallTime(u64::try_from(since_epoch.as_micros()).unwrap_or(u64::MAX));
        let mut statuses = deliveries.statuses();
        let status = statuses.entry(subscription).or_default();
        let error = match result {
            Err(error) => error,
            Ok(code) => {
                deliveries.succeeded.fetch_add(1, Relaxed);
                status.consecutive_failures = 0;
                (status.last_status, status.last_success) = (Some(code), Some(now));
                drop(statuses);
                if std::mem::take(&mut self.is_logged_as_failing) {
                    info!(project = %queue.project, queue = %queue.name, %subscription, "webhook deliveries succeed again");
                }
                return;
            }
        };
        match error.cause() {
            Cause::Local => deliveries.not_sent.fetch_add(1, Relaxed),
            _ => deliveries.failed.fetch_add(1, Relaxed),
        };
        status.consecutive_failures += 1;
        (status.last_status, status.last_error) = (error.status(), Some((now, error.to_string())));
        let consecutive_failures = status.consecutive_failures;
        drop(statuses);
        if self
            .last_warning
            .is_none_or(|last| last.elapsed() >= WARNING_INTERVAL)
        {
            (self.last_warning, self.is_logged_as_failing) = (Some(Instant::now()), true);
            warn!(
                project = %queue.project,
                queue = %queue.name,
                %subscription,
                status = error.status(),
                consecutive_failures,
                %error,
                "webhook delivery failed"
            );
        }
    }
}
