//! The Prometheus series, with and without a quorum.

use std::time::Duration;

use laneway_node::memory::MemoryKind;
use tokio::time::Instant;

use crate::broker::Broker;

/// `released_series.txt` is what version 0.1.0 exposed after the same requests, without values and help
/// texts.
#[tokio::test(start_paused = true)]
async fn released_series_keep_their_names_labels_and_types() {
    let broker = Broker::start().await;
    broker.push_numbers("a\"b\\c", "p", 0..1).await;
    broker.pop("a%22b%5Cc", "").await;
    let page = broker.get("/metrics/prometheus").await.body + &broker.get("/metrics/detailed").await.body;
    for series in include_str!("released_series.txt").lines() {
        let mut rests = page.lines().filter_map(|line| line.strip_prefix(series));
        assert!(
            rests.any(|rest| rest.is_empty() || rest.starts_with(' ') || rest.starts_with("{version=")),
            "no {series} in {page}"
        );
    }
    assert!(page.contains("\nlaneway_http_request_duration_seconds_count{verb=\"push\"} 1\n"));
}

#[tokio::test(start_paused = true)]
async fn leader_without_a_quorum_reports_no_counts_and_no_leadership() {
    let (broker, others) = Broker::start_three().await;
    let page = page_with(
        &broker,
        &[
            "laneway_quorum 1",
            "laneway_messages_ready 0",
            "laneway_peer_up{peer=\"2\"} 1",
            "laneway_partition_leads{partition=\"0\"} 1",
        ],
    )
    .await;
    assert!(!page.contains("peer=\"1\""));
    for other in others {
        other.stop().await;
    }
    let page = page_with(
        &broker,
        &[
            "laneway_quorum 0",
            "laneway_partition_quorum{partition=\"0\"} 0",
            "laneway_peer_up{peer=\"2\"} 0",
        ],
    )
    .await;
    assert!(
        page.contains("\nlaneway_partition_leads{partition=\"0\"} 0\n"),
        "{page}"
    );
    for unknown in [
        "queues",
        "messages_ready",
        "messages_leased",
        "dead_letters",
        "lanes",
    ] {
        assert!(!page.contains(&format!("\nlaneway_{unknown} ")), "{page}");
    }
    let json = broker.get("/metrics").await.json();
    assert!(json["quorum"] == false && json["countsKnown"] == false, "{json}");
}

#[tokio::test(start_paused = true)]
async fn series_of_a_peer_ends_when_it_is_removed() {
    use laneway_node::test_util::eventually;

    let (broker, mut others) = Broker::start_three().await;
    others.pop().unwrap().stop().await;
    page_with(&broker, &["laneway_peer_up{peer=\"3\"} 0"]).await;
    let remove = serde_json::json!({"change": "remove_node", "node": 3});
    eventually(async || {
        (broker.post("/admin/v1/cluster/changes", &remove).await.status == 200).then_some(())
    })
    .await;
    eventually(async || {
        let page = page_with(&broker, &["laneway_peer_up{peer=\"2\"} 1"]).await;
        (!page.contains("peer=\"3\"")).then_some(())
    })
    .await;
}

/// Scrapes until the page has all of `lines`.
pub(crate) async fn page_with(broker: &Broker, lines: &[&str]) -> String {
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        let page = broker.get("/metrics/prometheus").await.expect(200).body;
        if lines
            .iter()
            .all(|wanted| page.lines().any(|line| line == *wanted))
        {
            return page;
        }
        assert!(Instant::now() < deadline, "no {lines:?} in {page}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn memory_is_shown_by_kind() {
    let broker = Broker::start().await;
    let account = broker.node.memory();
    let _charge = account.charge(MemoryKind::Deliveries, 1234);
    let limit = format!("laneway_memory_bytes_max {}", account.total_bytes());
    page_with(
        &broker,
        &["laneway_memory_bytes{kind=\"deliveries\"} 1234", &limit],
    )
    .await;
}
