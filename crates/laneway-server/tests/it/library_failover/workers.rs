//! A worker whose requests are lost or rejected on the way.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use laneway_client::wire::workflows::JobState;
use laneway_client::{Client, Cluster};
use serde_json::json;
use tokio::sync::{Barrier, Notify, mpsc};

use super::{HOUR, ends, message, only};
use crate::broker::until;
use crate::http::Http;
use crate::library_named_jobs::{failed, start, working};
use crate::proxy::{Action, Proxy};

async fn proxied(url: &str) -> (Arc<Proxy>, Cluster) {
    let proxy = Proxy::start(url, |_| ()).await;
    let cluster = Cluster::new([Client::new(&proxy.url).unwrap()]).unwrap();
    (proxy, cluster.with_request_timeout(HOUR))
}

#[tokio::test]
async fn messages_of_a_lost_receive_come_again_before_their_lease_ends() {
    let (_dir, broker, ..) = start().await;
    Http::new(&broker.url, "")
        .expect(201, r#"POST /v1/queues {"name":"q"}"#)
        .await;
    let (proxy, cluster) = proxied(&broker.url).await;
    // From its first response on, the client knows that there is no other node.
    cluster.check_credentials().await.unwrap();
    proxy.requests.lock().clear();
    for queue in [cluster.message_queue("q"), cluster.lane_queue("lanes")] {
        queue.producer().send(message()).await.unwrap();
        // More rejections follow than the header has room for.
        let election = Action::Respond(503, r#"{"error":"","code":"no_leader"}"#.to_owned());
        let mut actions = [Action::LoseResponse].into_iter().chain(vec![election; 8]);
        proxy.set_rule(move |_, _| actions.next().unwrap_or(Action::Forward));
        let (sender, mut attempts) = mpsc::unbounded_channel();
        let handler = move |message: laneway_client::Message| {
            sender.send(message.attempt()).unwrap();
            async { Ok(()) }
        };
        let handled = async { assert!(attempts.recv().await == Some(1) || queue.is_lane_queue()) };
        ends(queue.worker().lease(HOUR).run(handler, handled))
            .await
            .unwrap();
    }
    assert_eq!(proxy.count("/livez"), 0);
}

#[tokio::test]
async fn last_attempt_runs_only_after_its_start_is_confirmed() {
    let (_dir, broker, _, direct) = start().await;
    let (proxy, cluster) = proxied(&broker.url).await;
    let job = direct.message_queue("q").job::<(), ()>("job");
    let once = job.clone().max_attempts(1).send(&()).await.unwrap();
    let worker = cluster.message_queue("q").worker().lease(HOUR);

    proxy.set_rule(only("/start", Action::Hold));
    let hasty = worker.timeout(Duration::from_millis(1));
    let hasty = hasty.shutdown_timeout(Duration::ZERO);
    working(
        hasty.job(&job, async |_, ()| Ok(())),
        until(async || proxy.count("/start") == 1),
    )
    .await;
    let record = once.status().await.unwrap();
    assert_eq!((record.state, record.attempts), (JobState::Ready, 0));

    let (proxy, cluster) = proxied(&broker.url).await;
    let mut fault = Some(Action::LoseResponse);
    proxy.set_rule(move |head, _| {
        fault
            .take_if(|_| head.contains("/start"))
            .unwrap_or(Action::Forward)
    });
    let test = async {
        once.result().await.unwrap();
        job.send(&()).await.unwrap().result().await.unwrap();
    };
    let worker = cluster.message_queue("q").worker().lease(HOUR);
    working(worker.job(&job, async |_, ()| Ok(())), Box::pin(test)).await;
    assert_eq!(proxy.count("/start"), 2);
}

#[tokio::test]
async fn results_that_are_too_large_for_a_proxy_are_split_and_one_fails_alone() {
    let (_dir, broker, _, direct) = start().await;
    let (proxy, cluster) = proxied(&broker.url).await;
    proxy.set_rule(|_, bytes| match bytes {
        ..30_000 => Action::Forward,
        _ => Action::Respond(413, "<html>".to_owned()),
    });
    let job = direct.message_queue("q").job::<usize, String>("fill");
    let large = job.send(&50_000).await.unwrap();
    let mut handles = Vec::new();
    for _ in 0..11 {
        handles.push(job.send(&20_000).await.unwrap());
    }
    let together = Arc::new(Barrier::new(12));
    let worker = cluster.message_queue("q").worker().concurrency(12).lease(HOUR);
    let worker = worker.job(&job, move |_, bytes| {
        let together = Arc::clone(&together);
        async move {
            together.wait().await;
            Ok("x".repeat(bytes))
        }
    });
    let test = async {
        for handle in handles {
            assert_eq!(handle.result().await.unwrap().len(), 20_000);
        }
        let error = large.result().await.unwrap_err().to_string();
        assert!(error.contains("payload_too_large"), "{error}");
    };
    working(worker, test).await;
}

#[tokio::test]
async fn declared_limit_holds_for_a_job_that_ended_its_workers() {
    let (_dir, broker, _, cluster) = start().await;
    let queue = cluster.message_queue("q");
    let job = queue
        .job::<(), ()>("crash")
        .backoff(Duration::ZERO, Duration::ZERO);
    let handle = job.send(&()).await.unwrap();
    for _ in 0..2 {
        let receive = r#"POST /v1/queues/q/receive {"visibilityTimeout":1,"waitTime":5}"#;
        Http::new(&broker.url, "").until(200, "receipt", receive).await;
    }
    let test = async {
        assert_eq!(
            failed(&handle).await.error.unwrap(),
            "no attempts left: the job allows 2"
        );
    };
    working(queue.worker().job(&job.max_attempts(2), |_, ()| pending()), test).await;
}

#[tokio::test]
async fn last_progress_does_not_overtake_a_slow_earlier_one() {
    let (_dir, broker, _, direct) = start().await;
    let (proxy, cluster) = proxied(&broker.url).await;
    let job = direct.message_queue("q").job::<(), u64>("job");
    // The first report is slow, and the nack is slower still.
    let (mut first, mut nack) = (0..10, 0..20);
    let mut first_bytes = None;
    proxy.set_rule(move |head, bytes| {
        let is_first = head.contains("/visibility") && *first_bytes.get_or_insert(bytes) == bytes;
        let holds = is_first && first.next().is_some() || head.contains("/nack") && nack.next().is_some();
        if holds { Action::Hold } else { Action::Forward }
    });
    let worker = cluster.message_queue("q").worker().lease(HOUR);
    let worker = worker.job(&job, move |job, ()| {
        let proxy = Arc::clone(&proxy);
        async move {
            if let Some(last) = job.last_progress()? {
                return Ok(last);
            }
            job.progress(&1)?;
            while proxy.count("/visibility") == 0 {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            job.progress(&100)?;
            Err("boom".into())
        }
    });
    let test = async { assert_eq!(job.send(&()).await.unwrap().result().await.unwrap(), 100) };
    working(worker, test).await;
}

#[tokio::test]
async fn declared_limit_skips_the_workers_that_did_not_know_the_job() {
    let (_dir, broker, _, cluster) = start().await;
    let queue = cluster.message_queue("q");
    let job = queue.job::<(), ()>("new").backoff(Duration::ZERO, Duration::ZERO);
    let handle = job.send(&()).await.unwrap();
    let api = Http::new(&broker.url, "");
    for _ in 0..3 {
        let receive = r#"POST /v1/queues/q/receive {"visibilityTimeout":600,"waitTime":5}"#;
        let received = api.until(200, "receipt", receive).await;
        let nack = json!({"receipt": received["messages"][0]["receipt"], "error": "unknown job \"new\""});
        api.expect(
            200,
            &format!("POST /v1/queues/q/nack {}", json!({"receipts": [nack]})),
        )
        .await;
    }
    let worker = queue.worker().lease(HOUR);
    let worker = worker.job(&job.max_attempts(3), async |_, ()| Err("boom".into()));
    let test = async {
        let record = failed(&handle).await;
        assert_eq!((record.attempts, &*record.error.unwrap()), (6, "boom"));
    };
    working(worker, test).await;
}

#[tokio::test]
async fn only_attempt_outlasts_an_outage_that_cancels_other_jobs() {
    let (_dir, broker, _, direct) = start().await;
    let (proxy, cluster) = proxied(&broker.url).await;
    let job = direct.message_queue("q").job::<bool, ()>("job");
    job.clone().max_attempts(1).send(&true).await.unwrap();
    proxy.set_rule(only("/visibility", Action::Hold));
    let (resume, (events, mut seen)) = (Arc::new(Notify::new()), mpsc::unbounded_channel());
    let resumed = Arc::clone(&resume);
    let worker = cluster.message_queue("q").worker().concurrency(2);
    let worker = worker
        .lease(Duration::from_secs(2))
        .shutdown_timeout(Duration::ZERO);
    let worker = worker.job(&job, move |_, is_once| {
        let (resumed, events) = (Arc::clone(&resumed), events.clone());
        async move {
            if !is_once {
                return pending().await;
            }
            events.send("started")?;
            resumed.notified().await;
            Ok(events.send("returned")?)
        }
    });
    let test = async {
        assert_eq!(seen.recv().await, Some("started"));
        job.send(&false).await.unwrap();
        until(async || proxy.count("/release") > 0).await;
        resume.notify_one();
        assert_eq!(seen.recv().await, Some("returned"));
    };
    working(worker, Box::pin(test)).await;
}

#[tokio::test]
async fn spare_handlers_wait_neither_for_an_open_receive_nor_for_acks() {
    let (_dir, broker, _, direct) = start().await;
    let (proxy, cluster) = proxied(&broker.url).await;
    let job = direct.message_queue("q").job::<u8, u8>("job");
    let mut held = None;
    let hold = move |text: &str, _: usize| {
        // One receive hangs, whose text has its unique id. A large one may have all spare handlers.
        let is_small = (1..=8).any(|size| text.contains(&format!(r#""maxMessages":{size},"#)));
        let is_held = is_small && *held.get_or_insert_with(|| text.to_owned()) == text;
        if is_held || text.contains("/ack") {
            Action::Hold
        } else {
            Action::Forward
        }
    };
    let (sender, mut started) = mpsc::unbounded_channel();
    let worker = cluster.message_queue("q").worker().concurrency(16).lease(HOUR);
    let worker = worker.job(&job, move |_, n| {
        sender.send(n).unwrap();
        async move { Ok(n) }
    });
    let test = async {
        for n in 0..11 {
            // So many messages call for several polls.
            if n == 8 {
                proxy.set_rule(hold.clone());
            }
            job.send(&n).await.unwrap();
            assert_eq!(started.recv().await, Some(n));
        }
        proxy.set_rule(|_, _| Action::Forward);
    };
    working(worker, Box::pin(test)).await;
}
