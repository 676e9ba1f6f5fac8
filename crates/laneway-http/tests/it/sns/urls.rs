//! What an HTTP endpoint gets.

use std::time::Duration;

use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::client::Sns;
use super::limits::start;

/// The URL of a server, and the requests that it gets. With `retry_after` it answers 503, and otherwise 200.
pub(super) async fn endpoint(
    retry_after: Option<&'static str>,
) -> (String, mpsc::UnboundedReceiver<(Parts, String)>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let (sender, posts) = mpsc::unbounded_channel();
    let accept = async move |parts: Parts, body: String| {
        drop(sender.send((parts, body)));
        match retry_after {
            Some(value) => (StatusCode::SERVICE_UNAVAILABLE, [(header::RETRY_AFTER, value)]).into_response(),
            None => StatusCode::OK.into_response(),
        }
    };
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(accept)).into_future());
    (url, posts)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn post_has_the_credentials_of_its_url_and_the_content_type_of_its_policy() {
    let (broker, _) = &start(|_, _| {}).await;
    let (sns, (url, mut posts)) = (Sns { broker, key: None }, endpoint(None).await);
    let table = r#"
CreateTopic t {}
Subscribe t {"Protocol":"http","Endpoint":"URL","ReturnSubscriptionArn":"true"}"#;
    sns.run(&table.replace("URL", &url.replace("//", "//user:p%40ss@")))
        .await;
    let (request, body) = posts.recv().await.unwrap();
    assert_eq!(request.headers["authorization"], "Basic dXNlcjpwQHNz");
    assert_eq!(request.headers["content-type"], "text/plain; charset=UTF-8");
    let confirmation: Value = serde_json::from_str(&body).unwrap();
    let mut input = json!({"TopicArn": confirmation["TopicArn"], "Token": confirmation["Token"]});
    let confirmed = sns.call("sns", "ConfirmSubscription", &input).await;
    input["SubscriptionArn"] = confirmed["SubscriptionArn"].clone();
    input["AttributeName"] = json!("DeliveryPolicy");

    let of_topic = json!({"http": {"defaultRequestPolicy": {"headerContentType": "application/xml"}}});
    let own = |content_type: &str| json!({"requestPolicy": {"headerContentType": content_type}});
    for (action, policy, status, expected) in [
        ("SetTopicAttributes", of_topic, 200, "application/xml"),
        (
            "SetSubscriptionAttributes",
            own("application/json"),
            200,
            "application/json",
        ),
        (
            "SetSubscriptionAttributes",
            own("a/b\r\nc: d"),
            400,
            "application/json",
        ),
    ] {
        input["AttributeValue"] = json!(policy.to_string());
        sns.send("sns", action, &input).await.expect(status);
        sns.run(r#"Publish t {"Message":"a"}"#).await;
        assert_eq!(posts.recv().await.unwrap().0.headers["content-type"], expected);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_after_delays_the_next_attempt() {
    let (broker, _) = &start(|_, _| {}).await;
    let (url, mut posts) = endpoint(Some("3")).await;
    broker.post("/v1/topics", &json!({"name": "t"})).await.expect(201);
    let spec = json!({"url": url, "raw": true, "retry": {"delay": 1}});
    broker.post("/v1/topics/t/subscriptions", &spec).await.expect(201);
    let started = Instant::now();
    let published = json!({"messages": [{"body": "a"}]});
    broker.post("/v1/topics/t/messages", &published).await.expect(201);

    for _ in 0..2 {
        posts.recv().await.unwrap();
    }
    // A slow machine can only lengthen this.
    assert!(started.elapsed() >= Duration::from_secs(3));
}
