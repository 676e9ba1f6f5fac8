use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use futures_util::future::BoxFuture;
use laneway_core::ids::PartitionId;
use laneway_raft::Leadership;
use laneway_replica::clock::Clock;
use laneway_replica::faults::PipelineFaults;
use laneway_replica::options::NodeSettings;
use laneway_replica::seams::Seams;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::health::Health;
use super::{Next, Runner, Task, TaskStats, report_error, report_request_error, until_tick};
use crate::Node;
use crate::api::{ErrorClass, ErrorCode, RequestError};
use crate::test_util::{TestCluster, eventually, one_partition};

const SECOND: Duration = Duration::from_secs(1);
const TASK: Task = Task::Timers;

fn runner() -> Runner {
    Runner::new(Seams::machine().clock)
}

fn stats(runner: &Runner, task: Task) -> TaskStats {
    runner.stats().into_iter().find(|row| row.0 == task).unwrap().1
}

fn unavailable() -> RequestError {
    RequestError::of(ErrorClass::Unavailable, ErrorCode::Retry, "no quorum")
}

#[tokio::test(start_paused = true)]
async fn loop_is_restarted_after_each_panic_until_it_returns() {
    let (runner, began, mut starts) = (runner(), Instant::now(), Vec::new());
    let start = || {
        starts.push(began.elapsed().as_millis());
        let count = starts.len();
        assert_ne!(count, 1, "before there is a future");
        async move { assert_eq!(count, 9) }
    };
    runner.supervise(TASK, start).await;
    assert_eq!(starts, [0, 100, 300, 700, 1_500, 3_100, 6_300, 11_300, 16_300]);
    let stats = stats(&runner, TASK);
    assert_eq!((stats.failures, stats.panics, stats.last_success), (8, 8, None));
}

#[tokio::test]
async fn loop_counts_its_own_errors_but_no_expected_rejection() {
    let runner = runner();
    let outer = || async {
        report_error("the disk failed");
        report_request_error(ErrorClass::Unavailable, "no leader");
        report_request_error(ErrorClass::Overloaded, "at the quota");
        let inner = || async { report_request_error(ErrorClass::Internal, "a corrupt file") };
        runner.supervise(Task::MaxWait, inner).await;
        report_error("the disk failed again");
    };
    runner.supervise(TASK, outer).await;
    let failures = [TASK, Task::MaxWait].map(|task| stats(&runner, task).failures);
    assert_eq!(failures, [2, 1]);
}

#[tokio::test(start_paused = true)]
async fn error_backs_off_and_partial_failure_does_not() {
    let runner = runner();
    runner.on_every_node::<_, ()>(TASK, &(), |_, _| Box::pin(async { Err(unavailable()) }));
    runner.on_every_node::<_, ()>(Task::MaxWait, &(), |_, _| {
        Box::pin(async { Ok(Next::after(SECOND / 5).despite(Some(unavailable()))) })
    });
    sleep(Duration::from_millis(2_900)).await;
    // At 0, 0.25, 0.75, 1.75 and 2.75 seconds.
    assert_eq!(stats(&runner, TASK).failures, 5);
    let partial = stats(&runner, Task::MaxWait);
    assert_eq!(
        (partial.failures, partial.panics, partial.last_success),
        (15, 0, None)
    );
}

#[tokio::test(start_paused = true)]
async fn rounds_run_only_on_the_leader_and_are_not_cancelled() {
    let (runner, finished) = (runner(), Arc::new(AtomicU64::new(0)));
    let (leadership, observed) = watch::channel(Leadership::default());
    runner.spawn_rounds::<_, u64>(TASK, Some(observed), &finished, |finished, rounds| {
        Box::pin(async move {
            sleep(SECOND * 2).await;
            *rounds += 1;
            finished.store(*rounds, SeqCst);
            Ok(Next::after(Duration::ZERO).despite(Some(unavailable())))
        })
    });
    // The last round of each term ends after it. The second term counts from 0 again.
    for (leads_for, rounds) in [(3, 2), (1, 1)] {
        leadership.send_modify(|now| now.is_self = true);
        sleep(SECOND * leads_for).await;
        leadership.send_modify(|now| now.is_self = false);
        sleep(SECOND * 60).await;
        assert_eq!(finished.load(SeqCst), rounds);
    }
    let failures = stats(&runner, TASK).failures;
    assert_eq!(failures, 1, "only the round that ended within its term counts");
}

#[tokio::test(start_paused = true)]
async fn idle_task_runs_no_round_until_its_signal_changes() {
    let runner = runner();
    let context = Arc::new((watch::Sender::new(()), AtomicU64::new(0)));
    runner.on_every_node::<_, ()>(TASK, &context, |context, _| {
        context.1.fetch_add(1, SeqCst);
        Box::pin(async move { Ok(Next::on_change(context.0.subscribe())) })
    });
    for rounds in 1..=2 {
        sleep(SECOND * 3_600).await;
        assert_eq!(context.1.load(SeqCst), rounds);
        context.0.send_replace(());
    }
    assert!(stats(&runner, TASK).last_success.is_some());
}

#[tokio::test(start_paused = true)]
async fn only_lasting_failures_warn_and_once_a_minute() {
    let (mut health, mut warned) = (Health::default(), Vec::new());
    for second in 0..200 {
        if !(10..100).contains(&second) && health.failed() {
            warned.push(second);
        }
        sleep(SECOND).await;
    }
    assert_eq!(warned, [130, 190]);
}

/// Every supervised task holds a clone of the runner.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shutdown_ends_every_task() {
    let cluster = TestCluster::start_real(2, |_| {}).await;
    let runner = cluster.node(0).background().clone();
    runner.inject_panic(Task::LeaseExpiries);
    eventually(async || (stats(&runner, Task::LeaseExpiries).panics == 1).then_some(())).await;
    let state = Arc::downgrade(&runner.state);
    drop(runner);
    cluster.stop().await;
    eventually(async || (state.strong_count() == 0).then_some(())).await;
}

#[tokio::test]
async fn every_round_of_a_single_node_succeeds() {
    let dir = tempfile::tempdir().unwrap();
    let (node, _) = Node::start(one_partition(dir.path())).await.unwrap();
    for task in [
        Task::Timers,
        Task::Transactions,
        Task::ScheduledMessages,
        Task::MessageUpkeep,
        Task::LeaseExpiries,
        Task::MaxWait,
        Task::Splits,
    ] {
        eventually(async || stats(node.background(), task).last_success).await;
    }
    node.shutdown().await;
}

#[tokio::test]
async fn task_that_cannot_write_its_file_counts_an_error() {
    let dir = tempfile::tempdir().unwrap();
    let (node, _) = Node::start(one_partition(dir.path())).await.unwrap();
    let failures = || stats(node.background(), Task::ClockGuard).failures;
    assert_eq!(failures(), 0);
    let file = dir.path().join("clock");
    while std::fs::create_dir(&file).is_err() {
        std::fs::remove_file(&file).unwrap();
    }
    for minute in 0.. {
        assert!(minute < 200, "no error was counted");
        tokio::time::pause();
        tokio::time::advance(SECOND * 60).await;
        tokio::time::resume();
        sleep(SECOND / 20).await;
        if failures() > 0 {
            break;
        }
    }
    node.shutdown().await;
}

#[derive(Debug)]
struct PanicInSnapshot;

impl PipelineFaults for PanicInSnapshot {
    fn is_eager(&self) -> bool {
        false
    }

    fn reject(&self, _: PartitionId, _: usize) -> Option<BoxFuture<'static, ()>> {
        None
    }

    fn export_delay(&self) -> Option<Duration> {
        panic!("a test made maintenance panic")
    }
}

#[tokio::test]
async fn panic_of_maintenance_stops_the_node() {
    let (dir, mut settings) = (tempfile::tempdir().unwrap(), NodeSettings::default());
    settings.pipeline_faults = Some(Arc::new(PanicInSnapshot));
    let (node, _) = Node::start(crate::NodeConfig {
        settings,
        ..one_partition(dir.path())
    })
    .await
    .unwrap();
    assert_eq!(node.failure(), None);
    let failure = tokio::select! {
        () = async { loop { drop(node.backup().await); sleep(SECOND / 10).await; } } => unreachable!(),
        failure = eventually(async || node.failure()) => failure,
    };
    assert!(failure.contains("maintenance panicked"), "{failure}");
    node.shutdown().await;
}

#[test]
fn manual_describes_every_task() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/metrics.md");
    let manual = std::fs::read_to_string(path).unwrap();
    for task in Task::ALL {
        assert!(manual.contains(&format!("`{}`", task.name())), "{task:?}");
    }
}

#[derive(Debug)]
struct StoppedClock(u64);

impl Clock for StoppedClock {
    fn monotonic_us(&self) -> u64 {
        self.0
    }

    fn wall_us(&self) -> u64 {
        0
    }
}

#[test]
fn polls_end_at_a_multiple_of_their_period() {
    for (now_ms, wait_ms) in [(0, 200), (1_003, 197), (1_149, 51), (1_150, 250), (1_199, 201)] {
        let wait = until_tick(&StoppedClock(now_ms * 1_000), Duration::from_millis(200));
        assert_eq!(wait, Duration::from_millis(wait_ms), "at {now_ms} ms");
    }
}
