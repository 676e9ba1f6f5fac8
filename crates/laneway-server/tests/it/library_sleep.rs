//! Sleeping jobs, pauses and purges in `laneway-client`, against a real node.

use std::time::Duration;

use laneway_client::Failure;
use laneway_client::wire::queues::{QueueSettings, QueueType};

use crate::broker::until;
use crate::library_named_jobs::{failed, start, working};

const HOUR: Duration = Duration::from_secs(3600);

#[tokio::test]
async fn sleeping_job_is_found_by_its_key_and_woken_without_using_an_attempt() {
    let (_dir, _broker, _, cluster) = start().await;
    let queue = cluster.message_queue("q");
    let approve = queue.job::<(), (u32, u32)>("approve").max_attempts(1);
    let worker = queue.worker().job(&approve, |job, ()| async move {
        let signal = job.signal::<u32>()?.ok_or(Failure::Sleep(HOUR))?;
        Ok((signal, job.sleeps()))
    });
    let test = Box::pin(async {
        let sent = approve
            .send_with(&(), |message| message.unique_key("a&b"))
            .await
            .unwrap();
        until(async || sent.status().await.unwrap().sleeping).await;
        let found = queue.find_job::<()>("a&b", None).await.unwrap().unwrap();
        found.wake(&7).await.unwrap();
        assert_eq!(sent.result().await.unwrap(), (7, 1));
        assert_eq!(found.wake(&8).await.unwrap_err().code(), "job_ended");
        assert!(queue.find_job::<()>("a&b", None).await.unwrap().is_none());
    });
    working(worker, test).await;
}

#[tokio::test]
async fn refused_sleep_fails_the_job() {
    let (_dir, _broker, _, cluster) = start().await;
    let queue = cluster.message_queue("q");
    let mut settings = QueueSettings::default();
    settings.kind = Some(QueueType::Fifo);
    queue.create_for_jobs(&settings).await.unwrap();
    let job = queue.job::<(), ()>("nap");
    let sent = job.send_with(&(), |message| message.lane("a")).await.unwrap();
    let worker = queue
        .worker()
        .job(&job, |_, ()| async { Err(Failure::Sleep(HOUR)) });
    let test = async { assert!(failed(&sent).await.error.unwrap().starts_with("cannot sleep")) };
    working(worker, test).await;
}

#[tokio::test]
async fn paused_queue_is_purged_of_what_waits() {
    let (_dir, _broker, client, cluster) = start().await;
    let queue = cluster.message_queue("q");
    let job = queue.job::<(), ()>("idle");
    job.send(&()).await.unwrap();
    job.send_with(&(), |message| message.delay(HOUR)).await.unwrap();
    queue.pause().await.unwrap();
    assert!(client.message_queue("q").describe().await.unwrap().paused);
    assert_eq!(queue.purge_waiting(false).await.unwrap(), 1);
    assert_eq!(queue.purge_waiting(true).await.unwrap(), 1);
    queue.resume().await.unwrap();
    assert!(!client.message_queue("q").describe().await.unwrap().paused);
}
