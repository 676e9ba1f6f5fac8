//! Stray slashes, empty names and methods.

use serde_json::json;

use crate::broker::{Broker, payloads};

#[tokio::test(start_paused = true)]
async fn stray_slashes_are_removed_and_empty_names_kept() {
    let broker = Broker::start().await;
    for (queue, lane, target) in [
        ("a", "p", "/api/v1/pop/queue/a/"),
        ("b", "p", "//api/v1//pop/queue/b///"),
        ("", "p", "//api/v1/pop/queue/"),
        ("", "r", "/api/v1/pop/queue//partition/r/"),
    ] {
        let items = json!([{"queue": queue, "partition": lane, "payload": target}]);
        broker.push_items(&items).await;
        let popped = broker.get(&format!("{target}?autoAck=true")).await.expect(200);
        assert_eq!(payloads(&popped.json()), [target]);
    }
    let unknown = broker.get("//nothing//here/").await.expect(404);
    assert!(unknown.body.contains("//nothing//here/"), "{}", unknown.body);
}

#[tokio::test(start_paused = true)]
async fn wrong_method_lists_the_allowed_ones() {
    let broker = Broker::start().await;
    for (target, allowed) in [("/health/", "GET,HEAD"), ("/api/v1/push", "POST")] {
        let response = broker.request("PUT", target, "").await.expect(405);
        assert_eq!(response.header("allow"), Some(allowed));
    }
    let head = broker.request("HEAD", "/health", "").await.expect(200);
    assert_eq!(head.body, "");
    // The path is also that of the listing of lagging groups, which has no DELETE.
    let deleted = broker.request("DELETE", "/api/v1/consumer-groups/lagging", "");
    deleted.await.expect(200);
}

#[tokio::test(start_paused = true)]
async fn head_of_a_stream_has_no_length() {
    let broker = Broker::start().await;
    let head = broker.request("HEAD", "/admin/v1/backup/", "").await.expect(200);
    assert_eq!(head.header("content-length"), None);
}
