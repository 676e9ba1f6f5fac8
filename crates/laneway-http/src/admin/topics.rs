//! The Prometheus series of topics.

use std::sync::atomic::Ordering::Relaxed;

use crate::error::ApiError;
use crate::exposition::Page;
use crate::gateway::Gateway;

/// What this node has published and delivered.
#[rustfmt::skip]
pub(super) fn totals(page: &mut Page, gateway: &Gateway) {
    let Ok(topics) = gateway.topics() else { return };
    let counters = topics.counters();
    page.add_all(&[], &[
        ("topic_published_total", counters.published.load(Relaxed), "Messages published through this node, without duplicates."),
        ("topic_filtered_total", counters.filtered.load(Relaxed), "Copies that a subscription's filter withheld."),
        ("topic_delivered_total", counters.delivered.load(Relaxed), "Copies that this node delivered to a queue or URL."),
    ]);
    for (result, count) in [("dead_lettered", &counters.dead_lettered), ("dropped", &counters.dropped)] {
        page.add_all(&[("result", result)], &[
            ("topic_failed_total", count.load(Relaxed), "Undeliverable copies: dead_lettered or dropped."),
        ]);
    }
}

/// Every subscription that has needed a backlog.
#[rustfmt::skip]
pub(super) async fn backlogs(page: &mut Page, gateway: &Gateway) -> Result<(), ApiError> {
    let Ok(topics) = gateway.topics() else { return Ok(()) };
    for backlog in topics.backlogs().await? {
        let (topic, id) = (&backlog.topic, backlog.subscription.to_string());
        page.add_all(&[("project", &topic.project), ("topic", &topic.name), ("subscription", &id)], &[
            ("topic_backlog", backlog.messages, "Copies in a subscription's backlog."),
            ("topic_backlog_oldest_seconds", backlog.oldest_age_ms / 1000, "Age of the oldest copy that is due for delivery; 0 if none."),
        ]);
    }
    Ok(())
}
