//! Lane queues with a long history: pages of their lanes, and the advice to set a retention.

use laneway_node::test_util::{TestCluster, eventually};
use serde_json::json;

use crate::broker::Broker;

const QUEUE: &str = "/api/v1/resources/queues/q";

async fn push_to_lanes(broker: &Broker, lanes: u32) {
    let item = |lane: u32| json!({"queue": "q", "partition": lane.to_string(), "payload": lane});
    broker.push_items(&(0..lanes).map(item).collect()).await;
}

#[tokio::test(start_paused = true)]
async fn pages_list_each_lane_once_with_the_totals_of_all() {
    let broker = Broker::start().await;
    push_to_lanes(&broker, 20).await;
    broker.push_numbers("other", "a", 0..1).await;
    // `limit` has never had an effect here.
    let whole = broker.get(&format!("{QUEUE}?limit=1")).await.json();
    assert_eq!(whole["partitions"].as_array().unwrap().len(), 20);
    assert!(whole.get("nextCursor").is_none());

    let (mut lanes, mut cursor) = (Vec::new(), Some(String::new()));
    for (limit, listed) in [(0, 0), (1, 1), (12, 12), (7, 7)] {
        let target = format!("{QUEUE}?laneLimit={limit}&laneCursor={}", cursor.unwrap());
        let page = broker.get(&target).await.expect(200).json();
        for key in ["totals", "retainedBytes", "partitionCount", "options"] {
            assert_eq!(page[key], whole[key], "{key}");
        }
        let rows = page["partitions"].as_array().unwrap();
        assert_eq!(rows.len(), listed);
        lanes.extend(rows.clone());
        cursor = page["nextCursor"].as_str().map(str::to_owned);
    }
    assert_eq!((&json!(lanes), cursor), (&whole["partitions"], None));

    for query in ["laneLimit=1001", "laneLimit=-1", "laneCursor=x"] {
        broker.get(&format!("{QUEUE}?{query}")).await.expect(400);
    }
    broker.get(&format!("{QUEUE}-not?laneLimit=0")).await.expect(404);
}

#[tokio::test(start_paused = true)]
async fn history_that_fills_another_nodes_disk_is_named_until_it_has_a_retention() {
    let cluster = TestCluster::start_of(2, |options| options.partitions = 1).await;
    let broker = Broker::serve(cluster.node(0)).await;
    for (queue, bytes) in [("settled", 20_000), ("waiting", 20_000), ("small", 10_000)] {
        broker
            .push_items(&json!([{"queue": queue, "payload": "x".repeat(bytes)}]))
            .await;
    }
    for queue in ["settled", "small"] {
        broker.pop(queue, "autoAck=true").await;
    }
    let disk = &cluster.disks[1];
    let large = eventually(async || {
        disk.set_disk_bytes(Some(disk.used_bytes() + 100_000));
        tokio::time::sleep(std::time::Duration::from_secs(2)).await;
        broker.get("/v1/overview").await.json()["largeHistories"]
            .as_array()
            .cloned()
    })
    .await;
    assert_eq!((large.len(), &large[0]["node"]), (1, &json!(2)), "{large:?}");
    assert_eq!(
        large[0]["command"],
        "laneway ctl queue update settled --kind lane --completed-retention 30d"
    );
    let metrics = broker.get("/metrics/detailed").await.body;
    for sample in [r#"{queue="settled"} 1"#, r#"{queue="waiting"} 0"#] {
        assert!(
            metrics.contains(&format!("laneway_queue_needs_retention{sample}")),
            "{metrics}"
        );
    }

    let options = json!({"retentionEnabled": true, "completedRetentionSeconds": 86_400});
    broker
        .post(
            "/api/v1/configure",
            &json!({"queue": "settled", "options": options}),
        )
        .await
        .expect(200);
    assert!(
        broker
            .get("/v1/overview")
            .await
            .json()
            .get("largeHistories")
            .is_none()
    );
}
