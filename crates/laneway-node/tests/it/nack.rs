//! A failure never settles another message silently.

use laneway_core::catalog::{Patch, SettingsPatch};
use laneway_core::command::{AckStatus, REASON_UNACKED};
use laneway_node::{AckItem, AckRequest, DeadLetterFilter, Node, TransactRequest};

use crate::support::{ack, ack_item, configure, item, payloads, pop, pop_request, push};
use crate::test_util::lone_node;

/// Pushes A, B and C, each with its name as payload and id, to a new queue without retries.
async fn fill(node: &Node, queue: &str) {
    configure(
        node,
        queue,
        SettingsPatch {
            retry_limit: Patch::Set(0),
            ..SettingsPatch::keep()
        },
    )
    .await;
    push(node, ["A", "B", "C"].map(|id| item(queue, "l", id, id)).into()).await;
}

/// Pops the queue and returns an item that fails one message.
async fn failure_of(node: &Node, queue: &str, id: &str) -> AckItem {
    let popped = pop(node, queue).await;
    ack_item(popped.lanes[0].lane, id, AckStatus::Failed, popped.lease_id)
}

/// Checks transaction ids and reasons, oldest first.
async fn assert_dead(node: &Node, queue: &str, expected: &[(&str, &str)]) {
    let filter = DeadLetterFilter {
        queue: Some(queue.into()),
        group: None,
        limit: 10,
        skip: 0,
    };
    let dead = node.dead_letters(filter).await.expect("dead letters are listed");
    let found: Vec<_> = dead
        .iter()
        .rev()
        .map(|dead| (&*dead.row.transaction_id, &*dead.row.reason))
        .collect();
    assert_eq!(found, expected, "{queue}");
}

#[tokio::test(start_paused = true)]
async fn failing_only_the_second_message_dead_letters_the_first() {
    let node = lone_node(|_| ()).await;
    // With 32 lanes a transaction spans partitions.
    for (queue, lanes_pushed) in [("ack", None), ("local", Some(0)), ("distributed", Some(32))] {
        fill(&node, queue).await;
        let failure = failure_of(&node, queue, "B").await;
        if let Some(lanes) = lanes_pushed {
            let request = TransactRequest {
                leases: Vec::new(),
                acks: vec![failure],
                pushes: (0..lanes)
                    .map(|lane| item("next", &lane.to_string(), "", "1"))
                    .collect(),
            };
            node.transact(request).await.unwrap();
        } else {
            ack(&node, failure).await;
        }
        assert_dead(&node, queue, &[("A", REASON_UNACKED), ("B", "boom")]).await;
        assert_eq!(payloads(&pop(&node, queue).await), ["C"]);
    }
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn unacked_message_without_a_transaction_id_is_filed_under_its_message_id() {
    let node = lone_node(|_| ()).await;
    push(&node, vec![item("q", "l", "", "1"), item("q", "l", "B", "2")]).await;
    let popped = pop(&node, "q").await;
    ack(
        &node,
        ack_item(popped.lanes[0].lane, "B", AckStatus::DeadLetter, None),
    )
    .await;
    let id = popped.lanes[0].messages[0].id.to_string();
    assert_dead(&node, "q", &[(&id, REASON_UNACKED), ("B", "boom")]).await;
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn dead_letter_takes_an_error_from_another_lane_of_the_request() {
    let node = lone_node(|_| ()).await;
    let mut items = Vec::new();
    for queue in ["q", "other"] {
        fill(&node, queue).await;
        items.push(failure_of(&node, queue, "A").await);
    }
    items[0].error = None;
    node.ack(AckRequest {
        request_id: None,
        items,
    })
    .await
    .unwrap();
    assert_dead(&node, "q", &[("A", "boom")]).await;
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn conflated_messages_are_not_dead_lettered() {
    let node = lone_node(|_| ()).await;
    fill(&node, "q").await;
    let mut request = pop_request("q");
    (request.group, request.conflation) = ("latest".into(), Some(true));
    let mut popped = node.pop(request).await.unwrap();
    popped.delivered();
    let mut failure = ack_item(popped.lanes[0].lane, "C", AckStatus::Failed, popped.lease_id);
    failure.group = "latest".into();
    ack(&node, failure).await;
    assert_dead(&node, "q", &[("C", "boom")]).await;
    node.shutdown().await;
}
