//! The Prometheus series of webhooks.

use std::sync::atomic::Ordering::Relaxed;

use laneway_node::messages::Messages;

use crate::exposition::Page;

/// What this node delivers.
#[rustfmt::skip]
pub(super) fn totals(page: &mut Page, messages: &Messages) {
    let deliveries = messages.deliveries();
    page.add_all(&[], &[
        ("webhooks_failing", messages.failing_subscriptions(), "Subscriptions of this node whose last attempt failed."),
        ("webhook_requests_in_flight", deliveries.in_flight.load(Relaxed), "Webhook requests that await a response."),
    ]);
    for (result, count) in [
        ("succeeded", &deliveries.succeeded),
        ("failed", &deliveries.failed),
        ("not_sent", &deliveries.not_sent),
    ] {
        page.add_all(&[("result", result)], &[
            ("webhook_attempts_total", count.load(Relaxed), "Webhook attempts; not_sent is a fault of this node."),
        ]);
    }
}

/// Every subscription that is not paused and whose node reports an attempt. Without one, 0 failures would
/// read as healthy.
#[rustfmt::skip]
pub(super) async fn subscriptions(page: &mut Page, messages: &Messages) {
    let mut all = messages.local_subscriptions();
    all.retain(|(_, subscription)| !subscription.paused);
    let ids = all.iter().map(|(queue, subscription)| (&**queue, subscription.id)).collect();
    let statuses = messages.delivery_statuses(ids).await;
    for (queue, subscription) in &all {
        let Some(status) = statuses.get(&subscription.id).filter(|status| !status.is_untried()) else { continue };
        let id = subscription.id.to_string();
        page.add_all(&[("project", &queue.project), ("queue", &queue.name), ("subscription", &id)], &[
            ("webhook_consecutive_failures", status.consecutive_failures, "Failures since the last success."),
            ("webhook_last_status", status.last_status.unwrap_or(0).into(), "HTTP status of the last attempt; 0 if none."),
        ]);
    }
}
