//! How many requests and connections `laneway-client` uses, and how soon it retries.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use laneway_client::wire::Int;
use laneway_client::wire::controls::LaneControlsPatch;
use laneway_client::{Client, Cluster, Failure, Message, NewMessage, Queue};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::sync::{Barrier, mpsc};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::broker::{Broker, WAIT_MAX, temp_dir};
use crate::http::Http;
use crate::proxy::Proxy;

struct Setup {
    http: Http,
    proxy: Arc<Proxy>,
    direct: Cluster,
    proxied: Cluster,
    _broker: Broker,
    _dir: TempDir,
}

impl Setup {
    /// A node with the FIFO queue `q`, which has a dead-letter queue and these limits.
    async fn start(limits: Value) -> Self {
        let dir = temp_dir();
        let broker = Broker::in_process(&dir.path().join("data"));
        let (http, proxy) = (
            Http::new(&broker.url, ""),
            Proxy::start(&broker.url, |_| ()).await,
        );
        http.until(201, "", r#"POST /v1/queues {"name":"dead","type":"fifo"}"#)
            .await;
        let redrive = json!({"deadLetterQueue": "name:dead", "maxReceiveCount": 1});
        let queue = json!({"name": "q", "type": "fifo", "redrive": redrive, "limits": limits});
        http.until(201, "", &format!("POST /v1/queues {queue}")).await;
        let cluster = |url: &str| Cluster::new([Client::new(url).unwrap()]).unwrap();
        Self {
            direct: cluster(&broker.url),
            proxied: cluster(&proxy.url),
            http,
            proxy,
            _broker: broker,
            _dir: dir,
        }
    }

    /// Sends the numbers below `each` to each group.
    async fn send(&self, groups: usize, each: usize) {
        let message = |n: usize| json!({"body": (n / groups).to_string(), "groupId": (n % groups).to_string(), "dedupId": n.to_string()});
        let messages = json!({"messages": Value::from_iter((0..groups * each).map(message))});
        self.http
            .expect(201, &format!("POST /v1/queues/q/messages {messages}"))
            .await;
    }

    /// The bodies of the requests to one of the queue's routes.
    fn requests(&self, route: &str) -> Vec<Value> {
        let requests = self.proxy.requests.lock();
        let matching = requests.iter().filter(|(path, _)| path.ends_with(route));
        matching.map(|(_, body)| body.clone()).collect()
    }
}

/// Works with 8 handlers, which end in groups of `together`. Returns the lane, number and attempt of `count`
/// messages.
async fn work(queue: Queue, together: usize, count: usize) -> Vec<(String, u32, u32)> {
    let ((sender, mut handled), barrier) = (mpsc::unbounded_channel(), Arc::new(Barrier::new(together)));
    let handler = move |message: Message| {
        let (sender, barrier) = (sender.clone(), Arc::clone(&barrier));
        async move {
            barrier.wait().await;
            let lane = message.lane().unwrap().to_owned();
            sender.send((lane, message.data()?, message.attempt())).unwrap();
            Ok(())
        }
    };
    let mut all = Vec::new();
    let stop = async {
        while all.len() < count {
            all.push(handled.recv().await.unwrap());
        }
    };
    let worker = Box::pin(queue.worker().concurrency(8).run(handler, stop));
    timeout(WAIT_MAX, worker).await.unwrap().unwrap();
    all
}

#[tokio::test]
async fn one_receive_fills_the_idle_handlers_from_fifo_groups_that_have_a_backlog() {
    for limits in [Value::Null, json!({"maxInFlight": 100})] {
        let setup = Setup::start(limits).await;
        setup.send(8, 3).await;
        let mut handled = work(setup.proxied.message_queue("q"), 8, 24).await;
        handled.sort_by_key(|(lane, ..)| lane.clone());
        let expected = (0..24).map(|n| ((n / 3).to_string(), n % 3, 1));
        assert_eq!(handled, Vec::from_iter(expected));
        // The first response brings the hints.
        let receives = setup.requests("/receive");
        assert_eq!(
            [0, 1].map(|at| receives[at]["maxMessages"].as_u64()),
            [Some(1), Some(7)]
        );
        assert!(setup.requests("/release").is_empty());
    }
}

#[tokio::test]
async fn a_lane_queue_whose_retry_delay_was_set_to_0_is_retried_at_once() {
    let setup = Setup::start(Value::Null).await;
    let configure = r#"POST /api/v1/configure {"queue":"lanes","options":{"retryLimit":20}}"#;
    setup.http.expect(200, configure).await;
    let mut patch = LaneControlsPatch::default();
    patch.retry_backoff_ms = Some(Int(0));
    let set = |client: Client| async move { client.set_lane_controls("lanes", &patch).await };
    setup.direct.request(set).await.unwrap();
    let queue = setup.direct.lane_queue("lanes");
    queue
        .producer()
        .send(NewMessage::json(&1).unwrap())
        .await
        .unwrap();

    let (sender, mut attempts) = mpsc::unbounded_channel();
    let handler = move |message: Message| {
        sender.send(message.attempt()).unwrap();
        async { Err(Failure::Error("again".to_owned())) }
    };
    // The worker's own backoff would take minutes for these.
    let stop = async { while attempts.recv().await.unwrap() < 15 {} };
    timeout(WAIT_MAX, Box::pin(queue.worker().run(handler, stop)))
        .await
        .unwrap()
        .unwrap();
}

#[tokio::test]
async fn many_waits_share_few_connections_and_none_is_starved() {
    const WAITS: usize = 200;
    let setup = Setup::start(Value::Null).await;
    let job = setup.direct.message_queue("jobs").job::<(), ()>("job");
    let (slow, quick) = (job.send(&()).await.unwrap(), job.send(&()).await.unwrap());
    let mut waits = JoinSet::new();
    for id in std::iter::repeat_n(slow.id(), WAITS).chain([quick.id()]) {
        let handle = setup.proxied.job::<()>(id);
        waits.spawn(async move { handle.result().await.map_err(|_| handle.id().to_owned()) });
    }
    let test = async {
        while setup.proxy.requests.lock().len() <= WAITS {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        quick.cancel().await.unwrap();
        assert_eq!(
            waits.join_next().await.unwrap().unwrap(),
            Err(quick.id().to_owned())
        );
        slow.cancel().await.unwrap();
        assert_eq!(waits.join_all().await, vec![Err(slow.id().to_owned()); WAITS]);
    };
    timeout(WAIT_MAX, Box::pin(test)).await.unwrap();
    // The pool may open a spare connection while a used one is on its way back.
    let connections = setup.proxy.connections.load(SeqCst);
    assert!(connections < WAITS / 2, "{connections}");
}
