//! Raw JSON requests and `ctl` commands to a running node.

use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::broker::{WAIT_MAX, laneway};

/// A client for plain HTTP on loopback.
pub(crate) fn client() -> reqwest::Client {
    let client = reqwest::Client::builder().no_proxy().timeout(WAIT_MAX);
    client.tls_built_in_root_certs(false).build().unwrap()
}

/// Runs `laneway ctl`, which must exit with `code` and print `expected`. Returns all that it printed.
#[track_caller]
pub(crate) fn ctl(http: &Http, line: &str, code: i32, expected: &str) -> String {
    let output = http.ctl(line).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    let is_expected = output.status.code() == Some(code) && text.contains(expected);
    assert!(is_expected, "{line}: {text}");
    text
}

#[derive(Clone)]
pub(crate) struct Http {
    client: reqwest::Client,
    pub(crate) url: String,
    pub(crate) token: String,
    pub(crate) idempotency_key: Option<&'static str>,
}

impl Http {
    pub(crate) fn new(url: &str, token: &str) -> Self {
        Self {
            client: client(),
            url: url.to_owned(),
            token: token.to_owned(),
            idempotency_key: None,
        }
    }

    /// Waits until the node is ready.
    pub(crate) async fn ready(url: &str, token: &str) -> Self {
        let http = Self::new(url, token);
        http.until(200, "", "GET /readyz").await;
        http
    }

    /// `laneway ctl` for this node and token.
    pub(crate) fn ctl(&self, line: &str) -> Command {
        let mut command = laneway();
        command.args(["ctl", "--timeout", "60", "--url", &self.url]);
        if !self.token.is_empty() {
            command.args(["--token", &self.token]);
        }
        command.args(line.split(' '));
        command
    }

    /// Gets a page that is not JSON.
    pub(crate) async fn page(&self, path: &str) -> String {
        let request = self.client.get(format!("{}{path}", self.url));
        let response = request.bearer_auth(&self.token).send().await.unwrap();
        response.text().await.unwrap()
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
