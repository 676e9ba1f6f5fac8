//! Waits, children and costs in `laneway-client`, against a real node and in its test mode.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use futures_util::StreamExt;
use laneway_client::wire::queues::{OnDuplicate, QueueSettings};
use laneway_client::wire::workflows::{JobEventKind, JobState};
use laneway_client::{Client, Cluster, Failure, Job, JobError, JobHandle, NewMessage};
use laneway_node::FeatureLevel;
use laneway_rig::cases;
use serde_json::{from_value, json};
use tokio::sync::Notify;

use crate::broker::{Broker, temp_dir, until};
use crate::library_long_jobs::{events, test_job, text_of};
use crate::library_named_jobs::{failed, start, working};
use crate::proxy::{Action, Proxy};

const HOUR: Duration = Duration::from_secs(3600);

async fn until_it_waits_for<R>(handle: &JobHandle<R>, keys: &[&str]) {
    until(async || {
        let waits = handle.status().await.unwrap().waits;
        let mut found = Vec::from_iter(waits.iter().map(|wait| wait.key.as_str()));
        found.sort_unstable();
        found == keys
    })
    .await;
}

#[tokio::test]
async fn each_wait_takes_its_first_value_and_a_follower_gets_the_text_once() {
    let (_dir, _broker, _, cluster) = start().await;
    let queue = cluster.message_queue("q");
    let job = queue.job::<(), ()>("publish").max_attempts(1);
    let handle = job.send(&()).await.unwrap();
    let worker = queue.worker().job(&job, |job, ()| async move {
        job.memo("draft", job.emit("a")).await?;
        for name in ["editor", "lawyer"] {
            job.emit(&job.wait_for::<String>(name, HOUR).await?).await?;
        }
        job.sleep("nap", Duration::from_secs(1)).await?;
        assert_eq!(job.wait_for::<bool>("nobody", Duration::ZERO).await?, None);
        job.wait_for::<()>("last", None).await.map(drop)
    });
    working(worker, async {
        let mut follower = handle.follow(None);
        let mut seen = Vec::new();
        let wait = loop {
            match follower.next().await.unwrap().unwrap() {
                event if event.kind == JobEventKind::Wait => break event,
                event => seen.push(event),
            }
        };
        assert_eq!(wait.waits[0].key, "editor");
        assert!(handle.wake_named("editor", "b").await.unwrap());
        assert!(!handle.wake_named("editor", "twice").await.unwrap());
        until_it_waits_for(&handle, &["lawyer"]).await;
        assert!(handle.wake_named("lawyer", "c").await.unwrap());
        until_it_waits_for(&handle, &["last"]).await;
        assert!(!handle.wake_named("nobody", &true).await.unwrap());
        assert!(handle.wake_named("last", &()).await.unwrap());
        seen.extend(follower.map(Result::unwrap).collect::<Vec<_>>().await);
        assert_eq!(text_of(&seen), "abc");
        assert_eq!(seen.iter().filter(|event| event.value.is_some()).count(), 3);
        assert_eq!(seen.last().unwrap().state, Some(JobState::Succeeded));
    })
    .await;
}

#[tokio::test]
async fn try_join_finishes_its_memo_and_sleeps_on_all_its_waits() {
    let (_dir, _broker, _, cluster) = start().await;
    let queue = cluster.message_queue("q");
    let (job, child) = (queue.job::<(), u32>("sum"), queue.job::<u32, u32>("echo"));
    let handle = job.send(&()).await.unwrap();
    let (calls, child_ran) = (Arc::new(AtomicU32::new(0)), Arc::new(Notify::new()));
    let (counted, ran) = (Arc::clone(&calls), Arc::clone(&child_ran));
    let worker = queue.worker().concurrency(2).job(&child, move |_, number| {
        ran.notify_one();
        async move { Ok(number) }
    });
    let worker = worker.job(&job, move |job, ()| {
        let (calls, child_ran, call) = (Arc::clone(&counted), Arc::clone(&child_ran), child.call(&8));
        async move {
            let slow = async {
                calls.fetch_add(1, SeqCst);
                child_ran.notified().await;
                Ok::<_, Failure>(4)
            };
            let (a, b, c, d) = tokio::try_join!(
                job.wait_for::<u32>("a", None),
                job.wait_for::<u32>("b", HOUR),
                job.memo::<u32, _>("c", slow),
                job.child::<u32>("d", call),
            )?;
            Ok(a.unwrap() + b.unwrap() + c + d)
        }
    });
    working(worker, async {
        until_it_waits_for(&handle, &["a", "b"]).await;
        handle.wake_named("b", &2).await.unwrap();
        until_it_waits_for(&handle, &["a"]).await;
        handle.wake_named("a", &1).await.unwrap();
        assert_eq!(handle.result().await.unwrap(), 15);
    })
    .await;
    assert_eq!(calls.load(SeqCst), 1);
}

#[tokio::test]
async fn neither_a_handler_nor_a_middleware_can_ignore_a_suspension() {
    let (_dir, _broker, _, cluster) = start().await;
    let cluster = cluster.around_handlers(|message, next| async move { next.run(message).await.or(Ok(())) });
    let queue = cluster.message_queue("q");
    let job = queue.job::<(), bool>("pay");
    let handle = job.send(&()).await.unwrap();
    let payments = Arc::new(AtomicU32::new(0));
    let counted = Arc::clone(&payments);
    let worker = queue.worker().job(&job, move |job, ()| {
        let payments = Arc::clone(&counted);
        async move {
            let approval = job.wait_for::<bool>("approval", None).await;
            let pay = async { Ok::<_, Failure>(payments.fetch_add(1, SeqCst)) };
            drop(job.memo("pay", pay).await);
            if approval.is_err() {
                drop(job.message().transaction().commit().await);
            }
            Ok(approval.is_ok())
        }
    });
    working(worker, async {
        until_it_waits_for(&handle, &["approval"]).await;
        assert_eq!(payments.load(SeqCst), 0);
        handle.wake_named("approval", &true).await.unwrap();
        assert!(handle.result().await.unwrap());
        assert!(!handle.wake_named("approval", &false).await.unwrap());
    })
    .await;
    assert_eq!(payments.load(SeqCst), 1);
}

#[tokio::test]
async fn one_handler_runs_a_parent_twice_and_each_of_its_children_once() {
    let children: u32 = cases(30, 1_100);
    let (_dir, _broker, _, cluster) = start().await;
    let queue = cluster.message_queue("q");
    let (parent, double) = (queue.job::<(), ()>("parent"), queue.job::<u32, u32>("double"));
    let handle = parent.send(&()).await.unwrap();
    let runs = Arc::new([AtomicU32::new(0), AtomicU32::new(0)]);
    let (of_parent, of_children) = (Arc::clone(&runs), Arc::clone(&runs));
    let worker = queue.worker().job(&double, move |_, number| {
        of_children[1].fetch_add(1, SeqCst);
        let refusal = Failure::DeadLetter("zero".to_owned());
        async move { (number > 0).then_some(2 * number).ok_or(refusal) }
    });
    let worker = worker.job(&parent, move |job, ()| {
        of_parent[0].fetch_add(1, SeqCst);
        let calls = Vec::from_iter((0..children).map(|number| double.call(&number)));
        async move {
            assert!(job.children::<u32>("none", []).await?.is_empty());
            let mut results = job.children_with_errors::<u32>("all", calls).await?.into_iter();
            let first = results.next().unwrap().unwrap_err();
            assert!(matches!(first, JobError::Unsuccessful(job) if job.error.as_deref() == Some("zero")));
            assert!(
                results
                    .map(Result::unwrap)
                    .eq((1..children).map(|number| 2 * number))
            );
            Ok(())
        }
    });
    working(worker, async { handle.result().await.unwrap() }).await;
    assert_eq!([runs[0].load(SeqCst), runs[1].load(SeqCst)], [2, children]);
}

#[tokio::test]
async fn a_parent_sleeps_without_an_attempt_while_its_children_are_refused() {
    let (_dir, broker, _, _) = start().await;
    let proxy = Proxy::start(&broker.url, |_| ()).await;
    let error = json!({"error": "full", "code": "limit_reached"});
    let mut refusal = Some(Action::Respond(429, error.to_string()));
    proxy.set_rule(move |text, _| {
        refusal
            .take_if(|_| text.contains("\"count\""))
            .unwrap_or(Action::Forward)
    });
    let queue = Cluster::new([Client::new(&proxy.url).unwrap()])
        .unwrap()
        .message_queue("q");
    let (parent, child) = (
        queue.job::<(), u32>("parent").max_attempts(1),
        queue.job::<(), ()>("child"),
    );
    let handle = parent.send(&()).await.unwrap();
    let worker = queue.worker().job(&child, |_, ()| async { Ok(()) });
    let worker = worker.job(&parent, move |job, ()| {
        let call = child.call(&());
        async move { job.child::<()>("one", call).await.map(|()| job.sleeps()) }
    });
    working(worker, async { assert_eq!(handle.result().await.unwrap(), 2) }).await;
}

#[tokio::test]
async fn a_fifo_job_that_waits_fails_once() {
    let (_dir, _broker, _, cluster) = start().await;
    let queue = cluster.message_queue("q");
    let settings: QueueSettings = from_value(json!({"type": "fifo"})).unwrap();
    queue.create_for_jobs(&settings).await.unwrap();
    let job = queue.job::<(), ()>("wait");
    let options = |message: NewMessage| message.lane("g").dedup_id("1");
    let handle = job.send_with(&(), options).await.unwrap();
    let wait = |job: Job, ()| async move { job.sleep("nap", HOUR).await };
    working(queue.worker().job(&job, wait), async {
        let job = failed(&handle).await;
        assert!(
            job.attempts == 1 && job.error.as_ref().unwrap().contains("use a standard queue"),
            "{job:?}"
        );
    })
    .await;
    assert_eq!(events(&handle, None).await.len(), 2);
}

#[tokio::test]
async fn charges_travel_with_each_outcome_and_a_retry_pauses_its_tenant() {
    let (_dir, _broker, _, cluster) = start().await;
    let queue = cluster.message_queue("q");
    let settings: QueueSettings = from_value(json!({"fairGroups": true})).unwrap();
    queue.create_for_jobs(&settings).await.unwrap();
    let job = queue.job::<String, ()>("ask");
    let send = async |end: &str| {
        let options = |message: NewMessage| message.cost(50).lane(end);
        job.send_with(&end.to_owned(), options).await.unwrap()
    };
    let handles = [
        send("ack").await,
        send("wait").await,
        send("dead").await,
        send("pause").await,
    ];
    let worker = queue.worker().job(&job, |job, end| async move {
        job.charge(3);
        job.charge(4);
        match end.as_str() {
            "wait" => job.sleep("nap", HOUR).await,
            "dead" => Err(Failure::DeadLetter("no".to_owned())),
            "pause" => Err(Failure::PauseAndRetry(HOUR)),
            _ => Ok(()),
        }
    });
    working(worker, async {
        for handle in &handles {
            until(async || handle.status().await.unwrap().charged == Some(7)).await;
            assert_eq!(handle.status().await.unwrap().cost, Some(50));
        }
    })
    .await;
    let held = send("pause").await;
    until(async || held.status().await.unwrap().held_by.as_deref() == Some("groupPaused")).await;
}

#[tokio::test]
async fn an_older_cluster_gets_no_reset_charge_or_pause() {
    let (dir, floor) = (temp_dir(), FeatureLevel::FLOOR.to_string());
    let broker = Broker::start_with(&dir.path().join("data"), &[("LANEWAY_FEATURE_LEVEL_MAX", &floor)]);
    let cluster = Cluster::new([Client::new(&broker.url).unwrap()]).unwrap();
    let queue = cluster.message_queue("q");
    let job = queue.job::<(), u32>("ask");
    let handle = job.send(&()).await.unwrap();
    let worker = queue.worker().job(&job, |job, ()| async move {
        job.charge(7);
        let broken = async {
            job.emit("a")
                .await
                .and_then(|()| Err::<(), _>("the stream broke".into()))
        };
        assert!(job.memo("answer", broken).await.is_err());
        match job.message().attempt() {
            1 => Err(Failure::PauseAndRetry(Duration::ZERO)),
            attempt => Ok(attempt),
        }
    });
    working(worker, async { assert_eq!(handle.result().await.unwrap(), 2) }).await;
    assert_eq!(handle.status().await.unwrap().charged, None);
}

#[tokio::test]
async fn a_debounced_job_runs_after_its_longest_wait() {
    let (_dir, _broker, _, cluster) = start().await;
    let job = cluster.message_queue("q").job::<(), ()>("index");
    let debounce = |message: NewMessage| {
        let message = message.unique_key("k").on_duplicate(OnDuplicate::Replace);
        message.delay(HOUR).max_wait(Duration::from_secs(1))
    };
    job.send_with(&(), debounce).await.unwrap();
    let handle = job.send_with(&(), debounce).await.unwrap();
    until(async || handle.status().await.unwrap().state == JobState::Ready).await;
}

#[tokio::test]
async fn a_recording_has_a_handlers_waits_children_and_charge() {
    let (queue, ..) = test_job();
    let read = queue.job::<u32, u32>("read");
    let handler = async |job: Job| {
        job.charge(5);
        let (approval, pages) = tokio::join!(
            job.wait_for::<bool>("approval", HOUR),
            job.children::<u32>("read", [read.call(&1), read.call(&2).cost(9)]),
        );
        let (approval, pages) = (approval?, pages?);
        job.sleep("nap", HOUR).await?;
        Ok::<_, Failure>((
            approval,
            pages,
            job.child::<Vec<u32>>("one", read.call(&3)).await?,
        ))
    };
    let (_, job, recording) = test_job();
    assert!(matches!(handler(job).await, Err(Failure::Suspended { .. })));
    assert_eq!(recording.waits(), ["approval", "read"]);
    let sent = recording.children("read").into_iter();
    assert!(
        sent.map(|job| (job.body, job.cost))
            .eq([("1".to_owned(), None), ("2".to_owned(), Some(9))])
    );

    let (_, job, recording) = test_job();
    recording.time_out("approval");
    recording.time_out("nap");
    recording.set_memo("read", json!([10, 20]));
    recording.set_memo("one", json!([30]));
    assert_eq!(handler(job).await, Ok((None, vec![10, 20], vec![30])));
    assert_eq!((recording.charged(), recording.waits().len()), (Some(5), 0));
}

#[tokio::test]
async fn a_memo_that_ignores_a_wait_stores_nothing_and_keeps_its_output() {
    let (_, job, recording) = test_job();
    let step = async {
        job.emit("a").await?;
        drop(job.wait_for::<bool>("approval", None).await);
        assert!(job.memo("pay", async { Ok::<_, Failure>(()) }).await.is_err());
        Ok::<_, Failure>(())
    };
    assert!(matches!(
        job.memo("step", step).await,
        Err(Failure::Suspended { .. })
    ));
    assert!(recording.memos().is_empty());
    assert_eq!(recording.emitted(), ["a"]);
}
