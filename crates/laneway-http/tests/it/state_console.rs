//! What an operator sees of the state store: its metrics and console views.

use laneway_node::access::{KeySpec, Principal};
use laneway_node::test_util::eventually;
use serde_json::json;

use crate::broker::Broker;
use crate::metrics::page_with;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metrics_and_views_show_the_state_and_a_failing_timer() {
    // The only queue that fits is `orders`, so a timer of another one cannot fire.
    let broker = Broker::start_with_limits(|limits| limits.queues_max = 1).await;
    broker.push_numbers("orders", "<b>lane", 0..1).await;
    let post = async |path, body| broker.post(path, &body).await.expect(200).json();
    let put = |n| json!({"op": "put", "ns": "carts", "key": format!("<b>{n:02}"), "value": ["<b>", n], "forever": true});
    post("/api/v1/kv", (0..51).map(put).collect()).await;
    let lock = json!([{"op": "acquire", "name": "<b>lock", "owner": "<b>owner", "ttlSeconds": 3600}]);
    let token = post("/api/v1/locks", lock).await["results"][0]["token"].to_string();
    let timer = |queue| json!({"op": "schedule", "queue": queue, "timerKey": "<b>timer", "delayMs": 0, "txn": "t", "payload": "MQ=="});
    post("/api/v1/timers", json!([timer("orders"), timer("<b>full")])).await;
    let query = json!({"name": "<b>query", "source_queue": "orders", "config_hash": "h"});
    let id = post("/streams/v1/queries", query).await["query_id"].take();
    let lane = broker.pop("orders", "").await["partitionId"].take();
    let cycle = json!({"query_id": id, "partition_id": lane, "state_ops": [{"key": "k", "value": 1}]});
    post("/streams/v1/cycle", cycle).await;

    page_with(&broker, &["laneway_timers_fired_total 1"]).await;
    eventually(async || {
        let page = broker.get("/metrics/prometheus").await.body;
        (!page.contains("laneway_timers_postponed_total 0")).then_some(())
    })
    .await;
    let page = broker.get("/metrics/detailed").await.body;
    for sample in [
        "kv_keys 51",
        "lock_permits 1",
        "timers_pending 1",
        "timers_failing 1",
        "stream_rows 1",
    ] {
        assert!(page.contains(&format!("\nlaneway_{sample}\n")), "{page}");
    }

    let lanes = format!("state?tab=streams&name=q&id={}", id.as_str().unwrap());
    for (view, shown, hidden) in [
        ("overview", "1 failing", "Nothing needs attention"),
        ("state", ">carts<", "Overdue"),
        ("state?name=carts", "[&quot;&lt;b&gt;&quot;,49]", "&lt;b&gt;50"),
        ("state?name=carts&cursor=%3Cb%3E49", "&lt;b&gt;50", "&lt;b&gt;49"),
        ("state?name=carts&prefix=%3Cb%3E1", "&lt;b&gt;19", "&lt;b&gt;20"),
        ("state?tab=locks", "&lt;b&gt;owner", "(unnamed)"),
        ("state?name=queen-locks", &format!(": {token}"), "Delete this key"),
        ("state?tab=timers", "&lt;b&gt;full", ">orders<"),
        (
            "state?tab=timers&name=%3Cb%3Efull",
            "queues_max",
            "No pending timers",
        ),
        ("state?tab=streams", "&lt;b&gt;query", "No stream queries"),
        (&lanes, "&lt;b&gt;lane", "No state"),
    ] {
        let html = broker
            .get(&format!("/console/views/{view}"))
            .await
            .expect(200)
            .body;
        assert!(
            html.contains(shown) && !html.contains(hidden) && !html.contains("<b>"),
            "{view}: {html}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn views_offer_only_what_a_key_allows() {
    let (broker, node) = Broker::start_with_api_keys().await;
    let call = async |role: &str, pattern: Option<&str>, method, target: &str, body| {
        let spec = KeySpec {
            name: role.into(),
            project: "default".into(),
            roles: vec![role.into()],
            queues: pattern.map(|pattern| vec![pattern.into()]),
        };
        let (_, token) = node
            .access()
            .create_key(&Principal::anonymous(), spec, None)
            .await
            .unwrap();
        let mut client = broker.client().await;
        client
            .send_with(
                method,
                target,
                &format!("authorization: Bearer {token}\r\n"),
                body,
            )
            .await;
        client.answer(method).await.expect(200).body
    };
    let entry = r#"{"value":1,"forever":true}"#;
    call("admin", None, "PUT", "/api/v1/kv/carts/ada", entry).await;
    for (role, pattern, query, shown, hidden) in [
        ("read-only", None, "name=carts", ">ada<", "data-action"),
        (
            "queues-read-only",
            None,
            "name=carts",
            "No pending timers",
            "tab=keys",
        ),
        (
            "operator",
            Some("cart*"),
            "search=carts",
            "name=carts",
            "Pending timers",
        ),
        (
            "operator",
            Some("cart*"),
            "name=carts",
            "Delete this key",
            "Not allowed",
        ),
        ("operator", Some("other"), "name=carts", "Not allowed", ">ada<"),
        ("operator", Some("cart*"), "tab=locks", "Not allowed", "failure"),
        ("operator", Some("cart*"), "tab=streams", "Not allowed", "failure"),
    ] {
        let html = call(role, pattern, "GET", &format!("/console/views/state?{query}"), "").await;
        assert!(
            html.contains(shown) && !html.contains(hidden),
            "{role} {query}: {html}"
        );
    }
}
