//! Waiting pops, and where their groups start when queues and groups come and go.

use laneway_core::settings::GroupStart;
use laneway_node::{Node, PopLanes, PopRequest, PopSource, with_positions};
use tokio::sync::oneshot;

use crate::support::{SOON, item, options, payloads, pop_request, push, start};
use crate::test_util::lone_node;

fn only_new(source: PopSource) -> PopRequest {
    PopRequest {
        source,
        group: "g".into(),
        start: GroupStart::Registration,
        lanes: PopLanes::UpTo(64),
        auto_ack: true,
        ..pop_request("")
    }
}

fn shop() -> PopSource {
    PopSource::Discovery {
        namespace: Some("shop".into()),
        task: None,
    }
}

/// Pushes `payload` to eight lanes, which spread over the partitions.
async fn push_lanes(node: &Node, queue: &str, payload: &str) {
    push(
        node,
        (0..8)
            .map(|lane| item(queue, &lane.to_string(), "", payload))
            .collect(),
    )
    .await;
}

/// Parks a pop, and does not poll it again until `change` is complete: the slowest possible gateway.
async fn pop_across(node: &Node, source: PopSource, change: impl Future<Output = ()>) -> Vec<String> {
    let (parks, parked) = oneshot::channel();
    let request = PopRequest {
        wait: Some(SOON * 10),
        ..only_new(source)
    };
    let mut pop = Box::pin(node.pop_until(request, async {
        parks.send(()).expect("the test listens");
        std::future::pending().await
    }));
    tokio::select! {
        reply = &mut pop => panic!("the pop did not wait: {reply:?}"),
        _ = parked => change.await,
    }
    let reply = tokio::time::timeout(SOON, pop).await.expect("the pop wakes");
    payloads(&reply.expect("the pop succeeds"))
}

#[tokio::test(start_paused = true)]
async fn push_and_waiting_pop_share_one_entry() {
    let node = lone_node(|_| ()).await;
    push(&node, vec![item("q", "a", "", "0")]).await;
    let shares_entry = async |lane: &str| {
        let (parks, parked) = oneshot::channel();
        let request = PopRequest {
            wait: Some(SOON),
            auto_ack: false,
            lease_ms: Some(3_600_000),
            ..only_new(PopSource::Queue("q".into()))
        };
        let pop = node.pop_until(request, async {
            parks.send(()).expect("the test listens");
            std::future::pending().await
        });
        let pushing = async {
            parked.await.unwrap();
            with_positions(push(&node, vec![item("q", lane, "", "1")]))
                .await
                .1
        };
        let ((reply, popped_at), pushed_at) = tokio::join!(with_positions(pop), pushing);
        let mut reply = reply.unwrap();
        reply.delivered();
        assert_eq!(payloads(&reply), ["1"]);
        popped_at.contains(&pushed_at[0])
    };
    // A claim that comes late goes into the next entry, so one attempt may miss.
    let mut shared = 0;
    for lane in 0..10 {
        shared += u32::from(shares_entry(&lane.to_string()).await);
    }
    assert!(shared > 0);
    node.shutdown().await;
}

#[tokio::test]
async fn waiting_pop_gets_exactly_what_is_pushed_after_a_deletion() {
    for source in [PopSource::Queue("shop.q".into()), shop()] {
        let dir = tempfile::tempdir().unwrap();
        let node = start(dir.path()).await;
        push_lanes(&node, "shop.q", "0").await;
        for queue in [Some("shop.q"), None] {
            let delete_group = async {
                push_lanes(&node, "shop.q", "1").await;
                node.delete_group("g", queue, false).await.unwrap();
                push_lanes(&node, "shop.q", "2").await;
            };
            assert_eq!(pop_across(&node, source.clone(), delete_group).await, ["2"; 8]);
        }
        let recreate_queue = async {
            node.delete_queue("shop.q").await.unwrap();
            push_lanes(&node, "shop.q", "3").await;
        };
        assert_eq!(pop_across(&node, source, recreate_queue).await, ["3"; 8]);
        node.shutdown().await;
    }
}

#[tokio::test]
async fn namespace_group_gets_the_queue_that_fills_the_catalog() {
    let dir = tempfile::tempdir().unwrap();
    let mut options = options(dir.path());
    options.limits.queues_max = 1;
    let (node, _) = Node::start(options.clone()).await.unwrap();
    assert!(node.pop(only_new(shop())).await.unwrap().lanes.is_empty());
    node.shutdown().await;
    drop(node);
    let (node, _) = Node::start(options).await.unwrap();
    push_lanes(&node, "shop.q", "1").await;
    assert_eq!(payloads(&node.pop(only_new(shop())).await.unwrap()), ["1"; 8]);
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn namespace_pop_wakes_for_old_and_new_queues_among_many() {
    let node = lone_node(|_| ()).await;
    push(
        &node,
        (0..300)
            .map(|number| item(&format!("shop.{number}"), "a", "", "0"))
            .collect(),
    )
    .await;
    for queue in ["shop.217", "shop.new"] {
        assert_eq!(
            pop_across(&node, shop(), push_lanes(&node, queue, "1")).await,
            ["1"; 8]
        );
    }
    node.shutdown().await;
}
