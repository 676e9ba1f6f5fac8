//! What the waiting requests of a node share: the proof of emptiness, and the feed of other nodes.

use std::future::pending;
use std::time::Duration;

use futures_util::future::{join_all, select_all};
use laneway_core::state::{Action, Decimal, Key, Kind, NewValue, Operation};
use laneway_node::messages::Outgoing;
use laneway_node::state::KnownKey;
use laneway_node::transactions::{Fetch, StateOp, StateRequest};
use laneway_node::{PopRequest, TransactRequest};
use tokio::time::Instant;

use super::*;
use crate::support::{item, pop_request, push};

fn waiting_pop(millis: u64) -> PopRequest {
    PopRequest {
        wait: Some(Duration::from_millis(millis)),
        auto_ack: true,
        ..pop_request("lanes")
    }
}

async fn poll(queue: &Client, seconds: u32) -> Result<Vec<ReceivedMessage>, Error> {
    let request = ReceiveRequest {
        wait_seconds: Some(seconds),
        ..up_to(1)
    };
    queue.api.receive(&queue.queue, request, None).await
}

/// Three nodes with an empty queue of each kind.
async fn start() -> (TestCluster, Client) {
    let cluster = TestCluster::start_of(3, |_| ()).await;
    let node = cluster.node(0);
    let queue = Client::create(node, "q", QueueType::Standard, QueuePatch::default()).await;
    push(node, vec![item("lanes", "a", "", "0")]).await;
    assert_eq!(node.pop(waiting_pop(5_000)).await.unwrap().lanes.len(), 1);
    cluster.settle().await;
    (cluster, queue)
}

#[tokio::test(start_paused = true)]
async fn polls_that_span_a_round_end_without_a_call() {
    let (cluster, queue) = start().await;
    let cut = async {
        advance(1_990).await;
        cluster.isolate(&[0]);
    };
    let (received, popped, ()) = tokio::join!(poll(&queue, 2), cluster.node(0).pop(waiting_pop(2_000)), cut);
    assert!(received.unwrap().is_empty());
    assert!(popped.unwrap().lanes.is_empty());
    assert_eq!(code(poll(&queue, 1).await), Some(ErrorCode::NoLeader));
    cluster.isolate(&[]);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn proof_from_before_a_poll_does_not_make_it_empty() {
    let (cluster, _) = start().await;
    let gateway = cluster.node(2);
    let late_poll = async {
        // A round has found the queue empty for the other poll by now.
        advance(800).await;
        cluster.isolate(&[2]);
        let push_to = |lane: u32| {
            Box::pin(push(
                cluster.node(0),
                vec![item("lanes", &lane.to_string(), "", "1")],
            ))
        };
        drop(select_all((0..16).map(push_to)).await);
        gateway.pop(waiting_pop(1)).await
    };
    tokio::select! {
        other = gateway.pop(waiting_pop(30_000)) => panic!("{other:?}"),
        late = late_poll => assert!(late.is_err(), "{late:?}"),
    }
    cluster.isolate(&[]);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn poll_finds_a_message_whose_delay_ends_with_it() {
    let (node, cluster) = one_node().await;
    let queue = Client::create(&node, "q", QueueType::Standard, QueuePatch::default()).await;
    queue
        .send([NewMessage {
            delay_seconds: Some(1),
            ..numbered(0)
        }])
        .await;
    assert_eq!(poll(&queue, 1).await.unwrap().len(), 1);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn end_of_a_job_reaches_nodes_without_its_replica_at_once() {
    let cluster = TestCluster::start_of(4, |_| ()).await;
    cluster.set_replicas(3).await;
    let queue = Client::create(cluster.node(0), "q", QueueType::Standard, QueuePatch::default()).await;
    let job = Outgoing {
        message: numbered(0),
        keep_seconds: Some(60),
        ..Outgoing::default()
    };
    let sent = queue.api.send(&queue.queue, vec![job], None).await;
    let id = sent.unwrap().remove(0).unwrap().job.unwrap();
    let waits = (0..4).map(|at| {
        cluster
            .node(at)
            .jobs()
            .job(DEFAULT_PROJECT, id, 20, Box::pin(pending()))
    });
    let work = async {
        let received = poll(&queue, 5).await.unwrap();
        // Between two of the reads that make up for a lost signal.
        advance(1_500).await;
        queue.settle(&received, ack).await;
        Instant::now()
    };
    let (statuses, ended) = tokio::join!(join_all(waits), work);
    assert!(
        statuses
            .into_iter()
            .all(|status| status.unwrap().job.record.end.is_some())
    );
    assert!(
        ended.elapsed() <= Duration::from_millis(50),
        "on the paused clock"
    );
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn write_of_a_key_wakes_its_waiters_on_every_node_at_once() {
    let cluster = TestCluster::start_of(4, |_| ()).await;
    cluster.set_replicas(3).await;
    let key = |at: u32| Key::new(Kind::Kv, "n", &at.to_string());
    let put = |at| {
        let value = NewValue::Number(Decimal::parse("1").unwrap());
        let action = Action::Put {
            value,
            ttl_seconds: None,
            expect: None,
        };
        StateOp::new(
            Operation {
                key: key(at),
                action,
                required: false,
            },
            &[],
            Fetch::Nothing,
        )
    };
    // The second write spans partitions, and so is prepared first.
    for written in [0..1, 1..9] {
        let known = [written.start, 100].map(|at| KnownKey {
            key: key(at),
            version: 0,
        });
        let waits = (0..4).map(|at| {
            cluster
                .node(at)
                .state()
                .wait(&known, Duration::from_secs(20), Box::pin(pending()))
        });
        let request = StateRequest {
            operations: written.map(put).collect(),
            ..StateRequest::default()
        };
        let write = async {
            // Between two of the reads that make up for a lost signal.
            advance(1_500).await;
            cluster
                .node(0)
                .state()
                .transact(&TransactRequest::default(), &request)
                .await
                .unwrap();
            Instant::now()
        };
        let (changes, committed) = tokio::join!(join_all(waits), write);
        assert!(
            committed.elapsed() <= Duration::from_millis(50),
            "on the paused clock"
        );
        for changed in changes {
            assert_eq!(changed.unwrap().found[0].record.key, known[0].key);
        }
    }
    cluster.stop().await;
}
