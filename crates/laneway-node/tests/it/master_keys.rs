//! The master key is replaced one node at a time.

use laneway_node::NodeSettings;
use laneway_node::access::{KeySpec, MasterKey, Principal};

use crate::test_util::{TestCluster, advance, eventually};

const OLD: u8 = 1;
const NEW: u8 = 2;

async fn start(cluster: &mut TestCluster, at: usize, keys: &[u8]) {
    let mut keys = keys.iter().map(|byte| MasterKey::new([*byte; 32]));
    let mut settings = NodeSettings::default();
    settings.master_key = keys.next();
    settings.old_master_keys = keys.collect();
    let node = cluster.try_start_with(at, cluster.options(at), settings).await;
    cluster.nodes[at] = Some(node.unwrap());
}

/// Restarts a node with these keys, and returns a token that it then creates.
async fn restart(cluster: &mut TestCluster, at: usize, keys: &[u8]) -> String {
    cluster.stop_node(at).await;
    start(cluster, at, keys).await;
    // Readiness must hold after the nodes have compared their keys.
    advance(3_000).await;
    cluster.ready().await;
    let spec = KeySpec {
        name: "app".into(),
        project: "default".into(),
        roles: vec!["producer".into()],
        queues: None,
    };
    let (access, admin) = (cluster.node(at).access(), Principal::anonymous());
    eventually(async || access.create_key(&admin, spec.clone(), None).await.ok())
        .await
        .1
}

async fn accepting_nodes(cluster: &TestCluster, token: &str) -> usize {
    let mut count = 0;
    for node in cluster.nodes.iter().flatten() {
        count += usize::from(node.access().authenticate(token).await.unwrap().is_some());
    }
    count
}

#[tokio::test(start_paused = true)]
async fn every_node_stays_ready_and_accepts_every_token_during_a_rotation() {
    let mut cluster = TestCluster::new(3, |options| options.partitions = 1);
    for at in 0..3 {
        start(&mut cluster, at, &[OLD]).await;
    }
    cluster.ready().await;
    let mut tokens = Vec::new();
    for at in 0..3 {
        tokens.push(restart(&mut cluster, at, &[NEW, OLD]).await);
        for token in &tokens {
            assert_eq!(accepting_nodes(&cluster, token).await, 3);
        }
    }
    for at in 0..3 {
        restart(&mut cluster, at, &[NEW]).await;
        assert_eq!(accepting_nodes(&cluster, &tokens[2]).await, 3);
        assert_eq!(accepting_nodes(&cluster, &tokens[0]).await, 2 - at);
    }
    cluster.stop().await;
}
