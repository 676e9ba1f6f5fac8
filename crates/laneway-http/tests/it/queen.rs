//! Success means that the whole request was carried out, and a response is complete.

mod pages;
mod retries;
mod text;
mod unchanged;
mod unleased;
mod unsupported;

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

async fn start() -> (Broker, Node) {
    start_at(FeatureLevel::RELEASE_0_3, HttpSettings::default()).await
}
