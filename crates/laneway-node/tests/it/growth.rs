//! Splits as clients of lane queues see them.

use laneway_core::command::AckStatus;
use laneway_node::{DeadLetterFilter, DeadLetterRef, ErrorClass, Node, PopLanes, PopRequest, PushReply};

use crate::support::*;
pub(crate) use crate::test_util::grow;
use crate::test_util::lone_node;

#[tokio::test]
async fn backlog_and_dedup_rows_survive_splits_recycling_and_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let mut options = small(dir.path());
    options.partitions = 1;
    let (node, _) = Node::start(options.clone()).await.unwrap();
    fill_backlog(&node).await;
    grow(&node, 4).await;
    for _ in 0..16 {
        push(&node, vec![item("filler", "lane", "", &"1".repeat(300_000))]).await;
    }
    node.shutdown().await;

    let (node, _) = Node::start(options).await.unwrap();
    let repeats = (0..20).flat_map(|lane| {
        [0, 59].map(|round| item("q", &format!("lane{lane}"), &format!("{round}/{lane}"), "0"))
    });
    assert!(
        push(&node, repeats.collect())
            .await
            .iter()
            .all(|reply| matches!(reply, PushReply::Duplicate(_)))
    );
    let expected: Vec<_> = (0..60)
        .map(|round| format!("\"{round}-{}\"", "x".repeat(4_000)))
        .collect();
    for _ in 0..20 {
        assert!(payloads(&pop(&node, "q").await) == expected);
    }
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn lease_and_dead_letter_ids_outlive_splits() {
    let node = lone_node(|options| options.partitions = 1).await;
    push(
        &node,
        (0..24)
            .map(|lane| item("q", &format!("lane{lane}"), "t", "0"))
            .collect(),
    )
    .await;
    let mut leases = Vec::new();
    for _ in 0..24 {
        let mut reply = node
            .pop(PopRequest {
                lanes: PopLanes::One,
                lease_ms: Some(600_000),
                ..pop_request("q")
            })
            .await
            .unwrap();
        reply.delivered();
        leases.push((reply.lanes[0].lane, reply.lease_id));
    }
    for (lane, lease) in leases.drain(..12) {
        ack(&node, ack_item(lane, "t", AckStatus::DeadLetter, lease)).await;
    }
    let dead_letters = async || {
        let filter = DeadLetterFilter {
            queue: None,
            group: None,
            skip: 0,
            limit: 100,
        };
        node.dead_letters(filter)
            .await
            .unwrap()
            .into_iter()
            .map(|info| info.row)
            .collect::<Vec<_>>()
    };
    let before = dead_letters().await;

    grow(&node, 4).await;
    assert!(pop(&node, "q").await.lanes.is_empty());
    for (lane, lease) in leases {
        assert_eq!(
            node.extend(None, lease.unwrap(), 600_000).await.unwrap().renewed,
            1
        );
        assert!(
            ack(&node, ack_item(lane, "t", AckStatus::Completed, lease))
                .await
                .lease_released
        );
    }
    assert_eq!((&dead_letters().await, before.len()), (&before, 12));
    for row in before {
        assert_eq!(
            node.replay(None, DeadLetterRef::Row(row.id))
                .await
                .unwrap()
                .unwrap()
                .dead_letter,
            row
        );
    }
    node.shutdown().await;
}

#[tokio::test]
async fn dry_runs_and_rejections_change_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let mut options = options(dir.path());
    options.partitions = 2;
    let (node, _) = Node::start(options.clone()).await.unwrap();
    grow(&node, 2).await;
    let plan = node.growth().grow(5, true).await.unwrap().splits;
    let plan: Vec<_> = plan
        .iter()
        .map(|split| (split.parent.0, split.child.0, split.slots))
        .collect();
    assert_eq!(plan, [(0, 2, 256), (1, 3, 256), (0, 4, 128)]);
    node.shutdown().await;

    options.limits.disk_free_bytes_min = u64::MAX / 2;
    let (node, _) = Node::start(options).await.unwrap();
    for (target, class) in [
        (0, ErrorClass::Invalid),
        (1025, ErrorClass::Invalid),
        (1, ErrorClass::Conflict),
        (3, ErrorClass::StorageFull),
    ] {
        assert_eq!(node.growth().grow(target, false).await.unwrap_err().class, class);
    }
    assert_eq!(node.growth().status().await.unwrap().target, 2);
    node.shutdown().await;
}
