//! Bursts against a process under `ulimit -d`, which also counts what threads have only reserved.

use std::path::Path;
use std::process::Command;

use laneway_rig::{cases, write_cluster};
use rustix::process::{Resource, getrlimit, setrlimit};
use serde_json::json;
use tokio::task::JoinSet;

use crate::broker::{Broker, temp_dir};
use crate::full_node::post;
use crate::http::Http;

async fn start(dir: &Path) -> (Broker, Http) {
    write_cluster(
        dir,
        &[1],
        "",
        "listen = '127.0.0.1:0'\nlimits.leader_wait_ms = '30s'\n",
    )
    .unwrap();
    let mut capped = Command::new("sh");
    let script = r#"ulimit -d 524288 && TOKIO_WORKER_THREADS=2 exec "$0" "$@""#;
    capped.args(["-c", script, env!("CARGO_BIN_EXE_laneway")]);
    let broker = Broker::serve_as(capped, &dir.join("1.toml"), &dir.join("1"), &[]);
    let http = Http::ready(&broker.url, "").await;
    (broker, http)
}

#[tokio::test]
async fn sixteen_senders_store_batches_of_6_mb() {
    let dir = temp_dir();
    let (_broker, http) = start(dir.path()).await;
    let mut senders = JoinSet::new();
    for lane in 0..16 {
        let item = json!({"queue": "q", "partition": lane.to_string(), "payload": "x".repeat(60_000)});
        let items = vec![item.to_string(); 100].join(",");
        let push = format!(r#"POST /api/v1/push {{"items":[{items}]}}"#);
        // On a slow machine, a turn may not come in time.
        let http = http.retrying_after(429);
        senders.spawn(async move {
            for last in [99, 199] {
                assert_eq!(http.until(201, "", &push).await[99]["offset"], last);
            }
        });
    }
    senders.join_all().await;
}

#[tokio::test]
async fn sixteen_senders_fill_a_message_queue_with_batches_of_6_mb() {
    let dir = temp_dir();
    let (_broker, http) = start(dir.path()).await;
    http.expect(201, r#"POST /v1/queues {"name":"q"}"#).await;
    let messages = vec![json!({"body": "x".repeat(60_000)}).to_string(); 100].join(",");
    let mut senders = JoinSet::new();
    for _ in 0..16 {
        let send = format!(r#"POST /v1/queues/q/messages {{"messages":[{messages}]}}"#);
        let http = http.retrying_after(429);
        senders.spawn(async move {
            for _ in 0..cases(1, 6) {
                http.until(201, "messageId", &send).await;
            }
        });
    }
    senders.join_all().await;
}

#[tokio::test]
async fn all_waiters_on_one_key_get_its_value() {
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    setrlimit(Resource::Nofile, files).unwrap();
    let dir = temp_dir();
    let (_broker, http) = start(dir.path()).await;
    let (mut waiters, count) = (JoinSet::new(), cases(200, 2_000));
    let wait = post(
        "/api/v1/kv/wait",
        &json!({"ns": "n", "keys": [{"key": "k"}], "waitMs": 60_000}),
    );
    for _ in 0..count {
        let (http, wait) = (http.clone(), wait.clone());
        waiters.spawn(async move { http.expect(200, &wait).await });
    }
    while http
        .metric("prometheus", "laneway_http_connections ")
        .await
        .unwrap()
        <= count
    {
        assert!(waiters.try_join_next().is_none(), "a wait ended early");
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    }
    http.expect(200, r#"PUT /api/v1/kv/n/k {"value":"v","forever":true}"#)
        .await;
    for response in waiters.join_all().await {
        assert_eq!(response["rows"][0]["value"], "v");
    }
}
