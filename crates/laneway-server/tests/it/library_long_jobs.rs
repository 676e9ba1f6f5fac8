//! A job's memos, output and followers in `laneway-client`, against a real node.

use std::future::pending;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt};
use laneway_client::wire::workflows::{JobEvent, JobEventKind, JobState};
use laneway_client::{Client, Cluster, Failure, Job, JobHandle, NewMessage, Queue, Recording};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::sync::{Notify, oneshot};

use crate::broker::WAIT_MAX;
use crate::library_named_jobs::{failed, start, working};
use crate::proxy::{Action, Proxy};

pub(crate) async fn events(handle: &JobHandle<()>, after: Option<&str>) -> Vec<JobEvent> {
    handle.follow(after).try_collect().await.unwrap()
}

/// What a reader shows at the end.
pub(crate) fn text_of(events: &[JobEvent]) -> String {
    let last_run = events.rsplit(|event| event.kind == JobEventKind::Start).next();
    let values = last_run.unwrap().iter().filter_map(|event| event.value.as_ref());
    values
        .map(|json| serde_json::from_str::<String>(json.get()).unwrap())
        .collect()
}

pub(crate) fn test_job() -> (Queue, Job, Recording) {
    let cluster = Cluster::new([Client::new("127.0.0.1:1").unwrap()]).unwrap();
    let queue = cluster.message_queue("q");
    let (message, recording) = queue.test_message(NewMessage::json(&()).unwrap());
    (queue, Job::from(message), recording)
}

/// Runs one job with a worker that uses `url`, and returns its events.
async fn run<F>(
    url: &str,
    reader: &Cluster,
    handler: impl Fn(Job) -> F + Send + Sync + 'static,
) -> Vec<JobEvent>
where
    F: Future<Output = Result<(), Failure>> + Send + 'static,
{
    let cluster = Cluster::new([Client::new(url).unwrap()]).unwrap();
    let queue = cluster.with_request_timeout(WAIT_MAX).message_queue("q");
    let job = queue.job::<(), ()>("run").max_attempts(3);
    let handle = reader.job(job.send(&()).await.unwrap().id());
    let worker = queue.worker().job(&job, move |job, ()| handler(job));
    working(worker, async { drop(handle.result().await) }).await;
    let all = events(&handle, None).await;
    let rest = events(&handle, Some(&all[0].id)).await;
    assert!(
        rest.iter()
            .map(|event| event.kind)
            .eq(all[1..].iter().map(|event| event.kind))
    );
    assert!(events(&handle, Some(&all.last().unwrap().id)).await.is_empty());
    all
}

#[tokio::test]
async fn stored_calls_are_skipped_and_their_output_comes_again() {
    let (_dir, broker, _, cluster) = start().await;
    let calls = Arc::new(Mutex::new(Vec::new()));
    let noted = Arc::clone(&calls);
    let handler = move |job: Job| {
        let calls = Arc::clone(&noted);
        async move {
            let fail_in = |attempt| match job.message().attempt() == attempt {
                true => Err(Failure::RetryAfter(Duration::ZERO)),
                false => Ok(()),
            };
            let search = async {
                calls.lock().unwrap().push("search");
                job.emit("b").await.map(|()| 7)
            };
            let think = async {
                calls.lock().unwrap().push("think");
                job.emit("a").await?;
                assert_eq!(job.memo("search", search).await?, 7);
                job.emit("c").await?;
                fail_in(1)
            };
            job.emit("<").await?;
            job.memo("think", think).await?;
            fail_in(2)?;
            job.emit(">").await
        }
    };
    let events = run(&broker.url, &cluster, handler).await;
    assert_eq!(*calls.lock().unwrap(), ["think", "search", "think"]);
    assert_eq!(text_of(&events), "<abc>");
    // The first run repeats one value when it takes back the failed call's output.
    assert_eq!(events.iter().filter(|event| event.repeated).count(), 5);
    assert_eq!(events.last().unwrap().state, Some(JobState::Succeeded));
}

#[tokio::test]
async fn output_shares_requests_and_is_stored_before_a_transaction() {
    let (_dir, broker, _, cluster) = start().await;
    let proxy = Proxy::start(&broker.url, |_| ()).await;
    let words = || (0..3_000).map(|number| format!("{number:1000}"));
    let handler = move |job: Job| async move {
        for word in words() {
            job.emit(&word).await?;
        }
        Ok(job.message().transaction().commit().await?)
    };
    let events = run(&proxy.url, &cluster, handler).await;
    assert!(text_of(&events) == words().collect::<String>());
    let requests = proxy.requests.lock();
    let count = |route| requests.iter().filter(|(path, _)| path.ends_with(route)).count();
    assert!(count("/append") < 1_000 && count("/memos") == 0);
}

#[tokio::test]
async fn refused_output_fails_the_job_with_its_reason() {
    let (_dir, broker, _, cluster) = start().await;
    let emit = |job: Job| async move { job.emit("a").await };
    let proxy = Proxy::start(&broker.url, |_| ()).await;
    let error = json!({"code": "payload_too_large", "message": "at most 64 MiB", "retryable": false});
    let refusal = json!({"results": [{"receipt": "", "ok": false, "error": error}]}).to_string();
    proxy.set_rule(move |text, _| match text.contains("\"output\"") {
        true => Action::Respond(200, refusal.clone()),
        false => Action::Forward,
    });
    let [_start, end] = &run(&proxy.url, &cluster, emit).await[..] else {
        panic!("it was retried")
    };
    assert!(end.error.as_ref().unwrap().contains("at most 64 MiB"), "{end:?}");

    let mut missing = cluster
        .job::<()>("00000000-0000-4000-8000-000000000000")
        .follow(None);
    assert_eq!(missing.next().await.unwrap().unwrap_err().code(), "job_not_found");
}

#[tokio::test]
async fn a_key_is_used_once_unless_its_call_failed() {
    let (_, job, recording) = test_job();
    let parse = |text: &'static str| async move { text.parse::<u32>() };
    recording.set_memo("known", json!(1));
    assert_eq!(job.memo("known", parse("x")).await, Ok(1));
    assert!(job.memo("new", parse("x")).await.is_err());
    assert_eq!(job.memo("new", parse("2")).await, Ok(2));
    let again = job.memo("new", parse("3")).await;
    assert!(matches!(again, Err(Failure::Error(text)) if text.contains("already used")));
    job.emit(&[3]).await.unwrap();
    assert_eq!(
        (&recording.memos()["new"], recording.emitted()),
        (&json!(2), vec![json!([3])])
    );
    for number in 0..9_998 {
        job.memo(&number.to_string(), parse("0")).await.unwrap();
    }
    let beyond = job.memo("more", parse("0")).await;
    assert!(matches!(beyond, Err(Failure::DeadLetter(text)) if text.contains("limit of 10000")));
}

#[tokio::test]
async fn follower_outlasts_the_404_pages_of_a_proxy_that_reloads() {
    let (_dir, broker, _, cluster) = start().await;
    let job = cluster.message_queue("q").job::<(), ()>("run");
    let sent = job.send(&()).await.unwrap();
    let proxy = Proxy::start(&broker.url, |_| ()).await;
    let behind_proxy = Cluster::new([Client::new(&proxy.url).unwrap()]).unwrap();
    let handle = behind_proxy.job(sent.id());
    handle.cancel().await.unwrap();
    let mut pages = std::iter::repeat_n(Action::Respond(404, String::new()), 3);
    proxy.set_rule(move |_, _| pages.next().unwrap_or(Action::Forward));
    let all = events(&handle, None).await;
    assert_eq!(all.last().unwrap().state, Some(JobState::Cancelled));
}

#[tokio::test]
async fn a_failed_or_dropped_call_has_its_output_taken_back_and_its_keys_freed() {
    async fn handler(job: Job) -> Result<(), Failure> {
        let (searches, has_begun) = (AtomicU32::new(0), Notify::new());
        let stream = async |end: &str| {
            let search = async {
                searches.fetch_add(1, SeqCst);
                job.emit("The ").await
            };
            job.memo("search", search).await?;
            job.emit("sky ").await?;
            match end {
                "breaks" => Err("the stream broke".into()),
                "hangs" => {
                    has_begun.notify_one();
                    pending().await
                }
                _ => job.emit(end).await,
            }
        };
        job.emit("> ").await?;
        assert!(job.memo("answer", stream("breaks")).await.is_err());
        tokio::select! {
            _ = job.memo("answer", stream("hangs")) => panic!("it has ended"),
            () = has_begun.notified() => {}
        }
        job.memo("answer", stream("is blue.")).await?;
        assert_eq!(searches.load(SeqCst), 1);
        Ok(())
    }
    let (_dir, broker, _, cluster) = start().await;
    let events = run(&broker.url, &cluster, handler).await;
    assert_eq!(text_of(&events), "> The sky is blue.");
    assert!(events.iter().all(|event| event.attempt <= Some(1)));

    let (_, job, recording) = test_job();
    handler(job).await.unwrap();
    assert_eq!(recording.emitted(), ["> ", "The ", "sky ", "is blue."]);
}

#[tokio::test]
async fn a_call_that_is_dropped_during_its_commit_is_not_repeated() {
    let (_dir, broker, _, cluster) = start().await;
    let handler = |job: Job| async move {
        let (returned, has_returned) = oneshot::channel();
        tokio::select! {
            biased;
            _ = job.memo("pay", async { returned.send(()).map(|()| 1).map_err(|()| "unheard") }) => panic!("it was not dropped"),
            _ = has_returned => {}
        }
        assert_eq!(job.memo("pay", async { Ok::<_, Failure>(2) }).await?, 1);
        job.emit(&job.message().attempt().to_string()).await
    };
    assert_eq!(text_of(&run(&broker.url, &cluster, handler).await), "1");
}

#[tokio::test]
async fn a_failing_run_stores_the_call_of_a_spawned_task() {
    let (_dir, broker, _, cluster) = start().await;
    let calls = Arc::new(AtomicU32::new(0));
    let counted = Arc::clone(&calls);
    let handler = move |job: Job| {
        let (calls, clone) = (Arc::clone(&counted), job.clone());
        // The slow call ends only after the handler's own code has.
        let ((begun, has_begun), (alive, has_ended)) = (oneshot::channel(), oneshot::channel::<()>());
        let slow = async move {
            calls.fetch_add(1, SeqCst);
            begun.send(()).unwrap();
            Ok::<_, Failure>(has_ended.await.is_err())
        };
        async move {
            let task = tokio::spawn(async move { clone.memo("slow", slow).await });
            if job.message().attempt() == 1 {
                has_begun.await?;
                drop(alive);
                return Err(Failure::RetryAfter(Duration::ZERO));
            }
            drop(alive);
            task.await?.map(drop)
        }
    };
    let events = run(&broker.url, &cluster, handler).await;
    assert_eq!(events.last().unwrap().state, Some(JobState::Succeeded));
    assert_eq!(calls.load(SeqCst), 1);
}

#[tokio::test]
async fn output_of_a_spawned_task_belongs_to_the_only_running_memo() {
    async fn in_task(job: &Job) -> Result<(), Failure> {
        let job = job.clone();
        tokio::spawn(async move { job.emit("b").await }).await?
    }
    let (_dir, broker, _, cluster) = start().await;
    let retried = |job: Job| async move {
        job.emit("a").await?;
        job.memo("outer", job.memo("inner", in_task(&job))).await?;
        match job.message().attempt() {
            1 => Err(Failure::RetryAfter(Duration::ZERO)),
            _ => job.emit("c").await,
        }
    };
    assert_eq!(text_of(&run(&broker.url, &cluster, retried).await), "abc");

    let side_by_side = |job: Job| async move {
        let (x, y) = tokio::join!(job.memo("x", in_task(&job)), job.memo("y", in_task(&job)));
        x.and(y)
    };
    let events = run(&broker.url, &cluster, side_by_side).await;
    let error = events.last().unwrap().error.as_ref();
    assert!(error.unwrap().contains("call memo in that task"), "{events:?}");
}

#[tokio::test]
async fn a_value_that_cannot_be_stored_or_read_back_fails_the_job_once() {
    #[derive(Serialize, Deserialize)]
    struct Receipt {
        #[serde(rename(serialize = "sum"))]
        total: f64,
    }
    let (_dir, _broker, client, cluster) = start().await;
    let queue = cluster.message_queue("q");
    let job = queue.job::<bool, ()>("pay");
    let worker = queue.worker().job(&job, |job, is_json| async move {
        let total = if is_json { 1.0 } else { f64::NAN };
        drop(
            job.memo("charge", async { Ok::<_, Failure>(Receipt { total }) })
                .await,
        );
        Ok(())
    });
    working(worker, async {
        for (is_json, problem) in [
            (true, "cannot be read back: missing field"),
            (false, "is not JSON"),
        ] {
            let job = failed(&job.send(&is_json).await.unwrap()).await;
            let error = job.error.unwrap();
            assert!(error.contains(&format!("memo \"charge\" {problem}")), "{error}");
            let stored = client.job_memos(&job.id, None).await.unwrap().memos;
            assert_eq!((job.attempts, stored.len()), (1, usize::from(is_json)));
        }
    })
    .await;
}

#[tokio::test]
async fn output_that_the_broker_cannot_read_fails_only_its_own_job() {
    let (_dir, _broker, _, cluster) = start().await;
    let queue = cluster.message_queue("q");
    let job = queue.job::<String, ()>("emit").max_attempts(2);
    let bad = job.send(&"$serde_json::private::x".to_owned()).await.unwrap();
    let good = job.send(&"key".to_owned()).await.unwrap();
    let together = Arc::new(tokio::sync::Barrier::new(2));
    let worker = queue.worker().concurrency(2).job(&job, move |job, key| {
        let together = Arc::clone(&together);
        async move {
            together.wait().await;
            job.emit(&json!({key: 1})).await
        }
    });
    working(worker, async {
        good.result().await.unwrap();
        assert_eq!(failed(&bad).await.attempts, 1);
    })
    .await;
}
