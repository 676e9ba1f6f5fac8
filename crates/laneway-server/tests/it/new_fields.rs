//! Clients and responses of different releases.

use laneway_client::Client;
use serde_json::{Value, json};

use crate::broker::{Broker, temp_dir};
use crate::ctl_lanes::Ctl;
use crate::http::Http;
use crate::proxy::Proxy;

const GROUP_RATE: &str = "/api/v1/consumer-groups/g/queues/lanes/rate";

/// Creates one of everything whose settings a response repeats.
async fn fill(url: &str) -> Http {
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
    http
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

#[tokio::test]
async fn burst_is_omitted_only_for_old_rust_clients_and_only_if_the_node_is_told_to() {
    for (omits, burst) in [("true", Value::Null), ("false", json!(0))] {
        let dir = temp_dir();
        let variables = [
            ("LANEWAY_WEBHOOKS_ALLOW", "127.0.0.1"),
            ("LANEWAY_HTTP_OMIT_BURST_FOR_OLD_CLIENTS", omits),
        ];
        let broker = Broker::start_with(&dir.path().join("data"), &variables);
        // Like the Rust client of release 0.3, it sends no `User-Agent`.
        let old = fill(&broker.url).await;
        for path in [
            "/v1/queues",
            "/v1/queues/q",
            GROUP_RATE,
            "/api/v1/resources/group-rates",
            "/api/v1/consumer-groups",
        ] {
            let text = old.expect(200, &format!("GET {path}")).await.to_string();
            assert!(text.contains(r#""count":10"#), "{path}: {text}");
            assert_eq!(text.contains("burst"), !burst.is_null(), "{path}: {text}");
        }

        // Writing back what was read changes no burst.
        let limits = old.expect(200, "GET /v1/queues/q").await["limits"].take();
        assert_eq!(limits["rate"]["burst"], burst);
        old.expect(200, &format!("PATCH /v1/queues/q {}", json!({"limits": limits})))
            .await;
        old.expect(200, &format!("PUT {GROUP_RATE} {}", limits["rate"]))
            .await;
        let new = Client::new(&broker.url).unwrap();
        let limits = new.message_queue("q").describe().await.unwrap().limits.unwrap();
        let of_group = new.group_rate("g", "lanes").await.unwrap().rate;
        let rates = [limits.rate, limits.per_key.unwrap().rate, of_group];
        assert_eq!(rates.map(|rate| rate.unwrap().burst), [Some(0); 3]);
    }
}
