//! What a node still holds after the drain.

use std::time::{Duration, Instant};

use anyhow::ensure;
use laneway_sim::oracle::history::{Leftovers, Record};

use super::client::HttpBroker;
use crate::http::Call;

/// Longer than any session's timeout and any long poll.
const LONG_POLLS_END_MAX: Duration = Duration::from_secs(90);

/// Gives a node's long polls time to end. Those that remain are left for the leak check to report.
pub(crate) async fn await_no_long_polls(broker: &mut HttpBroker) -> anyhow::Result<()> {
    let started = Instant::now();
    while started.elapsed() < LONG_POLLS_END_MAX {
        let answer = broker
            .raw(Call::get("/metrics/prometheus", Duration::from_secs(10)))
            .await?;
        if metric(&String::from_utf8_lossy(&answer.body), "laneway_parked_pops") == Some(0) {
            break;
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    Ok(())
}

/// Writes down what a node still has after the drain, by its own metrics.
pub(super) async fn note_leftovers(broker: &mut HttpBroker, node: u16) -> anyhow::Result<()> {
    let answer = broker
        .raw(Call::get("/metrics/prometheus", Duration::from_secs(10)))
        .await?;
    ensure!(
        answer.status == 200,
        "/metrics/prometheus of node {node}: {}",
        answer.brief()
    );
    let text = String::from_utf8_lossy(&answer.body);
    let recorder = &broker.shared.recorder;
    recorder.record(&Record::Leftovers(Leftovers {
        at: recorder.now(),
        node: node.into(),
        leased: metric(&text, "laneway_messages_leased"),
        parked_pops: metric(&text, "laneway_parked_pops"),
        in_flight_bytes: metric(&text, "laneway_http_body_bytes"),
        log_bytes: None,
        log_bytes_max: None,
    }));
    Ok(())
}

/// Sum over all labels; `None` when the metric is not there.
pub(crate) fn metric(text: &str, name: &str) -> Option<u64> {
    let mut sum = None;
    for line in text.lines() {
        let Some(rest) = line
            .strip_prefix(name)
            .filter(|rest| rest.starts_with(['{', ' ']))
        else {
            continue;
        };
        let value: u64 = rest.rsplit(' ').next()?.parse().ok()?;
        sum = Some(sum.unwrap_or(0) + value);
    }
    sum
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_are_summed_over_their_labels() {
        let text = "# TYPE a gauge\na{q=\"x y\"} 2\na{q=\"z\"} 3\nab 7\nb 1\n";
        assert_eq!(metric(text, "a"), Some(5));
        assert_eq!(metric(text, "b"), Some(1));
        assert_eq!(metric(text, "c"), None);
    }
}
