//! One client's HTTP connections to the nodes.
//!
//! It asks any node, and another one when it cannot connect; a node that broke off or kept silent is left
//! alone for a while.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use hyper::Method;
use laneway_sim::oracle::history::{Position, read_positions};
use laneway_sim::workload::{Failure, Sent, is_definite_code};
use rand::Rng;
use rand::rngs::StdRng;
use serde::de::DeserializeOwned;
use tokio::sync::watch;

use crate::http::{Answer, Call, CallError, Connection};
use crate::recorder::Recorder;

/// Pause after a call that could be sent to no node.
const NOT_SENT_PAUSE: Duration = Duration::from_millis(10);

/// A node to which a connection broke is left alone for so long, while there is another.
const BROKEN_PAUSE: Duration = Duration::from_millis(200);

/// A node that kept silent is left alone for so long, while there is another.
const SILENT_PAUSE: Duration = Duration::from_secs(4);

/// Whether clients may work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// The broker should answer.
    Up,
    /// All of it was killed and is not ready again.
    Down,
    /// The load is over.
    Ending,
}

/// A node that can be asked.
#[derive(Clone, Debug)]
pub(crate) struct Address {
    pub(crate) node: u16,
    pub(crate) authority: Arc<str>,
}

/// What all clients of a run share.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) recorder: Recorder,
    pub(crate) nodes: Vec<Address>,
    pub(crate) phase: watch::Receiver<Phase>,
    pub(crate) seed: u64,
    /// Longest wait for an answer, beyond the time that a pop asks to be parked.
    pub(crate) deadline: Duration,
}

/// A client that records its requests in the history.
pub(crate) type Client = laneway_sim::workload::Client<HttpBroker>;

/// One connection to each node.
#[derive(Debug)]
pub(crate) struct HttpBroker {
    links: Vec<Link>,
    /// Longest wait for a response, beyond the time of a long poll.
    pub(crate) deadline: Duration,
    /// Replaces the deadline for the next request, without blaming the node for its silence.
    pub(super) abandon_after: Option<Duration>,
    /// Once this is true, requests are given up with an unknown outcome.
    pub(crate) over: Option<watch::Receiver<bool>>,
    pub(super) shared: Arc<Shared>,
    pub(super) rng: StdRng,
}

/// A client's way to one node.
#[derive(Debug)]
struct Link {
    node: u16,
    connection: Connection,
    alone_until: Option<Instant>,
}

impl Link {
    fn leave_alone(&mut self, pause: Duration) {
        self.alone_until = Some(Instant::now() + pause);
    }
}

impl HttpBroker {
    /// Connects only to the nodes that `uses` accepts.
    pub(super) fn new(shared: Arc<Shared>, rng: StdRng, uses: impl Fn(u16) -> bool) -> Self {
        let link = |address: &Address| Link {
            node: address.node,
            connection: Connection::new(Arc::clone(&address.authority)).wanting_positions(),
            alone_until: None,
        };
        let nodes = shared.nodes.iter().filter(|address| uses(address.node));
        Self {
            links: nodes.map(link).collect(),
            deadline: shared.deadline,
            abandon_after: None,
            over: None,
            shared,
            rng,
        }
    }

    pub(super) fn close(&mut self) {
        for link in &mut self.links {
            link.connection.close();
        }
    }

    pub(super) async fn get(&mut self, path: &str, wait_ms: u64) -> Sent<Bytes> {
        self.send(Method::GET, path, Bytes::new(), None, wait_ms).await
    }

    pub(super) async fn post(&mut self, path: &str, body: impl Into<Bytes>, id: Option<&str>) -> Sent<Bytes> {
        self.send(Method::POST, path, body.into(), id, 0).await
    }

    /// Sends a GET, POST or DELETE; `wait_ms` is how long the broker may park it.
    pub(crate) async fn send(
        &mut self,
        method: Method,
        path: &str,
        body: Bytes,
        request_id: Option<&str>,
        wait_ms: u64,
    ) -> Sent<Bytes> {
        let abandon_after = self.abandon_after.take();
        let deadline = abandon_after.unwrap_or_else(|| self.deadline + Duration::from_millis(wait_ms));
        let call = Call {
            method,
            path,
            body,
            request_id,
            deadline,
        };
        let first = self.first_link();
        let count = self.links.len();
        for turn in 0..count {
            let link = &mut self.links[(first + turn) % count];
            let invoked = self.shared.recorder.now();
            let result = match &mut self.over {
                None => link.connection.call(call.clone()).await,
                Some(over) => tokio::select! {
                    result = link.connection.call(call.clone()) => result,
                    _ = over.wait_for(|over| *over) => {
                        link.connection.close();
                        Err(CallError::Silent("given up".to_owned()))
                    }
                },
            };
            let returned = self.shared.recorder.now();
            match &result {
                Ok(_) => {}
                Err(CallError::NotSent(_)) => {
                    link.leave_alone(BROKEN_PAUSE);
                    continue;
                }
                Err(CallError::Broken(_)) => link.leave_alone(BROKEN_PAUSE),
                Err(CallError::Silent(_)) if abandon_after.is_some() => {}
                Err(CallError::Silent(_)) => link.leave_alone(SILENT_PAUSE),
            }
            return Sent {
                node: link.node,
                invoked,
                returned,
                positions: self.positions(&result),
                result: self.classify(path, result),
            };
        }
        tokio::time::sleep(NOT_SENT_PAUSE).await;
        Sent::not_sent()
    }

    /// What the answer tells of its places in the logs; an older broker tells nothing.
    fn positions(&self, result: &Result<Answer, CallError>) -> Vec<Position> {
        let told = result
            .as_ref()
            .ok()
            .and_then(|answer| answer.positions.as_deref());
        let Some(text) = told.filter(|text| !text.is_empty()) else {
            return Vec::new();
        };
        read_positions(text).unwrap_or_else(|error| {
            self.shared.recorder.fault(error.to_string());
            Vec::new()
        })
    }

    /// Any node, but rather one that was well the last time.
    fn first_link(&mut self) -> usize {
        let now = Instant::now();
        let well: Vec<usize> = (0..self.links.len())
            .filter(|at| self.links[*at].alone_until.is_none_or(|until| until <= now))
            .collect();
        match well.len() {
            0 => self.rng.random_range(0..self.links.len()),
            count => well[self.rng.random_range(0..count)],
        }
    }

    /// A call that is no operation of the history, to the first node that can be reached.
    pub(crate) async fn raw(&mut self, call: Call<'_>) -> Result<Answer, CallError> {
        let mut last = CallError::NotSent("there is no node".to_owned());
        for link in &mut self.links {
            match link.connection.call(call.clone()).await {
                Err(error @ CallError::NotSent(_)) => last = error,
                answered => return answered,
            }
        }
        Err(last)
    }

    /// Parses a successful response and converts it. `convert` returns `None` for a breach of the wire
    /// contract, which fails the run and leaves the outcome unknown.
    pub(super) fn read<T: DeserializeOwned, U>(
        &self,
        verb: &str,
        sent: Sent<Bytes>,
        convert: impl FnOnce(T) -> Option<U>,
    ) -> Sent<U> {
        sent.and_then(|body| {
            let problem = match serde_json::from_slice(&body).map(convert) {
                Ok(Some(converted)) => return Ok(converted),
                Ok(None) => "unexpected values".to_owned(),
                Err(error) => error.to_string(),
            };
            let shown = String::from_utf8_lossy(&body[..body.len().min(1000)]);
            let why = format!("{verb}: {problem} in {shown}");
            self.shared.recorder.fault(why.clone());
            Err(Failure::Unknown(why))
        })
    }

    fn classify(&self, path: &str, result: Result<Answer, CallError>) -> Result<Bytes, Failure> {
        let answer = match result {
            Err(CallError::NotSent(_)) => return Err(Failure::NotSent),
            Err(CallError::Broken(why) | CallError::Silent(why)) => return Err(Failure::Unknown(why)),
            Ok(answer) => answer,
        };
        match answer.status {
            200..=299 => Ok(answer.body),
            404 | 429 => Err(Failure::Refused(answer.brief())),
            400..=499 => {
                self.shared.recorder.fault(format!("{path}: {}", answer.brief()));
                Err(Failure::Refused(answer.brief()))
            }
            503 | 507 if is_definite(&answer.body) => Err(Failure::Refused(answer.brief())),
            _ => Err(Failure::Unknown(answer.brief())),
        }
    }
}

/// Whether a failure's code says that nothing was done.
pub(crate) fn is_definite(body: &[u8]) -> bool {
    let failure: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
    // The `/v1` routes nest the code.
    let codes = [&failure["code"], &failure["error"]["code"]];
    codes
        .iter()
        .any(|code| code.as_str().is_some_and(is_definite_code))
}
