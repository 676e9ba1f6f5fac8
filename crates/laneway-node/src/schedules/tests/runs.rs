use std::time::Duration;

use laneway_core::ids::{Offset, PartitionId};
use laneway_storage::vfs::SimVfs;
use tokio::sync::watch;
use tokio::time::Instant;

use super::super::runner::{Driver, Leadership};
use super::*;
use crate::lanes::annotations::Annotations;
use crate::messages::{
    NewQueue, QueuePatch, QueueRef, QueueType, ReceiveRequest, SettleAction, SettleRequest,
};
use crate::test_util::{TestCluster, empty_disk, eventually, grow, options, simulated};
use crate::{ClusterChange, ConfigureRequest, FetchRead, FetchRequest, Node};

/// A wall clock that stands still until the test sets it, in seconds.
#[derive(Debug)]
struct HandClock {
    second: AtomicU64,
    first: u64,
    started: Instant,
}

impl Clock for HandClock {
    fn monotonic_us(&self) -> u64 {
        let skipped = self.wall_us() - wall_time(self.first).0;
        u64::try_from(self.started.elapsed().as_micros()).unwrap() + skipped
    }

    fn wall_us(&self) -> u64 {
        wall_time(self.second.load(Ordering::Relaxed)).0
    }
}

struct Fixture {
    node: Node,
    clock: Arc<HandClock>,
    disk: SimVfs,
}

impl Fixture {
    async fn start(time: &str) -> Self {
        let clock = Arc::new(HandClock {
            second: second(time).into(),
            first: second(time),
            started: Instant::now(),
        });
        let fixture = Self::start_in(empty_disk(), clock).await;
        create_queues(&fixture.node).await;
        fixture
    }

    async fn start_in(disk: SimVfs, clock: Arc<HandClock>) -> Self {
        let (mut options, mut seams) = (options("/data".as_ref()), simulated(&disk, clock.started));
        (options.partitions, seams.clock) = (4, clock.clone());
        let (node, _) = Node::open(options, seams).await.unwrap();
        Self { node, clock, disk }
    }

    /// Restarts the node after it has been down until `second`.
    async fn restart(self, second: u64) -> Self {
        self.node.shutdown().await;
        self.set(second);
        drop(self.node);
        Self::start_in(self.disk, self.clock).await
    }

    fn now(&self) -> u64 {
        self.clock.second.load(Ordering::Relaxed)
    }

    fn set(&self, second: u64) {
        self.clock.second.store(second, Ordering::Relaxed);
    }
}

/// The standard queue `q`, the FIFO queue `fifo` and the lane queue `lanes`.
async fn create_queues(node: &Node) {
    create_queue(node, "q", QueueType::Standard).await;
    create_queue(node, "fifo", QueueType::Fifo).await;
    let request = ConfigureRequest {
        queue: "lanes".into(),
        patch: Default::default(),
        merge: true,
    };
    node.configure(request).await.unwrap();
}

async fn create_queue(node: &Node, name: &str, queue_type: QueueType) {
    let new = NewQueue {
        name: name.into(),
        queue_type,
        settings: QueuePatch {
            content_based_dedup: Some(queue_type == QueueType::Fifo),
            ..QueuePatch::default()
        },
        ..NewQueue::default()
    };
    node.message_queues().create_queue(new, None).await.unwrap();
}

/// A schedule that runs every second. The queue gives it its name.
fn each_second(queue: &str) -> Definition {
    Definition {
        queue: queue.into(),
        lane: (queue == "lanes").then(|| "a".into()),
        group_id: (queue == "fifo").then(|| "g".into()),
        ..definition(Times::EverySeconds(1))
    }
}

fn anybody(_: &Definition) -> Result<(), RequestError> {
    Ok(())
}

async fn put(node: &Node, definition: Definition) -> (Schedule, Change) {
    let (name, content) = (definition.queue.clone(), Content::default());
    let put = node.schedules().put(("", &name), definition, &content, anybody);
    Box::pin(put).await.unwrap()
}

async fn until(node: &Node, name: &str, holds: impl Fn(&Schedule) -> bool) -> Schedule {
    eventually(async || {
        node.schedules()
            .get(("", name), anybody)
            .await
            .ok()
            .filter(&holds)
    })
    .await
}

/// Waits for the run at `second` or a later one.
async fn until_run(node: &Node, name: &str, second: u64) -> Schedule {
    let has_run = |schedule: &Schedule| schedule.last_run >= Some(wall_time(second));
    let schedule = until(node, name, has_run).await;
    if schedule.definition.lane.is_some() {
        // The lane's partition may apply the transaction after the partition that holds the progress.
        eventually(async || lane_runs(node).await?.into_iter().find(|run| *run >= second)).await;
    }
    schedule
}

/// The scheduled times of the lane's messages, or `None` if it cannot be read now.
async fn lane_runs(node: &Node) -> Option<Vec<u64>> {
    let read = FetchRead {
        queue: "lanes".into(),
        lane: "a".into(),
        from: Offset(0),
        bytes_max: 1 << 20,
    };
    let request = FetchRequest {
        reads: vec![read],
        wait: Duration::ZERO,
        bytes_min: 0,
    };
    let mut times = Vec::new();
    for message in &node.fetch(request, async {}).await.ok()?[0].messages {
        let headers = Annotations::read(message.producer.as_deref()).headers.unwrap();
        let headers: serde_json::Value = serde_json::from_str(headers).unwrap();
        times.push(second(headers["laneway.scheduledAt"].as_str().unwrap()));
    }
    Some(times)
}

/// The scheduled times of a queue's messages, sorted. Those of a message queue are removed.
async fn runs(node: &Node, name: &str) -> Vec<u64> {
    if name == "lanes" {
        return lane_runs(node).await.unwrap();
    }
    let mut times = Vec::new();
    let (messages, queue) = (node.message_queues(), QueueRef::new("", name));
    let request = ReceiveRequest {
        messages_max: 100,
        ..ReceiveRequest::default()
    };
    let queues = [messages.queue(&queue).await.unwrap()];
    while messages.counts(&queues).await.unwrap()[0].visible > 0 {
        let mut acks = Vec::new();
        for received in messages.receive(&queue, request.clone(), None).await.unwrap() {
            let mut attributes = received.message.attributes.iter();
            let time = attributes.find(|attribute| attribute.name == "laneway.scheduledAt");
            times.push(second(str::from_utf8(&time.unwrap().value).unwrap()));
            acks.push((received.receipt.to_string(), SettleAction::Ack));
        }
        if !acks.is_empty() {
            let request = SettleRequest {
                receipts: acks,
                lenient: false,
                extras: Vec::new(),
            };
            messages.settle(&queue, request, None).await.unwrap();
        }
    }
    times.sort_unstable();
    times
}

#[tokio::test(start_paused = true)]
async fn both_daylight_saving_changes_give_one_run_a_day() {
    for expected in [
        [
            "2027-03-27T02:30+01",
            "2027-03-28T03:00+02",
            "2027-03-29T02:30+02",
        ],
        [
            "2027-10-30T02:30+02",
            "2027-10-31T02:30+02",
            "2027-11-01T02:30+01",
        ],
    ] {
        let fixture = Fixture::start(&expected[0].replace("T02", "T01")).await;
        let (node, expected) = (&fixture.node, expected.map(second));
        let (created, _) = put(node, cron("30 2 * * *", "Europe/Berlin")).await;
        assert_eq!(created.next_runs[..3], expected.map(wall_time));
        put(
            node,
            Definition {
                missed: Missed::Latest,
                ..each_second("lanes")
            },
        )
        .await;
        for run in expected {
            // The other schedule shows that the runner has seen this time.
            fixture.set(run - 1);
            until_run(node, "lanes", run - 1).await;
            assert_eq!(runs(node, "q").await, [0; 0]);
            fixture.set(run);
            until_run(node, "q", run).await;
            assert_eq!(runs(node, "q").await, [run]);
        }
        node.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn missed_decides_what_follows_an_outage() {
    let fixture = Fixture::start("2027-01-01T00:00Z").await;
    let start = fixture.now();
    for (queue, missed) in [
        ("q", Missed::All),
        ("fifo", Missed::Latest),
        ("lanes", Missed::None),
    ] {
        put(
            &fixture.node,
            Definition {
                missed,
                ..each_second(queue)
            },
        )
        .await;
    }
    // A short delay is no outage.
    fixture.set(start + 5);
    for queue in ["q", "fifo", "lanes"] {
        until_run(&fixture.node, queue, start + 5).await;
        assert_eq!(
            runs(&fixture.node, queue).await,
            Vec::from_iter(start + 1..=start + 5)
        );
    }
    let end = start + 1_500;
    let fixture = fixture.restart(end).await;
    let node = &fixture.node;
    for queue in ["q", "fifo"] {
        until_run(node, queue, end).await;
    }
    assert_eq!(runs(node, "q").await, Vec::from_iter(end - 999..=end));
    assert_eq!(runs(node, "fifo").await, [end]);
    let id = node.schedules().find("", "lanes").await.unwrap().0.id;
    eventually(async || (node.schedules().read_progress(id).await.ok()?.through == end).then_some(())).await;
    assert_eq!(
        until_run(node, "lanes", 0).await.last_run,
        Some(wall_time(start + 5))
    );
    fixture.set(end + 1);
    until_run(node, "lanes", end + 1).await;
    assert_eq!(runs(node, "lanes").await[5..], [end + 1]);
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn several_runners_and_a_repeat_after_a_day_store_each_run_once() {
    let fixture = Fixture::start("2027-01-01T00:00Z").await;
    let (node, start, (waker, woken)) = (&fixture.node, fixture.now(), watch::channel(()));
    let schedules = node.schedules();
    for queue in ["q", "fifo", "lanes"] {
        let times = Times::Cron("1-50 0 0 1 1 *".into());
        put(
            node,
            Definition {
                times,
                ..each_second(queue)
            },
        )
        .await;
    }
    fixture.set(start + 50);
    for queue in ["q", "fifo", "lanes"].repeat(3) {
        tokio::spawn(
            Driver::new(schedules.clone(), key_of("", queue), Leadership::default()).run(woken.clone()),
        );
    }
    for queue in ["q", "fifo", "lanes"] {
        until_run(node, queue, start + 50).await;
    }
    drop(waker);
    fixture.set(start + 86_400);
    for queue in ["q", "fifo", "lanes"] {
        // A runner that stalled before its first run, and knows no progress.
        let (stored, _) = schedules.find("", queue).await.unwrap();
        for second in [start + 1, start + 50] {
            assert_eq!(schedules.send_scheduled(&stored, second, 0).await, Ok(None));
        }
        assert_eq!(runs(node, queue).await, Vec::from_iter(start + 1..=start + 50));
    }
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn pause_is_no_outage_and_deleting_leaves_no_progress() {
    let fixture = Fixture::start("2027-01-01T00:00Z").await;
    let (node, start) = (&fixture.node, fixture.now());
    put(node, each_second("q")).await;
    fixture.set(start + 1);
    until_run(node, "q", start + 1).await;
    let revision = node.registry().revision(SCHEDULES);
    assert_eq!(put(node, each_second("q")).await.1, Change::Nothing);
    assert_eq!(node.registry().revision(SCHEDULES), revision);

    let (paused, change) = put(
        node,
        Definition {
            paused: true,
            ..each_second("q")
        },
    )
    .await;
    assert_eq!((paused.next_runs.len(), change), (0, Change::Replaced));
    fixture.set(start + 100);
    put(node, each_second("q")).await;
    fixture.set(start + 101);
    until_run(node, "q", start + 101).await;
    assert_eq!(runs(node, "q").await, [start + 1, start + 101]);

    node.schedules().delete(("", "q"), anybody).await.unwrap();
    eventually(async || (node.state().summary().await.ok()?.counts.keys == 0).then_some(())).await;
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn failing_schedule_keeps_its_error_delays_no_other_and_catches_up() {
    let fixture = Fixture::start("2027-01-01T00:00Z").await;
    let (node, start) = (&fixture.node, fixture.now());
    put(node, each_second("q")).await;
    put(node, each_second("fifo")).await;
    let queue = QueueRef::new("", "q");
    node.message_queues().delete_queue(&queue, false).await.unwrap();
    fixture.set(start + 3);
    until_run(node, "fifo", start + 3).await;
    eventually(async || (node.schedules().totals().failing == 1).then_some(())).await;
    let (stored, _) = node.schedules().find("", "q").await.unwrap();
    let progress = node.schedules().read_progress(stored.id).await.unwrap();
    assert_eq!(progress.error_of(&stored), Some("queue \"q\" does not exist"));

    create_queue(node, "q", QueueType::Standard).await;
    assert_eq!(until_run(node, "q", start + 3).await.last_error, None);
    assert_eq!(runs(node, "q").await, Vec::from_iter(start + 1..=start + 3));
    assert_eq!(node.schedules().totals().failing, 0);
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn each_run_is_sent_once_through_a_split_and_failovers() {
    let mut cluster = TestCluster::start_of(3, |options| options.partitions = 2).await;
    let node = cluster.node(0);
    eventually(async || node.finalize_upgrade().await.ok()).await;
    create_queues(node).await;
    let mut firsts = Vec::new();
    for queue in ["q", "fifo", "lanes"] {
        firsts.push((
            queue,
            put(node, each_second(queue)).await.0.created.0 / 1_000_000 + 1,
        ));
    }
    until_run(node, "q", firsts[0].1).await;
    grow(node, 4).await;
    for _ in 0..2 {
        let leads = |at: &usize| cluster.node(*at).inner.replicas.leads(PartitionId::CATALOG);
        let leader = eventually(async || (0..3).find(leads)).await;
        cluster.stop_node(leader).await;
        let other = cluster.node((leader + 1) % 3);
        until_run(other, "lanes", other.schedules().now_seconds() + 1).await;
        cluster.start_node(leader).await;
        cluster.ready().await;
    }
    let node = cluster.node(0);
    let end = node.schedules().now_seconds();
    for (queue, first) in firsts {
        until_run(node, queue, end).await;
        let mut found = runs(node, queue).await;
        found.retain(|run| *run <= end);
        assert_eq!(found, Vec::from_iter(first..=end), "{queue}");
    }
    cluster.stop().await;
}

/// Replaces the definition of the schedule `q`.
async fn replace(node: &Node, definition: Definition, meanwhile: impl Fn()) {
    let authorize = |old: &Definition| {
        meanwhile();
        anybody(old)
    };
    let content = Content::default();
    Box::pin(node.schedules().put(("", "q"), definition, &content, authorize))
        .await
        .unwrap();
}

/// Changes the entry of the schedule `q` without the checks of a PUT.
async fn edit_stored(node: &Node, edit: impl FnOnce(&mut Stored)) {
    let (mut stored, revision) = node.schedules().find("", "q").await.unwrap();
    edit(&mut stored);
    let value = Some(stored.encode().into());
    assert_eq!(
        node.schedules().write(key_of("", "q"), value, revision).await,
        Ok(true)
    );
}

#[tokio::test(start_paused = true)]
async fn new_queue_gets_no_run_that_fell_due_while_the_put_was_slow() {
    let fixture = Fixture::start("2027-01-01T00:00Z").await;
    let (node, start) = (&fixture.node, fixture.now());
    put(node, each_second("q")).await;
    replace(node, each_second("fifo"), || fixture.set(start + 3)).await;
    fixture.set(start + 4);
    until_run(node, "q", start + 4).await;
    assert_eq!(runs(node, "fifo").await, [start + 4]);

    // The node that served a PUT has failed before it could start the definition.
    edit_stored(node, |stored| {
        (stored.definition, stored.since) = (each_second("lanes"), start + 4 + HOLD_SECONDS);
    })
    .await;
    eventually(async || (node.schedules().find("", "q").await.ok()?.0.since == start + 4).then_some(()))
        .await;
    fixture.set(start + 5);
    until_run(node, "q", start + 5).await;
    assert_eq!(runs(node, "lanes").await, [start + 5]);
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn former_leader_that_stalled_repeats_no_run_in_the_old_queue() {
    let cluster = TestCluster::start_of(3, |options| options.partitions = 1).await;
    let node = cluster.node(0);
    eventually(async || node.finalize_upgrade().await.ok()).await;
    create_queues(node).await;
    put(node, each_second("q")).await;
    let (old, _) = node.schedules().find("", "q").await.unwrap();
    // Any node may lead by now. The next leader must be one that has not run the schedule.
    until_run(node, "q", old.since + 1).await;
    let has_run = |at: u16| cluster.node(at.into()).schedules().totals().runs > 0;
    let first = eventually(async || (0..3).find(|at| has_run(*at))).await;
    let next = (first + 1) % 3;
    let change = ClusterChange::TransferLeader(Some(PartitionId::CATALOG), next + 1);
    eventually(async || node.change_cluster(change).await.ok().filter(|_| has_run(next))).await;
    replace(node, each_second("fifo"), || {}).await;
    until_run(node, "q", node.schedules().now_seconds() + 1).await;

    assert_eq!(
        node.schedules().send_scheduled(&old, old.since + 1, 0).await,
        Ok(None)
    );
    let all = [runs(node, "q").await, runs(node, "fifo").await].concat();
    assert!(all.is_sorted_by(|a, b| a < b), "{all:?}");
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn stored_schedule_with_a_long_step_runs_and_can_be_paused() {
    let fixture = Fixture::start("2027-01-01T00:00Z").await;
    let (node, start, long) = (&fixture.node, fixture.now(), cron("*/90 * * * *", "UTC"));
    let content = Content::default();
    let refused = node.schedules().put(("", "q"), long.clone(), &content, anybody);
    assert_eq!(Box::pin(refused).await.unwrap_err().class, ErrorClass::Invalid);
    put(node, each_second("q")).await;
    edit_stored(node, |stored| stored.definition = long.clone()).await;
    fixture.set(start + 3_600);
    until_run(node, "q", start + 3_600).await;
    assert_eq!(runs(node, "q").await, [start + 3_600]);
    assert_eq!(
        put(node, Definition { paused: true, ..long }).await.1,
        Change::Replaced
    );
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn page_reads_only_its_own_schedules_and_those_that_changed() {
    let fixture = Fixture::start("2027-01-01T00:00Z").await;
    let (schedules, content) = (fixture.node.schedules(), Content::default());
    let put = async |name: &str, queue| {
        Box::pin(schedules.put(("", name), each_second(queue), &content, anybody))
            .await
            .unwrap();
    };
    let list = async |queue, cursor: &str| {
        let page = PageRequest {
            limit: 2,
            cursor: Some(cursor.to_owned()),
        };
        let looked_at = AtomicU64::new(0);
        let filter = |_: &str| looked_at.fetch_add(1, Ordering::Relaxed) < u64::MAX;
        let page = schedules.list("", queue, &page, filter).await.unwrap();
        assert!(looked_at.into_inner() <= 5);
        let names: Vec<_> = page.items.into_iter().map(|schedule| schedule.name).collect();
        (names.join(" "), page.next_cursor)
    };
    for number in 10..50 {
        put(&number.to_string(), "q").await;
    }
    assert_eq!(list(None, "20").await, ("21 22".into(), Some("22".into())));
    put("48", "fifo").await;
    schedules.delete(("", "21"), anybody).await.unwrap();
    // The change of a queue takes two writes.
    assert_eq!(schedules.index.lock().update(&schedules.registry), Ok(3));
    assert_eq!(list(None, "20").await, ("22 23".into(), Some("23".into())));
    assert_eq!(list(Some("fifo"), "").await, ("48".into(), None));
    assert_eq!(list(Some("q"), "46").await, ("47 49".into(), None));
    fixture.node.shutdown().await;
}
