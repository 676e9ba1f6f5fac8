//! Batch handlers and a changing concurrency in `laneway-client`, against a real node.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use laneway_client::wire::queues::QueueSettings;
use laneway_client::{BatchMessage, Concurrency, Failure, NewMessage, Queue};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::broker::until;
use crate::library::{self, both_kinds, numbered};
use crate::library_named_jobs::start;

const HOUR: Duration = Duration::from_secs(3600);

async fn fill(queue: &Queue, messages: impl Iterator<Item = NewMessage>) {
    let producer = queue.producer();
    for message in messages {
        drop(producer.enqueue(message).await.unwrap());
    }
    producer.flush().await;
}

fn numbers(batch: &[BatchMessage]) -> Vec<u64> {
    batch.iter().map(|message| message.data().unwrap()).collect()
}

#[tokio::test]
async fn backlog_fills_a_batch_whose_bad_messages_fail_alone_and_a_stop_releases_the_next() {
    let (_dir, _broker, client, cluster) = start().await;
    let queue = cluster.message_queue("q");
    queue.create_for_jobs(&QueueSettings::default()).await.unwrap();
    fill(&queue, (0..153).map(|n| NewMessage::json(&n).unwrap())).await;
    let first = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&first);
    let handler = move |batch: Vec<BatchMessage>| {
        let (mut first, numbers) = (seen.lock(), numbers(&batch));
        if first.is_empty() {
            first.clone_from(&numbers);
        }
        if let Some(at) = numbers.iter().position(|n| *n == first[120]) {
            batch[at].fail(Failure::DeadLetter("marked".into()));
        }
        ready(if numbers.contains(&first[7]) {
            Err(Failure::DeadLetter("raised".into()))
        } else {
            Ok(())
        })
    };
    let peek = async |name: &str| {
        client
            .message_queue(name)
            .peek_jobs(None, 10, None)
            .await
            .unwrap()
            .messages
    };
    let stop = Box::pin(until(async || {
        let left = peek("q").await;
        left.len() == 3
            && left.iter().all(|each| each.message.receive_count == 1)
            && peek("q-dead").await.len() == 2
    }));
    Box::pin(queue.worker().batches(150, HOUR).run(handler, stop))
        .await
        .unwrap();
    let first = first.lock().clone();
    assert_eq!(first.len(), 150);
    for dead in peek("q-dead").await {
        assert!([first[7], first[120]].contains(&dead.message.body.parse().unwrap()));
    }
    assert_eq!(
        Vec::from_iter(peek("q").await.iter().map(|each| each.message.receive_count)),
        [0; 3]
    );
}

#[tokio::test]
async fn failed_batches_keep_the_order_of_each_lane() {
    let (_dir, broker) = library::start().await;
    for queue in both_kinds(&broker.url) {
        fill(&queue, (0..60).map(|n| numbered(&(n % 3).to_string(), n))).await;
        let stored = Arc::new(Mutex::new(Vec::new()));
        let (store, is_fixed) = (Arc::clone(&stored), Mutex::new(false));
        let handler = move |batch: Vec<BatchMessage>| {
            let mut is_fixed = is_fixed.lock();
            if numbers(&batch).contains(&13) && !*is_fixed {
                *is_fixed = batch.len() == 1;
                return ready(Err(Failure::from("bad")));
            }
            store.lock().extend(numbers(&batch));
            ready(Ok(()))
        };
        let worker = queue.worker().concurrency(2).retry_delay(Duration::ZERO);
        let stop = until(async || stored.lock().len() >= 60);
        worker
            .batches(16, Duration::from_millis(20))
            .run(handler, stop)
            .await
            .unwrap();
        for lane in 0..3 {
            let of_lane = |n: &u64| n % 3 == lane;
            let found = Vec::from_iter(stored.lock().iter().copied().filter(of_lane));
            assert_eq!(found, Vec::from_iter((0..60).filter(of_lane)));
        }
    }
}

#[tokio::test]
async fn one_tenant_uses_a_raised_concurrency_and_lowering_it_interrupts_nothing() {
    let (_dir, _broker, _, cluster) = start().await;
    let queue = cluster.message_queue("q");
    let mut settings = QueueSettings::default();
    settings.fair_groups = Some(true);
    queue.create_for_jobs(&settings).await.unwrap();
    fill(&queue, (0..5).map(|n| numbered("tenant", n))).await;
    let shared = Arc::new((Semaphore::new(0), Mutex::new(String::new())));
    let for_handler = Arc::clone(&shared);
    let handler = move |_| {
        let shared = Arc::clone(&for_handler);
        async move {
            shared.1.lock().push('(');
            drop(shared.0.acquire().await);
            tokio::task::yield_now().await;
            shared.1.lock().push(')');
            Ok(())
        }
    };
    let (gate, calls) = &*shared;
    let concurrency = Concurrency::new(1);
    let test = async {
        until(async || *calls.lock() == "(").await;
        concurrency.set(3).unwrap();
        until(async || *calls.lock() == "(((").await;
        concurrency.set(1).unwrap();
        gate.close();
        until(async || calls.lock().len() == 10).await;
    };
    queue
        .worker()
        .adjustable_concurrency(&concurrency)
        .run(handler, test)
        .await
        .unwrap();
    assert_eq!(*calls.lock(), "((()))()()");
    assert!(concurrency.set(0).is_err());
}
