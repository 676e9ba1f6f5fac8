//! Idle lanes become dormant or are reclaimed, and callers cannot tell the former.

use std::collections::BTreeMap;

use laneway_core::command::Command;
use laneway_replica::memory::MemoryKind;
use laneway_replica::options::NodeSettings;

use super::*;
use crate::api::{SeekRequest, SeekTarget};
use crate::test_util::{TestCluster, advance, eventually, grow, until};

const LANES: u64 = 8;

async fn start_with(edit: impl FnOnce(&mut NodeSettings)) -> TestCluster {
    let mut cluster = TestCluster::new(1, |options| options.partitions = 1);
    let mut settings = NodeSettings::default();
    edit(&mut settings);
    cluster.nodes[0] = Some(
        cluster
            .try_start_with(0, cluster.options(0), settings)
            .await
            .unwrap(),
    );
    cluster
}

/// Pushes a message to four lanes in each of two slots.
async fn fill(node: &Node) -> Vec<String> {
    let (queue, _) = register_group(node, "g").await;
    let names = [0, 1023].into_iter().flat_map(|slot| {
        let names = (0..).map(|number| format!("lane-{number}"));
        names
            .filter(move |name| Slot::of(queue.id, name) == Slot(slot))
            .take(4)
    });
    let names: Vec<_> = names.collect();
    push(node, &names.iter().map(String::as_str).collect::<Vec<_>>()).await;
    names
}

/// The offsets that the group receives from each lane.
async fn drain(node: &Node, group: &str) -> BTreeMap<String, Vec<u64>> {
    let mut offsets = BTreeMap::<_, Vec<_>>::new();
    loop {
        let popped = node
            .pop(PopRequest {
                auto_ack: true,
                ..pop_of(group)
            })
            .await
            .unwrap();
        if popped.lanes.is_empty() {
            return offsets;
        }
        for lane in &popped.lanes {
            offsets
                .entry(lane.name.to_string())
                .or_default()
                .extend(lane.messages.iter().map(|it| it.offset.0));
        }
    }
}

async fn until_dormant(cluster: &TestCluster) {
    cluster.clock.skip(61);
    until(async || cluster.node(0).dormant_lanes() == LANES).await;
}

async fn lane_count(node: &Node) -> u64 {
    node.inner.lanes.queue("q").await.unwrap().unwrap().lane_count
}

#[tokio::test(start_paused = true)]
async fn dormant_lanes_keep_their_messages_through_a_split_and_a_restart() {
    let mut cluster = start_with(|_| ()).await;
    let names = fill(cluster.node(0)).await;
    let mut all = drain(cluster.node(0), "g").await;
    assert_eq!(all.len(), names.len());
    until_dormant(&cluster).await;
    grow(cluster.node(0), 2).await;
    cluster.stop_node(0).await;
    cluster.start_node(0).await;
    let node = cluster.node(0);
    until(async || node.dormant_lanes() == LANES).await;
    push(node, &[&names[5]]).await;
    assert_eq!(drain(node, "g").await, [(names[5].clone(), vec![1])].into());
    all.insert(names[5].clone(), vec![0, 1]);
    assert_eq!(drain(node, "new").await, all);
}

#[tokio::test(start_paused = true)]
async fn reports_do_not_change_when_lanes_become_dormant() {
    let cluster = start_with(|_| ()).await;
    let node = cluster.node(0);
    let names = fill(node).await;
    drain(node, "g").await;
    push(node, &[&names[5]]).await;
    let reports = async || {
        let lanes = &node.inner.lanes;
        let group = lanes.groups_on(None, None, false).await.unwrap().remove(0);
        let query = crate::lanes::controls::LaneQuery {
            limit: 3,
            ..Default::default()
        };
        let worst = node.lane_controls().diagnose("q", query).await.unwrap();
        assert_eq!((group.lane_count, group.lag, worst.total), (LANES, 1, LANES));
        format!(
            "{:?}",
            (lanes.queue("q").await, lanes.queues().await, worst, group.oldest)
        )
    };
    let awake = reports().await;
    until_dormant(&cluster).await;
    assert_eq!(reports().await, awake);
}

#[tokio::test(start_paused = true)]
async fn a_seek_ends_a_long_poll_on_a_dormant_lane() {
    let cluster = start_with(|_| ()).await;
    let node = cluster.node(0);
    let names = fill(node).await;
    drain(node, "g").await;
    until_dormant(&cluster).await;
    let pop = node.pop(PopRequest {
        source: PopSource::Lane("q".into(), names[2].as_str().into()),
        wait: Some(SOON * 2),
        ..pop_of("g")
    });
    let seek = async {
        advance(100).await;
        node.seek(SeekRequest {
            request_id: None,
            queue: "q".into(),
            group: "g".into(),
            lane: None,
            to: SeekTarget::Start,
        })
        .await
    };
    let (popped, sought) = tokio::join!(timeout(SOON, pop), seek);
    assert_eq!(u64::from(sought.unwrap().lanes), LANES);
    assert_eq!(*popped.unwrap().unwrap().lanes[0].name, names[2]);
}

#[tokio::test(start_paused = true)]
async fn lists_of_lanes_are_packed_right_after_a_restart() {
    let mut cluster = TestCluster::start_of(1, |options| {
        options.partitions = 1;
        options.storage.debug_journal_bytes_max = 1 << 20;
    })
    .await;
    fill(cluster.node(0)).await;
    let pushed = cluster.node(0).pop(pop_of("g")).await.unwrap().lanes[0].messages[0].created;
    let later = pushed.plus_seconds(1);
    advance(2000).await;
    cluster.stop_node(0).await;
    cluster.start_node(0).await;
    let node = cluster.node(0);
    let seek = SeekRequest {
        request_id: None,
        queue: "q".into(),
        group: "g".into(),
        lane: None,
        to: SeekTarget::At(later),
    };
    node.seek(seek).await.unwrap();
    let pop = PopRequest {
        start: GroupStart::At(later),
        ..pop_of("timed")
    };
    node.pop(pop).await.unwrap();
    let lists = eventually(async || {
        let records = node.journal(0).unwrap().records(0);
        let applied = records.flat_map(|record| record.unwrap().commands);
        let lists = applied.filter_map(|applied| match applied.command {
            Command::Seek(_) => Some(None),
            Command::RegisterGroup(register) if *register.group.name == *"timed" => Some(None),
            Command::SeekV2(_, starts) => Some(Some(starts.count() as u64)),
            Command::RegisterGroupV2(register) => Some(Some(register.starts.count() as u64)),
            _ => None,
        });
        Some(Vec::from_iter(lists)).filter(|lists| lists.len() >= 2)
    });
    assert_eq!(lists.await, [Some(LANES); 2]);
}

#[tokio::test(start_paused = true)]
async fn lists_of_lanes_are_packed_right_after_a_split() {
    let cluster = TestCluster::start_of(1, |options| {
        options.partitions = 1;
        options.storage.debug_journal_bytes_max = 1 << 20;
    })
    .await;
    let node = cluster.node(0);
    fill(node).await;
    let pushed = node.pop(pop_of("g")).await.unwrap().lanes[0].messages[0].created;
    advance(2000).await;
    grow(node, 2).await;
    let seek = SeekRequest {
        request_id: None,
        queue: "q".into(),
        group: "g".into(),
        lane: None,
        to: SeekTarget::At(pushed.plus_seconds(1)),
    };
    node.seek(seek).await.unwrap();
    let listed = eventually(async || {
        let records = node.journal(1).unwrap().records(0);
        let mut applied = records.flat_map(|record| record.unwrap().commands);
        applied.find_map(|applied| match applied.command {
            Command::Seek(_) => Some(None),
            Command::SeekV2(_, starts) => Some(Some(starts.count() as u64)),
            _ => None,
        })
    });
    assert_eq!(listed.await, Some(LANES / 2));
}

#[tokio::test(start_paused = true)]
async fn purged_lanes_go_after_seven_days_without_retention() {
    let cluster = start_with(|settings| settings.follows_clock_jumps = true).await;
    let node = cluster.node(0);
    let names = fill(node).await;
    until_dormant(&cluster).await;
    node.lane_controls().purge("q", None, false).await.unwrap();
    cluster.clock.skip(6 * 24 * 3600);
    advance(3000).await;
    assert_eq!((lane_count(node).await, node.dormant_lanes()), (LANES, LANES));
    cluster.clock.skip(24 * 3600);
    until(async || lane_count(node).await == 0).await;
    push(node, &[&names[0]]).await;
    assert_eq!(drain(node, "g").await, [(names[0].clone(), vec![1])].into());
}

#[tokio::test(start_paused = true)]
async fn short_memory_reclaims_empty_lanes_and_packs_others() {
    let cluster = start_with(|settings| settings.memory_bytes_max = 64 << 20).await;
    let node = cluster.node(0);
    let name = fill(node).await.pop();
    node.lane_controls().purge("q", name, false).await.unwrap();
    let _full = node
        .memory()
        .charge(MemoryKind::Topics, node.memory().stored_bytes_max());
    until(async || lane_count(node).await == LANES - 1).await;
    assert_eq!(node.dormant_lanes(), LANES - 1);
}

#[tokio::test(start_paused = true)]
async fn a_group_that_starts_at_a_time_waits_for_a_damaged_index_file() {
    let cluster = TestCluster::start_of(1, |options| {
        options.partitions = 1;
        options.storage.wal_segment_bytes = 16 << 10;
        options.storage.runs_in_memory_max = 1;
    })
    .await;
    let (node, disk) = (cluster.node(0), &cluster.disks[0]);
    let read = async |group: &str, start| {
        let pop = node.pop(PopRequest {
            source: PopSource::Lane("q".into(), "a".into()),
            start,
            auto_ack: true,
            ..pop_of(group)
        });
        let popped = pop.await.unwrap();
        let messages = popped.lanes[0].messages.iter();
        messages.map(|it| (it.offset, it.created)).collect::<Vec<_>>()
    };
    for _ in 0..3 {
        push(node, &["a"]).await;
        advance(5).await;
    }
    let all = read("all", GroupStart::Beginning).await;
    let indexes = eventually(async || {
        push(node, &["filler"; 300]).await;
        let mut files = disk.files();
        files.retain(|(path, _)| path.extension().is_some_and(|it| it == "index"));
        (!files.is_empty()).then_some(files)
    })
    .await;
    for (path, bytes) in indexes {
        disk.corrupt(&path, 0, &vec![0xff; bytes]);
    }
    assert_eq!(read("timed", GroupStart::At(all[1].1)).await, all[1..]);
}
