//! One HTTP exchange.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use laneway_wire::failover::{AVOID_HEADER, CLUSTER_HEADER, FAIL_FAST_HEADER, HEARTBEAT_HEADER};
use laneway_wire::limits::{
    CHECK_KIND_HEADER, PROJECT_HEADER, REQUEST_ID_HEADER, REQUIRE_COMPLETE_HEADER, WANT_HINTS_HEADER,
    WORKER_HEADER,
};
use laneway_wire::queues::{ErrorResponse, IDEMPOTENCY_KEY_HEADER};
use laneway_wire::{ErrorBody, ReadyResponse};
use reqwest::header::{CONNECTION, CONTENT_TYPE};
use reqwest::{Method, RequestBuilder, Response, StatusCode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use crate::connections::Connections;
use crate::error::{ClientError, Refusal};
use crate::failover::{Health, Status, Tracker, heartbeats, is_other_site, is_read, key_of};
use crate::partial::MissingPartitions;
use crate::path::dot_segment;

/// Longest wait for an answer, beyond a pop's own wait.
const ANSWER_WAIT_DEFAULT: Duration = Duration::from_secs(35);

/// A client works without these, so a proxy may hide them.
const OPTIONAL_ROUTES: [&str; 3] = ["/health", "/livez", "/v1/routing"];

/// Bytes of an unreadable answer that are shown.
const SHOWN_BYTES_MAX: usize = 200;

/// A client of one node. Cheap to clone; clones share connections.
#[derive(Clone)]
pub struct Client {
    pub(crate) connections: Arc<Connections>,
    pub(crate) base: Arc<str>,
    pub(crate) request_id: Option<Arc<str>>,
    token: Option<Arc<str>>,
    project: Option<Arc<str>>,
    pub(crate) answer_wait: Duration,
    /// Set if listings may be partial.
    pub(crate) missing: Option<MissingPartitions>,
    /// Set for the requests of a `Cluster`. They are retried, so they need not wait for a quorum, and they
    /// must not create a lane queue with the name of a message queue.
    pub(crate) in_cluster: bool,
    /// Set if its requests fail over.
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
        let connections = Connections::new(&trimmed, None, None).ok_or_else(bad)?;
        Ok(Self {
            connections: Arc::new(connections),
            base: trimmed.into(),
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
        self.connections = Arc::new(Connections::new(&self.base, Some(pem), None)?);
        Some(self)
    }

    /// Like [`Self::with_ca_certificates`], where `pem` is the content of the file at `path`. A
    /// [`Cluster`](crate::Cluster) reads that file again when it cannot connect, so it follows a CA rotation.
    pub fn with_ca_file(mut self, path: &Path, pem: &str) -> Option<Self> {
        self.connections = Arc::new(Connections::new(&self.base, Some(pem), Some(path))?);
        Some(self)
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

    /// The same client, acting in `project`. For admins of the default project.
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
            connections: Arc::clone(&other.connections),
            base: Arc::clone(&other.base),
            any_node: None,
            ..self.clone()
        }
    }

    pub(crate) fn liveness_request(&self) -> RequestBuilder {
        self.connections.pool().get(format!("{}/livez", self.base))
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
        body: &(impl Serialize + Sync),
    ) -> Result<T, ClientError> {
        self.post_waiting(path, body, Duration::ZERO).await
    }

    /// A long poll, whose response may take `extra` longer.
    pub(crate) async fn post_waiting<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &(impl Serialize + Sync),
        extra: Duration,
    ) -> Result<T, ClientError> {
        decode(self.send(Method::POST, path, Some(body), extra).await?)
    }

    pub(crate) async fn put<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &(impl Serialize + Sync),
    ) -> Result<T, ClientError> {
        decode(self.send(Method::PUT, path, Some(body), Duration::ZERO).await?)
    }

    pub(crate) async fn patch<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &(impl Serialize + Sync),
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
        let builder = node.connections.builder().read_timeout(self.answer_wait);
        let failed = |error: reqwest::Error| node.failed(&error);
        let http = builder.build().map_err(failed)?;
        let mut is_repeat = false;
        loop {
            let request = self.with_credentials(http.get(format!("{}{path}", node.base)));
            let response = request.send().await.map_err(failed)?;
            if response.status().is_success() {
                let is_cluster = response.headers().contains_key(CLUSTER_HEADER);
                node.connections.on_broker_response(is_cluster);
                return Ok(response);
            }
            let answer = Answer::read(response, None).await.map_err(failed)?;
            if !node.calls_for_repeat(&answer, is_repeat).await? {
                return Err(ClientError::Refused(answer.refusal()));
            }
            is_repeat = true;
        }
    }

    async fn send(
        &self,
        method: Method,
        path: &str,
        body: Option<&(impl Serialize + Sync)>,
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
        let request = |node: &Self| {
            let request = node.request(method.clone(), path, extra);
            match body {
                Some(body) => request.json(body),
                None => request,
            }
        };
        self.execute(&request, extra).await
    }

    fn request(&self, method: Method, path: &str, extra: Duration) -> RequestBuilder {
        let requires_complete = method == Method::GET && self.missing.is_none();
        let url = format!("{}{path}", self.base);
        let mut request = self.with_credentials(self.connections.pool().request(method, url));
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
        request: &(dyn Fn(&Self) -> RequestBuilder + Sync),
        extra: Duration,
    ) -> Result<Answer, ClientError> {
        let answer = self.execute_any_status(request, extra).await?;
        if answer.status.is_success() {
            Ok(answer)
        } else {
            Err(ClientError::Refused(answer.refusal()))
        }
    }

    /// The node's health, also if it is not ready. `None` if a proxy hides or replaces the route.
    pub(crate) async fn health(&self) -> Result<Option<laneway_wire::Health>, ClientError> {
        let request = |node: &Self| node.request(Method::GET, "/health", Duration::ZERO);
        let answer = self.execute_any_status(&request, Duration::ZERO).await?;
        match serde_json::from_slice(&answer.body) {
            Err(_) if matches!(answer.status.as_u16(), 502..=504) => {
                Err(ClientError::Refused(answer.refusal()))
            }
            health => Ok(health.ok()),
        }
    }

    async fn execute_any_status(
        &self,
        request: &(dyn Fn(&Self) -> RequestBuilder + Sync),
        extra: Duration,
    ) -> Result<Answer, ClientError> {
        let heartbeats = Notify::new();
        let wanted = (self.tracker.is_some() && !extra.is_zero()).then_some(&heartbeats);
        // The box keeps the future of every call small.
        let exchange = Box::pin(self.exchange(request, wanted));
        match &self.tracker {
            Some(tracker) => {
                tracker
                    .track(extra, &|| key_of(request(self)), &heartbeats, exchange)
                    .await
            }
            None => exchange.await,
        }
    }

    async fn exchange(
        &self,
        request: &(dyn Fn(&Self) -> RequestBuilder + Sync),
        heartbeats: Option<&Notify>,
    ) -> Result<Answer, ClientError> {
        let mut is_repeat = false;
        loop {
            let answer = self.round_trip(request(self), heartbeats).await?;
            if !self.calls_for_repeat(&answer, is_repeat).await? {
                return Ok(answer);
            }
            is_repeat = true;
        }
    }

    /// A proxy's page is final only if it stands for the broker's own 404, and comes twice: the first may be
    /// from a reload that has just ended. Errors: as [`Self::observe`].
    async fn calls_for_repeat(&self, answer: &Answer, is_repeat: bool) -> Result<bool, ClientError> {
        if self.tracker.is_none() {
            return Ok(false);
        }
        let is_final = answer.is_optional || is_repeat && answer.is_404_page();
        if !is_final && answer.is_404_page() && self.proxy_replaces_404().await {
            return Ok(true);
        }
        self.observe(answer, is_final).map(|()| false)
    }

    /// Whether the address leads to a broker now, and a 404 of that broker does not arrive as it was sent.
    async fn proxy_replaces_404(&self) -> bool {
        let get = |path: &'static str| self.round_trip(self.request(Method::GET, path, Duration::ZERO), None);
        get("/v1/routing").await.is_ok_and(|it| it.is_from_broker())
            && get("/v1/routing/none").await.is_ok_and(|it| it.is_404_page())
    }

    async fn round_trip(
        &self,
        mut request: RequestBuilder,
        heartbeats: Option<&Notify>,
    ) -> Result<Answer, ClientError> {
        if heartbeats.is_some() {
            request = request.header(HEARTBEAT_HEADER, "1");
        }
        let response = match &*self.base {
            #[cfg(test)]
            crate::worker::tests::network::URL => crate::worker::tests::network::send(request).await?,
            _ => request.send().await.map_err(|error| self.failed(&error))?,
        };
        if let Some(missing) = &self.missing {
            missing.record(response.headers());
        }
        Answer::read(response, heartbeats)
            .await
            .map_err(|error| self.failed(&error))
    }

    /// Learns where the address leads. Fails if the request has not reached a broker, and a retry may.
    fn observe(&self, answer: &Answer, is_final: bool) -> Result<(), ClientError> {
        let status = answer.status.as_u16();
        let code = (!answer.status.is_success()).then(|| answer.refusal().code);
        if answer.is_from_broker() {
            self.connections.on_broker_response(answer.is_cluster);
            if status == 507 && answer.is_cluster || code.as_deref().is_some_and(is_other_site) {
                self.connections.renew();
            } else if answer.asks_to_avoid && answer.closes {
                // A node that closes its own connections spares those to the better nodes.
                self.connections.resolver.demote();
            } else if answer.asks_to_avoid {
                self.connections.on_avoid();
            }
        } else if matches!(status, 502 | 503) {
            self.connections.renew();
        } else if matches!(status, 404 | 405 | 421) && !is_final && self.connections.on_misrouted() {
            return Err(ClientError::Connect {
                url: self.base.to_string(),
                reason: format!("the response with status {status} is not a broker's"),
            });
        }
        Ok(())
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
        if error.is_connect() {
            self.connections.on_connect_failure();
        } else if error.is_timeout() && self.tracker.is_some() {
            // The idle connections may lead to the same node.
            self.connections.renew();
        }
        if error.is_connect() || error.is_builder() {
            ClientError::Connect { url, reason }
        } else {
            ClientError::NoAnswer { url, reason }
        }
    }
}

/// The prose of an error from the state store's routes, whose `error` only repeats the code.
#[derive(Deserialize)]
struct Detail {
    detail: String,
}

pub(crate) struct Answer {
    status: StatusCode,
    is_optional: bool,
    is_cluster: bool,
    asks_to_avoid: bool,
    closes: bool,
    retry_after: Option<u64>,
    body: Vec<u8>,
    /// The node's address, if it sent heartbeats. Such a body has no length, so a proxy can cut it short.
    streamed_by: Option<String>,
}

impl Answer {
    async fn read(response: Response, heartbeats: Option<&Notify>) -> reqwest::Result<Self> {
        let path = response.url().path();
        let mut answer = Self {
            is_optional: OPTIONAL_ROUTES.iter().any(|route| path.ends_with(route)),
            status: response.status(),
            is_cluster: response.headers().contains_key(CLUSTER_HEADER),
            asks_to_avoid: response.headers().contains_key(AVOID_HEADER),
            closes: response
                .headers()
                .get(CONNECTION)
                .is_some_and(|value| value == "close"),
            retry_after: retry_after(&response),
            body: Vec::new(),
            streamed_by: None,
        };
        let Some(heartbeats) = heartbeats else {
            answer.body = response.bytes().await?.to_vec();
            return Ok(answer);
        };
        let origin = response.url().origin();
        answer.body = heartbeats::read_body(response, heartbeats).await?;
        answer.streamed_by = answer
            .body
            .starts_with(b" ")
            .then(|| origin.ascii_serialization());
        if let Some(line) = heartbeats::take_status(&mut answer.body) {
            (answer.status, answer.asks_to_avoid) = line;
        }
        Ok(answer)
    }

    pub(crate) fn node_status(&self) -> Status {
        Status::new(self.status, self.asks_to_avoid)
    }

    /// Every release gives its errors a code.
    fn is_from_broker(&self) -> bool {
        self.is_cluster || self.status.is_success() || !self.refusal().code.is_empty()
    }

    fn is_404_page(&self) -> bool {
        self.status == StatusCode::NOT_FOUND && !self.is_from_broker()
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
    let unreadable = |error: serde_json::Error| match answer.streamed_by.clone() {
        Some(url) if error.is_eof() => ClientError::NoAnswer {
            url,
            reason: "the response was cut short".to_owned(),
        },
        _ => ClientError::BadAnswer {
            status: answer.status.as_u16(),
            reason: format!("{error}: {}", answer.shown()),
        },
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

#[cfg(test)]
mod tests {
    use super::*;

    async fn poll(body: &'static str) -> Answer {
        let response = http::Response::new(body).into();
        Answer::read(response, Some(&Notify::new())).await.unwrap()
    }

    #[tokio::test]
    async fn poll_with_heartbeats_has_its_real_status_and_fails_if_cut_short() {
        let refused = poll("  503 no-quorum\n{\"error\":\"\",\"code\":\"no_leader\"}").await;
        assert_eq!(refused.node_status(), Status::Degraded);
        assert_eq!(refused.refusal().code, "no_leader");
        assert_eq!(decode::<Vec<u8>>(poll("  200\n[1]").await).unwrap(), [1]);
        for body in ["  ", "  200\n[1"] {
            let result = decode::<Vec<u8>>(poll(body).await);
            assert!(matches!(result, Err(ClientError::NoAnswer { .. })), "{body:?}");
        }
    }
}
