//! A job's memos, output and followers in `laneway-client`, against a real node.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt};
use laneway_client::wire::workflows::{JobEvent, JobEventKind, JobState};
use laneway_client::{Client, Cluster, Failure, Job, JobHandle, NewMessage};
use serde_json::json;

use crate::broker::WAIT_MAX;
use crate::library_named_jobs::{start, working};
use crate::proxy::{Action, Proxy};

async fn events(handle: &JobHandle<()>, after: Option<&str>) -> Vec<JobEvent> {
    handle.follow(after).try_collect().await.unwrap()
}

/// What a reader shows at the end.
fn text_of(events: &[JobEvent]) -> String {
    let last_run = events.rsplit(|event| event.kind == JobEventKind::Start).next();
    let values = last_run.unwrap().iter().filter_map(|event| event.value.as_ref());
    values
        .map(|json| serde_json::from_str::<String>(json.get()).unwrap())
        .collect()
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
    assert_eq!(events.iter().filter(|event| event.repeated).count(), 4);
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
    let queue = Cluster::new([Client::new("127.0.0.1:1").unwrap()])
        .unwrap()
        .message_queue("q");
    let (message, recording) = queue.test_message(NewMessage::json(&()).unwrap());
    let job = Job::from(message);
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
    for number in 0..998 {
        job.memo(&number.to_string(), parse("0")).await.unwrap();
    }
    let beyond = job.memo("more", parse("0")).await;
    assert!(matches!(beyond, Err(Failure::DeadLetter(text)) if text.contains("limit of 1000")));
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
