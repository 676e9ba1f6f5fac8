//! Clusters in which a node holds only some partitions.

use laneway_node::{NodeHealth, Placement, PlacementChange};

use super::*;

pub(super) async fn until<T, E: std::fmt::Debug>(mut check: impl AsyncFnMut() -> Result<T, E>) -> T {
    let deadline = Instant::now() + 6 * SOON;
    loop {
        match check().await {
            Ok(found) => return found,
            Err(last) => assert!(Instant::now() < deadline, "{last:?}"),
        }
        sleep(Duration::from_millis(50)).await;
    }
}

impl TestCluster {
    pub(super) async fn change_placement(&self, change: PlacementChange) {
        until(async || self.node(0).change_placement(change.clone(), false).await).await;
    }

    pub(super) async fn settled(&self, wanted: impl Fn(&Placement) -> bool) {
        until(async || {
            let now = self.node(0).placement().await;
            (now.waiting_for.is_none() && wanted(&now))
                .then_some(())
                .ok_or(now)
        })
        .await;
    }

    /// Returns once the surplus replicas are deleted.
    pub(crate) async fn set_replicas(&self, replicas: u16) {
        self.change_placement(PlacementChange::Configure {
            replicas: Some(replicas),
            rebuild_after_seconds: None,
            move_bytes_per_second: None,
        })
        .await;
        until(async || {
            let statuses = join_all(self.nodes.iter().flatten().map(Node::status)).await;
            let hosted: usize = statuses.iter().map(|status| status.groups.len() - 1).sum();
            (hosted == self.node(0).routing().leaders.len() * usize::from(replicas))
                .then_some(())
                .ok_or(hosted)
        })
        .await;
        self.settled(|now| now.groups.iter().all(|group| group.leader == group.target_leader))
            .await;
        self.ready().await;
    }

    /// Starts an empty node at a new address. It knows only node 1, and no other node's options list it.
    async fn start_stranger(&mut self, number: u16) -> String {
        let (at, address) = (usize::from(number - 1), format!("127.0.0.2:{number}"));
        self.nodes.resize(self.nodes.len().max(at + 1), None);
        self.disks.resize_with(self.nodes.len(), empty_disk);
        self.disks[at] = empty_disk();
        let known = [(1, self.addresses[&1].clone()), (number, address.clone())];
        let all = std::mem::replace(&mut self.addresses, known.into());
        self.start_node(at).await;
        self.addresses = all;
        address
    }
}

fn held_by(now: &Placement, node: u16) -> usize {
    now.groups[..4]
        .iter()
        .filter(|group| group.voters.contains(&node))
        .count()
}

pub(super) async fn push_to_lane(node: &Node, lane: usize) {
    let request = || PushRequest {
        request_id: None,
        items: vec![item("q", &lane.to_string(), "id", &lane.to_string())],
    };
    until(async || node.push(request()).await).await;
}

#[tokio::test(start_paused = true)]
async fn nodes_join_are_replaced_and_die_without_restarting_the_others() {
    let mut cluster = TestCluster::start().await;
    cluster.set_replicas(3).await;
    join_all((0..32).map(|lane| push_to_lane(cluster.node(0), lane))).await;

    let add = PlacementChange::AddNode {
        node: 4,
        peer: Some(cluster.start_stranger(4).await),
    };
    until(async || cluster.node(0).change_placement(add.clone(), true).await).await;
    cluster.settled(|now| now.nodes.len() == 3).await;
    cluster.change_placement(add).await;
    cluster
        .settled(|now| (1..=4).all(|node| held_by(now, node) == 3))
        .await;

    cluster.stop_node(1).await;
    let nowhere = PlacementChange::ReplaceNode {
        node: 2,
        peer: "127.0.0.3:2".to_owned(),
    };
    cluster.change_placement(nowhere).await;
    until(async || {
        let reason = cluster.node(0).placement().await.waiting_for;
        let is_missed = reason
            .as_ref()
            .is_some_and(|reason| reason.contains("node 2 does not respond"));
        is_missed.then_some(()).ok_or(reason)
    })
    .await;
    let peer = cluster.start_stranger(2).await;
    cluster
        .change_placement(PlacementChange::ReplaceNode { node: 2, peer })
        .await;
    cluster
        .settled(|now| now.nodes[1].health == NodeHealth::Up && held_by(now, 2) == 3)
        .await;

    cluster.stop_node(2).await;
    cluster
        .change_placement(PlacementChange::Configure {
            replicas: None,
            rebuild_after_seconds: Some(1),
            move_bytes_per_second: None,
        })
        .await;
    cluster.settled(|now| held_by(now, 3) == 0).await;
    until(async || cluster.node(0).change_cluster(ClusterChange::RemoveNode(3)).await).await;
    cluster.change_placement(PlacementChange::Drain(1)).await;
    cluster
        .settled(|now| now.nodes.len() == 3 && now.groups.iter().all(|group| group.leader != Some(1)))
        .await;

    // No founding node is left.
    cluster.stop_node(0).await;
    let mut delivered = std::collections::BTreeSet::new();
    until(async || {
        if let Ok(mut reply) = cluster.node(3).pop(pop_request("q")).await {
            reply.delivered();
            delivered.extend(payloads(&reply));
        }
        (delivered.len() == 32).then_some(()).ok_or(delivered.len())
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn long_polls_and_totals_cover_partitions_on_other_nodes() {
    let cluster = TestCluster::start().await;
    cluster.set_replicas(1).await;
    for lane in 0..12 {
        let node = cluster.node(lane % 3);
        let request = || laneway_node::PopRequest {
            wait: Some(100 * SOON),
            lease_ms: Some(3_600_000),
            ..pop_request("q")
        };
        let push_when_parked = async {
            until(async || {
                (node.status().await.parked_pops == 1)
                    .then_some(())
                    .ok_or("not parked")
            })
            .await;
            push_to_lane(node, lane).await;
        };
        let poll = tokio::time::timeout(6 * SOON, Box::pin(until(async || node.pop(request()).await)));
        let mut reply = tokio::join!(poll, push_when_parked).0.unwrap();
        reply.delivered();
        assert_eq!(payloads(&reply), [lane.to_string()]);
    }
    for node in cluster.nodes.iter().flatten() {
        until(async || {
            let pushed = node.metrics().await.pushed;
            (pushed == 12).then_some(()).ok_or(pushed)
        })
        .await;
    }
    cluster.stop().await;
}
