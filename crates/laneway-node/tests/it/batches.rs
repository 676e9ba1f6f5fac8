//! Large pushes: a lane's batch is stored compressed, and many lanes share one call to each leader.

use std::ops::Range;

use laneway_core::command::AckStatus;
use laneway_node::{
    AckRequest, DeadLetterFilter, FeatureLevel, Node, NodeSettings, PopLanes, PopReply, PopRequest, PushItem,
    PushReply,
};

use crate::support::{ack, ack_item, item, payloads, pop_request, push};
use crate::test_util::{TestCluster, eventually, grow, until};

fn order(number: u32) -> String {
    format!(r#"{{"order":{number},"note":"{}"}}"#, "paid in full ".repeat(80))
}

fn orders(lane: &str, numbers: Range<u32>) -> Vec<PushItem> {
    let item = |number| item("q", lane, &format!("t{number}"), &order(number));
    numbers.map(item).collect()
}

async fn pop(node: &Node, batch: u32) -> PopReply {
    let request = PopRequest {
        batch,
        lanes: PopLanes::UpTo(64),
        ..pop_request("q")
    };
    let mut reply = node.pop(request).await.unwrap();
    reply.delivered();
    reply
}

async fn ack_all(node: &Node, popped: &PopReply) {
    let items = popped.lanes.iter().map(|lane| {
        let last = &lane.messages.last().unwrap().transaction_id;
        ack_item(lane.lane, last, AckStatus::Completed, popped.lease_id)
    });
    let request = AckRequest {
        request_id: None,
        items: items.collect(),
    };
    assert!(
        node.ack(request)
            .await
            .unwrap()
            .iter()
            .all(|ack| ack.lease_released)
    );
}

async fn drain(node: &Node, batch: u32) -> Vec<String> {
    let mut all = Vec::new();
    loop {
        let popped = pop(node, batch).await;
        if popped.lanes.is_empty() {
            return all;
        }
        all.extend(payloads(&popped));
        ack_all(node, &popped).await;
    }
}

fn duplicates(replies: &[PushReply]) -> usize {
    let is_duplicate = |reply: &&PushReply| matches!(reply, PushReply::Duplicate(_));
    replies.iter().filter(is_duplicate).count()
}

async fn start_at(level: FeatureLevel) -> TestCluster {
    let mut cluster = TestCluster::new(3, |options| {
        options.storage.checkpoint_ms_max = 200;
        options.storage.wal_segments_max = 3;
    });
    for at in 0..3 {
        let mut settings = NodeSettings::default();
        settings.feature_level_max = level;
        let node = cluster.try_start_with(at, cluster.options(at), settings).await;
        cluster.nodes[at] = Some(node.unwrap());
    }
    cluster.ready().await;
    assert_eq!(
        eventually(async || cluster.node(0).finalize_upgrade().await.ok()).await,
        level
    );
    cluster.settle().await;
    cluster
}

/// Pushes single messages, which stay plain, until all earlier payloads have left the log.
async fn evacuate(cluster: &TestCluster) {
    let filler = format!("\"{}\"", "x".repeat(500_000));
    for _ in 0..10 {
        push(cluster.node(0), vec![item("filler", "a", "", &filler)]).await;
    }
    until(async || cluster.node(0).status().await.storage.backlog_bytes > 0).await;
    cluster.settle().await;
}

#[tokio::test(start_paused = true)]
async fn batch_is_compressed_only_at_the_newest_level() {
    for (level, is_compressed) in [(FeatureLevel::FLOOR, false), (FeatureLevel::RELEASE_0_10, true)] {
        let cluster = start_at(level).await;
        for first in (0..4_000).step_by(200) {
            push(cluster.node(1), orders("a", first..first + 200)).await;
        }
        let wal_bytes = cluster.node(0).status().await.storage.wal_bytes;
        let backlog_bytes = cluster.node(0).status().await.storage.backlog_bytes;
        assert_eq!(
            wal_bytes + backlog_bytes < 4_000_000,
            is_compressed,
            "{wal_bytes} {backlog_bytes}"
        );
        assert_eq!(
            drain(cluster.node(2), 170).await,
            Vec::from_iter((0..4_000).map(order))
        );
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn compressed_batch_is_deduplicated_by_a_new_leader() {
    let mut cluster = start_at(FeatureLevel::RELEASE_0_10).await;
    assert_eq!(duplicates(&push(cluster.node(0), orders("a", 0..100)).await), 0);
    for (at, first) in [(0, 50), (1, 100), (2, 150)] {
        cluster.stop_node(at).await;
        let replies = push(cluster.node((at + 1) % 3), orders("a", first..first + 100)).await;
        assert_eq!(duplicates(&replies), 50);
        cluster.start_node(at).await;
        cluster.ready().await;
    }
    assert_eq!(
        drain(cluster.node(0), 7).await,
        Vec::from_iter((0..250).map(order))
    );
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn compressed_batch_and_its_dead_letter_survive_evacuation_a_split_and_restarts() {
    let mut cluster = start_at(FeatureLevel::RELEASE_0_10).await;
    push(cluster.node(0), orders("a", 0..500)).await;
    let popped = pop(cluster.node(0), 1).await;
    let dead = ack_item(popped.lanes[0].lane, "t0", AckStatus::DeadLetter, popped.lease_id);
    assert!(ack(cluster.node(0), dead).await.outcome.is_success());
    evacuate(&cluster).await;
    grow(cluster.node(0), 8).await;
    for at in 0..3 {
        cluster.crash(at).await;
        cluster.start_node(at).await;
        cluster.ready().await;
    }
    let filter = DeadLetterFilter {
        queue: Some("q".into()),
        group: None,
        limit: 10,
        skip: 0,
    };
    let dead = cluster.node(1).dead_letters(filter).await.unwrap();
    assert_eq!(dead.len(), 1);
    assert_eq!(dead[0].message.payload, order(0));
    assert_eq!(
        drain(cluster.node(1), 130).await,
        Vec::from_iter((1..500).map(order))
    );
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn lanes_share_their_calls_only_at_the_newest_level() {
    for (level, shares) in [(FeatureLevel::FLOOR, false), (FeatureLevel::RELEASE_0_10, true)] {
        let cluster = start_at(level).await;
        let node = cluster.node(0);
        let all_lead = || (1..=3).all(|id| node.routing().leaders.contains(&Some(id)));
        until(async || all_lead()).await;
        push(node, orders("first", 0..1)).await;
        drain(node, 1).await;
        let lanes = (0..600).flat_map(|lane| orders(&lane.to_string(), lane..lane + 1));
        let before = node.peer_requests();
        let replies = push(node, lanes.collect()).await;
        let requests = node.peer_requests() - before;
        assert_eq!(requests < 100, shares, "{requests}");
        assert!(replies.iter().all(|reply| matches!(reply, PushReply::Queued(_))));
        let mut found = drain(node, 64).await;
        let mut expected = Vec::from_iter((0..600).map(order));
        found.sort_unstable();
        expected.sort_unstable();
        assert_eq!(found, expected);
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn push_to_many_lanes_is_stored_once_through_a_split_and_a_crash() {
    let mut cluster = start_at(FeatureLevel::RELEASE_0_10).await;
    let round = |round: u32| (0..40).map(move |lane| item("q", &lane.to_string(), "", &round.to_string()));
    let pushing = async |node: &Node, rounds: Range<u32>| {
        for number in rounds {
            let replies = push(node, round(number).collect()).await;
            assert!(replies.iter().all(|reply| matches!(reply, PushReply::Queued(_))));
        }
    };
    tokio::join!(pushing(cluster.node(0), 0..60), grow(cluster.node(1), 8));
    let gateway = cluster.node(0).clone();
    tokio::join!(pushing(&gateway, 60..80), cluster.crash(1));
    drop(gateway);
    let popped = pop(cluster.node(0), 10_000).await;
    assert_eq!(popped.lanes.len(), 40);
    for lane in &popped.lanes {
        let found = lane.messages.iter().map(|message| message.payload.clone());
        assert!(found.eq((0..80).map(|round| round.to_string())), "{}", lane.name);
    }
    cluster.stop().await;
}
