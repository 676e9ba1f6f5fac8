//! How `laneway-client` behaves at quotas, in outages and around locks, against a real node.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use laneway_client::Expiry::Forever;
use laneway_client::wire::schedules::ScheduleSpec;
use laneway_client::{Client, Cluster, HeldLock, Message, NewMessage};
use tempfile::TempDir;
use tokio::sync::{Notify, oneshot};
use tokio::time::{sleep, timeout};

use crate::broker::{Broker, WAIT_MAX, temp_dir};
use crate::http::Http;
use crate::proxy::{Action, Proxy};

const HOUR: Duration = Duration::from_secs(3600);

type Refusal = Option<(u16, &'static str)>;

const NO_LEADER: Refusal = Some((503, r#"{"error":"nothing was done","code":"no_leader"}"#));

async fn start() -> (TempDir, Broker, Http) {
    let dir = temp_dir();
    let broker = Broker::in_process(&dir.path().join("data"));
    let admin = Http::new(&broker.url, "");
    admin.until(200, "", "GET /api/v1/kv/n/k").await;
    (dir, broker, admin)
}

fn connect(urls: &[&str]) -> Cluster {
    let clients = urls.iter().map(|url| Client::new(url).unwrap());
    Cluster::new(clients).unwrap().with_request_timeout(WAIT_MAX)
}

/// A proxy that passes on each request for which `refuse` has no response.
async fn proxy(node: &Http, refuse: impl Fn(&str) -> Refusal + Send + 'static) -> String {
    let respond =
        move |request: &str| refuse(request).map(|(status, body)| Action::Respond(status, body.into()));
    Proxy::faulty(&node.url, respond).await
}

#[tokio::test]
async fn put_leaves_a_schedule_paused() {
    let (_dir, broker, admin) = start().await;
    admin.expect(201, r#"POST /v1/queues {"name":"q"}"#).await;
    let (client, mut spec) = (
        Client::new(&broker.url).unwrap(),
        ScheduleSpec::every(3600, "q", "1"),
    );
    for (given, expected) in [
        (None, false),
        (Some(true), true),
        (None, true),
        (Some(false), false),
    ] {
        spec.paused = given;
        let put = client.put_schedule("s", &spec).await.unwrap();
        assert_eq!(put.spec.paused, Some(expected), "{given:?}");
    }
}

#[tokio::test]
async fn write_at_a_quota_is_tried_once_and_spares_other_lanes() {
    let (_dir, _broker, admin) = start().await;
    let refused = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&refused);
    let at_quota = move |line: &str| {
        line.contains("\"new\"").then(|| {
            count.fetch_add(1, SeqCst);
            (429, r#"{"error":"at the quota","code":"limit_reached"}"#)
        })
    };
    let cluster = connect(&[&proxy(&admin, at_quota).await]);
    let producer = cluster.lane_queue("q").producer();
    let to = |lane| NewMessage::json(&1).unwrap().lane(lane);
    let send = producer.send(to("new")).await.unwrap_err();
    let put = cluster.kv("n").put("new", &1, Forever, None).await.unwrap_err();
    for error in [send, put] {
        assert_eq!((error.code(), error.is_retryable()), ("limit_reached", true));
    }
    assert_eq!(refused.load(SeqCst), 2);
    let (old, new) = tokio::join!(producer.send(to("old")), producer.send(to("new")));
    assert!(old.is_ok() && new.is_err(), "{old:?} {new:?}");
}

#[tokio::test]
async fn write_fails_over_from_a_node_that_did_nothing() {
    let (_dir, broker, admin) = start().await;
    let retry = r#"{"error":"nothing was done","code":"retry"}"#;
    let mut sum = 0;
    for refusal in [NO_LEADER, Some((503, retry))] {
        let refused = Arc::new(AtomicBool::new(false));
        let note = Arc::clone(&refused);
        let bad = proxy(&admin, move |_| refusal.inspect(|_| note.store(true, SeqCst))).await;
        // A cluster starts at a random node. Nothing listens on port 1.
        while !refused.load(SeqCst) {
            let kv = connect(&["http://127.0.0.1:1", &bad, &broker.url]).kv("n");
            sum += 1;
            assert_eq!(kv.incr("sum", 1, Forever, ..).await.unwrap(), Ok(sum));
        }
    }
}

#[tokio::test]
async fn unlock_can_be_repeated_after_an_outage() {
    let (_dir, _broker, admin) = start().await;
    let is_down = Arc::new(AtomicBool::new(false));
    let switch = Arc::clone(&is_down);
    let url = proxy(&admin, move |_| NO_LEADER.filter(|_| switch.load(SeqCst))).await;
    let lock = connect(&[&url]).lock("export");
    let mut permit = lock.acquire(HOUR).await.unwrap().unwrap();
    is_down.store(true, SeqCst);
    assert!(timeout(Duration::from_millis(50), permit.unlock()).await.is_err());
    is_down.store(false, SeqCst);
    assert!(permit.unlock().await.unwrap());
    let other = lock.acquire(HOUR).await.unwrap().unwrap();
    assert!(!permit.is_held() && !permit.unlock().await.unwrap());
    assert!(other.release().await.unwrap());
}

#[tokio::test]
async fn hold_waits_renews_and_releases() {
    let (_dir, broker, admin) = start().await;
    let lock = connect(&[&broker.url]).lock("export");
    let first = lock.acquire(HOUR).await.unwrap().unwrap();
    let impatient = lock.clone().timeout(Duration::ZERO);
    let error = impatient.hold(HOUR, async |_| ()).await.unwrap_err();
    assert_eq!(error.code(), "lock_timeout");

    let until_renewed = async |held: HeldLock| {
        let token = held.permit().await.token();
        while held.permit().await.token() == token {
            sleep(Duration::from_millis(20)).await;
        }
        7
    };
    let hold = timeout(WAIT_MAX, lock.hold(Duration::from_secs(6), until_renewed));
    let (held, released) = Box::pin(async { tokio::join!(hold, first.release()) }).await;
    assert_eq!((held.unwrap(), released), (Ok(7), Ok(true)));

    let lose = async |_| {
        admin
            .expect(200, "DELETE /api/v1/kv/queen-locks/export%230")
            .await
    };
    assert_eq!(impatient.hold(HOUR, lose).await.unwrap_err().code(), "lock_lost");

    let (started, has_started) = oneshot::channel();
    let endless = async move |_| {
        started.send(()).unwrap();
        std::future::pending::<()>().await;
    };
    let cancelled = tokio::spawn(async move { impatient.hold(HOUR, endless).await });
    has_started.await.unwrap();
    cancelled.abort();
    lock.timeout(WAIT_MAX).hold(HOUR, async |_| ()).await.unwrap();
}

#[tokio::test]
async fn blocking_the_runtime_beyond_the_lease_is_logged() {
    let (dir, broker, _admin) = start().await;
    let path = dir.path().join("client.log");
    let log = tracing_subscriber::fmt().with_writer(std::fs::File::create(&path).unwrap());
    let _logging = tracing::subscriber::set_default(log.finish());
    let queue = connect(&[&broker.url]).lane_queue("q");
    queue
        .producer()
        .send(NewMessage::json(&1).unwrap())
        .await
        .unwrap();
    let handled = Arc::new(Notify::new());
    let notify = Arc::clone(&handled);
    let block = move |_: Message| {
        std::thread::sleep(Duration::from_millis(1100));
        notify.notify_one();
        async { Ok(()) }
    };
    let worker = queue.worker().lease(Duration::from_secs(1));
    let run = Box::pin(worker.run(block, handled.notified()));
    timeout(WAIT_MAX, run).await.unwrap().unwrap();
    let text = std::fs::read_to_string(path).unwrap();
    assert!(text.contains("the runtime was blocked"), "{text}");
}

#[test]
fn cluster_outlives_a_runtime_and_its_producer_names_the_misuse() {
    let runtime = || tokio::runtime::Runtime::new().unwrap();
    let (_dir, broker, _admin) = runtime().block_on(start());
    let queue = connect(&[&broker.url]).lane_queue("q");
    let message = || NewMessage::json(&1).unwrap();
    let send = async || {
        let producer = queue.producer();
        producer.send(message()).await.unwrap();
        producer
    };
    let first = runtime().block_on(send());
    runtime().block_on(send());
    let error = runtime().block_on(first.send(message())).unwrap_err();
    assert_eq!((error.code(), error.outcome_unknown()), ("closed", false));
}
