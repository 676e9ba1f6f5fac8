//! A replica that was deleted and is opened again, empty, under the same Raft id.

use super::*;

async fn start_emptied(cluster: &mut Cluster, number: u16) {
    let partition = PartitionId(PARTITION);
    let peers = start_peers(options(number, &cluster.ports)).await;
    let (wal, mut recovery) = open_wal(&cluster.dir.path().join(number.to_string()));
    peers.set_vote_floor(partition, wal.last(partition).unwrap());
    wal.reset(partition, Box::new(|result| result.unwrap()));
    recovery.partitions.insert(partition, wal.recovered(partition));
    let replica = Replica::open_among(
        PARTITION,
        raft_id(number),
        &wal,
        &mut recovery,
        AppliedState::default(),
        peers.clone(),
    )
    .await
    .unwrap();
    cluster.nodes.insert(
        number,
        Node {
            number,
            peers,
            replica,
            _wal: wal,
        },
    );
}

/// Returns once the node's log can be opened again.
async fn stop(cluster: &mut Cluster, number: u16) {
    let node = cluster.nodes.remove(&number).unwrap();
    let wal = node._wal.clone();
    node.stop().await;
    wal.close();
}

/// Proposes at whoever leads until every running node has applied it, perhaps more than once.
async fn commit(cluster: &Cluster, number: u64) {
    let has_it = |node: &Node| node.replica.machine.seen().bodies().contains(&body(number));
    for _ in 0..1_200 {
        if cluster.nodes.values().all(has_it) {
            return;
        }
        let (leader, term) = cluster.leader().await;
        cluster.nodes[&leader]
            .replica
            .group
            .propose(term, number, body(number));
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    panic!("entry {number} was not applied everywhere");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn returning_replica_does_not_elect_a_stale_member() {
    let mut cluster = Cluster::start().await;
    commit(&cluster, 0).await;
    stop(&mut cluster, 3).await;
    commit(&cluster, 1).await;
    stop(&mut cluster, 1).await;
    stop(&mut cluster, 2).await;

    start_emptied(&mut cluster, 2).await;
    cluster.restart(3).await;
    let elected = tokio::time::timeout(Duration::from_secs(3), cluster.leader()).await;
    assert!(elected.is_err(), "a leader without entry 1: {elected:?}");

    // A candidate with the deleted entries does get the vote.
    stop(&mut cluster, 3).await;
    cluster.restart(1).await;
    commit(&cluster, 2).await;
    for node in cluster.nodes.into_values() {
        assert!(node.replica.machine.seen().bodies().contains(&body(1)));
        node.stop().await;
    }
}
