//! A job's log in `laneway-client`, against a real node.

use std::sync::Arc;
use std::time::Duration;

use laneway_client::wire::workflows::JobLog;
use laneway_client::{Client, Cluster, Failure, Job};
use serde_json::Value;
use tokio::sync::Notify;

use crate::broker::{WAIT_MAX, until};
use crate::library_named_jobs::{start, working};
use crate::proxy::{Action, Proxy};

/// Runs a job that logs in each of its deliveries, which end in every way but a dead letter.
async fn log_of_all_outcomes(url: &str) -> Option<JobLog> {
    let cluster = Cluster::new([Client::new(url).unwrap()]).unwrap();
    let queue = cluster.with_request_timeout(WAIT_MAX).message_queue("q");
    let run = queue.job::<(), ()>("run");
    let worker = queue.worker().job(&run, |job, ()| async move {
        let delivery = job.last_progress::<u32>()?.unwrap_or(0) + 1;
        job.progress(&delivery)?;
        job.log(format!("delivery {delivery}\0"));
        match delivery {
            1 => Err(Failure::RetryAfter(Duration::ZERO)),
            2 => Err(Failure::Postpone(Duration::ZERO)),
            3 => Err(Failure::Sleep(Duration::ZERO)),
            _ => Ok(()),
        }
    });
    let handle = run.send(&()).await.unwrap();
    working(worker, async { handle.result().await.unwrap() }).await;
    handle.status().await.unwrap().log
}

fn logs_sent(proxy: &Proxy, route: &str) -> usize {
    let requests = proxy.requests.lock();
    let has_log =
        |(path, body): &&(String, Value)| path.ends_with(route) && body.to_string().contains("atMs");
    requests.iter().filter(has_log).count()
}

#[tokio::test]
async fn log_travels_with_every_outcome_and_holds_up_none() {
    let (_dir, broker, _, _) = start().await;
    let proxy = Proxy::start(&broker.url, |_| ()).await;
    let log = log_of_all_outcomes(&proxy.url).await.unwrap();
    let lines = Vec::from_iter(log.lines.into_iter().map(|line| (line.attempt, line.text)));
    let expected = [(1, 1), (2, 2), (2, 3), (2, 4)].map(|(attempt, n)| (attempt, format!("delivery {n}\0")));
    assert_eq!(lines, expected);
    for route in ["/nack", "/release", "/sleep"] {
        assert_eq!(logs_sent(&proxy, route), 1, "{route}");
    }

    for status in [400, 413, 429] {
        proxy.set_rule(move |text, _| match text.contains("atMs") {
            true => Action::Respond(status, String::new()),
            false => Action::Forward,
        });
        assert_eq!(log_of_all_outcomes(&proxy.url).await, None);
    }
}

#[tokio::test]
async fn log_of_a_running_job_appears_and_keeps_its_last_lines() {
    let (_dir, _broker, _, cluster) = start().await;
    let queue = cluster.message_queue("q");
    let (run, resume) = (queue.job::<(), ()>("run"), Arc::new(Notify::new()));
    let resumed = Arc::clone(&resume);
    let worker = queue.worker().job(&run, move |job, ()| {
        let resumed = Arc::clone(&resumed);
        async move {
            job.log("first");
            resumed.notified().await;
            (0..10).for_each(|_| job.log("€".repeat(2_000)));
            Ok(())
        }
    });
    let handle = run.send(&()).await.unwrap();
    let test = async {
        until(async || handle.status().await.unwrap().log.is_some()).await;
        resume.notify_one();
        handle.result().await.unwrap();
    };
    working(worker, test).await;
    let log = handle.status().await.unwrap().log.unwrap();
    assert_eq!((log.lines.len(), log.dropped), (3, 8));
    assert_eq!(log.lines[2].text, "€".repeat(1_365));

    let (message, recording) = queue.test_message(run.message(&()).unwrap());
    Job::from(message).log("in a test");
    assert_eq!(recording.logged(), ["in a test"]);
}
