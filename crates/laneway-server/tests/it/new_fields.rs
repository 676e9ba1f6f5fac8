//! Clients and responses of different releases.

use laneway_client::{Client, Cluster};
use serde_json::{Value, json};

use crate::broker::{Broker, temp_dir};
use crate::ctl_lanes::Ctl;
use crate::http::Http;
use crate::proxy::Proxy;

const GROUP_RATE: &str = "/api/v1/consumer-groups/g/queues/lanes/rate";

/// Creates one of everything whose settings a response repeats.
async fn fill(url: &str) {
    let (http, rate) = (
        Http::ready(url, "").await,
        json!({"count": 10, "per": 1, "burst": 0}),
    );
    let queue = json!({
        "name": "q",
        "retry": {"delay": 2},
        "redrive": {"deadLetterQueue": "name:dead", "maxReceiveCount": 3},
        "limits": {"rate": rate, "perKey": {"rate": rate}},
    });
    http.until(201, "", r#"POST /v1/queues {"name":"dead"}"#).await;
    for line in [
        format!("POST /v1/queues {queue}").as_str(),
        r#"POST /api/v1/push {"items":[{"queue":"lanes","payload":1}]}"#,
        "GET /api/v1/pop/queue/lanes?consumerGroup=g&subscriptionMode=all&wait=false",
        &format!("PUT {GROUP_RATE} {rate}"),
        r#"PUT /v1/schedules/s {"every":86400,"queue":"q","message":{"body":"b"}}"#,
        r#"POST /v1/topics {"name":"t"}"#,
        r#"POST /v1/topics/t/subscriptions {"url":"http://127.0.0.1:1/","retry":{"retries":1}}"#,
    ] {
        let (status, body) = http.send(line).await;
        assert!(status < 300, "{line}: {body}");
    }
}

fn add_fields(json: &mut Value) {
    match json {
        Value::Array(items) => items.iter_mut().for_each(add_fields),
        // An empty object is a map, whose keys are the user's.
        Value::Object(members) if !members.is_empty() => {
            members.values_mut().for_each(add_fields);
            members.insert("newField".to_owned(), json!({"count": [1]}));
        }
        _ => {}
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn ctl_reads_responses_that_have_new_fields() {
    let (dir, ctl) = (temp_dir(), Ctl::start());
    let broker = Broker::start_with(
        &dir.path().join("data"),
        &[("LANEWAY_WEBHOOKS_ALLOW", "127.0.0.1")],
    );
    fill(&broker.url).await;
    let proxy = Proxy::start(&broker.url, add_fields).await;
    let through_proxy = |line: &str| ctl.ok(&format!("--url {} {line}", proxy.url));

    let exported = through_proxy("export");
    assert_eq!(exported, ctl.ok(&format!("--url {} export", broker.url)));
    for (line, expected) in [
        ("queue get q", "10/1s,burst=0"),
        ("queue update q --max-in-flight 5", "10/1s,burst=0"),
        ("queue list", "dead"),
        ("queue get lanes", "lanes"),
        ("queue lanes lanes", "Default"),
        ("group list", "lanes"),
        ("group rate", "10/1s,burst=0"),
        ("schedules list", "q"),
        ("topics subscriptions list t", "127.0.0.1"),
        ("overview", "3 queue(s)"),
    ] {
        let output = through_proxy(line);
        assert!(output.contains(expected), "{line}: {output}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_stops_on_a_cluster_below_the_previous_release() {
    let dir = temp_dir();
    let broker = Broker::start(&dir.path().join("data"));
    let proxy = Proxy::start(&broker.url, |json| {
        if let Some(level) = json.get_mut("featureLevel") {
            *level = json!(8);
        }
    })
    .await;
    let cluster = Cluster::new([Client::new(&proxy.url).unwrap()]).unwrap();
    let worker = cluster.message_queue("q").worker();
    let run = worker.run(|_| async { Ok(()) }, std::future::pending());
    let error = run.await.unwrap_err();
    assert_eq!(error.code(), "feature_level_too_low");
    let text = error.to_string();
    assert!(
        text.contains("level 8") && text.contains("cluster finalize"),
        "{text}"
    );
}
