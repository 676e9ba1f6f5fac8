//! Job controls: replacements, and limits while a partition is down.

use laneway_core::ids::Slot;
use laneway_core::messages::limits::{Limit, Rate};
use laneway_node::messages::{Controls, Unique};

use super::*;

#[tokio::test(start_paused = true)]
async fn replacement_does_not_wait_for_the_backoff_of_its_predecessor() {
    let (node, _) = one_node().await;
    let q = Client::create(&node, "q", QueueType::Standard, QueuePatch::default()).await;
    let replace = async |number| {
        let unique = Some(Unique {
            key: "k".to_owned(),
            replaces: true,
        });
        let controls = Controls {
            unique,
            ..Controls::default()
        };
        let sent = q.api.send(&q.queue, vec![(numbered(number), controls)], None);
        sent.await.unwrap().remove(0).unwrap();
    };
    replace(1).await;
    let running = q.receive(1).await;
    replace(2).await;
    let backoff = |_| SettleAction::Nack {
        delay_seconds: Some(3_600),
        error: None,
    };
    q.settle(&running, backoff).await;
    let next = eventually(async || q.receive(1).await.pop()).await;
    assert_eq!((number(&next.message), q.counts().await.delayed), (2, 0));
    node.shutdown().await;
}

/// A receive without an idempotency key, which would need every partition.
async fn try_receive(q: &Client) -> Vec<ReceivedMessage> {
    let received = q.api.receive(&q.queue, up_to(100), None).await;
    received.unwrap_or_default()
}

/// A FIFO queue with a backlog in every partition, each of which has one replica.
async fn limited_queue(cluster: &TestCluster, limit: Limit) -> Client {
    cluster.set_replicas(1).await;
    let mut settings = QueuePatch::default();
    settings.set_limits(limit, None);
    let q = Client::create(cluster.node(0), "q", QueueType::Fifo, settings).await;
    q.send((0..100).map(|number| grouped(number, 100))).await;
    q
}

/// Stops the node that dispatches the queue. Returns its index, a client of another node, and whether a slot
/// was lost.
async fn stop_dispatcher(
    cluster: &mut TestCluster,
    q: &Client,
) -> (usize, Client, impl Fn(Slot) -> bool + use<>) {
    let slots = cluster.node(0).routing().slots;
    let home = slots[usize::from(q.api.queue(&q.queue).await.unwrap().home_slot().0)];
    for at in 0..3 {
        let groups = cluster.node(at).status().await.groups;
        let hosted: Vec<_> = groups.iter().map(|group| group.partition).collect();
        if hosted.contains(&home) {
            cluster.crash(at).await;
            let is_lost = move |slot: Slot| hosted.contains(&slots[usize::from(slot.0)]);
            return (at, q.via(cluster.node((at + 1) % 3)), is_lost);
        }
    }
    panic!("no node has partition {home}");
}

#[tokio::test(start_paused = true)]
async fn healthy_partitions_deliver_their_share_of_max_in_flight() {
    let mut cluster = TestCluster::start().await;
    let limit = Limit {
        rate: None,
        in_flight_max: Some(8),
    };
    let q = limited_queue(&cluster, limit).await;
    let mut held = Vec::new();
    let fill = async |q: &Client, held: &mut Vec<ReceivedMessage>| {
        eventually(async || {
            held.extend(try_receive(q).await);
            (held.len() >= 8).then_some(())
        })
        .await;
        held.extend(try_receive(q).await);
        assert_eq!(held.len(), 8);
    };
    fill(&q, &mut held).await;

    let (stopped, q, is_lost) = stop_dispatcher(&mut cluster, &q).await;
    let (mut held, healthy): (Vec<_>, Vec<_>) = held
        .into_iter()
        .partition(|received| is_lost(received.receipt.position.lane.slot()));
    assert!(!held.is_empty() && !healthy.is_empty());
    for received in &healthy {
        let request = SettleRequest {
            receipts: vec![(received.receipt.to_string(), SettleAction::Ack)],
            lenient: false,
            extras: Vec::new(),
        };
        retry(async || Ok(q.api.settle(&q.queue, request.clone(), None).await?.remove(0)?)).await;
    }
    fill(&q, &mut held).await;

    cluster.start_node(stopped).await;
    cluster.ready().await;
    assert_eq!(q.receive(100).await, []);
    q.settle(&held, ack).await;
    fill(&q, &mut Vec::new()).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn healthy_partitions_deliver_at_the_rate() {
    let mut cluster = TestCluster::start().await;
    let limit = Limit {
        rate: Some(Rate::new(5, 1)),
        in_flight_max: None,
    };
    let q = limited_queue(&cluster, limit).await;
    let mut all = eventually(async || Some(try_receive(&q).await).filter(|batch| !batch.is_empty())).await;
    let (_, q, _) = stop_dispatcher(&mut cluster, &q).await;
    eventually(async || {
        all.extend(try_receive(&q).await);
        (all.len() >= 15).then_some(())
    })
    .await;
    let mut times: Vec<_> = all.iter().map(|received| received.first_received.0).collect();
    times.sort_unstable();
    for (at, start) in times.iter().enumerate() {
        for (count, end) in (1..).zip(&times[at..]) {
            assert!(count <= 5 + (end - start) / 200_000, "{times:?}");
        }
    }
    cluster.stop().await;
}
