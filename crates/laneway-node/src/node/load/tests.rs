use std::collections::BTreeMap;

use laneway_core::ids::{PartitionId, Slot};

use crate::cluster::overrides::LeaderChange;
use crate::test_util::{TestCluster, advance, eventually};
use crate::{Node, PlacementChange, PushItem, PushRequest};

async fn push(node: &Node, lanes: &[String]) {
    let item = |lane: &String| PushItem {
        queue: "orders".into(),
        lane: lane.as_str().into(),
        transaction_id: rand::random::<u64>().to_string().into(),
        trace_id: None,
        producer: None,
        payload: "1".into(),
    };
    let request = PushRequest {
        request_id: None,
        items: lanes.iter().map(item).collect(),
    };
    node.push(request).await.unwrap();
}

/// The node that reports each hot lane.
async fn hot_lanes(node: &Node) -> BTreeMap<String, u16> {
    let mut lanes = BTreeMap::new();
    for report in node.load().await {
        let spots = report.led.into_values().flat_map(|load| load.hottest);
        lanes.extend(spots.filter_map(|spot| Some((spot.lane?, report.node))));
    }
    lanes
}

async fn until_leaders(node: &Node, holds: fn(&[u16]) -> bool) {
    eventually(async || {
        let leaders: Option<Vec<_>> = node.routing().leaders.into_iter().collect();
        holds(&leaders?).then_some(())
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn hot_leaders_spread_around_a_pin_that_yields_only_to_a_drain() {
    let cluster = TestCluster::start_of(3, |options| options.storage.checkpoint_ms_max = 60_000).await;
    let node = cluster.node(0);
    let change = async |change| node.change_leaders(change).await.unwrap();
    push(node, &["first".to_owned()]).await;
    until_leaders(node, |leaders| leaders == [1, 2, 3, 1]).await;
    change(LeaderChange::BalanceAbove(1)).await;
    change(LeaderChange::Pin(Some(PartitionId(1)), 1)).await;
    // The pin and the setting must outlast the catalog's leader.
    let coordinator = node.inner.router.leader_of(PartitionId::CATALOG).unwrap();
    change(LeaderChange::Pin(Some(PartitionId::CATALOG), coordinator % 3 + 1)).await;

    let queue = node.inner.replicas.catalog.machine().queue("orders").unwrap().id;
    let lanes = [0, 1, 3].map(|partition| {
        let mut names = (0..1_000).map(|number| format!("lane-{number}"));
        let owner = |name: &str| node.inner.router.slots().owner(Slot::of(queue, name));
        names.find(|name| owner(name).0 == partition).unwrap()
    });
    let mut placements = Vec::new();
    eventually(async || {
        push(node, &lanes).await;
        advance(1_230).await;
        let hot = hot_lanes(cluster.node(2)).await;
        let leaders: Option<Vec<_>> = lanes.iter().map(|lane| hot.get(lane).copied()).collect();
        placements.push(leaders.clone()?);
        matches!(leaders?[..], [2, 1, 3] | [3, 1, 2]).then_some(())
    })
    .await;
    placements.dedup();
    assert_eq!(placements[0], [1, 1, 1]);
    assert_eq!(placements.len(), 3, "two moves suffice: {placements:?}");

    change(LeaderChange::BalanceAbove(0)).await;
    change(LeaderChange::Unpin(None)).await;
    until_leaders(node, |leaders| leaders == [1, 2, 3, 1]).await;

    change(LeaderChange::Pin(None, 3)).await;
    node.change_placement(PlacementChange::Drain(3), false)
        .await
        .unwrap();
    until_leaders(node, |leaders| !leaders.contains(&3)).await;
    node.change_placement(PlacementChange::Undrain(3), false)
        .await
        .unwrap();
    until_leaders(node, |leaders| leaders == [3; 4]).await;
    let groups = node.placement().await.groups;
    assert!(
        groups.iter().all(|group| group.target_leader == Some(3)),
        "{groups:?}"
    );

    node.change_placement(PlacementChange::RemoveNode(3), false)
        .await
        .unwrap();
    eventually(async || node.inner.cluster.overrides().pinned.is_empty().then_some(())).await;
    cluster.stop().await;
}
