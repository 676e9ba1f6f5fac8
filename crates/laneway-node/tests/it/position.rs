//! Positions of answers and journals of what was applied, on three nodes.

use std::collections::BTreeMap;
use std::sync::Arc;

use laneway_core::command::{AckStatus, Command};
use laneway_core::ids::LaneId;
use laneway_core::journal::{Position, Record, payload_hash};
use laneway_core::reply::Reply;
use laneway_node::{
    AckRequest, DeadLetterRef, GroupStatus, JournalError, Node, NodeConfig, PushReply, PushRequest,
    RequestId, with_positions,
};
use laneway_storage::vfs::{RealVfs, Vfs};
use tokio::time::Instant;

use crate::support::{SOON, ack, ack_item, item, options, payloads, pop, push, start};
use crate::test_util::{TestCluster, advance};

fn journaled(options: &mut NodeConfig) {
    options.storage.debug_journal_bytes_max = 64 * 1024 * 1024;
}

/// Records by index; an index that comes twice must be the same record.
fn records(node: &Node, partition: u16) -> BTreeMap<u64, Record> {
    let journal = node.journal(partition).expect("it is kept");
    let mut records = BTreeMap::new();
    for record in journal.records(0) {
        let record = record.expect("it is readable");
        if let Some(earlier) = records.insert(record.index, record.clone()) {
            assert_eq!(earlier, record, "replay is equal");
        }
    }
    records
}

/// Waits until the replica of every node has applied what stands at `position`.
async fn applied_everywhere(cluster: &TestCluster, position: Position) -> Vec<BTreeMap<u64, Record>> {
    let deadline = Instant::now() + SOON;
    loop {
        let all: Vec<_> = (0..3)
            .map(|at| records(cluster.node(at), position.partition.0))
            .collect();
        if all.iter().all(|records| records.contains_key(&position.index)) {
            return all;
        }
        assert!(Instant::now() < deadline, "{position} is not applied everywhere");
        advance(10).await;
    }
}

fn position<T>(request: impl Future<Output = T>) -> impl Future<Output = (T, Position)> {
    let request = Box::pin(with_positions(request));
    async {
        let (answer, positions) = request.await;
        assert_eq!(positions.len(), 1, "{positions:?}");
        (answer, positions[0])
    }
}

#[tokio::test(start_paused = true)]
async fn positions_over_any_node_name_the_leader_s_entry_and_grow_in_real_time() {
    let cluster = TestCluster::start_with(journaled).await;
    let mut steps = Vec::new();
    for round in 0..9 {
        let items = vec![item("q", "a", &format!("t{round}"), &round.to_string())];
        let (_, at) = position(push(cluster.node(round % 3), items)).await;
        steps.push(at);
        let (popped, at) = position(pop(cluster.node((round + 1) % 3), "q")).await;
        assert_eq!(payloads(&popped), [round.to_string()]);
        steps.push(at);
        let lane = &popped.lanes[0];
        let done = ack_item(
            lane.lane,
            &lane.messages[0].transaction_id,
            AckStatus::Completed,
            popped.lease_id,
        );
        let (_, at) = position(ack(cluster.node((round + 2) % 3), done)).await;
        steps.push(at);
    }
    assert!(steps.is_sorted_by(|a, b| a < b), "{steps:?}");
    let (nothing, empty) = position(async {
        let mut request = crate::support::pop_request("q");
        request.source = laneway_node::PopSource::Lane("q".into(), "a".into());
        cluster.node(1).pop(request).await.unwrap()
    })
    .await;
    assert!(nothing.lanes.is_empty());
    assert!(empty >= *steps.last().unwrap(), "{empty}");

    let all = applied_everywhere(&cluster, *steps.last().unwrap()).await;
    for (round, entries) in steps.chunks(3).enumerate() {
        for records in &all {
            let told = |step: usize| {
                let record = &records[&entries[step].index];
                assert_eq!(record.position(), entries[step]);
                &record.commands[..]
            };
            let pushed = told(0)
                .iter()
                .find(|applied| matches!(applied.command, Command::Push(_)));
            let stored = &pushed.unwrap().stored[0];
            assert_eq!(stored.transaction_id, format!("t{round}"));
            assert_eq!(stored.payload_hash, payload_hash(round.to_string().as_bytes()));
            assert!(
                told(1)
                    .iter()
                    .any(|applied| matches!(&applied.reply, Reply::Claimed(_)))
            );
            assert!(
                told(2)
                    .iter()
                    .any(|applied| matches!(&applied.reply, Reply::Acked(_)))
            );
        }
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn replicas_write_the_same_journal_and_again_after_a_restart() {
    let mut cluster = TestCluster::start_with(journaled).await;
    let push_one = async |node: &Node, id: u32| {
        let items = vec![item("q", "a", &id.to_string(), "1")];
        position(push(node, items)).await.1
    };
    for id in 0..20 {
        push_one(cluster.node(0), id).await;
    }
    cluster.stop_node(2).await;
    cluster.ready().await;
    let missed = push_one(cluster.node(0), 20).await;
    cluster.start_node(2).await;
    cluster.ready().await;
    let last = push_one(cluster.node(2), 21).await;
    assert!(missed < last);
    let all = applied_everywhere(&cluster, last).await;
    for index in 0..=last.index {
        let first = &all[0][&index];
        assert!(all.iter().all(|records| records[&index] == *first), "{index}");
    }
    let summary = cluster
        .node(2)
        .journal(last.partition.0)
        .unwrap()
        .summary()
        .unwrap();
    assert!(summary.complete && summary.node == 3, "{summary:?}");
    assert!(summary.opened >= 2, "{summary:?}");
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn repeats_over_another_node_after_the_leader_stopped_get_the_same_answers() {
    let mut cluster = TestCluster::start().await;
    let id = |name: &str| Some(RequestId(name.into()));
    let push_again = PushRequest {
        request_id: id("push"),
        items: vec![
            item("q", "a", "", "1"),
            item("q", "a", "", "2"),
            item("q", "a", "", "3"),
        ],
    };
    let pushed = cluster.node(0).push(push_again.clone()).await.unwrap();
    let popped = pop(cluster.node(1), "q").await;
    let (lane, lease) = (popped.lanes[0].lane, popped.lease_id.unwrap());
    let ids: Vec<String> = popped.lanes[0]
        .messages
        .iter()
        .map(|message| message.transaction_id.clone())
        .collect();
    let extended = cluster
        .node(2)
        .extend(id("extend"), lease, 120_000)
        .await
        .unwrap();
    let file = |name: &str, at: usize, lease| AckRequest {
        request_id: id(name),
        items: vec![ack_item(lane, &ids[at], AckStatus::DeadLetter, Some(lease))],
    };
    let acked = cluster.node(0).ack(file("ack0", 0, lease)).await.unwrap();
    // A dead letter ends the lease.
    let second = pop(cluster.node(1), "q").await.lease_id.unwrap();
    cluster.node(0).ack(file("ack1", 1, second)).await.unwrap();
    let which = |at: usize| DeadLetterRef::Message(lane, ids[at].as_str().into());
    let replayed = cluster.node(1).replay(id("replay"), which(0)).await.unwrap();
    let deleted = cluster
        .node(2)
        .delete_dead_letters(id("delete"), which(1))
        .await
        .unwrap();
    assert_eq!(deleted, 1);
    let new_message = replayed.as_ref().map(|replayed| replayed.message_id);
    assert!(new_message.is_some());

    let partition = popped_partition(&cluster, lane).await;
    let leader = partition.leader.expect("it is led") - 1;
    cluster.stop_node(usize::from(leader)).await;
    cluster.ready().await;
    let other = cluster.node((usize::from(leader) + 1) % 3);
    let ids_of = |replies: &[PushReply]| -> Vec<String> {
        let text = |reply: &PushReply| match reply {
            PushReply::Queued(pushed) => pushed.message_id.to_string(),
            reply => panic!("{reply:?}"),
        };
        replies.iter().map(text).collect()
    };
    assert_eq!(ids_of(&other.push(push_again).await.unwrap()), ids_of(&pushed));
    assert_eq!(
        other.extend(id("extend"), lease, 120_000).await.unwrap(),
        extended
    );
    assert_eq!(other.ack(file("ack0", 0, lease)).await.unwrap(), acked);
    let again = other.replay(id("replay"), which(0)).await.unwrap();
    assert_eq!(again.map(|replayed| replayed.message_id), new_message);
    let again = other.delete_dead_letters(id("delete"), which(1)).await.unwrap();
    assert_eq!(again, deleted);
    let reused = other
        .delete_dead_letters(id("delete"), which(0))
        .await
        .unwrap_err();
    assert_eq!(reused.code, "request_id_reused");
    cluster.stop().await;
}

/// The group that owns a lane, as node 1 sees it.
async fn popped_partition(cluster: &TestCluster, lane: LaneId) -> GroupStatus {
    let groups = cluster.node(0).status().await.groups;
    let partitions = u16::try_from(groups.len() - 1).expect("few partitions");
    let owner = lane.slot().0 % partitions;
    let owned = |group: &GroupStatus| group.partition.0 == owner;
    groups.into_iter().find(owned).expect("it is there")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn journal_of_a_stopped_node_can_be_read_from_its_folder() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(dir.path()).await;
    assert!(matches!(node.journal(0), Err(JournalError::Off)));
    assert!(matches!(node.journal(4), Err(JournalError::NoPartition { .. })));
    node.shutdown().await;
    let mut kept = options(dir.path());
    journaled(&mut kept);
    let (node, _) = Node::start(kept).await.unwrap();
    let request = PushRequest {
        request_id: Some(RequestId("r".into())),
        items: vec![item("q", "a", "", "1")],
    };
    let (first, before) = position(node.push(request.clone())).await;
    let (second, after) = position(node.push(request)).await;
    node.shutdown().await;
    drop(node);
    let ids: Vec<String> = [first, second]
        .into_iter()
        .map(|replies| match &replies.unwrap()[0] {
            PushReply::Queued(pushed) => pushed.message_id.to_string(),
            reply => panic!("{reply:?}"),
        })
        .collect();
    assert_eq!(ids[0], ids[1]);
    let vfs: Arc<dyn Vfs> = Arc::new(RealVfs);
    let journal = laneway_node::read_journal(vfs, dir.path(), before.partition).unwrap();
    let records: Vec<Record> = journal.records(before.index).map(Result::unwrap).collect();
    assert_eq!(records[0].position(), before);
    let repeat = records
        .iter()
        .find(|record| record.position() == after)
        .expect("the entry that holds the repeat");
    // The queue's row may have come with the same entry.
    let pushed = |record: &Record| {
        let push = record
            .commands
            .iter()
            .find(|one| matches!(one.command, Command::Push(_)));
        push.cloned().expect("a push is in it")
    };
    let repeat = pushed(repeat);
    assert!(repeat.stored.is_empty(), "{repeat:?}");
    assert_eq!(repeat.reply, pushed(&records[0]).reply);
}
