use std::time::Duration;

use laneway_http::HttpConfig;
use laneway_node::test_util::until;
use serde_json::json;
use tokio::time::Instant;

use crate::broker::{Broker, payloads};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connection_carries_many_requests_also_pipelined() {
    let broker = Broker::start().await;
    let mut client = broker.client().await;
    for number in 0..3 {
        let body = format!(r#"{{"items":[{{"queue":"q","payload":{number}}}]}}"#);
        client.send_with("POST", "/api/v1/push", "", &body).await;
    }
    client
        .send_with(
            "GET",
            "/api/v1/pop/queue/q",
            "authorization: Bearer nonsense\r\nx-queen-client: t\r\n",
            "",
        )
        .await;
    for _ in 0..3 {
        client.answer("POST").await.expect(201);
    }
    assert_eq!(
        payloads(&client.answer("GET").await.expect(200).json()),
        [0, 1, 2]
    );
    client.request("GET", "/nowhere", "").await.expect(404);
    client.request("GET", "/health", "").await;
}

#[tokio::test(start_paused = true)]
async fn content_type_is_not_required_and_empty_bodies_are_objects() {
    let broker = Broker::start().await;
    let mut client = broker.client().await;
    client
        .send_with(
            "POST",
            "/api/v1/push",
            "content-type: text/nonsense\r\n",
            r#"{"items":[]}"#,
        )
        .await;
    assert_eq!(client.answer("POST").await.expect(201).body, "[]");
    client
        .send_with("POST", "/api/v1/lease/x/extend", "content-length: 0\r\n", "")
        .await;
    client.answer("POST").await.expect(200);
}

#[tokio::test(start_paused = true)]
async fn connection_without_a_request_head_is_closed() {
    let options = HttpConfig {
        head_read_timeout: Duration::from_millis(200),
        ..HttpConfig::default()
    };
    let broker = Broker::start_with(options).await;
    let mut slow = broker.client().await;
    slow.write(b"GET /livez HTTP/1.1\r\nhost:").await;
    let mut idle = broker.client().await;
    assert_eq!(slow.try_answer("GET").await, None);
    assert_eq!(idle.try_answer("GET").await, None);
}

#[tokio::test(start_paused = true)]
async fn connections_over_the_limit_get_probes_or_a_rejection() {
    let broker = Broker::start_with(HttpConfig {
        connections_max: 1,
        ..HttpConfig::default()
    })
    .await;
    let mut first = broker.client().await;
    first.request("GET", "/livez", "").await.expect(200);
    let push = r#"{"items":[{"queue":"q","payload":1}]}"#;
    let mut second = broker.client().await;
    let rejected = second.request("POST", "/api/v1/push", push).await.expect(503);
    assert_eq!(rejected.json()["code"], "overloaded");
    assert_eq!(second.try_answer("GET").await, None);
    let on_v1 = broker.client().await.request("GET", "/v1/queues", "").await;
    assert_eq!(on_v1.expect(503).json()["error"]["code"], "overloaded");

    // More silent clients than there are spare sockets.
    let mut silent = Vec::new();
    for _ in 0..100 {
        silent.push(broker.client().await);
    }
    for path in ["/livez", "/metrics/prometheus"] {
        broker.client().await.request("GET", path, "").await.expect(200);
    }
    assert_eq!(silent[0].try_answer("GET").await, None);
    first.request("GET", "/api/v1/pop/queue/q", "").await.expect(204);

    drop(first);
    until(async || broker.request("POST", "/api/v1/push", push).await.status != 503).await;
}

#[tokio::test(start_paused = true)]
async fn request_over_the_limit_waits_for_a_free_connection() {
    let broker = Broker::start_with(HttpConfig {
        connections_max: 1,
        ..HttpConfig::default()
    })
    .await;
    let mut first = broker.client().await;
    first.request("GET", "/livez", "").await.expect(200);
    let mut second = broker.client().await;
    second.send_with("GET", "/v1/queues", "", "").await;
    broker
        .client()
        .await
        .request("GET", "/livez", "")
        .await
        .expect(200);
    drop(first);
    second.answer("GET").await.expect(200);
    // It is an ordinary connection now.
    second.request("GET", "/v1/queues", "").await.expect(200);
}

#[tokio::test(start_paused = true)]
async fn few_large_heads_may_be_unfinished_and_finished_ones_do_not_count() {
    let broker = Broker::start().await;
    let header = format!("x-large: {}\r\n", "x".repeat(40_000));
    let mut finished = Vec::new();
    for _ in 0..40 {
        let mut client = broker.client().await;
        for _ in 0..2 {
            client.send_with("GET", "/livez", &header, "").await;
            client.answer("GET").await.expect(200);
        }
        finished.push(client);
    }
    let mut unfinished = tokio::task::JoinSet::new();
    for _ in 0..40 {
        let mut client = broker.client().await;
        client
            .write(format!("GET /livez HTTP/1.1\r\n{header}").as_bytes())
            .await;
        unfinished.spawn(async move { client.try_answer("GET").await });
    }
    for _ in 32..40 {
        assert_eq!(unfinished.join_next().await.unwrap().unwrap(), None);
    }
    finished[0].request("GET", "/livez", "").await.expect(200);
}

#[tokio::test(start_paused = true)]
async fn shutdown_answers_waiting_pops_at_once_and_closes_idle_connections() {
    let broker = Broker::start().await;
    broker.push_numbers("q", "p", 0..1).await;
    let mut idle = broker.client().await;
    idle.request("GET", "/livez", "").await.expect(200);
    let mut waiting = broker.client().await;
    waiting
        .send_with("GET", "/api/v1/pop/queue/empty?wait=true&timeout=60000", "", "")
        .await;
    broker
        .until("/admin/v1/status", |status| status["parked_pops"] == json!(1))
        .await;
    let started = Instant::now();
    broker.stop().await;
    let answer = waiting.answer("GET").await;
    assert_eq!((answer.status, answer.body.as_str()), (204, ""));
    assert_eq!(idle.try_answer("GET").await, None);
    assert!(
        started.elapsed() < Duration::from_secs(5),
        "{:?}",
        started.elapsed()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shutdown_loses_no_message_that_is_settled_at_delivery() {
    let target = "/api/v1/pop/queue/q?autoAck=true&wait=true&timeout=60000&batch=1&partitions=3";
    let numbers = 0..300;
    let broker = Broker::start().await;
    for lane in 0..6 {
        let own = numbers.start + lane * 50..numbers.start + (lane + 1) * 50;
        broker.push_numbers("q", &format!("p{lane}"), own).await;
    }
    let (first, mut begun) = tokio::sync::mpsc::channel(1);
    let clients = futures_util::future::join_all((0..4).map(|_| broker.client())).await;
    let workers: Vec<_> = clients
        .into_iter()
        .map(|mut client| {
            let first = first.clone();
            tokio::spawn(async move {
                let mut received = Vec::new();
                loop {
                    client.send_with("GET", target, "", "").await;
                    let Some(answer) = client.try_answer("GET").await else {
                        return received;
                    };
                    received.extend(payloads(&answer.json()));
                    // Full when somebody was quicker.
                    let _ = first.try_send(());
                }
            })
        })
        .collect();
    begun.recv().await.unwrap();
    let broker = broker.restart().await;
    let mut seen = Vec::new();
    for worker in workers {
        seen.extend(worker.await.unwrap());
    }
    let rest = broker.pop_all("q", "autoAck=true&batch=300&partitions=6").await;
    seen.extend(rest.iter().map(|message| message["data"].clone()));
    let mut seen: Vec<u64> = seen.iter().map(|number| number.as_u64().unwrap()).collect();
    seen.sort_unstable();
    assert_eq!(seen, numbers.collect::<Vec<u64>>());
}
