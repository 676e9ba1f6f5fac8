//! Raw JSON requests and `ctl` commands to a running node.

use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use laneway_rig::{Request, Response};
use serde_json::Value;
use tokio::time::Instant;

use crate::broker::{WAIT_MAX, expect_exit, laneway};
use crate::simulated::{Gateway, in_real_time};

/// A client for plain HTTP on loopback.
pub(crate) fn client() -> reqwest::Client {
    let client = reqwest::Client::builder().no_proxy().timeout(WAIT_MAX);
    client.tls_built_in_root_certs(false).build().unwrap()
}

/// Runs `laneway ctl`, which must exit with `code` and print `expected`. Returns all that it printed.
#[track_caller]
pub(crate) fn ctl(http: &Http, line: &str, code: i32, expected: &str) -> String {
    expect_exit(&mut http.ctl(line), code, expected)
}

pub(crate) fn items(list: &Value) -> &[Value] {
    list.as_array().unwrap()
}

/// The values at these JSON pointers, which spaces separate. A missing one is null.
pub(crate) fn pick(value: &Value, pointers: &str) -> Value {
    let field = |pointer| value.pointer(pointer).cloned().unwrap_or_default();
    pointers.split(' ').map(field).collect()
}

/// [`Http::metric`], added up over these nodes.
pub(crate) async fn total(nodes: &[Http], page: &str, name: &str) -> u64 {
    let mut sum = 0;
    for node in nodes {
        sum += node.metric(page, name).await.unwrap_or(0);
    }
    sum
}

/// A new idempotency key, if repeating the request without one could store messages or an API key twice.
fn key_for_retries(line: &str) -> Option<String> {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    let path = line.strip_prefix("POST /v1/")?.split(' ').next()?;
    (path == "keys" || path.ends_with("/messages"))
        .then(|| format!("retry-{}", NEXT.fetch_add(1, Ordering::Relaxed)))
}

#[derive(Clone)]
enum Transport {
    Tcp(reqwest::Client),
    Simulated(Gateway),
}

#[derive(Clone)]
pub(crate) struct Http {
    transport: Transport,
    pub(crate) url: String,
    pub(crate) token: String,
    pub(crate) idempotency_key: Option<&'static str>,
    retried_statuses: Vec<u16>,
}

impl Http {
    pub(crate) fn new(url: &str, token: &str) -> Self {
        Self {
            transport: Transport::Tcp(client()),
            url: url.to_owned(),
            token: token.to_owned(),
            idempotency_key: None,
            retried_statuses: vec![503],
        }
    }

    /// Nothing delays a simulated node, so a 503 that the test does not expect fails it.
    pub(crate) fn simulated(gateway: Gateway, token: &str) -> Self {
        Self {
            url: gateway.url(),
            transport: Transport::Simulated(gateway),
            token: token.to_owned(),
            idempotency_key: None,
            retried_statuses: Vec::new(),
        }
    }

    /// Another caller of the same node.
    pub(crate) fn with_token(&self, token: &str) -> Self {
        Self {
            token: token.to_owned(),
            idempotency_key: None,
            ..self.clone()
        }
    }

    /// A copy whose [`Self::until`] also repeats a write after `status`.
    pub(crate) fn retrying_after(&self, status: u16) -> Self {
        let mut http = self.clone();
        http.retried_statuses.push(status);
        http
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

    /// Like the function [`ctl`], which would block a simulated node.
    pub(crate) async fn run_ctl(&self, line: &str, code: i32, expected: &'static str) -> String {
        let mut command = self.ctl(line);
        let mut run = move || expect_exit(&mut command, code, expected);
        match self.transport {
            Transport::Tcp(_) => run(),
            Transport::Simulated(_) => in_real_time(run).await,
        }
    }

    /// Gets a page that is not JSON.
    pub(crate) async fn page(&self, path: &str) -> String {
        self.exchange(&format!("GET {path}"), None).await.body
    }

    /// The sum of the samples that start with `name` on `/metrics/{page}`, if there are any.
    pub(crate) async fn metric(&self, page: &str, name: &str) -> Option<u64> {
        let text = self.page(&format!("/metrics/{page}")).await;
        let samples = text
            .lines()
            .filter_map(|line| line.strip_prefix(name)?.rsplit(' ').next());
        samples
            .map(|value| value.parse::<u64>().unwrap())
            .reduce(|a, b| a + b)
    }

    /// Sends `METHOD /path`, or `METHOD /path body`. A 500 fails the test.
    pub(crate) async fn send(&self, line: &str) -> (u16, Value) {
        self.send_with_key(line, None).await
    }

    async fn send_with_key(&self, line: &str, key: Option<&str>) -> (u16, Value) {
        let response = self.exchange(line, key).await;
        (
            response.status,
            serde_json::from_str(&response.body).unwrap_or_default(),
        )
    }

    async fn exchange(&self, line: &str, key: Option<&str>) -> Response {
        let request = Request {
            token: &self.token,
            idempotency_key: self.idempotency_key.or(key),
            ..Request::from_line(line)
        };
        let response = match &self.transport {
            Transport::Tcp(client) => Box::pin(send_over_tcp(client, &self.url, request)).await,
            Transport::Simulated(gateway) => Box::pin(gateway.send(request)).await,
        };
        assert!(
            response.status != 500,
            "{line}: internal error: {}",
            response.body
        );
        response
    }

    /// The request must get `status`. It is repeated only after `no_leader`, because then nothing was done.
    pub(crate) async fn expect(&self, status: u16, line: &str) -> Value {
        let started = Instant::now();
        loop {
            let (found, body) = self.send(line).await;
            let lacks_leader = body["code"] == "no_leader" || body["error"]["code"] == "no_leader";
            let may_repeat = lacks_leader && self.may_repeat(line, found);
            if found == status || !may_repeat || started.elapsed() > WAIT_MAX {
                assert_eq!(found, status, "{line}: {body}");
                return body;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Repeats a request until it gets `status` and a body that contains `text`.
    ///
    /// A write is repeated only after `status`, 503 or a status from [`Self::retrying_after`].
    /// A write that got 503 may have been applied. After that, 200 counts as 201, and 404 as a deletion.
    pub(crate) async fn until(&self, status: u16, text: &str, line: &str) -> Value {
        self.poll(status, line, |body| body.to_string().contains(text))
            .await
    }

    /// Polls a route until its response meets the condition.
    pub(crate) async fn get_until(&self, path: &str, condition: impl Fn(&Value) -> bool) -> Value {
        self.poll(200, &format!("GET {path}"), condition).await
    }

    pub(crate) fn may_repeat(&self, line: &str, status: u16) -> bool {
        // A pop is a GET that writes, unless it finds nothing.
        let is_read = line.starts_with("GET ") && (!line.starts_with("GET /api/v1/pop") || status == 204);
        (is_read && status != 503) || self.retried_statuses.contains(&status)
    }

    async fn poll(&self, status: u16, line: &str, condition: impl Fn(&Value) -> bool) -> Value {
        let started = Instant::now();
        let status_of_repeat = match status {
            201 => 200,
            200 | 204 if line.starts_with("DELETE ") => 404,
            _ => status,
        };
        let (mut key, mut may_be_applied) = (None::<String>, false);
        loop {
            if status == 201 && !may_be_applied {
                key = key_for_retries(line);
            }
            let (found, body) = self.send_with_key(line, key.as_deref()).await;
            if (found == status || (may_be_applied && found == status_of_repeat)) && condition(&body) {
                return body;
            }
            assert!(
                found == status || self.may_repeat(line, found),
                "{line}: unexpected {found} {body}"
            );
            may_be_applied |= found == 503;
            assert!(started.elapsed() < 2 * WAIT_MAX, "{line}: {found} {body}");
            // A short wait ends promptly, and a long one costs little CPU.
            let pause = (started.elapsed() / 8).clamp(Duration::from_millis(20), Duration::from_millis(500));
            tokio::time::sleep(pause).await;
        }
    }
}

/// Unlike [`Request::send`], this keeps connections open as real clients do, and blocks no thread.
async fn send_over_tcp(client: &reqwest::Client, url: &str, request: Request<'_>) -> Response {
    let mut builder = client.request(request.method.parse().unwrap(), format!("{url}{}", request.path));
    if let Some(key) = request.idempotency_key {
        builder = builder.header("idempotency-key", key);
    }
    let builder = builder.bearer_auth(request.token).body(request.body.to_owned());
    let response = builder.send().await.unwrap();
    let status = response.status();
    // A node that refuses a large request may reset its connection before the body has arrived.
    let body = response.text().await;
    assert!(body.is_ok() || !status.is_success(), "{}: {body:?}", request.path);
    Response {
        status: status.as_u16(),
        body: body.unwrap_or_default(),
    }
}
