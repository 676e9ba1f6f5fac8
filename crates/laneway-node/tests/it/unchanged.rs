//! A configure that changes nothing is a read, and needs a quorum like any other.

use std::time::Duration;

use laneway_core::catalog::{Patch, SettingsPatch};
use laneway_node::{ClusterChange, ConfigureRequest, Node, RequestError};

use crate::support::SOON;
use crate::test_util::TestCluster;

async fn set_lease(node: &Node, seconds: u64) -> Result<(u64, u64), RequestError> {
    let request = ConfigureRequest {
        queue: "q".into(),
        patch: SettingsPatch {
            lease_seconds: Patch::Set(seconds),
            ..SettingsPatch::keep()
        },
        merge: false,
    };
    let row = node.configure(request).await?;
    Ok((row.settings.lease_seconds, row.version.0))
}

#[tokio::test(start_paused = true)]
async fn unchanged_configure_rests_on_a_confirmed_leader() {
    let mut cluster = TestCluster::start().await;
    let lead = async {
        while cluster
            .node(0)
            .change_cluster(ClusterChange::TransferLeader(None, 1))
            .await
            .is_err()
        {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(SOON * 3, lead).await.unwrap();
    let first = set_lease(cluster.node(1), 10).await.unwrap();
    assert_eq!(set_lease(cluster.node(2), 10).await.unwrap(), first);
    set_lease(cluster.node(2), 20).await.unwrap();
    let restored = set_lease(cluster.node(1), 10).await.unwrap();
    assert!(restored.0 == 10 && restored.1 > first.1, "{restored:?}");

    cluster.stop_node(1).await;
    cluster.stop_node(2).await;
    assert_eq!(
        set_lease(cluster.node(0), 10).await.unwrap_err().code,
        "no_leader"
    );
    cluster.stop().await;
}
