//! The producer and worker of `laneway-client`, against a real node. `cargo xtask libraries` adds faults of a
//! cluster.

use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use laneway_client::wire::queues::{QueueSettings, QueueType};
use laneway_client::{Client, Cluster, Failure, Message, NewMessage, Pop, ProducerOptions, Push, Queue};
use parking_lot::Mutex;
use serde_json::json;
use tempfile::TempDir;
use tokio::io::AsyncReadExt;
use tokio::sync::{Notify, mpsc};
use tokio::time::timeout;

use crate::broker::{Broker, WAIT_MAX, temp_dir};
use crate::http::Http;
use crate::proxy::{Action, Proxy};

/// A node with the lane queue `q`, which does not deduplicate, and the FIFO queue `q`.
pub(crate) async fn start() -> (TempDir, Broker) {
    let dir = temp_dir();
    let broker = Broker::in_process(&dir.path().join("data"));
    let configure = r#"POST /api/v1/configure {"queue":"q","options":{"dedupWindowSeconds":0}}"#;
    Http::new(&broker.url, "").until(200, "", configure).await;
    let mut settings = QueueSettings::default();
    (settings.name, settings.kind) = (Some("q".into()), Some(QueueType::Fifo));
    let settings = &settings;
    let create = |client: Client| async move { client.declare_message_queue(settings).await };
    cluster(&broker.url).request(create).await.unwrap();
    (dir, broker)
}

fn cluster(url: &str) -> Cluster {
    Cluster::new([Client::new(url).unwrap()]).unwrap()
}

pub(crate) fn both_kinds(url: &str) -> [Queue; 2] {
    let cluster = cluster(url);
    [cluster.lane_queue("q"), cluster.message_queue("q")]
}

pub(crate) fn numbered(lane: &str, n: u64) -> NewMessage {
    NewMessage::json(&n).unwrap().lane(lane)
}

#[tokio::test]
async fn the_id_of_a_send_finds_the_message() {
    let (_dir, broker) = start().await;
    for queue in both_kinds(&broker.url) {
        let id = queue.producer().send(numbered("a", 7)).await.unwrap().id;
        let found = queue.find_message(&id).await.unwrap().unwrap();
        assert_eq!((&*found.state, found.body.as_deref()), ("waiting", Some("7")));
        assert!(cluster(&broker.url).find_message(&id).await.unwrap().is_some());
        let error = queue.replay(&id).await.unwrap_err();
        assert!(error.to_string().contains("not a dead letter"), "{error}");
        let unknown = queue.find_message("019b5a3c-7d10-7c55-9e0a-3f1b6c2d8e47").await;
        assert!(unknown.unwrap().is_none());
    }
}

/// Works until `count` messages were handled with success, and returns them in that order.
async fn drain(
    queue: &Queue,
    count: usize,
    handler: fn(&Message) -> Result<(), Failure>,
) -> Vec<(String, u64)> {
    let (sender, mut handled) = mpsc::unbounded_channel();
    let record = move |message: Message| {
        let sender = sender.clone();
        async move {
            tokio::task::yield_now().await;
            handler(&message)?;
            Ok(sender.send((message.lane().unwrap().to_owned(), message.data()?))?)
        }
    };
    let mut all = Vec::new();
    let enough = async {
        while all.len() < count {
            all.extend(handled.recv().await);
        }
    };
    let worker = queue.worker().concurrency(4).run(record, enough);
    timeout(WAIT_MAX, worker).await.unwrap().unwrap();
    all.extend(std::iter::from_fn(|| handled.try_recv().ok()));
    all
}

#[tokio::test]
async fn lost_responses_and_failed_handlers_repeat_and_reorder_nothing() {
    let (_dir, broker) = start().await;
    let mut faults = [None, None, Some(Action::LoseResponse)].into_iter().cycle();
    let url = Proxy::faulty(&broker.url, move |_| faults.next().flatten()).await;
    for (lossy, direct) in both_kinds(&url).iter().zip(both_kinds(&broker.url)) {
        let mut options = ProducerOptions::default();
        options.buffer_bytes = 16 << 10;
        let (producer, mut pending) = (lossy.producer_with(options), Vec::new());
        for n in 0..60 {
            for lane in ["a", "b", "c"] {
                pending.push(producer.enqueue(numbered(lane, n)).await.unwrap());
            }
        }
        for sent in pending {
            assert!(!sent.await.unwrap().duplicate);
        }
        static FAILURES: AtomicUsize = AtomicUsize::new(0);
        FAILURES.store(0, SeqCst);
        let fail_twice = |message: &Message| {
            let is_poison = message.lane() == Some("b") && message.body() == "40";
            match is_poison.then(|| FAILURES.fetch_add(1, SeqCst)) {
                Some(0) => panic!("expected by the test"),
                Some(1) => Err(Failure::RetryAfter(Duration::from_millis(1))),
                _ => Ok(()),
            }
        };
        let handled = drain(&direct, 180, fail_twice).await;
        for lane in ["a", "b", "c"] {
            let numbers = handled.iter().filter(|(name, _)| name == lane).map(|(_, n)| *n);
            assert_eq!(Vec::from_iter(numbers), Vec::from_iter(0..60), "{direct:?}");
        }
    }
    let client = Client::new(&broker.url).unwrap();
    assert!(client.pop(&Pop::new("q")).await.unwrap().is_none());
    let left = client.message_queue("q").peek_jobs(None, 10, None).await.unwrap();
    assert_eq!(left.messages, []);
}

#[tokio::test]
async fn invalid_message_fails_alone() {
    let (_dir, broker) = start().await;
    for queue in both_kinds(&broker.url) {
        let (producer, mut pending) = (queue.producer(), Vec::new());
        for (n, lane) in (0..).zip(["a", "a", &"x".repeat(500), "a", "a"]) {
            pending.push(producer.enqueue(numbered(lane, n)).await.unwrap());
        }
        let error = pending.remove(2).await.unwrap_err();
        assert!(!error.is_retryable() && !error.outcome_unknown(), "{error}");
        producer.flush().await;
        let handled = drain(&queue, 4, |_| Ok(())).await;
        assert_eq!(Vec::from_iter(handled.iter().map(|(_, n)| *n)), [0, 1, 3, 4]);
    }
}

#[tokio::test]
async fn full_buffer_waits_and_a_silent_node_leaves_the_outcome_unknown() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let cluster = cluster(&silent.local_addr().unwrap().to_string());
    let mut options = ProducerOptions::default();
    (options.buffer_bytes, options.delivery_timeout) = (1024, Duration::from_secs(1));
    let queue = cluster
        .with_request_timeout(Duration::from_millis(300))
        .lane_queue("q");
    let producer = queue.producer_with(options);
    let first = producer.enqueue(numbered("a", 0)).await.unwrap();
    drop(producer.enqueue(numbered("b", 1)).await.unwrap());
    let error = timeout(Duration::ZERO, first)
        .await
        .expect("the second send waits for the first")
        .unwrap_err();
    assert!(error.outcome_unknown() && !error.is_retryable(), "{error}");
}

#[tokio::test]
async fn unanswered_request_holds_other_lanes_back_only_briefly() {
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let cluster =
        cluster(&format!("http://{}", silent.local_addr().unwrap())).with_request_timeout(10 * WAIT_MAX);
    let producer = cluster.lane_queue("q").producer();
    let mut unanswered = Vec::new();
    for lane in ["first", "second", "third", "fourth"] {
        drop(producer.enqueue(numbered(lane, 0)).await.unwrap());
        let (mut connection, _) = timeout(WAIT_MAX, silent.accept()).await.expect(lane).unwrap();
        let mut request = Vec::new();
        while !request.ends_with(b"]}") {
            assert_ne!(connection.read_buf(&mut request).await.unwrap(), 0);
        }
        assert!(String::from_utf8_lossy(&request).contains(lane));
        unanswered.push(connection);
    }
}

#[tokio::test]
async fn transaction_settles_its_message_once() {
    let (_dir, broker) = start().await;
    let cluster = cluster(&broker.url);
    let producer = cluster.lane_queue("q").producer();
    for n in 0..20 {
        producer.send(numbered("a", n)).await.unwrap();
    }
    let (calls, all_seen) = (Arc::new(Mutex::new(Vec::new())), Arc::new(Notify::new()));
    let shared = (Arc::clone(&calls), Arc::clone(&all_seen));
    let forward = move |message: Message| {
        let (calls, all_seen) = shared.clone();
        async move {
            let n: u64 = message.data()?;
            calls.lock().push(n);
            if n.is_multiple_of(2) {
                return Ok(());
            }
            let push = Push::new("next", &json!(n))?.lane("a");
            message.transaction().push(push).commit().await?;
            if n == 19 {
                all_seen.notify_one();
            }
            Err("too late to fail".into())
        }
    };
    let worker = cluster
        .lane_queue("q")
        .worker()
        .group("g")
        .run(forward, all_seen.notified());
    timeout(WAIT_MAX, worker).await.unwrap().unwrap();
    assert_eq!(*calls.lock(), Vec::from_iter(0..20));
    let forwarded = drain(&cluster.lane_queue("next"), 10, |_| Ok(())).await;
    assert_eq!(
        Vec::from_iter(forwarded.iter().map(|(_, n)| *n)),
        Vec::from_iter((1..20).step_by(2))
    );
}

#[tokio::test]
async fn lost_lease_cancels_the_handler() {
    let (_dir, broker) = start().await;
    let admin = Http::new(&broker.url, "");
    let purges = [
        "POST /api/v1/resources/queues/q/purge {}",
        "POST /v1/queues/q/purge {}",
    ];
    for (queue, purge) in both_kinds(&broker.url).iter().zip(purges) {
        queue.producer().send(numbered("a", 0)).await.unwrap();
        let (sender, mut started) = mpsc::unbounded_channel();
        let hang = move |message: Message| {
            let (alive, cancelled) = tokio::sync::oneshot::channel::<()>();
            sender.send((message, cancelled)).unwrap();
            async move {
                let _alive = alive;
                std::future::pending().await
            }
        };
        let cancelled = async {
            let (message, cancelled) = started.recv().await.unwrap();
            admin.expect(200, purge).await;
            cancelled.await.unwrap_err();
            assert!(message.is_lease_lost());
        };
        let worker = queue.worker().lease(Duration::from_secs(3)).run(hang, cancelled);
        timeout(WAIT_MAX, worker).await.unwrap().unwrap();
    }
}

#[test]
fn manual_shows_the_example_as_it_is() {
    let program = include_str!("../../../laneway-client/examples/orders.rs");
    let lines = program.lines().filter(|line| !line.starts_with("#![allow("));
    let program: String = lines.map(|line| format!("{line}\n")).collect();
    assert!(include_str!("../../../../docs/rust-client.md").contains(&program));
}

#[test]
fn debug_output_has_no_token() {
    let client = Client::new("127.0.0.1:1").unwrap().with_token("secret");
    assert!(!format!("{client:?}").contains("secret"));
}

#[tokio::test]
async fn released_lane_cancels_only_its_handler() {
    /// Reports the lane when its handler is dropped.
    struct Running(mpsc::UnboundedSender<String>, String);
    impl Drop for Running {
        fn drop(&mut self) {
            drop(self.0.send(self.1.clone()));
        }
    }

    let (_dir, broker) = start().await;
    let (queue, http) = (cluster(&broker.url).lane_queue("q"), Http::new(&broker.url, ""));
    let ((on_start, mut started), (on_drop, mut dropped)) =
        (mpsc::unbounded_channel(), mpsc::unbounded_channel());
    let handler = move |message: Message| {
        let (lane, on_drop) = (message.lane().unwrap().to_owned(), on_drop.clone());
        on_start.send(()).unwrap();
        async move {
            if lane != "quick" {
                let _running = Running(on_drop, lane);
                std::future::pending::<()>().await;
            }
            Ok(())
        }
    };
    let worker = queue.worker().concurrency(8).lease(Duration::from_secs(12));
    let operator = async {
        // Quick messages raise the prefetch, so that the other lanes come under one lease id.
        let producer = queue.producer();
        let quick = vec!["quick".to_owned(); 50];
        for lanes in [quick, (0..8).map(|lane| lane.to_string()).collect()] {
            for lane in &lanes {
                drop(producer.enqueue(numbered(lane, 0)).await.unwrap());
            }
            for _ in &lanes {
                started.recv().await;
            }
        }
        http.expect(200, "POST /v1/lanes/release?kind=lane&queue=q&lane=3")
            .await;
        assert_eq!(dropped.recv().await.unwrap(), "3");
        // Its message comes again, and the other handlers go on.
        started.recv().await;
        assert!(dropped.is_empty());
    };
    tokio::select! {
        result = worker.run(handler, std::future::pending()) => panic!("{result:?}"),
        result = timeout(WAIT_MAX, operator) => result.unwrap(),
    }
}
