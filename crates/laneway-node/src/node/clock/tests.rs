use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use laneway_core::catalog::{Patch, SettingsPatch};
use laneway_replica::clock::Clock;
use laneway_replica::partition::PartitionHandle;
use laneway_replica::seams::Seams;
use laneway_storage::vfs::{SimVfs, Vfs};
use tokio::time::{Instant, sleep, timeout};

use crate::cluster::clock_guard::{CLOCK_FILE, ClockGuard};
use crate::internal::test_util::one_partition;
use crate::node::start::start_node;
use crate::{ConfigureRequest, Node, NodeSettings, PushItem, PushRequest};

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
    let seams = Seams {
        clock,
        ..Seams::machine()
    };
    start_node(one_partition(dir), NodeSettings::default(), seams)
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

fn guard(clock: &Arc<Calendar>, vfs: &Arc<SimVfs>, days_max: u64) -> Arc<ClockGuard> {
    vfs.create_dir_all(Path::new("/data")).unwrap();
    Arc::new(ClockGuard::open(
        clock.clone(),
        vfs.clone(),
        "/data".into(),
        days_max * DAY_US / 1_000,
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
