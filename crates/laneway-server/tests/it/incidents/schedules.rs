//! A schedule that is changed while the node that runs it hangs.

use std::time::Duration;

use serde_json::{Value, json};

use crate::dev_nodes::Parent;
use crate::http::Http;

/// `None` during an election.
fn catalog_leader(cluster: &Value) -> Option<u64> {
    cluster["groups"].as_array()?.last()?["leader"].as_u64()
}

#[tokio::test]
async fn schedule_that_gets_another_queue_while_its_leader_hangs_repeats_no_run() {
    let dir = crate::broker::temp_dir();
    let parent = Parent::start(&dir.path().join("data"), 3);
    let node = |number: u64| Http::new(&parent.urls()[&number], "");
    let put = |queue: &str| {
        let schedule = json!({"every": 1, "queue": queue, "missed": "all", "message": {"body": "run"}});
        format!("PUT /v1/schedules/s {schedule}")
    };
    let queues = ["a", "b", "c"];
    for queue in queues {
        node(1)
            .until(201, "", &format!("POST /v1/queues {}", json!({"name": queue})))
            .await;
    }
    node(1).until(201, "", &put("a")).await;
    for [old, new] in [["a", "b"], ["b", "c"]] {
        node(1)
            .until(200, "scheduledAt", &format!("GET /v1/queues/{old}/messages"))
            .await;
        let cluster = node(1)
            .get_until("/admin/v1/cluster", |cluster| catalog_leader(cluster).is_some())
            .await;
        let leader = catalog_leader(&cluster).unwrap();
        parent.freeze(leader);
        tokio::time::sleep(Duration::from_secs(3)).await;
        let other = node(leader % 3 + 1);
        other.until(200, "", &put(new)).await;
        other
            .until(200, "scheduledAt", &format!("GET /v1/queues/{new}/messages"))
            .await;
        parent.thaw(leader);
        node(leader)
            .until(200, &format!(r#""queue":"{new}""#), "GET /v1/schedules/s")
            .await;
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    let mut times = Vec::new();
    for queue in queues {
        let page = node(1)
            .until(200, "", &format!("GET /v1/queues/{queue}/messages?limit=100"))
            .await;
        let messages = page["messages"].as_array().unwrap().iter();
        let mut own: Vec<_> = messages
            .map(|message| {
                message["attributes"]["laneway.scheduledAt"]
                    .as_str()
                    .unwrap()
                    .to_owned()
            })
            .collect();
        own.sort_unstable();
        times.append(&mut own);
    }
    assert!(times.is_sorted_by(|a, b| a < b), "{times:?}");
}
