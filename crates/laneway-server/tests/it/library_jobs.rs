//! Named jobs and workflows in `laneway-client` and `laneway ctl`, against a real node.

use std::future::pending;
use std::sync::Arc;
use std::time::{Duration, Instant};

use laneway_client::wire::queues::{Backoff, QueueSettings};
use laneway_client::wire::workflows::{self, JobState, OnFailure, StepState, When, WorkflowState};
use laneway_client::{Client, Cluster, Failure, Job, JobError, JobHandle, NewMessage, Step};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::{Barrier, Notify, mpsc, oneshot};
use tokio::time::sleep;

use crate::broker::WAIT_MAX;
use crate::ctl_lanes::Ctl;
use crate::library_named_jobs::{start, working, working_within};

#[derive(Serialize, Deserialize)]
struct Number {
    n: u64,
}

fn start_with_ctl() -> (Ctl, Cluster) {
    let ctl = Ctl::start();
    let client = Client::new(&ctl.broker.url).unwrap();
    (ctl, Cluster::new([client]).unwrap())
}

async fn unsuccessful<R: serde::de::DeserializeOwned>(handle: &JobHandle<R>) -> workflows::Job {
    match handle.result().await.map(drop) {
        Err(JobError::Unsuccessful(job)) => *job,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn job_gets_a_safe_queue_and_returns_its_result() {
    let (_dir, _broker, client, cluster) = start().await;
    let queue = cluster.message_queue("q");
    let double = queue.job::<Number, u64>("double");
    let unique = |message: NewMessage| message.unique_key("k");
    let first = double.send_with(&Number { n: 1 }, unique).await.unwrap();
    let again = double.send_with(&Number { n: 2 }, unique).await.unwrap();
    assert_eq!((again.id(), again.is_duplicate()), (first.id(), true));
    let settings = client.message_queue("q").describe().await.unwrap();
    let (retry, redrive) = (settings.retry.unwrap(), settings.redrive.unwrap());
    let dead = client.message_queue("q-dead").describe().await.unwrap();
    assert_eq!(retry.backoff, Some(Backoff::Exponential));
    assert_eq!(
        (redrive.max_receive_count, redrive.dead_letter_queue),
        (10, dead.id)
    );

    let worker = queue.worker().concurrency(4);
    let worker = worker.job(&double, |_, Number { n }| async move { Ok(n * 2) });
    let test = async {
        assert_eq!(first.result().await.unwrap(), 2);
        assert!(!first.cancel().await.unwrap());
        let mistyped = cluster.job::<String>(first.id()).result().await;
        assert!(matches!(mistyped, Err(JobError::Request(error)) if error.code() == "wrong_type"));
        let unknown = cluster.job::<u64>(&"0".repeat(32)).status().await;
        assert_eq!(unknown.unwrap_err().code(), "job_not_found");
    };
    working(worker, test).await;
}

#[tokio::test]
async fn hopeless_jobs_are_dead_lettered_at_once_and_an_unknown_one_is_retried() {
    let (_dir, _broker, _, cluster) = start().await;
    let queue = cluster.message_queue("q");
    let result = queue.job::<usize, String>("result");
    let worker = queue
        .worker()
        .job(&result, |_, bytes| async move { Ok("x".repeat(bytes - 2)) });
    let test = async {
        let largest = result.send(&(1 << 20)).await.unwrap();
        assert_eq!(largest.result().await.unwrap().len(), (1 << 20) - 2);
        for (name, arguments, error) in [
            ("result", json!((1 << 20) + 1), "payload_too_large"),
            ("result", json!("text"), "invalid arguments"),
        ] {
            let handle = queue.job::<Value, Value>(name).send(&arguments).await.unwrap();
            let job = unsuccessful(&handle).await;
            assert_eq!((job.state, job.attempts), (JobState::Failed, 1));
            assert!(job.error.as_ref().unwrap().starts_with(error), "{job:?}");
        }
        let newer = queue.job::<(), ()>("newer").send(&()).await.unwrap();
        while newer.status().await.unwrap().attempts < 2 {
            sleep(Duration::from_millis(50)).await;
        }
        assert_eq!(
            newer.status().await.unwrap().error.unwrap(),
            r#"unknown job "newer""#
        );
    };
    working(worker, test).await;
}

#[tokio::test]
async fn hopeless_job_backs_off_in_a_queue_without_a_dead_letter_queue() {
    let (_dir, _broker, client, cluster) = start().await;
    let mut settings = QueueSettings::default();
    settings.name = Some("q".into());
    client.declare_message_queue(&settings).await.unwrap();
    let queue = cluster.message_queue("q");
    let job = queue.job::<(), ()>("hopeless");
    let (started, mut starts) = mpsc::unbounded_channel();
    let worker = queue.worker().job(&job, move |_, ()| {
        started.send(Instant::now()).unwrap();
        async { Err(Failure::DeadLetter("hopeless".into())) }
    });
    let test = async {
        job.send(&()).await.unwrap();
        let (first, second) = (starts.recv().await.unwrap(), starts.recv().await.unwrap());
        assert!(second - first >= Duration::from_millis(500));
    };
    working(worker, test).await;
}

#[tokio::test]
async fn next_attempt_reads_the_last_progress_even_after_a_panic() {
    let (_dir, _broker, client, cluster) = start().await;
    // An existing queue keeps its settings.
    let mut settings = QueueSettings::default();
    settings.name = Some("q".to_owned());
    client.declare_message_queue(&settings).await.unwrap();
    let queue = cluster.message_queue("q");
    let count = queue.job::<(), u64>("count");
    let worker = queue.worker().job(&count, |job, ()| async move {
        let first = job.last_progress()?.unwrap_or(0);
        for n in first + 1..=first + 100 {
            job.progress(&n)?;
            tokio::task::yield_now().await;
        }
        match job.message().attempt() {
            1 => Err("boom".into()),
            2 => panic!("the handler's panic is part of this test"),
            _ => Ok(first),
        }
    });
    let test = async { assert_eq!(count.send(&()).await.unwrap().result().await.unwrap(), 200) };
    working(worker, test).await;
    assert!(
        client
            .message_queue("q")
            .describe()
            .await
            .unwrap()
            .redrive
            .is_none()
    );
}

#[tokio::test]
async fn running_job_is_cancelled_at_its_next_progress_or_renewal() {
    let (_dir, _broker, _, cluster) = start().await;
    for (name, lease_seconds) in [("progress", 3600), ("renewal", 3)] {
        let queue = cluster.message_queue(name);
        let (hang, resume) = (queue.job::<(), ()>("hang"), Arc::new(Notify::new()));
        let (started, mut handlers) = mpsc::unbounded_channel();
        let resumed = Arc::clone(&resume);
        let worker = queue.worker().lease(Duration::from_secs(lease_seconds));
        let worker = worker.job(&hang, move |job, ()| {
            let (started, resumed) = (started.clone(), Arc::clone(&resumed));
            async move {
                let (_alive, dropped) = oneshot::channel::<()>();
                started.send(dropped)?;
                resumed.notified().await;
                job.progress(&1)?;
                pending().await
            }
        });
        let test = async {
            let handle = hang.send(&()).await.unwrap();
            let dropped = handlers.recv().await.unwrap();
            assert!(handle.cancel().await.unwrap());
            if name == "progress" {
                resume.notify_one();
            }
            dropped.await.unwrap_err();
            assert_eq!(unsuccessful(&handle).await.state, JobState::Cancelled);
        };
        working(worker, test).await;
    }
}

#[tokio::test]
async fn job_adds_pages_twice_and_the_join_reads_each_result_once() {
    const COUNT: u64 = 1_050;
    let (_dir, _broker, _, cluster) = start().await;
    let queue = cluster.message_queue("q");
    let (plan, double) = (queue.job::<(), ()>("plan"), queue.job::<Number, u64>("double"));
    let join = queue.job::<(), Vec<u64>>("join");
    let never = cluster.message_queue("other").job::<(), ()>("never");
    let flow = cluster
        .workflow()
        .key("k")
        .step(Step::new("plan", [plan.call(&())]))
        .step(Step::new("double", []).after("plan"))
        .step(Step::new("join", [join.call(&())]).after("double"))
        .step(
            Step::new("alert", [never.call(&())])
                .after("join")
                .when(When::Failed),
        );
    let handle = flow.clone().start().await.unwrap();
    let again = flow.start().await.unwrap();
    assert_eq!(
        (again.id(), again.is_duplicate(), handle.is_duplicate()),
        (handle.id(), true, false)
    );

    let worker = queue.worker().concurrency(50);
    let worker = worker.job(&double, |_, Number { n }| async move { Ok(n * 2) });
    let worker = worker.job(&join, |job, ()| async move { Ok(job.results("double").await?) });
    let worker = worker.job(&plan, move |job, ()| {
        let calls = Vec::from_iter((0..COUNT).map(|n| (n, double.call(&Number { n }))));
        async move {
            match job.add("double", calls).await? {
                0 => Ok(()),
                _ => Err(Failure::RetryAfter(Duration::ZERO)),
            }
        }
    });
    let test = async {
        let ended = handle.wait().await.unwrap();
        assert_eq!(
            (ended.state, ended.steps[3].state),
            (WorkflowState::Succeeded, StepState::Skipped)
        );
        let expected = Vec::from_iter((0..COUNT).map(|n| n * 2));
        assert_eq!(handle.results::<Vec<u64>>("join").await.unwrap(), [expected]);
        assert!(!handle.cancel().await.unwrap());
    };
    working_within(5 * WAIT_MAX, worker, test).await;
}

#[tokio::test]
async fn mistakes_need_no_broker() {
    let cluster = Cluster::new([Client::new("127.0.0.1:1").unwrap()]).unwrap();
    let (queue, lanes) = (cluster.message_queue("q"), cluster.lane_queue("q"));
    let (job, nothing) = (queue.job::<(), ()>("a"), |_, ()| async { Ok(()) });
    for worker in [
        queue.worker().job(&job, nothing).job(&job, nothing),
        cluster.message_queue("other").worker().job(&job, nothing),
        lanes.worker().job(&job, nothing),
    ] {
        assert_eq!(
            worker.run(pending()).await.unwrap_err().code(),
            "invalid_argument"
        );
    }
    let step = Step::new("a", [lanes.job::<(), ()>("a").call(&())]);
    let started = cluster.workflow().step(step).start().await;
    assert_eq!(started.unwrap_err().code(), "invalid_argument");

    let (message, _) = queue.test_message(job.message(&()).unwrap());
    assert_eq!(message.body(), "{}");
    let job = Job::from(message);
    job.progress(&7).unwrap();
    assert_eq!((job.id(), job.last_progress().unwrap()), (None, Some(7)));
}

#[tokio::test]
async fn ctl_shows_waits_for_and_cancels_a_job() {
    let (ctl, cluster) = start_with_ctl();
    let queue = cluster.message_queue("q");
    let echo = queue.job::<String, String>("echo");
    let cancelled = echo.send(&String::new()).await.unwrap();
    let id = cancelled.id();
    assert!(
        ctl.run(5, &format!("job wait {id} --max-wait 1s --json"), "")
            .contains("unfinished")
    );
    assert_eq!(ctl.json(&format!("job cancel {id}"))["state"], "cancelled");
    assert!(ctl.run(4, &format!("job wait {id}"), "").contains("cancelled"));
    assert!(ctl.run(1, "job get 17 --json", "").contains("job_not_found"));

    let text = "a\u{9b}2J\u{202e}b".to_owned();
    let handle = echo.send(&text).await.unwrap();
    let wait = format!("job wait {}", handle.id());
    let mut waiting = ctl.command(&wait);
    let waiting = tokio::task::spawn_blocking(move || waiting.output().unwrap());
    let worker = queue.worker().job(&echo, |_, text| async { Ok(text) });
    let test = async {
        let output = waiting.await.unwrap();
        assert!(output.status.success(), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stdout).contains("\"a\u{fffd}2J\u{fffd}b\""));
    };
    working(worker, test).await;
    assert_eq!(ctl.json(&wait)["result"], text);
    assert!(!ctl.ok(&format!("{wait} --json")).contains('\u{9b}'));
    assert!(
        ctl.run(1, &format!("job cancel {}", handle.id()), "")
            .contains("job_ended")
    );
}

#[tokio::test]
async fn ctl_finds_and_cancels_a_parked_workflow() {
    let (ctl, cluster) = start_with_ctl();
    let queue = cluster.message_queue("q");
    let reject = queue.job::<(), ()>("reject");
    let flow = cluster.workflow().key("k").on_failure(OnFailure::Park);
    let handle = flow
        .step(Step::new("a", [reject.call(&())]))
        .start()
        .await
        .unwrap();
    let id = handle.id();
    ctl.run(5, &format!("workflow wait {id} --max-wait 0"), "");
    let worker = queue.worker().job(&reject, |_, ()| async {
        Err(Failure::DeadLetter("no stock".to_owned()))
    });
    working(worker, async {
        assert_eq!(handle.wait().await.unwrap().state, WorkflowState::Parked)
    })
    .await;

    assert!(ctl.run(4, &format!("workflow wait {id}"), "").contains("parked"));
    assert!(ctl.ok("workflow list --state parked").contains(id));
    assert_eq!(ctl.json("workflow list --state running")["workflows"], json!([]));
    assert!(
        ctl.ok(&format!("workflow jobs {id} a --state failed"))
            .contains("no stock")
    );
    assert_eq!(
        ctl.json(&format!("workflow get {id}"))["steps"][0]["counts"]["failed"],
        1
    );
    assert!(ctl.ok(&format!("workflow cancel {id}")).contains("cancelled"));

    let empty = cluster.workflow().step(Step::new("a", [])).start().await.unwrap();
    assert_eq!(
        ctl.json(&format!("workflow wait {}", empty.id()))["state"],
        "succeeded"
    );
    let page = ctl.json("workflow list --limit 1");
    let next = format!("workflow list --cursor {}", page["nextCursor"].as_str().unwrap());
    assert_eq!(ctl.json(&next)["workflows"][0]["id"], id);
}

#[tokio::test]
async fn unreadable_result_fails_only_its_own_job() {
    let (_dir, _broker, _, cluster) = start().await;
    let queue = cluster.message_queue("q");
    let job = queue.job::<String, Value>("keyed").max_attempts(1);
    let refused = job.send(&"$serde_json::private::X".to_owned()).await.unwrap();
    let healthy = job.send(&"plain".to_owned()).await.unwrap();
    let together = Arc::new(Barrier::new(2));
    let worker = queue.worker().concurrency(2).job(&job, move |_, key: String| {
        let together = Arc::clone(&together);
        async move {
            together.wait().await;
            Ok(json!({key: 1}))
        }
    });
    working(worker, async {
        assert_eq!(healthy.result().await.unwrap(), json!({"plain": 1}));
        let error = refused.result().await.unwrap_err().to_string();
        assert!(error.contains("the broker refused the result"), "{error}");
    })
    .await;
}
