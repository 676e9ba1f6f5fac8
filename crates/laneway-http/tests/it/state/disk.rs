//! The disk that values take follows their live bytes.

use laneway_core::state::{Key, Kind};
use laneway_node::FeatureLevel;
use laneway_node::test_util::until;
use serde_json::{Value, json};

use super::{column, put};
use crate::broker::{Broker, Setup};

const LARGE_BYTES: usize = 60_000;
const LARGE_COUNT: usize = 20;

fn little_log(setup: &mut Setup) {
    setup.node.partitions = 1;
    setup.node.storage.wal_segment_bytes = 128 << 10;
    setup.node.storage.wal_segments_max = 4;
    setup.node.storage.checkpoint_ms_max = 200;
}

/// Keys whose values share one lane of the payload store.
fn keys_of_one_slot() -> impl Iterator<Item = String> {
    let keys = (0_u32..).map(|number| number.to_string());
    keys.filter(|key| Key::new(Kind::Kv, "n", key).slot().0 == 0)
}

fn each(operation: &str, keys: &[String]) -> Value {
    let one = |key| json!({"op": operation, "ns": "n", "key": key});
    keys.iter().map(one).collect()
}

async fn backlog_bytes(broker: &Broker) -> usize {
    let status = broker.get("/admin/v1/status").await.json();
    let bytes = status["storage"]["backlog_bytes"].as_u64().unwrap();
    usize::try_from(bytes).unwrap()
}

#[tokio::test(start_paused = true)]
async fn few_large_dead_values_among_many_live_ones_leave_the_disk() {
    let broker = Broker::custom(little_log).await;
    assert_eq!(broker.node.finalize_upgrade().await, Ok(FeatureLevel::LATEST));
    let (mut keys, mut small, mut large) = (keys_of_one_slot(), Vec::new(), Vec::new());
    for _ in 0..LARGE_COUNT {
        let batch = Vec::from_iter(keys.by_ref().take(4));
        let mut puts = Vec::from_iter(batch[..3].iter().map(|key| put(key, json!(key))));
        puts.push(put(&batch[3], json!("x".repeat(LARGE_BYTES))));
        broker.call("kv", puts.into()).await;
        small.extend_from_slice(&batch[..3]);
        large.extend_from_slice(&batch[3..]);
    }
    until(async || backlog_bytes(&broker).await >= LARGE_COUNT / 2 * LARGE_BYTES).await;

    for key in large.chunks(1) {
        broker.call("kv", each("delete", key)).await;
    }
    until(async || backlog_bytes(&broker).await < LARGE_BYTES).await;

    let broker = broker.restart_with(little_log).await;
    let found = broker.call("kv", each("get", &small)).await;
    assert_eq!(column(&found, "value"), json!(small));
}
