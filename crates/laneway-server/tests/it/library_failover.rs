//! How `laneway-client` and `ctl` choose a node. Proxies in front of one real node stand in for a cluster.

mod one_address;
mod workers;

use std::sync::Arc;
use std::time::Duration;

use laneway_client::Expiry::Forever;
use laneway_client::{Client, Cluster, NewMessage, ProducerOptions};
use serde_json::json;
use serde_json::value::to_raw_value;
use tokio::time::{Instant, timeout};

use crate::broker::{WAIT_MAX, until};
use crate::http::{Http, ctl};
use crate::library_named_jobs::{start, working};
use crate::proxy::{Action, Proxy};

/// No test passes by waiting for a timeout or the end of a lease.
const HOUR: Duration = Duration::from_secs(3600);

struct Pair {
    cluster: Cluster,
    /// The node that the cluster began with.
    first: Arc<Proxy>,
    second: Arc<Proxy>,
}

impl Pair {
    async fn new(url: &str) -> Self {
        let mut proxies = [Proxy::start(url, |_| ()).await, Proxy::start(url, |_| ()).await];
        let clients = proxies.iter().map(|proxy| Client::new(&proxy.url).unwrap());
        let cluster = Cluster::new(clients).unwrap().with_request_timeout(HOUR);
        let current = current(&cluster).await;
        proxies.sort_by_key(|proxy| proxy.url != current);
        let [first, second] = proxies;
        Self {
            cluster,
            first,
            second,
        }
    }
}

/// The URL that the next request would go to.
async fn current(cluster: &Cluster) -> String {
    cluster
        .request(|client| async move { Ok(client.base().to_owned()) })
        .await
        .unwrap()
}

async fn ends<T>(future: impl Future<Output = T>) -> T {
    timeout(WAIT_MAX, Box::pin(future)).await.unwrap()
}

fn message() -> NewMessage {
    NewMessage::json(&1).unwrap()
}

#[tokio::test]
async fn batch_at_a_quota_is_not_halved_after_its_deadline() {
    let (_dir, broker, ..) = start().await;
    let proxy = Proxy::start(&broker.url, |_| ()).await;
    let cluster = Cluster::new([Client::new(&proxy.url).unwrap()]).unwrap();
    let mut options = ProducerOptions::default();
    options.delivery_timeout = Duration::from_millis(500);
    let mut arrived: Option<Instant> = None;
    let late = options.delivery_timeout;
    proxy.set_rule(move |text, _| {
        if !text.contains("/push") {
            Action::Forward
        } else if arrived.get_or_insert_with(Instant::now).elapsed() < late {
            Action::Hold
        } else {
            Action::Respond(429, json!({"error": "", "code": "limit_reached"}).to_string())
        }
    });
    let producer = cluster.lane_queue("q").producer_with(options);
    let mut sends = Vec::new();
    for _ in 0..8 {
        sends.push(producer.enqueue(message()).await.unwrap());
    }
    for send in sends {
        assert!(ends(send).await.unwrap_err().is_retryable());
    }
    assert!(proxy.count("/push") <= 1);
}

/// A rule that applies `action` to the requests whose head contains `text`.
fn only(text: &'static str, action: Action) -> impl Fn(&str, usize) -> Action {
    move |head, _| {
        if head.contains(text) {
            action.clone()
        } else {
            Action::Forward
        }
    }
}

#[tokio::test]
async fn sends_and_long_polls_leave_a_frozen_node_which_then_gets_only_probes() {
    let (_dir, broker, _, direct) = start().await;
    let [sender, relay, receiver] = [
        Pair::new(&broker.url).await,
        Pair::new(&broker.url).await,
        Pair::new(&broker.url).await,
    ];
    sender.first.set_rule(|_, _| Action::Hold);
    relay.first.set_rule(|_, _| Action::Hold);
    // The relay has 2 s to fail over, which takes four times as long as this probe.
    relay
        .second
        .set_rule(only("/livez", Action::Respond(200, String::new())));
    receiver.first.set_rule(only("/receive", Action::Hold));
    let job = sender.cluster.message_queue("q").job::<u8, u8>("echo");
    let worker = receiver.cluster.message_queue("q").worker();
    let test = async {
        until(async || receiver.first.count("/receive") > 0).await;
        receiver.first.set_rule(|_, _| Action::Hold);
        for n in 0..3 {
            assert_eq!(job.send(&n).await.unwrap().result().await.unwrap(), n);
        }
        assert_eq!(sender.first.count("") - sender.first.count("/livez"), 1);
    };
    working(worker.job(&job, async |_, n| Ok(n)), Box::pin(test)).await;

    let row = to_raw_value(&json!({"queue": "lanes", "payload": 1})).unwrap();
    let sent = ends(relay.cluster.lane_queue("lanes").send_encoded(&[&row], None)).await;
    assert_eq!(sent, Ok(vec![Ok(())]));
    // The request that the frozen node still has must store nothing.
    relay.first.set_rule(|_, _| Action::Forward);
    relay.second.set_rule(|_, _| Action::Avoid);
    until(async || {
        relay.cluster.check_credentials().await.unwrap();
        current(&relay.cluster).await == relay.first.url
    })
    .await;
    assert_eq!(
        direct
            .lane_queue("lanes")
            .producer()
            .send(message())
            .await
            .unwrap()
            .offset,
        1
    );
}

#[tokio::test]
async fn retry_of_a_sticky_send_names_its_slot_at_another_node() {
    let (_dir, broker, _, _) = start().await;
    let pair = Pair::new(&broker.url).await;
    let job = pair.cluster.message_queue("q").job::<u8, u8>("echo");
    ends(job.send(&0)).await.unwrap();
    pair.first.set_rule(|_, _| Action::Hold);
    let (heads, seen) = std::sync::mpsc::channel();
    pair.second.set_rule(move |head, _| {
        drop(heads.send(head.to_owned()));
        Action::Forward
    });
    ends(job.send(&1)).await.unwrap();
    let retry = seen.try_iter().find(|head| head.contains("/messages")).unwrap();
    assert!(retry.contains("idempotency-key: laneway-slot-"), "{retry}");
}

#[tokio::test]
async fn suspicion_outlives_a_cancelled_call() {
    let (_dir, broker, ..) = start().await;
    let pair = Pair::new(&broker.url).await;
    pair.first.set_rule(|_, _| Action::Hold);
    tokio::select! {
        _ = pair.cluster.check_credentials() => {}
        () = until(async || pair.first.count("") > 0) => {}
    }
    until(async || current(&pair.cluster).await == pair.second.url).await;
}

#[tokio::test]
async fn slow_node_gets_probes_and_no_request_is_repeated() {
    let (_dir, broker, ..) = start().await;
    let pair = Pair::new(&broker.url).await;
    for proxy in [&pair.first, &pair.second] {
        proxy.set_rule(|head, _| match head.contains("/livez") {
            true => Action::Respond(404, String::new()),
            false => Action::Hold,
        });
    }
    let producer = pair.cluster.lane_queue("q").producer();
    let sent = producer.enqueue(message()).await.unwrap();
    until(async || pair.first.count("/livez") >= 4).await;
    assert_eq!((pair.first.count("/push"), pair.second.count("/push")), (1, 0));
    pair.first.set_rule(|_, _| Action::Forward);
    ends(sent).await.unwrap();
}

#[tokio::test]
async fn write_that_cannot_be_repeated_waits_for_a_paused_node() {
    let (_dir, broker, ..) = start().await;
    let pair = Pair::new(&broker.url).await;
    pair.first.set_rule(|_, _| Action::Hold);
    let kv = pair.cluster.kv("n");
    let resume = async {
        until(async || current(&pair.cluster).await == pair.second.url).await;
        pair.first.set_rule(|_, _| Action::Forward);
    };
    let (sum, ()) = tokio::join!(ends(kv.incr("sum", 1, Forever, ..)), resume);
    assert_eq!(sum.unwrap(), Ok(1));
}

#[tokio::test]
async fn full_disk_fails_a_send_only_if_every_node_reports_it() {
    let (_dir, broker, ..) = start().await;
    let full = json!({"message_id": "", "status": "error", "error": "full", "code": "storage_full"});
    let stored = json!({"message_id": "stored", "status": "queued", "offset": 0});
    let whole = Action::Respond(507, json!({"error": "full", "code": "storage_full"}).to_string());
    let item = Action::Respond(201, json!([stored, full]).to_string());
    let send_two = async |pair: &Pair| {
        let producer = pair.cluster.lane_queue("q").producer();
        tokio::join!(
            producer.send(message().lane("a")),
            producer.send(message().lane("b"))
        )
    };
    for action in [&whole, &item] {
        let pair = Pair::new(&broker.url).await;
        pair.first.set_rule(only("/push", action.clone()));
        assert!(matches!(ends(send_two(&pair)).await, (Ok(_), Ok(_))));
    }
    let pair = Pair::new(&broker.url).await;
    pair.first.set_rule(only("/push", item));
    pair.second.set_rule(only("/push", whole));
    let (stored, rejected) = ends(send_two(&pair)).await;
    assert_eq!(stored.unwrap().id, "stored");
    let error = rejected.unwrap_err();
    assert_eq!((error.code(), error.is_retryable()), ("storage_full", true));
}

#[tokio::test]
async fn only_a_client_that_retries_asks_to_fail_fast() {
    let (_dir, broker, ..) = start().await;
    let pair = Pair::new(&broker.url).await;
    pair.first.set_rule(only(
        "x-laneway-fail-fast: 1",
        Action::Respond(418, String::new()),
    ));
    Client::new(&pair.first.url).unwrap().me().await.unwrap();
    assert_eq!(
        pair.cluster.check_credentials().await.unwrap_err().status(),
        Some(418)
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn ctl_fails_over_and_repeats_only_what_is_safe() {
    let (_dir, broker, client, _) = start().await;
    let Pair { first, second, .. } = Pair::new(&broker.url).await;
    let nodes = Http::new(&format!("{}, {},", first.url, second.url), "");
    first.set_rule(|_, _| Action::Hold);
    ctl(&nodes, "queue create jobs", 0, "jobs");
    ctl(&nodes, "push lanes 1", 0, "1");
    assert_eq!(first.count("/push"), 0);
    ctl(&nodes, "debug digest", 2, "one node");

    first.set_rule(only("POST ", Action::LoseResponse));
    ctl(&nodes, "queue send jobs hello", 0, "");
    let stored = client
        .message_queue("jobs")
        .peek_jobs(None, 10, None)
        .await
        .unwrap();
    assert_eq!(stored.messages.len(), 1);
    first.set_rule(only("/pop/", Action::LoseResponse));
    ctl(&nodes, "pop lanes", 1, "may have been applied");
}
