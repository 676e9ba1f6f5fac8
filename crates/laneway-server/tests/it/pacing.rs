//! Sends that wait at the gateway while it has consumers.

use tokio::task::JoinSet;

use crate::broker::{Broker, temp_dir};
use crate::http::Http;

#[tokio::test]
async fn burst_beside_a_consumer_is_stored_whole_without_a_retry() {
    let dir = temp_dir();
    let node = Broker::start(&dir.path().join("data"));
    let http = std::sync::Arc::new(Http::ready(&node.url, "").await);
    http.expect(201, r#"POST /v1/queues {"name":"q"}"#).await;
    http.expect(200, "POST /v1/queues/q/receive {}").await;
    let mut sends = JoinSet::new();
    for _ in 0..200 {
        let (http, send) = (
            http.clone(),
            r#"POST /v1/queues/q/messages {"messages":[{"body":"a"}]}"#,
        );
        sends.spawn(async move { http.send(send).await });
    }
    for (status, body) in sends.join_all().await {
        assert_eq!(status, 201, "{body}");
    }
    http.until(200, r#""visible":200"#, "GET /v1/queues/q").await;
}
