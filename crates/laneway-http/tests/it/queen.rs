//! Success means that the whole request was carried out, and a response is complete.

mod pages;
mod retries;
mod text;
mod unchanged;
mod unleased;
mod unsupported;
mod upgrade;

use laneway_http::{HttpOptions, HttpSettings};
use laneway_node::{FeatureLevel, Node, NodeSettings};

use crate::broker::{Broker, node_options};

/// One partition at a feature level.
async fn start_at(level: FeatureLevel, settings: HttpSettings) -> (Broker, Node) {
    let dir = tempfile::tempdir().unwrap();
    let mut options = node_options(&dir);
    options.partitions = 1;
    let mut node_settings = NodeSettings::default();
    node_settings.feature_level_max = level;
    let (node, _) = Node::start_with(options, node_settings).await.unwrap();
    assert_eq!(node.finalize_upgrade().await.unwrap(), level);
    (
        Broker::serve(dir, node.clone(), HttpOptions::default(), settings).await,
        node,
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn state_store_waits_for_feature_level_3() {
    let (broker, _node) = start_at(FeatureLevel::SCALE_OUT, HttpSettings::default()).await;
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
    start_at(FeatureLevel::RELEASE_0_3, HttpSettings::default()).await
}
