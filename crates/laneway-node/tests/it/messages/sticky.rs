//! Sticky sends: the slot that a gateway chooses, and keys that name one.

use std::collections::BTreeSet;

use laneway_node::NodeSettings;

use super::*;
use crate::test_util::grow;

async fn start_with(nodes: usize, tune: fn(&mut NodeSettings)) -> (TestCluster, Client) {
    let mut cluster = TestCluster::new(nodes, |_| ());
    for at in 0..nodes {
        let mut settings = NodeSettings::default();
        tune(&mut settings);
        cluster.nodes[at] = Some(
            cluster
                .try_start_with(at, cluster.options(at), settings)
                .await
                .unwrap(),
        );
    }
    cluster.ready().await;
    let q = Client::create(cluster.node(0), "q", QueueType::Standard, QueuePatch::default()).await;
    cluster.settle().await;
    (cluster, q)
}

async fn send(q: &Client, message: NewMessage, key: Option<&str>) -> Result<SentMessage, Error> {
    q.api.send(&q.queue, vec![message], key).await?.remove(0)
}

/// The index of the node that leads partition 0.
fn a_leader(cluster: &TestCluster) -> usize {
    usize::from(cluster.node(0).routing().leaders[0].unwrap() - 1)
}

#[tokio::test(start_paused = true)]
async fn sends_share_a_slot_that_their_gateway_leads_until_it_is_cut_off() {
    let (cluster, q) = start_with(3, |_| ()).await;
    let at = a_leader(&cluster);
    let q = q.via(cluster.node(at));
    for number in 0..8 {
        let key = format!("{}{number}", q.api.key_prefix(&q.queue, 1).unwrap());
        send(&q, numbered(number), (number % 2 == 0).then_some(&key))
            .await
            .unwrap();
    }
    let routing = cluster.node(at).routing();
    let received = q.receive(100).await;
    let slots = BTreeSet::from_iter(received.iter().map(|it| it.receipt.position.lane.slot().0));
    assert_eq!((received.len(), slots.len()), (8, 1));
    let partition = routing.slots[usize::from(*slots.first().unwrap())];
    assert_eq!(routing.leaders[usize::from(partition.0)], Some(routing.node));

    cluster.isolate(&[at]);
    eventually(async || q.api.key_prefix(&q.queue, 1).is_none().then_some(())).await;
    cluster.isolate(&[]);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn sticky_retry_is_stored_once_through_any_gateway_and_after_a_split() {
    let (cluster, q) = start_with(3, |_| ()).await;
    // The fifth index wraps around, and the keys after it are ordinary ones.
    let keys = ["0.a", "1.a", "2.a", "7.a", "200.a", "256.a", "x"].map(|end| format!("laneway-slot-{end}"));
    let send_all = async |at| {
        let (q, mut sent) = (q.via(cluster.node(at)), Vec::new());
        for (number, key) in (0..).zip(&keys) {
            sent.push(retry(async || send(&q, numbered(number), Some(key)).await).await);
        }
        sent
    };
    let first = send_all(0).await;
    assert_eq!(send_all(1).await, first);
    grow(cluster.node(0), 5).await;
    assert_eq!(send_all(2).await, first);
    let reused = send(&q, numbered(9), Some(&keys[0])).await.unwrap_err();
    assert!(reused.message.contains("different request"), "{reused:?}");

    let row = q.api.queue(&q.queue).await.unwrap();
    assert_eq!(q.counts().await.visible, 7);
    let mut received = Vec::new();
    while received.len() < 7 {
        received.extend(q.receive(100).await);
    }
    received.sort_by_key(|it| number(&it.message));
    for (it, index) in received.iter().zip([0, 1, 2, 7, 8]) {
        assert_eq!(it.receipt.position.lane.slot(), row.hashed_slot(index));
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn fifo_send_with_a_sticky_key_takes_one_entry() {
    let (node, cluster) = one_node().await;
    let q = Client::create(&node, "q", QueueType::Fifo, QueuePatch::default()).await;
    let entries = async || {
        cluster.settle().await;
        node.status()
            .await
            .groups
            .iter()
            .map(|it| it.applied_index)
            .sum::<u64>()
    };
    let before = entries().await;
    for number in 0..8 {
        let key = format!("{}{number}", q.api.key_prefix(&q.queue, 1).unwrap());
        send(&q, grouped(number, 8), Some(&key)).await.unwrap();
    }
    assert_eq!(entries().await - before, 8);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn sends_through_one_gateway_reach_the_whole_limit_in_flight() {
    let (cluster, q) = start_with(3, |it| it.messages_in_flight_max = 8).await;
    let q = q.via(cluster.node(a_leader(&cluster)));
    // Each send past the gateway's own share tries one random partition, so these reach all four.
    for number in 0..80 {
        send(&q, numbered(number), None).await.unwrap();
    }
    let mut in_flight = 0;
    while let Ok(batch) = q.api.receive(&q.queue, up_to(100), None).await
        && !batch.is_empty()
    {
        in_flight += batch.len();
    }
    assert_eq!(in_flight, 8);
    cluster.stop().await;
}
