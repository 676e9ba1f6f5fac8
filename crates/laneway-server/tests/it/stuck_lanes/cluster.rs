//! Parked lanes on three nodes.

use std::collections::BTreeMap;
use std::time::Instant;

use laneway_rig::cases;
use serde_json::{Value, json};

use super::{ack, column, create_parking_queue, push};
use crate::broker::WAIT_MAX;
use crate::http::Http;
use crate::site::Site;

const POP: &str = "GET /api/v1/pop/queue/q?batch=200&partitions=64&leaseSeconds=10&wait=true&timeout=500";
const PARKED: &str = "GET /v1/lanes/parked";

/// Pops from many lanes, and settles each message with the status and error that `judge` gives.
async fn work(http: &Http, mut judge: impl FnMut(&str, &Value) -> (&'static str, &'static str)) {
    let (status, popped) = http.send(POP).await;
    assert!(matches!(status, 200 | 204 | 503), "{status} {popped}");
    if status != 200 {
        return;
    }
    let messages = popped["messages"].as_array().into_iter().flatten();
    let acks = messages.map(|message| {
        let (status, error) = judge(message["partition"].as_str().unwrap(), &message["data"]);
        ack(message, status, error)
    });
    let body = json!({"acknowledgments": acks.collect::<Vec<_>>()});
    // An ack that an election loses only causes a redelivery.
    let (status, acked) = http.send(&format!("POST /api/v1/ack/batch {body}")).await;
    assert!(matches!(status, 200 | 503), "{status} {acked}");
}

/// Completes messages until `count` different ones were seen, and records their order in each lane.
async fn drain(http: &Http, seen: &mut BTreeMap<String, Vec<Value>>, count: usize) {
    let deadline = Instant::now() + WAIT_MAX;
    while seen.values().map(Vec::len).sum::<usize>() < count {
        assert!(Instant::now() < deadline, "only {} lanes delivered", seen.len());
        work(http, |lane, data| {
            let order = seen.entry(lane.to_owned()).or_default();
            if !order.contains(data) {
                order.push(data.clone());
            }
            ("completed", "")
        })
        .await;
    }
}

async fn leader_of_partition_1(http: &Http) -> u16 {
    let leader = |status: &Value| {
        let mut groups = status["groups"].as_array()?.iter();
        groups.find(|group| group["partition"] == "1")?["leader"].as_u64()
    };
    let status = http.get_until("/admin/v1/status", |status| leader(status).is_some());
    leader(&status.await).unwrap().try_into().unwrap()
}

#[tokio::test]
async fn many_parked_lanes_resume_in_order_through_a_leader_kill_and_a_split() {
    let half: usize = cases(100, 500);
    let site = Site::new(&[1, 2, 3], "partitions = 2", "limits.leader_wait_ms = '30s'");
    let mut brokers: BTreeMap<_, _> = (1..=3).map(|node| (node, site.start(node))).collect();
    let http = Http::ready(&brokers[&1].url, "").await;
    create_parking_queue(&http).await;
    let lanes: Vec<_> = (0..2 * half)
        .map(|n| format!("{}-{n}", ["slow", "bad"][n % 2]))
        .collect();
    push(&http, &lanes, 0..1).await;
    let deadline = Instant::now() + WAIT_MAX;
    while http.send(PARKED).await.1["parkedLanes"] != 2 * half {
        assert!(Instant::now() < deadline, "the lanes do not park");
        let error = |lane: &str| {
            if lane.starts_with("slow") {
                "Timeout"
            } else {
                "Invalid total"
            }
        };
        work(&http, |lane, _| ("failed", error(lane))).await;
    }
    push(&http, &lanes, 1..3).await;
    http.until(204, "", POP).await;

    let leader = leader_of_partition_1(&http).await;
    brokers.remove(&leader).unwrap().kill();
    let http = Http::new(&brokers.values().next().unwrap().url, "");
    let parked_lanes =
        |count: usize| http.get_until("/v1/lanes/parked", move |now| now["parkedLanes"] == count);
    let parked = parked_lanes(2 * half).await;
    assert_eq!(column(&parked["groups"], "count"), json!([half, half]));
    let correct = r#"POST /v1/lanes/resume-corrected?queue=q&lane=bad-1&offset=0 {"payload":"12"}"#;
    http.until(200, "", correct).await;
    brokers.insert(leader, site.start(leader));

    // One error group resumes while the partitions split, and the other stays parked until afterwards.
    let mut groups = parked["groups"].as_array().unwrap().iter();
    let slow = groups.find(|group| group["error"] == "Timeout").unwrap()["id"].as_str();
    http.until(200, "", r#"POST /admin/v1/cluster/growth {"partitions":4}"#)
        .await;
    let resume = format!("POST /v1/lanes/parked/resume?group={}", slow.unwrap());
    http.until(200, "", &resume).await;
    let growth = http
        .until(200, r#""running":false"#, "GET /api/v1/cluster/growth")
        .await;
    assert_eq!(growth["partitions"], 4);
    let mut seen = BTreeMap::new();
    drain(&http, &mut seen, (half + 1) * 3).await;
    assert_eq!(seen.len(), half + 1);
    let parked = parked_lanes(half - 1).await;
    assert_eq!(column(&parked["groups"], "error"), json!(["Invalid total"]));

    http.until(200, "", "POST /v1/lanes/parked/resume?queue=q").await;
    drain(&http, &mut seen, 2 * half * 3).await;
    for lane in &lanes {
        let first = if lane == "bad-1" { 12 } else { 0 };
        assert_eq!(seen[lane], [first, 1, 2], "{lane}");
    }
    assert_eq!(http.until(200, "", "GET /api/v1/dlq").await["total"], 0);
}
