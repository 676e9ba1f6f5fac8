//! One HTTP exchange.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use laneway_wire::failover::FAIL_FAST_HEADER;
use laneway_wire::limits::{
    CHECK_KIND_HEADER, PROJECT_HEADER, REQUEST_ID_HEADER, REQUIRE_COMPLETE_HEADER, WANT_HINTS_HEADER,
    WORKER_HEADER,
};
use laneway_wire::queues::{ErrorResponse, IDEMPOTENCY_KEY_HEADER};
use laneway_wire::{ErrorBody, ReadyResponse};
use reqwest::header::CONTENT_TYPE;
use reqwest::{Certificate, Method, RequestBuilder, Response, StatusCode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::error::{ClientError, Refusal};
use crate::failover::{Health, Status, Tracker, is_read};
use crate::partial::MissingPartitions;
use crate::path::dot_segment;
use crate::pem::normalize_pem;

/// Longest wait for an answer, beyond a pop's own wait.
const ANSWER_WAIT_DEFAULT: Duration = Duration::from_secs(35);

/// Longest wait for a connection.
const CONNECT_WAIT: Duration = Duration::from_secs(5);

/// An idle connection is not reused after this time, because a load balancer may have dropped it silently.
const IDLE_MAX: Duration = Duration::from_secs(15);

/// Bytes of an unreadable answer that are shown.
const SHOWN_BYTES_MAX: usize = 200;

/// A client of one node. Cheap to clone; clones share connections.
#[derive(Clone)]
pub struct Client {
    http: reqwest::Client,
    pub(crate) base: Arc<str>,
    roots: Arc<[Certificate]>,
    pub(crate) request_id: Option<Arc<str>>,
    token: Option<Arc<str>>,
    project: Option<Arc<str>>,
    pub(crate) answer_wait: Duration,
    /// Set if listings may be partial.
    pub(crate) missing: Option<MissingPartitions>,
    /// Set for the requests of a `Cluster`. They are retried, so they need not wait for a quorum, and they
    /// must not create a lane queue with the name of a message queue.
    pub(crate) in_cluster: bool,
    /// Set if its node is one of several.
    pub(crate) tracker: Option<Tracker>,
    /// Set if it chooses a node for each request.
    pub(crate) any_node: Option<Arc<Health>>,
    /// Further headers of each request.
    pub(crate) headers: Vec<(&'static str, String)>,
    /// Set for the receives of a worker.
    pub(crate) wants_hints: bool,
    /// Set for the receives and renewals of a worker.
    pub(crate) worker: Option<Arc<str>>,
    /// The lane queues whose retry delay was last set to 0 through this client or a clone.
    pub(crate) zero_delays: Arc<Mutex<BTreeSet<String>>>,
}

/// Leaves out the token.
impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client")
            .field("base", &self.base)
            .field("project", &self.project)
            .finish_non_exhaustive()
    }
}

impl Client {
    /// A client of the node at `base`, such as `http://127.0.0.1:6632` or `localhost:6632`. Connects with the
    /// first call.
    pub fn new(base: &str) -> Result<Self, ClientError> {
        let bad = || ClientError::BadUrl { url: base.to_owned() };
        let mut trimmed = base.trim().trim_end_matches('/').to_owned();
        let has_port = trimmed
            .rsplit_once(':')
            .is_some_and(|(_, port)| port.parse::<u16>().is_ok());
        if has_port && !trimmed.contains('/') {
            trimmed.insert_str(0, "http://");
        }
        let url = reqwest::Url::parse(&trimmed).map_err(|_| bad())?;
        if !matches!(url.scheme(), "http" | "https") || url.host_str().is_none() {
            return Err(bad());
        }
        let http = builder(&trimmed, &[]).build().map_err(|_| bad())?;
        Ok(Self {
            http,
            base: trimmed.into(),
            roots: Arc::default(),
            request_id: None,
            token: None,
            project: None,
            answer_wait: ANSWER_WAIT_DEFAULT,
            missing: None,
            in_cluster: false,
            tracker: None,
            any_node: None,
            headers: Vec::new(),
            wants_hints: false,
            worker: None,
            zero_delays: Arc::default(),
        })
    }

    /// Trusts the CA certificates in `pem` instead of the system's. Returns `None` if there are none, or one
    /// is invalid.
    pub fn with_ca_certificates(mut self, pem: &str) -> Option<Self> {
        self.roots = Certificate::from_pem_bundle(normalize_pem(pem.as_bytes()).as_bytes())
            .ok()?
            .into();
        self.http = builder(&self.base, &self.roots).build().ok()?;
        (!self.roots.is_empty()).then_some(self)
    }

    /// The same client with a longest wait for answers.
    #[must_use]
    pub fn with_answer_wait(mut self, wait: Duration) -> Self {
        self.answer_wait = wait;
        self
    }

    /// The same client, with a token that says who it is, for brokers that ask.
    #[must_use]
    pub fn with_token(mut self, token: &str) -> Self {
        self.token = Some(token.into());
        self
    }

    /// The same client, acting in `project`. For admins of the default project. A broker of version 0.2
    /// ignores it, which [`Client::me`] shows.
    #[must_use]
    pub fn with_project(mut self, project: &str) -> Self {
        self.project = Some(project.into());
        self
    }

    /// The same client, its calls named by `id` (1 to 64 visible ASCII bytes): the broker keeps the outcome
    /// for a while, and a repeat with the same id gets it instead of being carried out again. Use a new id
    /// for each new call.
    #[must_use]
    pub fn with_request_id(&self, id: &str) -> Self {
        Self {
            request_id: Some(id.into()),
            ..self.clone()
        }
    }

    /// The node's base address.
    pub fn base(&self) -> &str {
        &self.base
    }

    pub(crate) fn with_address_of(&self, other: &Self) -> Self {
        Self {
            http: other.http.clone(),
            base: Arc::clone(&other.base),
            roots: Arc::clone(&other.roots),
            any_node: None,
            ..self.clone()
        }
    }

    pub(crate) fn liveness_request(&self) -> RequestBuilder {
        self.http.get(format!("{}/livez", self.base))
    }

    pub(crate) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, ClientError> {
        decode(self.send(Method::GET, path, None::<&()>, Duration::ZERO).await?)
    }

    /// A GET whose answer may take `extra` longer; `None` is 204.
    pub(crate) async fn get_waiting<T: DeserializeOwned>(
        &self,
        path: &str,
        extra: Duration,
    ) -> Result<Option<T>, ClientError> {
        let answer = self.send(Method::GET, path, None::<&()>, extra).await?;
        if answer.status == StatusCode::NO_CONTENT {
            Ok(None)
        } else {
            decode(answer).map(Some)
        }
    }

    pub(crate) async fn post<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T, ClientError> {
        self.post_waiting(path, body, Duration::ZERO).await
    }

    /// A long poll, whose response may take `extra` longer.
    pub(crate) async fn post_waiting<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl Serialize,
        extra: Duration,
    ) -> Result<T, ClientError> {
        decode(self.send(Method::POST, path, Some(body), extra).await?)
    }

    pub(crate) async fn put<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T, ClientError> {
        decode(self.send(Method::PUT, path, Some(body), Duration::ZERO).await?)
    }

    pub(crate) async fn patch<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T, ClientError> {
        decode(self.send(Method::PATCH, path, Some(body), Duration::ZERO).await?)
    }

    pub(crate) async fn delete<T: DeserializeOwned>(&self, path: &str) -> Result<T, ClientError> {
        decode(
            self.send(Method::DELETE, path, None::<&()>, Duration::ZERO)
                .await?,
        )
    }

    /// A GET whose answer comes piece by piece, for as long as there is a piece within the wait for answers.
    pub(crate) async fn get_stream(&self, path: &str) -> Result<Response, ClientError> {
        let node = match &self.any_node {
            Some(health) => &self.at(health, Box::pin(self.responsive_node(health)).await, false),
            None => self,
        };
        let builder = builder(&node.base, &node.roots).read_timeout(self.answer_wait);
        let failed = |error: reqwest::Error| node.failed(&error);
        let http = builder.build().map_err(failed)?;
        let request = self.with_credentials(http.get(format!("{}{path}", node.base)));
        let response = request.send().await.map_err(failed)?;
        if response.status().is_success() {
            return Ok(response);
        }
        Err(ClientError::Refused(
            Answer::read(response).await.map_err(failed)?.refusal(),
        ))
    }

    async fn send(
        &self,
        method: Method,
        path: &str,
        body: Option<&impl Serialize>,
        extra: Duration,
    ) -> Result<Answer, ClientError> {
        if let Some(name) = dot_segment(path) {
            return Err(ClientError::DotName { name });
        }
        if let Some(health) = &self.any_node {
            let json = body
                .map(serde_json::to_vec)
                .transpose()
                .map_err(|error| ClientError::Connect {
                    url: self.base.to_string(),
                    reason: error.to_string(),
                })?;
            let request = |node: &Self| {
                let request = node.request(method.clone(), path, extra);
                match &json {
                    Some(json) => request
                        .header(CONTENT_TYPE, "application/json")
                        .body(json.clone()),
                    None => request,
                }
            };
            return Box::pin(self.send_to_any(health, is_read(&method, path), extra, &request)).await;
        }
        let mut request = self.request(method, path, extra);
        if let Some(body) = body {
            request = request.json(body);
        }
        self.execute(request, extra).await
    }

    fn request(&self, method: Method, path: &str, extra: Duration) -> RequestBuilder {
        let requires_complete = method == Method::GET && self.missing.is_none();
        let mut request = self.with_credentials(self.http.request(method, format!("{}{path}", self.base)));
        if requires_complete {
            request = request.header(REQUIRE_COMPLETE_HEADER, "1");
        }
        if self.in_cluster {
            request = request
                .header(CHECK_KIND_HEADER, "1")
                .header(FAIL_FAST_HEADER, "1");
        }
        for (name, value) in &self.headers {
            request = request.header(*name, value);
        }
        if self.wants_hints {
            request = request.header(WANT_HINTS_HEADER, "1");
        }
        if let Some(worker) = &self.worker {
            request = request.header(WORKER_HEADER, &**worker);
        }
        request = request.timeout(self.answer_wait + extra);
        if let Some(id) = &self.request_id {
            let name = if path.starts_with("/v1/") {
                IDEMPOTENCY_KEY_HEADER
            } else {
                REQUEST_ID_HEADER
            };
            request = request.header(name, &**id);
        }
        request
    }

    /// The part of [`Self::send`] that is the same for every type of body.
    pub(crate) async fn execute(
        &self,
        request: RequestBuilder,
        extra: Duration,
    ) -> Result<Answer, ClientError> {
        // The box keeps the future of every call small.
        let exchange = Box::pin(self.exchange(request));
        let answer = match &self.tracker {
            Some(tracker) => tracker.track(!extra.is_zero(), exchange).await?,
            None => exchange.await?,
        };
        if answer.status.is_success() {
            Ok(answer)
        } else {
            Err(ClientError::Refused(answer.refusal()))
        }
    }

    async fn exchange(&self, request: RequestBuilder) -> Result<Answer, ClientError> {
        let response = request.send().await.map_err(|error| self.failed(&error))?;
        if let Some(missing) = &self.missing {
            missing.record(response.headers());
        }
        Answer::read(response).await.map_err(|error| self.failed(&error))
    }

    fn with_credentials(&self, mut request: RequestBuilder) -> RequestBuilder {
        if let Some(project) = &self.project {
            request = request.header(PROJECT_HEADER, &**project);
        }
        match &self.token {
            Some(token) => request.bearer_auth(token),
            None => request,
        }
    }

    pub(crate) fn failed(&self, error: &reqwest::Error) -> ClientError {
        let url = self.base.to_string();
        let reason = innermost(error);
        if error.is_connect() || error.is_builder() {
            ClientError::Connect { url, reason }
        } else {
            ClientError::NoAnswer { url, reason }
        }
    }
}

fn builder(base: &str, roots: &[Certificate]) -> reqwest::ClientBuilder {
    let is_https = base.to_ascii_lowercase().starts_with("https:");
    let builder = reqwest::Client::builder()
        .user_agent(concat!("laneway-rust/", env!("CARGO_PKG_VERSION")))
        .connect_timeout(CONNECT_WAIT)
        .pool_idle_timeout(IDLE_MAX)
        .https_only(is_https)
        .tls_built_in_root_certs(is_https && roots.is_empty())
        .no_proxy();
    roots
        .iter()
        .cloned()
        .fold(builder, reqwest::ClientBuilder::add_root_certificate)
}

/// The prose of an error from the state store's routes, whose `error` only repeats the code.
#[derive(Deserialize)]
struct Detail {
    detail: String,
}

pub(crate) struct Answer {
    status: StatusCode,
    pub(crate) node_status: Status,
    retry_after: Option<u64>,
    body: Vec<u8>,
}

impl Answer {
    async fn read(response: Response) -> reqwest::Result<Self> {
        Ok(Self {
            status: response.status(),
            node_status: Status::of(&response),
            retry_after: retry_after(&response),
            body: response.bytes().await?.to_vec(),
        })
    }

    fn refusal(&self) -> Refusal {
        let retry_after = self.retry_after;
        let status = self.status.as_u16();
        if let Ok(ErrorResponse { error }) = serde_json::from_slice(&self.body) {
            return Refusal {
                status,
                code: error.code,
                message: error.message,
                retry_after,
            };
        }
        match serde_json::from_slice::<ErrorBody>(&self.body) {
            Ok(body) => Refusal {
                status,
                code: body.code,
                message: serde_json::from_slice(&self.body).map_or(body.error, |Detail { detail }| detail),
                retry_after,
            },
            Err(_) => Refusal {
                status,
                code: String::new(),
                message: serde_json::from_slice::<ReadyResponse>(&self.body)
                    .map_or_else(|_| self.shown(), |probe| probe.reasons.join("; ")),
                retry_after,
            },
        }
    }

    fn shown(&self) -> String {
        let shown = &self.body[..self.body.len().min(SHOWN_BYTES_MAX)];
        String::from_utf8_lossy(shown).into_owned()
    }
}

fn decode<T: DeserializeOwned>(answer: Answer) -> Result<T, ClientError> {
    let unreadable = |error: serde_json::Error| ClientError::BadAnswer {
        status: answer.status.as_u16(),
        reason: format!("{error}: {}", answer.shown()),
    };
    // A 204 decodes as `()`.
    let body: &[u8] = if answer.status == StatusCode::NO_CONTENT {
        b"null"
    } else {
        &answer.body
    };
    serde_json::from_slice(body).map_err(unreadable)
}

fn retry_after(response: &Response) -> Option<u64> {
    response.headers().get("retry-after")?.to_str().ok()?.parse().ok()
}

/// What the system says, without the layers above it.
pub(crate) fn innermost(error: &reqwest::Error) -> String {
    let mut innermost: &dyn std::error::Error = error;
    while let Some(source) = innermost.source() {
        innermost = source;
    }
    innermost.to_string()
}
