//! A broker that asks for tokens.

use jsonwebtoken::{EncodingKey, Header, encode};
use laneway_http::{Auth, HttpConfig, TokenRules};
use serde_json::{Value, json};

use crate::broker::{Broker, messages};

const SECRET: &str = "laneway, and a few more characters";

/// Signed with the secret by HS256: the role read-only, until the year 3000.
const READER: &str = "eyJhbGciOiJIUzI1NiIsInR5cCI6IkpXVCJ9.eyJyb2xlIjoicmVhZC1vbmx5IiwiZXhwIjozMjUwMzY4MDAwMH0.kgaIDxOnRiofZbLYN4JWDgNio1cMJ4r7iiu9w0KbWHg";

#[tokio::test(start_paused = true)]
async fn requests_without_the_right_token_do_nothing() {
    let broker = Broker::start_with(HttpConfig {
        auth: Auth::new(SECRET, &TokenRules::default()),
        ..HttpConfig::default()
    })
    .await;
    broker.get("/livez").await.expect(200);
    broker.get("/metrics/detailed").await.expect(401);
    let refused = broker.get("/api/v1/resources/queues").await;
    assert_eq!(refused.header("www-authenticate"), Some("Bearer"));
    refused.expect_error(401, "unauthorized");
    let mut client = broker.client().await;
    let token = format!("authorization: Bearer {READER}\r\n");
    client
        .send_with("GET", "/api/v1/resources/queues", &token, "")
        .await;
    let queues = client.answer("GET").await.expect(200).json();
    assert_eq!(queues["queues"].as_array().unwrap().len(), 0);
    let body = r#"{"items":[{"queue":"q","payload":1}]}"#;
    client.send_with("POST", "/api/v1/push", &token, body).await;
    client.answer("POST").await.expect_error(403, "forbidden");
    client
        .send_with("GET", "/api/v1/resources/queues", &token, "")
        .await;
    let queues = client.answer("GET").await.expect(200).json();
    assert_eq!(queues["queues"].as_array().unwrap().len(), 0);
}

#[tokio::test(start_paused = true)]
async fn messages_name_who_pushed_them() {
    let broker = Broker::start_with(HttpConfig {
        auth: Auth::new(SECRET, &TokenRules::default()),
        ..HttpConfig::default()
    })
    .await;
    let claims = json!({"sub": "shop \"1\"", "role": "read-write", "exp": 32_503_680_000u64});
    let key = EncodingKey::from_secret(SECRET.as_bytes());
    let token = encode(&Header::default(), &claims, &key).unwrap();
    let token = format!("authorization: Bearer {token}\r\n");
    let mut client = broker.client().await;
    let pushed = r#"{"items":[{"queue":"q","payload":1,"producerSub":"somebody else"}]}"#;
    client.send_with("POST", "/api/v1/push", &token, pushed).await;
    client.answer("POST").await.expect(201);
    let operation = r#"{"operations":[{"type":"push","queue":"q","payload":2}]}"#;
    client
        .send_with("POST", "/api/v1/transaction", &token, operation)
        .await;
    client.answer("POST").await.expect(200);
    client.send_with("GET", "/api/v1/pop/queue/q", &token, "").await;
    let popped = client.answer("GET").await.expect(200).json();
    let producers: Vec<&Value> = messages(&popped)
        .iter()
        .map(|message| &message["producerSub"])
        .collect();
    assert_eq!(producers, ["shop \"1\"", "shop \"1\""]);
}
