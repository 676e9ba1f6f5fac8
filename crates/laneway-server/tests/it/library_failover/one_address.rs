//! A client whose only address is that of a proxy.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use laneway_client::Expiry::Forever;
use laneway_client::{Client, Cluster, Step};
use serde_json::json;

use super::{HOUR, ends, message};
use crate::broker::until;
use crate::http::{Http, ctl};
use crate::library_named_jobs::{start, working};
use crate::proxy::{Action, Proxy};

const HEALTHY: Action = Action::Header("x-laneway-cluster: 1\r\n");
const SILENT: Action = Action::Header("x-laneway-cluster: silent-node\r\n");
const ABSENT: Action = Action::Header("x-laneway-cluster: absent-node\r\n");

async fn balanced(url: &str) -> (Arc<Proxy>, Cluster) {
    let proxy = Proxy::start(url, |_| ()).await;
    proxy.set_rule(|_, _| HEALTHY);
    let cluster = Cluster::new([Client::new(&proxy.url).unwrap()]).unwrap();
    cluster.check_credentials().await.unwrap();
    (proxy, cluster.with_request_timeout(HOUR))
}

fn first_then_forward(proxy: &Proxy, actions: Vec<Action>) {
    let mut actions = actions.into_iter();
    proxy.set_rule(move |_, _| actions.next().unwrap_or(Action::Forward));
}

#[tokio::test]
async fn late_send_is_repeated_only_while_a_node_is_silent() {
    let (_dir, broker, ..) = start().await;
    let (proxy, cluster) = balanced(&broker.url).await;
    let report = |probe: Action| {
        proxy.set_rule(move |head, _| {
            if head.contains("/livez") {
                probe.clone()
            } else {
                Action::Hold
            }
        });
    };
    report(HEALTHY);
    let producer = cluster.lane_queue("q").producer();
    let sent = producer.enqueue(message()).await.unwrap();
    until(async || proxy.count("/livez") >= 3).await;
    assert_eq!(proxy.count("/push"), 1);
    for silence in [ABSENT, SILENT] {
        report(silence);
        let before = proxy.count("/push");
        until(async || proxy.count("/push") > before).await;
    }
    proxy.set_rule(|_, _| HEALTHY);
    assert_eq!(ends(sent).await.unwrap().offset, 0);
}

/// Loses the first response from `path`, and expects two repeats under the same key.
async fn assert_keeps_its_key(path: &'static str, request: impl AsyncFnOnce(Cluster)) {
    let (_dir, broker, ..) = start().await;
    let (proxy, cluster) = balanced(&broker.url).await;
    let (record, keys) = std::sync::mpsc::channel();
    let mut actions = [Action::LoseResponse].into_iter();
    proxy.set_rule(move |text, _| {
        let key = text.lines().find(|line| line.starts_with("idempotency-key"));
        let Some(key) = key.filter(|_| text.contains(path)) else {
            return Action::Forward;
        };
        record.send(key.to_owned()).unwrap();
        actions.next().unwrap_or(Action::Forward)
    });
    ends(request(cluster)).await;
    let keys: Vec<_> = keys.try_iter().collect();
    assert_eq!(keys, vec![keys[0].clone(); 3]);
}

#[tokio::test]
async fn first_job_creates_its_queue_and_keeps_its_key_after_a_lost_response() {
    assert_keeps_its_key("/messages", async |cluster| {
        let job = cluster.message_queue("q").job::<u8, u8>("echo");
        job.send(&7).await.unwrap();
    })
    .await;
}

#[tokio::test]
async fn first_workflow_creates_its_queue_and_keeps_its_key_after_a_lost_response() {
    assert_keeps_its_key("/workflows", async |cluster| {
        let job = cluster.message_queue("q").job::<u8, u8>("echo");
        let workflow = cluster.workflow().step(Step::new("only", [job.call(&7)]));
        workflow.start().await.unwrap();
    })
    .await;
}

#[tokio::test]
async fn node_that_cannot_serve_loses_its_connection() {
    let (_dir, broker, ..) = start().await;
    let fenced = Action::Respond(503, json!({"error": "", "code": "superseded"}).to_string());
    for action in [fenced, Action::Avoid, Action::Respond(503, "<html>".to_owned())] {
        let (proxy, cluster) = balanced(&broker.url).await;
        let before = proxy.connections.load(SeqCst);
        first_then_forward(&proxy, vec![action]);
        let producer = cluster.lane_queue("q").producer();
        for _ in 0..2 {
            ends(producer.send(message())).await.unwrap();
        }
        assert!(proxy.connections.load(SeqCst) > before);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn only_a_404_of_the_broker_is_final() {
    let (_dir, broker, ..) = start().await;
    let (proxy, cluster) = balanced(&broker.url).await;
    let pages = ["404 page not found", r#"{"error":"Not Found"}"#];
    let pages = pages.map(|page| Action::Respond(404, page.to_owned()));
    first_then_forward(&proxy, pages.to_vec());
    let kv = cluster.kv("n");
    assert_eq!(ends(kv.incr("sum", 1, Forever, ..)).await.unwrap(), Ok(1));
    let producer = cluster.message_queue("q").producer();
    assert_eq!(
        ends(producer.send(message())).await.unwrap_err().code(),
        "queue_not_found"
    );

    first_then_forward(&proxy, pages.to_vec());
    ctl(&Http::new(&proxy.url, ""), "queue create jobs", 0, "jobs");
}

#[tokio::test]
async fn proxy_that_replaces_404s_lets_queues_be_created_and_can_reload() {
    let (_dir, broker, ..) = start().await;
    let (proxy, cluster) = balanced(&broker.url).await;
    proxy.set_rule(|_, _| Action::Replace404);
    let job = cluster.message_queue("q").job::<u8, u8>("echo");
    let sent = ends(job.send(&7)).await.unwrap();
    let producer = cluster.message_queue("missing").producer();
    let error = ends(producer.send(message())).await.unwrap_err();
    assert_eq!(error.status(), Some(404));

    for count in 1..=4 {
        let mut pages = std::iter::repeat_n(Action::Respond(404, String::new()), count);
        proxy.set_rule(move |_, _| pages.next().unwrap_or(Action::Replace404));
        ends(sent.status()).await.unwrap();
    }
}

#[tokio::test]
async fn result_arrives_through_a_proxy_that_ends_every_long_poll() {
    let (_dir, broker, ..) = start().await;
    let (proxy, cluster) = balanced(&broker.url).await;
    proxy.set_rule(|text, _| {
        if text.contains("waitTime=20") || text.contains(r#""waitTime":10"#) {
            Action::Respond(504, "<html>".to_owned())
        } else {
            Action::Forward
        }
    });
    let queue = cluster.message_queue("q");
    let job = queue.job::<u8, u8>("echo");
    let test = async { assert_eq!(job.send(&7).await.unwrap().result().await.unwrap(), 7) };
    working(queue.worker().job(&job, async |_, n| Ok(n)), Box::pin(test)).await;
}
