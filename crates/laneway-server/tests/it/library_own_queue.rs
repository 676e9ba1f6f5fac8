//! What a handler of `laneway-client` knows of its message, and does to its own queue.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use laneway_client::wire::queues::QueueSettings;
use laneway_client::{Message, NewMessage};
use serde_json::{Value, json};
use tokio::sync::mpsc;

use crate::broker::until;
use crate::http::Http;
use crate::library_named_jobs::{start, working};

#[tokio::test]
async fn no_job_starts_after_a_single_handler_has_paused_or_purged_its_queue() {
    const JOBS: usize = 150;
    const LAST: usize = 80;
    let (_dir, _broker, client, cluster) = start().await;
    for action in ["pause", "purge-waiting", "purge"] {
        let (queue, starts) = (cluster.message_queue(action), Arc::new(AtomicUsize::new(0)));
        let (job, direct) = (queue.job::<(), ()>("quick"), client.message_queue(action));
        futures_util::future::try_join_all((0..JOBS).map(|_| job.send(&())))
            .await
            .unwrap();
        let (ended, mut end) = mpsc::unbounded_channel();
        let state = (queue.clone(), direct.clone(), Arc::clone(&starts), ended);
        let worker = queue.worker().job(&job, move |_, ()| {
            let (queue, direct, starts, ended) = state.clone();
            async move {
                if starts.fetch_add(1, SeqCst) + 1 == LAST {
                    let purged = match action {
                        "pause" => queue.pause().await.map(|()| None)?,
                        "purge-waiting" => Some(queue.purge_waiting(false).await?),
                        _ => direct.purge().await.map(|_| None)?,
                    };
                    ended.send(purged)?;
                }
                Ok(())
            }
        });
        let test = async {
            let purged = end.recv().await.unwrap();
            assert!(
                purged.is_none_or(|count| count == (JOBS - LAST) as u64),
                "{purged:?}"
            );
            until(async || direct.describe().await.unwrap().approximate.unwrap().in_flight == 0).await;
            assert_eq!(starts.load(SeqCst), LAST, "{action}");
            queue.resume().await.unwrap();
            job.send(&()).await.unwrap().result().await.unwrap();
        };
        working(worker, test).await;
    }
}

#[tokio::test]
async fn job_reads_its_tenant() {
    let (_dir, _broker, _, cluster) = start().await;
    let (queue, mut settings) = (cluster.message_queue("q"), QueueSettings::default());
    settings.fair_groups = Some(true);
    queue.create_for_jobs(&settings).await.unwrap();
    let job = queue.job::<(), Option<String>>("whose");
    let worker = queue
        .worker()
        .job(&job, |job, ()| async move { Ok(job.group().map(str::to_owned)) });
    let test = async {
        let sent = job
            .send_with(&(), |message: NewMessage| message.lane("acme"))
            .await
            .unwrap();
        assert_eq!(sent.result().await.unwrap().as_deref(), Some("acme"));
        assert_eq!(job.send(&()).await.unwrap().result().await.unwrap(), None);
    };
    working(worker, test).await;
}

#[tokio::test]
async fn lane_handler_gets_headers_beside_an_unchanged_payload() {
    let (_dir, broker, _, cluster) = start().await;
    let payload = json!({"headers": {"inner": "1"}, "payload": 1});
    let items = json!({"items": [
        {"queue": "q", "payload": payload, "headers": {"job": "no name", "tenant": "acme"}},
        {"queue": "q", "payload": payload},
    ]});
    Http::new(&broker.url, "")
        .expect(201, &format!("POST /api/v1/push {items}"))
        .await;
    let (seen, mut messages) = mpsc::unbounded_channel();
    let handler = move |message: Message| {
        let seen = seen.clone();
        assert!(message.attributes().is_empty());
        async move { Ok(seen.send(json!([message.headers(), message.data::<Value>()?]))?) }
    };
    let stop = async {
        for headers in [items["items"][0]["headers"].clone(), json!({})] {
            assert_eq!(messages.recv().await.unwrap(), json!([headers, payload]));
        }
    };
    cluster
        .lane_queue("q")
        .worker()
        .group("g")
        .run(handler, stop)
        .await
        .unwrap();
}
