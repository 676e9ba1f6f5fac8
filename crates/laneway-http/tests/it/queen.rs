//! Success means that the whole request was carried out, and a response is complete.

mod pages;
mod retries;
mod text;
mod unchanged;
mod unleased;
mod unsupported;
mod upgrade;

use laneway_node::{FeatureLevel, Node};

use crate::broker::Broker;

/// One partition at a feature level.
pub(crate) async fn start_at(level: FeatureLevel) -> (Broker, Node) {
    let broker = Broker::custom(|it| (it.node.partitions, it.settings.feature_level_max) = (1, level)).await;
    assert_eq!(broker.node.finalize_upgrade().await, Ok(level));
    broker.with_node()
}

#[tokio::test(start_paused = true)]
async fn state_store_waits_for_feature_level_3() {
    let (broker, _node) = start_at(FeatureLevel::SCALE_OUT).await;
    for (path, body) in [
        ("/api/v1/kv", r#"[{"op":"get","ns":"n","key":"k"}]"#),
        (
            "/api/v1/timers",
            r#"[{"op":"cancel","queue":"q","timerKey":"k"}]"#,
        ),
        ("/api/v1/resources/kv/list", r#"{"ns":"n"}"#),
        (
            "/api/v1/transaction",
            r#"{"positions":[{"queue":"q","consumerGroup":"g","offset":0}]}"#,
        ),
        (
            "/streams/v1/queries",
            r#"{"name":"s","source_queue":"q","config_hash":"1"}"#,
        ),
    ] {
        let refused = broker.request("POST", path, body).await.expect(409);
        assert!(refused.body.contains("finalize"), "{refused:?}");
    }
}

async fn start() -> (Broker, Node) {
    start_at(FeatureLevel::RELEASE_0_3).await
}
