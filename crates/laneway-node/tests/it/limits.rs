//! Limits free up again, and reads of many lanes stay exact.

use std::time::Duration;

use laneway_core::catalog::{Patch, SettingsPatch};
use laneway_core::ids::Offset;
use laneway_core::state::{Action, Key, Kind, Operation};
use laneway_node::budget::ResponseBudget;
use laneway_node::transactions::{Fetch, StateOp, StateRequest};
use laneway_node::{
    FetchRead, FetchRequest, Node, NodeConfig, PushReply, PushRequest, Trace, TransactRequest,
};
use tokio::time::sleep;

use crate::support::{configure, item, payloads, pop, pop_request, push};
use crate::test_util::{TestCluster, lone_node, until};

async fn accepts(node: &Node, queue: &str, lane: &str) -> bool {
    node.push(PushRequest {
        request_id: None,
        items: vec![item(queue, lane, "probe", "1")],
    })
    .await
    .is_ok()
}

#[tokio::test(start_paused = true)]
async fn lanes_emptied_by_retention_make_room_and_keep_offsets_and_dedup() {
    let tune = |options: &mut NodeConfig| (options.partitions, options.limits.lanes_max) = (1, 3);
    let mut cluster = TestCluster::start_of(1, tune).await;
    let node = cluster.node(0).clone();
    push(
        &node,
        ["a", "b", "c"].map(|lane| item("q", lane, "old", "1")).into(),
    )
    .await;
    assert!(!accepts(&node, "q", "d").await);
    // All three expire in the first retention pass.
    sleep(Duration::from_millis(1_100)).await;
    let retention = SettingsPatch {
        retention_enabled: Patch::Set(true),
        retention_seconds: Patch::Set(1),
        ..SettingsPatch::keep()
    };
    configure(&node, "q", retention).await;
    until(async || node.queues().await.unwrap()[0].lane_count == 0).await;
    configure(&node, "q", SettingsPatch::keep()).await;
    cluster.stop_node(0).await;

    cluster.start_node(0).await;
    let node = cluster.node(0).clone();
    let again = push(&node, vec![item("q", "a", "old", "1")]).await;
    assert!(matches!(&again[0], PushReply::Duplicate(of) if of.offset == Offset(0)));
    push(&node, vec![item("q", "a", "new", "2")]).await;
    for saved in [0, 1] {
        let read = FetchRead {
            queue: "q".into(),
            lane: "a".into(),
            from: Offset(saved),
            bytes_max: 1_000,
        };
        let request = FetchRequest {
            reads: vec![read],
            wait: Duration::ZERO,
            bytes_min: 0,
        };
        let fetched = node.fetch(request, std::future::pending()).await.unwrap();
        assert_eq!(fetched[0].messages[0].transaction_id, "new");
    }
    assert_eq!(payloads(&pop(&node, "q").await), ["2"]);
    assert!(accepts(&node, "q", "d").await);
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn deleting_a_queue_frees_the_dedup_store() {
    let node = lone_node(|options| {
        options.partitions = 1;
        options.storage.checkpoint_ms_max = 200;
        options.limits.dedup_bytes_max = 20_000;
    })
    .await;
    for queue in ["kept", "deleted"] {
        configure(
            &node,
            queue,
            SettingsPatch {
                dedup_window_seconds: Patch::Set(30 * 86_400),
                ..SettingsPatch::keep()
            },
        )
        .await;
    }
    push(&node, vec![item("kept", "l", "first", "1")]).await;
    push(
        &node,
        (0..1_000)
            .map(|id| item("deleted", "l", &id.to_string(), "1"))
            .collect(),
    )
    .await;
    assert!(!accepts(&node, "kept", "l").await);
    node.delete_queue("deleted").await.unwrap();
    until(async || accepts(&node, "kept", "l").await).await;
    let again = push(&node, vec![item("kept", "l", "first", "1")]).await;
    assert!(matches!(again[0], PushReply::Duplicate(_)));
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn traces_do_not_count_as_pushes() {
    let node = lone_node(|_| ()).await;
    push(&node, vec![item("q", "l", "t", "1")]).await;
    let lane = pop(&node, "q").await.lanes[0].lane;
    for names in [0, 8] {
        let trace = Trace {
            lane,
            transaction_id: "t".into(),
            names: (0..names).map(|name| name.to_string().into()).collect(),
            body: "{}".into(),
        };
        assert!(node.record_trace(trace).await.unwrap().is_some());
    }
    assert_eq!(node.metrics().await.pushed, 1);
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn reads_of_many_lanes_stay_exact_across_steps() {
    let node = lone_node(|options| options.partitions = 1).await;
    push(
        &node,
        (0..2_000)
            .map(|lane| item("q", &lane.to_string(), "", "1"))
            .collect(),
    )
    .await;
    for group in 0..20 {
        let mut request = pop_request("q");
        (request.group, request.auto_ack) = (group.to_string().into(), true);
        node.pop(request).await.unwrap().delivered();
    }
    push(&node, vec![item("q", "1234", "", "1"); 2]).await;
    let groups = node.groups(None, false).await.unwrap();
    assert_eq!(groups.len(), 20);
    for group in groups {
        assert_eq!((group.lane_count, group.lag), (2_000, 2_001));
    }
    let group = node.group_on("q", "7").await.unwrap().unwrap();
    assert_eq!((group.lanes.len(), group.depth.ready), (2_000, 2_001));
    assert!(
        group
            .lanes
            .iter()
            .all(|lane| lane.oldest.is_some() == (lane.lag > 0))
    );
    assert_eq!(
        group.oldest,
        group.lanes.iter().filter_map(|lane| lane.oldest).min()
    );
    let queue = node.queue("q").await.unwrap().unwrap();
    assert_eq!((queue.lanes.len(), queue.counts.total), (2_000, 2_002));
    assert_eq!(node.busiest_lanes(None, 3).await.unwrap()[0].name, "1234");
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn read_of_a_value_needs_room_for_its_response() {
    let node = lone_node(|options| options.partitions = 1).await;
    let get = Operation {
        key: Key::new(Kind::Kv, "n", "k"),
        action: Action::Get,
        required: false,
    };
    let state = StateRequest {
        operations: vec![StateOp::new(get, &[], Fetch::Always)],
        ..StateRequest::default()
    };
    let (budget, request) = (ResponseBudget::new(0), TransactRequest::default());
    let read = async || budget.scope(node.state().transact(&request, &state)).await.0;
    let all = budget.charge(budget.capacity_bytes());
    assert_eq!(read().await.unwrap_err().code, "overloaded");
    drop(all);
    assert!(read().await.unwrap().outcome.is_ok());
    node.shutdown().await;
}
