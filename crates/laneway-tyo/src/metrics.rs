//! Prometheus metrics. Counters cover this node; dead-letter depth covers the cluster.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::broker::{Broker, lock};

/// Clients choose the label values, so further series of a metric are counted as one.
const SERIES_MAX: usize = 1_000;

/// Values by their rendered labels.
#[derive(Debug, Default)]
pub(crate) struct Counter(Mutex<BTreeMap<String, u64>>);

#[derive(Debug, Default)]
pub(crate) struct Metrics {
    pub(crate) produced: Counter,
    pub(crate) delivered: Counter,
    pub(crate) queued: Counter,
    pub(crate) dead_lettered: Counter,
    pub(crate) ack_timeouts: Counter,
    pub(crate) store_failures: Counter,
    pub(crate) paused_disconnects: Counter,
    pub(crate) connections: AtomicU64,
    pub(crate) oversized_frames: AtomicU64,
}

impl Counter {
    pub(crate) fn count(&self, realm: &str) {
        self.increment(realm_label(realm));
    }

    pub(crate) fn count_event(&self, realm: &str, event: &str) {
        self.increment(format!(
            r#"{{event="{}",realm="{}"}}"#,
            escape(event),
            escape(realm)
        ));
    }

    fn increment(&self, mut labels: String) {
        let mut series = lock(&self.0);
        if series.len() >= SERIES_MAX && !series.contains_key(&labels) {
            labels = realm_label("(other)");
        }
        *series.entry(labels).or_default() += 1;
    }
}

fn realm_label(realm: &str) -> String {
    format!(r#"{{realm="{}"}}"#, escape(realm))
}

fn escape(text: &str) -> String {
    text.replace('\\', r"\\")
        .replace('"', "\\\"")
        .replace(char::is_control, "\u{fffd}")
}

impl Broker {
    /// Without a quorum, the dead-letter depth is left out.
    pub(crate) async fn render_metrics(&self) -> String {
        let realms = self.stats().await.map(|stats| stats.realms).unwrap_or_default();
        let mut text = String::new();
        let mut write = |name: &str, kind: &str, series: &BTreeMap<String, u64>| {
            let _ = writeln!(text, "# TYPE tyo_mq_{name} {kind}");
            for (labels, value) in series {
                let _ = writeln!(text, "tyo_mq_{name}{labels} {value}");
            }
        };
        let metrics = &self.metrics;
        for (name, counter) in [
            ("messages_produced_total", &metrics.produced),
            ("messages_delivered_total", &metrics.delivered),
            ("messages_queued_total", &metrics.queued),
            ("messages_dead_lettered_total", &metrics.dead_lettered),
            ("ack_timeout_total", &metrics.ack_timeouts),
            ("store_failures_total", &metrics.store_failures),
            ("paused_disconnects_total", &metrics.paused_disconnects),
        ] {
            write(name, "counter", &lock(&counter.0));
        }
        write(
            "messages_dlq_total",
            "gauge",
            &realms
                .iter()
                .map(|(name, stats)| (realm_label(name), stats.dlq))
                .collect(),
        );
        for (name, kind, value) in [
            (
                "connections_total",
                "counter",
                metrics.connections.load(Ordering::Relaxed),
            ),
            ("connections_current", "gauge", lock(&self.clients).len() as u64),
            (
                "oversized_frames_total",
                "counter",
                metrics.oversized_frames.load(Ordering::Relaxed),
            ),
            ("buffered_bytes", "gauge", self.budget.used() as u64),
        ] {
            write(name, kind, &[(String::new(), value)].into());
        }
        text
    }
}
