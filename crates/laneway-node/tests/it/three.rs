//! Three nodes, or more, in one process.

#[cfg(test)]
mod healing;
#[cfg(test)]
mod placement;
#[cfg(test)]
mod readiness;
#[cfg(test)]
mod recovery;

use std::path::PathBuf;
use std::time::Duration;

use futures_util::future::join_all;
use laneway_core::command::AckStatus;
use laneway_core::reply::AckedItem;
use laneway_core::settings::GroupStart;
use laneway_node::cluster::Avoid;
use laneway_node::{
    AckOutcome, ClusterChange, ClusterGroup, Node, NodeConfig, PopLanes, PushReply, PushRequest,
};
use laneway_storage::vfs::Vfs;
use tokio::time::{Instant, sleep};

use crate::support::{SOON, ack, ack_item, item, long_leader_wait, payloads, pop, pop_request, push};
use crate::test_util::{TestCluster, advance, empty_disk, eventually};

impl TestCluster {
    pub(crate) async fn start() -> Self {
        Self::start_with(|_| ()).await
    }

    /// Three nodes, whose options `tune` edits.
    pub(crate) async fn start_with(tune: fn(&mut NodeConfig)) -> Self {
        Self::start_of(3, tune).await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn founding_goes_on_after_a_crash_while_the_identity_was_written() {
    let mut cluster = TestCluster::real(3, long_leader_wait).await;
    for at in 0..3 {
        std::fs::write(cluster.dir(at).join("identity.tmp"), "laneway-ident").unwrap();
        cluster.start_node(at).await;
        // As if it had died in the second write, when it learns the cluster's id.
        std::fs::write(cluster.dir(at).join("identity.tmp"), "laneway-ident").unwrap();
    }
    cluster.ready().await;
    push(cluster.node(0), vec![item("q", "a", "1", "1")]).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn only_a_node_that_is_cut_off_turns_clients_away() {
    let cluster = TestCluster::start().await;
    let advice = || [0, 1, 2].map(|at| cluster.node(at).avoid());
    cluster.isolate(&[0]);
    eventually(async || (advice() == [Some(Avoid::NoQuorum), None, None]).then_some(())).await;
    cluster.isolate(&[]);
    eventually(async || (advice() == [None; 3]).then_some(())).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_node_takes_any_request() {
    let cluster = TestCluster::start_real(3, long_leader_wait).await;
    let lanes = 12;
    for n in 0..lanes {
        let items = (0..3)
            .map(|m| {
                item(
                    "q",
                    &format!("lane{n}"),
                    &format!("{n}/{m}"),
                    &format!("[{n},{m}]"),
                )
            })
            .collect();
        let replies = push(cluster.node(n % 3), items).await;
        assert!(replies.iter().all(|reply| matches!(reply, PushReply::Queued(_))));
    }
    let again = push(cluster.node(1), vec![item("q", "lane0", "0/1", "1")]).await;
    assert!(matches!(&again[0], PushReply::Duplicate(position) if position.offset.0 == 1));
    let mut seen = 0;
    for n in 0..lanes {
        let popped = pop(cluster.node((n + 1) % 3), "q").await;
        assert_eq!(popped.lanes.len(), 1);
        let lane = &popped.lanes[0];
        seen += lane.messages.len();
        let last = &lane.messages[2].transaction_id;
        let item = ack_item(lane.lane, last, AckStatus::Completed, popped.lease_id);
        let done = ack(cluster.node((n + 2) % 3), item).await;
        assert_eq!(done.outcome, AckOutcome::Applied(AckedItem::Done));
    }
    assert_eq!(seen, lanes * 3);
    for at in 0..3 {
        assert!(payloads(&pop(cluster.node(at), "q").await).is_empty());
        let info = cluster.node(at).queue("q").await.unwrap().unwrap();
        assert_eq!(
            (info.lanes.len(), info.counts.completed),
            (lanes, (lanes * 3) as u64)
        );
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn member_of_several_does_not_start_as_a_cluster_of_its_own() {
    let mut cluster = TestCluster::start().await;
    for at in 0..3 {
        cluster.stop_node(at).await;
    }
    let alone = NodeConfig {
        peers: None,
        ..cluster.options(0)
    };
    let error = cluster.try_start(0, alone).await.unwrap_err().to_string();
    assert!(error.contains("has members on other nodes ([2, 3])"), "{error}");
}

/// Pushes one message and repeats it until its outcome is known.
async fn push_until_known(node: &Node, id: &str) {
    let deadline = Instant::now() + SOON;
    loop {
        let request = PushRequest {
            request_id: None,
            items: vec![item("q", "a", id, "2")],
        };
        match node.push(request).await {
            Ok(_) => return,
            Err(error) => assert!(Instant::now() < deadline, "{error}"),
        }
        advance(10).await;
    }
}

#[tokio::test(start_paused = true)]
async fn two_of_three_go_on_and_the_third_catches_up() {
    let mut cluster = TestCluster::start().await;
    push(cluster.node(0), vec![item("q", "a", "1", "1")]).await;
    for stopped in 0..3 {
        cluster.stop_node(stopped).await;
        cluster.ready().await;
        let other = (stopped + 1) % 3;
        let id = format!("while {stopped} was down");
        push_until_known(cluster.node(other), &id).await;
        cluster.start_node(stopped).await;
        cluster.ready().await;
    }
    let mut request = pop_request("q");
    request.wait = Some(SOON);
    let mut popped = cluster.node(2).pop(request).await.unwrap();
    popped.delivered();
    assert_eq!(payloads(&popped), ["1", "2", "2", "2"]);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn isolated_leader_is_replaced_and_catches_up() {
    let cluster = TestCluster::start().await;
    let lead = ClusterChange::TransferLeader(None, 1);
    cluster.node(0).change_cluster(lead).await.unwrap();
    cluster.isolate(&[0]);
    eventually(async || (!cluster.node(0).readiness().ready).then_some(())).await;
    push_until_known(cluster.node(1), "1").await;
    let state = async |at| {
        let groups = cluster.node(at).digests().await.unwrap();
        Vec::from_iter(groups.iter().map(|group| group.digest))
    };
    assert_ne!(state(0).await, state(1).await);
    cluster.isolate(&[]);
    cluster.settle().await;
    assert_eq!(state(0).await, state(1).await);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_node_alone_refuses_and_changes_nothing() {
    let mut cluster = TestCluster::start().await;
    push(cluster.node(0), vec![item("q", "a", "1", "1")]).await;
    cluster.stop_node(1).await;
    cluster.stop_node(2).await;
    let request = PushRequest {
        request_id: None,
        items: vec![item("q", "a", "2", "2")],
    };
    let refused = cluster.node(0).push(request).await.unwrap_err();
    assert!(
        matches!(refused.code, "no_leader" | "outcome_unknown"),
        "{refused:?}"
    );
    // A push that was under way when the others went is refused before the node knows that it leads nothing
    // any more.
    let deadline = Instant::now() + SOON;
    while cluster.node(0).readiness().ready {
        assert!(Instant::now() < deadline, "it still says that it is ready");
        sleep(Duration::from_millis(10)).await;
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn pop_without_a_quorum_waits_for_leaders_once() {
    const LEADER_WAIT: Duration = Duration::from_secs(2);
    let mut cluster = TestCluster::start_with(|options| {
        options.limits.leader_wait_ms = u64::try_from(LEADER_WAIT.as_millis()).unwrap();
    })
    .await;
    push(cluster.node(0), vec![item("q", "a", "1", "1")]).await;
    assert_eq!(payloads(&pop(cluster.node(0), "q").await), ["1"]);
    cluster.stop_node(1).await;
    cluster.stop_node(2).await;
    let lost = Instant::now() + SOON;
    // Four partitions and the catalog.
    while cluster.node(0).readiness().reasons.len() < 5 {
        assert!(Instant::now() < lost, "{:?}", cluster.node(0).readiness());
        advance(10).await;
    }
    for (group, wait) in [("_", None), ("new", None), ("_", Some(Duration::from_millis(1)))] {
        let mut request = pop_request("q");
        request.wait = wait;
        if group == "new" {
            request.group = group.into();
        }
        let began = Instant::now();
        let refused = cluster.node(0).pop(request).await.unwrap_err();
        assert_eq!(refused.code, "no_leader", "{refused}");
        assert!(
            began.elapsed() < LEADER_WAIT * 3 / 2,
            "{group}: {:?}",
            began.elapsed()
        );
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn parked_pop_of_any_node_gets_what_is_pushed_through_any_other() {
    let cluster = TestCluster::start_real(3, long_leader_wait).await;
    for round in 0..6 {
        let (popping, pushing) = (round % 3, (round + 1 + round / 3) % 3);
        let queue = format!("q{round}");
        let mut request = pop_request(&queue);
        request.wait = Some(SOON);
        let node = cluster.node(popping).clone();
        let parked = tokio::spawn(async move { node.pop(request).await });
        while cluster.node(popping).status().await.parked_pops == 0 {
            assert!(!parked.is_finished(), "{:?}", parked.await.unwrap());
            tokio::task::yield_now().await;
        }
        push(cluster.node(pushing), vec![item(&queue, "a", "1", "7")]).await;
        let mut popped = parked.await.unwrap().unwrap();
        popped.delivered();
        assert_eq!(payloads(&popped), ["7"], "round {round}");
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn backlog_on_this_node_does_not_starve_partitions_that_others_lead() {
    let cluster = TestCluster::start().await;
    let node = cluster.node(0);
    push(
        node,
        (0..2_000)
            .map(|lane| item("q", &lane.to_string(), "", "7"))
            .collect(),
    )
    .await;
    let (slots, mut served) = (node.routing().slots, std::collections::BTreeSet::new());
    // Each partition has about 500 lanes, so none runs dry.
    for _ in 0..400 {
        let mut request = pop_request("q");
        request.wait = Some(SOON);
        let mut reply = node.pop(request).await.unwrap();
        reply.delivered();
        served.extend(
            reply
                .lanes
                .iter()
                .map(|lane| slots[usize::from(lane.lane.slot().0)]),
        );
        if served.len() == 4 {
            break;
        }
    }
    assert_eq!(served.len(), 4, "{served:?}");
    cluster.stop().await;
}

/// Leaders may know of the deletion before the node that takes the pop does.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pop_gets_what_is_pushed_to_its_queue_when_that_is_made_anew_as_it_begins() {
    let cluster = TestCluster::start_real(3, long_leader_wait).await;
    let once = async |place: u64| {
        let queue = format!("q{place}");
        let mut request = pop_request(&queue);
        request.group = "g".into();
        request.start = GroupStart::Registration;
        push(cluster.node(0), vec![item(&queue, "a", "1", "1")]).await;
        let before = cluster.node(1).pop(request.clone()).await.unwrap();
        assert!(payloads(&before).is_empty(), "pushed before the group came");
        request.wait = Some(SOON);
        let made_anew = async {
            sleep(Duration::from_millis(place % 4)).await;
            assert!(cluster.node(2).delete_queue(&queue).await.unwrap());
            push(cluster.node(2), vec![item(&queue, "a", "2", "2")]).await;
        };
        let (popped, ()) = tokio::join!(cluster.node(1).pop(request), made_anew);
        assert_eq!(payloads(&popped.unwrap()), ["2"], "{queue}");
    };
    for round in 0..laneway_rig::cases(1, 8) {
        join_all((0..20).map(|place| once(round * 20 + place))).await;
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn lead_goes_where_it_is_sent_and_leases_live_on() {
    let cluster = TestCluster::start().await;
    push(
        cluster.node(0),
        vec![item("q", "a", "1", "1"), item("q", "a", "2", "2")],
    )
    .await;
    let popped = pop(cluster.node(0), "q").await;
    for to in [2, 3, 1, 1] {
        let change = ClusterChange::TransferLeader(None, to);
        cluster.node(1).change_cluster(change).await.unwrap();
        let status = cluster.node(2).cluster().await;
        assert_eq!(status.groups.len(), 5);
        assert!(
            status.groups.iter().all(|group| group.leader == Some(to)),
            "{status:?}"
        );
        assert!(payloads(&pop(cluster.node(0), "q").await).is_empty());
    }
    let lane = popped.lanes[0].lane;
    let item = ack_item(lane, "2", AckStatus::Completed, popped.lease_id);
    let done = ack(cluster.node(1), item).await;
    assert_eq!(done.outcome, AckOutcome::Applied(AckedItem::Done));
    assert!(done.lease_released);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn node_is_removed_and_added_again_once_each() {
    let cluster = TestCluster::start().await;
    push(cluster.node(0), vec![item("q", "a", "1", "1")]).await;
    let change = async |change| cluster.node(0).change_cluster(change).await;
    assert_eq!(
        change(ClusterChange::RemoveNode(3)).await.unwrap().changed.len(),
        5
    );
    assert_eq!(
        change(ClusterChange::RemoveNode(3)).await.unwrap().changed.len(),
        0
    );
    let status = cluster.node(0).cluster().await;
    assert!(
        status.groups.iter().all(|group| group.members.len() == 2),
        "{status:?}"
    );
    assert_eq!(change(ClusterChange::AddNode(3)).await.unwrap().changed.len(), 5);
    assert_eq!(change(ClusterChange::AddNode(3)).await.unwrap().changed.len(), 0);
    let unknown = change(ClusterChange::AddNode(9)).await.unwrap_err();
    assert_eq!(unknown.code, "conflict");
    push(cluster.node(2), vec![item("q", "a", "2", "2")]).await;
    assert_eq!(payloads(&pop(cluster.node(2), "q").await), ["1", "2"]);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn how_far_a_dead_node_is_nobody_knows() {
    let mut cluster = TestCluster::start().await;
    let known = async |cluster: &TestCluster| {
        let groups = cluster.node(0).cluster().await.groups;
        let third = groups
            .iter()
            .flat_map(|group| &group.members)
            .filter(|member| member.node == 3);
        third.map(|member| member.matched.is_some()).collect::<Vec<_>>()
    };
    let deadline = Instant::now() + SOON;
    while known(&cluster).await != [true; 5] {
        assert!(Instant::now() < deadline);
        advance(10).await;
    }
    cluster.stop_node(2).await;
    while known(&cluster).await != [false; 5] {
        assert!(Instant::now() < deadline);
        advance(10).await;
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn removal_that_would_lose_the_quorum_is_refused() {
    let mut cluster = TestCluster::start().await;
    cluster.stop_node(2).await;
    cluster.ready().await;
    let refused = cluster.node(0).change_cluster(ClusterChange::RemoveNode(2)).await;
    let refused = refused.unwrap_err();
    assert_eq!(refused.code, "conflict", "{refused}");
    cluster.stop().await;
}

impl TestCluster {
    /// Stops a node and takes all its data away.
    pub(crate) async fn wipe(&mut self, at: usize) {
        self.stop_node(at).await;
        let (vfs, dir) = (self.vfs(at), self.dir(at));
        vfs.remove_dir_all(dir).expect("the folder goes");
        vfs.create_dir_all(dir).expect("the folder is made");
    }

    /// Whether the node's data directory has this file.
    pub(crate) fn has_file(&self, at: usize, name: &str) -> bool {
        self.vfs(at)
            .exists(&self.dir(at).join(name))
            .expect("the disk works")
    }

    /// Waits until a node condemns its data for this reason; started again, it gets everything from the
    /// others.
    pub(crate) async fn condemned_node_is_replaced(&mut self, at: usize, reason: &str) {
        let deadline = Instant::now() + 2 * SOON;
        let failure = loop {
            if let Some(failure) = self.node(at).failure() {
                break failure;
            }
            assert!(Instant::now() < deadline, "it goes on");
            advance(10).await;
        };
        assert!(failure.contains(reason), "{failure}");
        self.stop_node(at).await;
        self.start_node(at).await;
        push_much(self, "after").await;
        self.ready().await;
        self.agree().await;
    }

    /// Waits until the node has noted that all vote, so that the others can give it everything back; gives
    /// the file.
    pub(crate) async fn voters_noted(&self, at: usize) -> PathBuf {
        let noted = self.dir(at).join("voter-count");
        let all = self.nodes.len().to_string();
        let deadline = Instant::now() + SOON;
        while !self
            .vfs(at)
            .read(&noted)
            .is_ok_and(|voters| voters.trim_ascii() == all.as_bytes())
        {
            assert!(Instant::now() < deadline, "{all} voters are noted");
            advance(10).await;
        }
        noted
    }

    /// How often the node has moved damaged data aside.
    pub(crate) fn moved_aside(&self, at: usize) -> usize {
        let names = self.vfs(at).list(self.dir(at)).expect("the folder is there");
        names.iter().filter(|name| name.starts_with("damaged-")).count()
    }

    /// Waits until all nodes have the same state in every group, and every node votes in every group.
    pub(crate) async fn agree(&self) {
        let deadline = Instant::now() + 3 * SOON;
        loop {
            let mut digests = Vec::new();
            for node in self.nodes.iter().flatten() {
                let groups = node.digests().await.unwrap_or_default();
                digests.push(
                    groups
                        .into_iter()
                        .map(|group| (group.partition, group.applied_index, group.digest))
                        .collect::<Vec<_>>(),
                );
            }
            let cluster = self.node(0).cluster().await;
            let voters = |group: &ClusterGroup| group.members.iter().filter(|member| member.voter).count();
            let nodes = self.nodes.len();
            let all_vote = cluster
                .groups
                .iter()
                .all(|group| group.members.len() == nodes && voters(group) == nodes);
            if all_vote && digests.iter().all(|one| !one.is_empty() && *one == digests[0]) {
                return;
            }
            assert!(Instant::now() < deadline, "{digests:#?} {cluster:#?}");
            sleep(Duration::from_millis(50)).await;
        }
    }
}

/// Pushes about 5 MB through every node in turn, to 20 lanes.
pub(crate) async fn push_much(cluster: &TestCluster, tag: &str) {
    let filler = "x".repeat(20_000);
    for round in 0..12 {
        let payload = format!("\"{tag}-{round}-{filler}\"");
        let node = cluster
            .nodes
            .iter()
            .flatten()
            .nth(round % 2)
            .expect("two nodes run");
        let items: Vec<_> = (0..20)
            .map(|n| item("q", &format!("lane{n}"), &format!("{tag}/{round}/{n}"), &payload))
            .collect();
        let deadline = Instant::now() + SOON;
        loop {
            let request = PushRequest {
                request_id: None,
                items: items.clone(),
            };
            match node.push(request).await {
                Ok(replies)
                    if replies
                        .iter()
                        .all(|reply| !matches!(reply, PushReply::Refused(_))) =>
                {
                    break;
                }
                refused => assert!(Instant::now() < deadline, "{refused:?}"),
            }
            advance(10).await;
        }
        // Checkpoints fall between the rounds.
        advance(30).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wiped_node_comes_back_with_everything() {
    let mut cluster = TestCluster::start_real(3, long_leader_wait).await;
    push_much(&cluster, "first").await;
    // The lease must outlast the rebuild, however slow that is.
    let mut request = pop_request("q");
    request.lease_ms = Some(3_600_000);
    let mut popped = cluster.node(0).pop(request).await.unwrap();
    popped.delivered();
    let lane = popped.lanes[0].lane;
    cluster.wipe(2).await;
    push_much(&cluster, "second").await;
    cluster.start_node(2).await;
    push_much(&cluster, "third").await;
    cluster.ready().await;
    cluster.agree().await;
    // Everything is read through the node that was wiped, as the leader of all.
    let change = ClusterChange::TransferLeader(None, 3);
    eventually(async || cluster.node(2).change_cluster(change).await.ok()).await;
    let again = push(cluster.node(2), vec![item("q", "lane3", "first/7/3", "1")]).await;
    assert!(matches!(&again[0], PushReply::Duplicate(_)));
    let last = &popped.lanes[0]
        .messages
        .last()
        .expect("it has messages")
        .transaction_id;
    let done = ack(
        cluster.node(2),
        ack_item(lane, last, AckStatus::Completed, popped.lease_id),
    );
    assert_eq!(done.await.outcome, AckOutcome::Applied(AckedItem::Done));
    let mut seen = 0;
    loop {
        let mut request = pop_request("q");
        request.lanes = PopLanes::UpTo(20);
        let mut reply = cluster.node(2).pop(request).await.unwrap();
        reply.delivered();
        if reply.lanes.is_empty() {
            break;
        }
        for lane in &reply.lanes {
            seen += lane.messages.len();
            let last = &lane.messages.last().expect("it has messages").transaction_id;
            let item = ack_item(lane.lane, last, AckStatus::Completed, reply.lease_id);
            assert!(ack(cluster.node(2), item).await.outcome.is_success());
        }
    }
    assert_eq!(seen + popped.lanes[0].messages.len(), 3 * 12 * 20);
    cluster.agree().await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_data_is_moved_aside_and_comes_from_the_others() {
    let mut cluster = TestCluster::start_real(3, long_leader_wait).await;
    push_much(&cluster, "first").await;
    let noted = cluster.voters_noted(1).await;
    cluster.stop_node(1).await;
    std::fs::remove_dir_all(cluster.dir(1).join("wal")).unwrap();
    // Of a lone voter nobody else has the data: it is never moved aside.
    std::fs::write(&noted, "1\n").unwrap();
    let refused = Node::start(cluster.options(1)).await.unwrap_err();
    assert!(
        refused.to_string().contains("the log of data directory"),
        "{refused}"
    );
    std::fs::write(&noted, "3\n").unwrap();
    cluster.start_node(1).await;
    push_much(&cluster, "second").await;
    cluster.ready().await;
    cluster.agree().await;
    assert_eq!(cluster.moved_aside(1), 1);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn no_cluster_is_founded_over_damaged_data_of_the_last_one() {
    let mut cluster = TestCluster::new(3, |_| ());
    let aside = cluster.dir(2).join("damaged-1");
    cluster.disks[2].create_dir_all(&aside).unwrap();
    for at in 0..3 {
        cluster.start_node(at).await;
    }
    // Else it would be founded by now.
    sleep(Duration::from_secs(4)).await;
    assert!(cluster.nodes.iter().flatten().all(|node| !node.readiness().ready));
    cluster.stop_node(2).await;
    cluster.disks[2].remove_dir_all(&aside).unwrap();
    cluster.start_node(2).await;
    cluster.ready().await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn data_that_was_put_back_to_an_earlier_time_is_condemned_and_replaced() {
    let mut cluster = TestCluster::start().await;
    push_much(&cluster, "first").await;
    cluster.agree().await;
    // It notes there that the others can give it everything back.
    cluster.voters_noted(2).await;
    cluster.stop_node(2).await;
    let earlier = cluster.disks[2].fork();
    cluster.start_node(2).await;
    cluster.ready().await;
    push_much(&cluster, "second").await;
    cluster.agree().await;
    // The leaders of this term know what it confirmed; whoever is elected later does not.
    cluster.stop_node(2).await;
    cluster.disks[2] = earlier;
    cluster.start_node(2).await;
    cluster.condemned_node_is_replaced(2, "rolled back").await;
    cluster.stop().await;
}
