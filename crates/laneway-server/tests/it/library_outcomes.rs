//! The outcomes that `laneway-client` leaves to the broker, from feature level 9.

use std::future::pending;
use std::time::Duration;

use laneway_client::Failure;
use laneway_client::wire::workflows::AttemptOutcome;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use crate::broker::until;
use crate::library_named_jobs::{create_plain, failed, start, working};

#[tokio::test]
async fn own_limit_ends_a_job_without_a_dead_letter_queue_whatever_its_error_says() {
    let (_dir, _broker, client, cluster) = start().await;
    create_plain(&client, "q").await;
    let queue = cluster.message_queue("q");
    let job = queue.job::<bool, ()>("fail");
    let worker = queue.worker().job(&job, |_, gives_up| async move {
        let text = r#"unknown job "other""#.to_owned();
        Err(if gives_up {
            Failure::DeadLetter(text)
        } else {
            Failure::Error(text)
        })
    });
    let test = async {
        for (gives_up, limit) in [(false, 1), (true, 1_000)] {
            let handle = job.clone().max_attempts(limit).send(&gives_up).await.unwrap();
            assert_eq!(failed(&handle).await.timeline.len(), 1);
        }
    };
    working(worker, test).await;
}

#[tokio::test]
async fn progress_that_is_too_large_is_dropped() {
    let (_dir, _broker, _, cluster) = start().await;
    let queue = cluster.message_queue("q");
    let job = queue.job::<(), ()>("grow");
    let worker = queue.worker().job(&job, |job, ()| async move {
        job.progress(&1)?;
        job.progress(&"x".repeat(4 << 10))
    });
    let test = async {
        let handle = job.send(&()).await.unwrap();
        handle.result().await.unwrap();
        assert_eq!(handle.status().await.unwrap().progress.unwrap().get(), "1");
    };
    working(worker, test).await;
}

#[tokio::test]
async fn cancel_arrives_before_the_first_renewal_and_a_stop_shows_in_the_timeline() {
    let (_dir, _broker, _, cluster) = start().await;
    let queue = cluster.message_queue("q");
    let (job, (started, mut starts)) = (queue.job::<(), ()>("hang"), mpsc::unbounded_channel());
    let worker = queue
        .worker()
        .shutdown_timeout(Duration::ZERO)
        .job(&job, move |_, ()| {
            let (running, dropped) = oneshot::channel::<()>();
            started.send(dropped).unwrap();
            async move {
                let _running = running;
                pending().await
            }
        });
    let (cancelled, mut stopped) = (job.send(&()).await.unwrap(), None);
    let test = async {
        let dropped = starts.recv().await.unwrap();
        cancelled.cancel().await.unwrap();
        // The first renewal is ten seconds after the receive.
        timeout(Duration::from_secs(8), dropped)
            .await
            .unwrap()
            .unwrap_err();
        stopped = Some(job.send(&()).await.unwrap());
        starts.recv().await.unwrap();
    };
    working(worker, test).await;
    let stopped = stopped.unwrap();
    until(async || {
        let timeline = stopped.status().await.unwrap().timeline;
        timeline
            .first()
            .is_some_and(|run| run.outcome == AttemptOutcome::Interrupted)
    })
    .await;
}
