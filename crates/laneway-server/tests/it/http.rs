//! Raw JSON requests to a running node.

use std::time::{Duration, Instant};

use serde_json::Value;

use crate::broker::WAIT_MAX;

#[derive(Clone)]
pub(crate) struct Http {
    client: reqwest::Client,
    pub(crate) url: String,
    pub(crate) token: String,
    pub(crate) idempotency_key: Option<&'static str>,
}

impl Http {
    pub(crate) fn new(url: &str, token: &str) -> Self {
        let client = reqwest::Client::builder()
            .no_proxy()
            .tls_built_in_root_certs(false)
            .timeout(WAIT_MAX);
        Self {
            client: client.build().unwrap(),
            url: url.to_owned(),
            token: token.to_owned(),
            idempotency_key: None,
        }
    }

    /// Sends `METHOD /path`, or `METHOD /path body`.
    pub(crate) async fn send(&self, line: &str) -> (u16, Value) {
        let (method, rest) = line.split_once(' ').unwrap();
        let (path, body) = rest.split_once(' ').unwrap_or((rest, ""));
        let mut request = self
            .client
            .request(method.parse().unwrap(), format!("{}{path}", self.url));
        if let Some(key) = self.idempotency_key {
            request = request.header("idempotency-key", key);
        }
        let response = request
            .bearer_auth(&self.token)
            .body(body.to_owned())
            .send()
            .await
            .unwrap();
        (
            response.status().as_u16(),
            response.json().await.unwrap_or_default(),
        )
    }

    pub(crate) async fn expect(&self, status: u16, line: &str) -> Value {
        let (found, body) = self.send(line).await;
        assert_eq!(found, status, "{line}: {body}");
        body
    }

    /// Repeats a request until it gets `status` and a body that contains `text`.
    pub(crate) async fn until(&self, status: u16, text: &str, line: &str) -> Value {
        let deadline = Instant::now() + WAIT_MAX;
        loop {
            let (found, body) = self.send(line).await;
            if found == status && body.to_string().contains(text) {
                return body;
            }
            assert!(Instant::now() < deadline, "{line}: {found} {body}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}
