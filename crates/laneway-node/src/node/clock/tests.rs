use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use laneway_core::catalog::{Patch, SettingsPatch};
use laneway_core::messages::controls::Due;
use laneway_replica::clock::Clock;
use laneway_replica::partition::PartitionHandle;
use laneway_replica::seams::Seams;
use laneway_storage::vfs::{SimVfs, Vfs};
use tokio::time::{Instant, sleep, timeout};

use crate::cluster::clock_guard::{CLOCK_FILE, ClockGuard};
use crate::messages::outgoing::Outgoing;
use crate::messages::{MessageId, NewQueue, QueueRef, ReceiveRequest, WallTime};
use crate::test_util::{TestCluster, eventually, one_partition};
use crate::{ConfigureRequest, Node, NodeConfig, NodeSettings, PushItem, PushRequest};

const DAY_US: u64 = 86_400_000_000;
const TODAY: u64 = 20_000;
const NEXT_YEAR: u64 = TODAY + 365;

/// A system clock that is set in days since 1970.
#[derive(Debug)]
struct Calendar(AtomicU64, Instant);

impl Calendar {
    fn at(day: u64) -> Arc<Self> {
        Arc::new(Self(day.into(), Instant::now()))
    }

    fn set(&self, day: u64) {
        self.0.store(day, Ordering::Relaxed);
    }
}

impl Clock for Calendar {
    fn monotonic_us(&self) -> u64 {
        self.1.elapsed().as_micros().try_into().unwrap()
    }

    fn wall_us(&self) -> u64 {
        self.0.load(Ordering::Relaxed) * DAY_US + DAY_US / 2 + self.monotonic_us()
    }
}

async fn start(dir: &Path, clock: Arc<Calendar>) -> Node {
    start_with(one_partition(dir), NodeSettings::default(), clock).await
}

async fn start_with(options: NodeConfig, settings: NodeSettings, clock: Arc<Calendar>) -> Node {
    let seams = Seams {
        clock,
        ..Seams::machine()
    };
    Node::open(NodeConfig { settings, ..options }, seams)
        .await
        .unwrap()
        .0
}

fn partition(node: &Node) -> &PartitionHandle {
    node.inner
        .replicas
        .partition(laneway_core::ids::PartitionId(0))
        .unwrap()
}

/// Pushes a message and returns the day of its stamp.
async fn push(node: &Node) -> u64 {
    let items = vec![PushItem {
        queue: "q".into(),
        lane: "a".into(),
        transaction_id: "".into(),
        trace_id: None,
        producer: None,
        payload: "1".into(),
    }];
    node.push(PushRequest {
        request_id: None,
        items,
    })
    .await
    .unwrap();
    partition(node)
        .look(|running| running.machine.stamps().wall.0 / DAY_US)
        .await
        .unwrap()
}

async fn retained(node: &Node) -> u64 {
    let counted = partition(node).look(|running| {
        let machine = &running.machine;
        let lanes = machine.queue_ids().flat_map(|queue| machine.lanes_of(queue));
        lanes.map(|(_, lane)| lane.tail.0 - lane.head.0).sum()
    });
    counted.await.unwrap()
}

/// One message of today, retained for seven days.
async fn backlog() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let node = start(dir.path(), Calendar::at(TODAY)).await;
    let patch = SettingsPatch {
        retention_enabled: Patch::Set(true),
        retention_seconds: Patch::Set(7 * 86_400),
        ..SettingsPatch::default()
    };
    node.configure(ConfigureRequest {
        queue: "q".into(),
        patch,
        merge: false,
    })
    .await
    .unwrap();
    assert_eq!(push(&node).await, TODAY);
    node.shutdown().await;
    dir
}

#[tokio::test]
async fn start_a_year_ahead_deletes_nothing_and_timestamps_recover() {
    let dir = backlog().await;
    // As after an upgrade, the first start has only the log to go by.
    std::fs::write(dir.path().join(CLOCK_FILE), "").unwrap();
    for messages in [2, 3] {
        let node = start(dir.path(), Calendar::at(NEXT_YEAR)).await;
        assert_eq!((push(&node).await, retained(&node).await), (TODAY, messages));
        assert!(
            node.readiness()
                .reasons
                .iter()
                .any(|reason| reason.contains("confirm-clock"))
        );
        node.shutdown().await;
    }
    let clock = Calendar::at(NEXT_YEAR);
    let node = start(dir.path(), Arc::clone(&clock)).await;
    assert_eq!(push(&node).await, TODAY);
    clock.set(TODAY + 1);
    assert_eq!((push(&node).await, retained(&node).await), (TODAY + 1, 5));
    assert_eq!(node.clock_jump(), None);
    node.shutdown().await;
}

#[tokio::test]
async fn long_shutdown_expires_the_backlog_once_confirmed() {
    let dir = backlog().await;
    let node = start(dir.path(), Calendar::at(NEXT_YEAR)).await;
    assert_eq!(push(&node).await, TODAY);
    let jump = node.confirm_clock().await.unwrap();
    assert!(jump.as_secs().abs_diff(365 * 86_400) < 600, "{jump:?}");
    assert_eq!(push(&node).await, NEXT_YEAR);
    let expired = async {
        while retained(&node).await != 1 {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(Duration::from_secs(60), expired).await.unwrap();
    node.shutdown().await;

    let node = start(dir.path(), Calendar::at(NEXT_YEAR + 2)).await;
    assert_eq!(
        node.confirm_clock().await,
        None,
        "a weekend needs no confirmation"
    );
    assert_eq!(push(&node).await, NEXT_YEAR + 2);
    node.shutdown().await;
}

/// Sends a message for `time`, and repeats the request as a client might.
async fn send_at(node: &Node, time: WallTime) -> MessageId {
    let (api, queue) = (node.message_queues(), QueueRef::new("", "later"));
    let new = NewQueue {
        name: "later".into(),
        ..NewQueue::default()
    };
    eventually(async || api.create_queue(new.clone(), None).await.ok()).await;
    let mut outgoing = Outgoing::default();
    outgoing.message.body = "m".into();
    outgoing.controls.due = Some(Due::At(time));
    let key = time.0.to_string();
    let send = async || {
        let results = api.send(&queue, vec![outgoing.clone()], Some(&key)).await;
        Some(results.ok()?.remove(0).ok()?.id)
    };
    let id = eventually(&send).await;
    assert_eq!(eventually(&send).await, id);
    id
}

/// Returns when the message is due in the cluster's time.
async fn reschedule(node: &Node, id: MessageId, time: WallTime) -> WallTime {
    let (api, queue) = (node.message_queues(), QueueRef::new("", "later"));
    let change = async || {
        api.change_message(&queue, id, Some(Due::At(time)), false)
            .await
            .ok()
    };
    eventually(change).await.unwrap()
}

/// A message for a second later by `clock` arrives, and not before that.
async fn assert_delivers_by(node: &Node, clock: &Calendar) {
    let due = WallTime(clock.wall_us()).plus_seconds(1);
    let id = send_at(node, due).await;
    let (api, queue) = (node.message_queues(), QueueRef::new("", "later"));
    let receive = async || {
        api.receive(&queue, ReceiveRequest::default(), None)
            .await
            .ok()?
            .pop()
    };
    assert_eq!(eventually(receive).await.message.id, id);
    // Stamps may run 5 % fast.
    assert!(clock.wall_us() + 100_000 >= due.0);
}

#[tokio::test]
async fn a_near_delivery_time_holds_after_a_long_shutdown_and_nothing_is_deleted() {
    let (dir, clock) = (backlog().await, Calendar::at(TODAY + 10));
    let node = start(dir.path(), Arc::clone(&clock)).await;
    assert_delivers_by(&node, &clock).await;
    assert_eq!((push(&node).await, retained(&node).await), (TODAY, 2));

    let now = WallTime(clock.wall_us());
    let far = now.plus_seconds(86_400);
    let id = send_at(&node, far).await;
    assert_eq!(reschedule(&node, id, far).await, far);
    assert_eq!(
        reschedule(&node, id, now.plus_seconds(600)).await.0 / DAY_US,
        TODAY
    );
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_near_delivery_time_becomes_a_delay_only_if_a_majority_has_the_jump() {
    let mut cluster = TestCluster::real(3, |options| options.partitions = 1).await;
    let clocks = [TODAY; 3].map(Calendar::at);
    for (at, clock) in clocks.iter().enumerate() {
        let node = start_with(cluster.options(at), NodeSettings::default(), Arc::clone(clock)).await;
        cluster.nodes[at] = Some(node);
    }
    cluster.ready().await;
    let node = cluster.node(0);

    clocks[0].set(TODAY + 4);
    let soon = WallTime(clocks[0].wall_us()).plus_seconds(600);
    let id = send_at(node, soon).await;
    assert_eq!(reschedule(node, id, soon).await, soon);

    for clock in &clocks {
        clock.set(TODAY + 4);
    }
    eventually(async || (reschedule(node, id, soon).await.0 / DAY_US == TODAY).then_some(())).await;
    assert!(node.clock_jump().is_some());
    cluster.stop().await;
}

#[tokio::test]
async fn a_development_broker_follows_a_jump_at_once_unless_it_is_too_large() {
    let (dir, clock) = (tempfile::tempdir().unwrap(), Calendar::at(TODAY));
    let mut settings = NodeSettings::default();
    settings.follows_clock_jumps = true;
    let node = start_with(one_partition(dir.path()), settings, Arc::clone(&clock)).await;
    assert_eq!(push(&node).await, TODAY);
    clock.set(TODAY + 1);
    assert_delivers_by(&node, &clock).await;
    clock.set(NEXT_YEAR);
    assert_eq!(push(&node).await, TODAY + 1);
    node.shutdown().await;
}

fn guard(clock: &Arc<Calendar>, vfs: &Arc<SimVfs>, days_max: u64) -> Arc<ClockGuard> {
    vfs.create_dir_all(Path::new("/data")).unwrap();
    let mut settings = NodeSettings::default();
    settings.clock_jump_ms_max = days_max * DAY_US / 1_000;
    Arc::new(ClockGuard::open(
        clock.clone(),
        vfs.clone(),
        "/data".into(),
        &settings,
    ))
}

#[tokio::test(start_paused = true)]
async fn only_a_peer_that_trusts_the_same_time_confirms_a_jump() {
    let (clock, vfs) = (Calendar::at(TODAY), Arc::default());
    let guard = guard(&clock, &vfs, 3);
    let before = guard.wall_us();
    clock.set(NEXT_YEAR);
    guard.on_peer_time(before).await;
    assert_eq!(guard.wall_us(), before);
    guard.on_peer_time(clock.wall_us() - 1_000_000).await;
    assert_eq!(guard.wall_us(), clock.wall_us());
}

#[tokio::test(start_paused = true)]
async fn idle_time_and_a_clock_that_was_behind_are_no_jump() {
    let (clock, vfs) = (Calendar::at(TODAY), Arc::default());
    let running = tokio::spawn(guard(&clock, &vfs, 3).run());
    for day in [TODAY + 2, TODAY + 4, TODAY + 6, 1] {
        clock.set(day);
        sleep(Duration::from_secs(61)).await;
    }
    running.abort();
    let is_held = |day, days_max| guard(&Calendar::at(day), &vfs, days_max).jump().is_some();
    assert!(!is_held(TODAY + 8, 3));
    assert!(is_held(TODAY + 10, 3));
    assert!(!is_held(NEXT_YEAR, 0));
}
